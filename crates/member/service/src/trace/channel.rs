//! The connection to the collector. tonic's own connector would resolve names with the C library.

use std::io;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use opentelemetry_otlp::{
    OTEL_EXPORTER_OTLP_TIMEOUT, OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, OTEL_EXPORTER_OTLP_TRACES_TIMEOUT,
    WithTonicConfig,
};
use tokio::net::TcpStream;
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::Endpoint;

/// Makes an exporter dial `url` like any other address. Unix sockets and invalid URLs are left to the exporter.
pub fn configure<B: WithTonicConfig>(builder: B, url: &str) -> B {
    let endpoint = Endpoint::from_shared(url.to_owned()).ok().filter(|_| url.starts_with("http://"));
    let Some(endpoint) = endpoint else { return builder };
    let timeout = [OTEL_EXPORTER_OTLP_TRACES_TIMEOUT, OTEL_EXPORTER_OTLP_TIMEOUT]
        .iter()
        .find_map(|name| std::env::var(name).ok()?.parse().ok())
        .map_or(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, Duration::from_millis);
    builder
        .with_channel(endpoint.timeout(timeout).connect_timeout(timeout).connect_with_connector_lazy(Dialer))
}

struct Dialer;

impl Service<Uri> for Dialer {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let address = format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80));
        Box::pin(async move { tls::net::connect(&address, None).await.map(TokioIo::new) })
    }
}
