//! HTTP requests to the client port, for example for metrics.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::HOST;
use http_body_util::Empty;
use tonic::Status;

use crate::balancer::Balancer;
use crate::{Client, Error, within};

/// Limit on the length of a response. The metrics of a large cluster have less than one megabyte.
const BODY_BYTES_MAX: usize = 64 << 20;

impl Client {
    /// Returns the response to a GET request to the first endpoint, whatever its status is.
    ///
    /// # Errors
    /// The connection failed, or there was no response. The request is not retried.
    #[doc(hidden)]
    pub async fn http_get(&self, path: &str) -> Result<http::Response<String>, Error> {
        within(self.time_limit(), self.fetch(path)).await?
    }

    fn fetch<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<http::Response<String>, Error>> {
        Box::pin(async move {
            // Go etcd only accepts HTTP/1 for this, so the connection for gRPC cannot be used.
            let settings = Arc::new(self.tls.with_alpn("http/1.1"));
            let socket = Balancer::new(&self.options, &settings).open_first().await?;

            let host = self.balancer.first_address();
            let failed = |error: &dyn std::error::Error| Error::from(Status::unavailable(error.to_string()));
            let request = http::Request::get(path).header(HOST, host).body(Empty::<Bytes>::new());
            let request = request.map_err(|error| failed(&error))?;

            let response =
                nonblocking::http1::send(Box::new(socket), request).await.map_err(|error| failed(&error))?;
            let (head, body) = response.into_parts();
            let body = nonblocking::http1::collect(body, BODY_BYTES_MAX, Duration::MAX, drop).await;
            let body = body.map_err(|error| failed(&error))?;
            Ok(http::Response::from_parts(head, String::from_utf8_lossy(&body).into_owned()))
        })
    }
}
