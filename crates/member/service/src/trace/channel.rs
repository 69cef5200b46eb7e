//! The connection to the collector. tonic's own connector would resolve names with the C library.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use opentelemetry_otlp::{
    OTEL_EXPORTER_OTLP_TIMEOUT, OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, OTEL_EXPORTER_OTLP_TRACES_TIMEOUT,
    WithTonicConfig,
};
use tls::Connector;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::{BoxFuture, Service};
use tonic::transport::Endpoint;

use super::security;

/// Makes an exporter dial `url` like any other address. Unix sockets and invalid URLs are left to the exporter. Fails if
/// the environment asks for TLS and that cannot be used, because spans contain keys.
pub fn configure<B: WithTonicConfig>(builder: B, url: &str) -> Result<B, String> {
    let connector = security::connector()?.map(Arc::new);
    let endpoint = Endpoint::from_shared(url.to_owned()).ok().filter(|_| url.starts_with("http://"));
    let Some(mut endpoint) = endpoint else {
        return match connector {
            Some(_) => {
                Err(format!("TLS needs an address of the form host:port; or unset {}", security::VARIABLES))
            }
            None => Ok(builder),
        };
    };
    // The endpoint keeps its scheme, because the dialer adds TLS, not tonic.
    if connector.is_some()
        && let Ok(origin) = url.replacen("http", "https", 1).parse::<Uri>()
    {
        endpoint = endpoint.origin(origin);
    }

    let timeout = [OTEL_EXPORTER_OTLP_TRACES_TIMEOUT, OTEL_EXPORTER_OTLP_TIMEOUT]
        .iter()
        .find_map(|name| std::env::var(name).ok()?.parse().ok())
        .map_or(OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, Duration::from_millis);
    let endpoint = endpoint.timeout(timeout).connect_timeout(timeout);
    Ok(builder.with_channel(endpoint.connect_with_connector_lazy(Dialer { connector })))
}

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

struct Dialer {
    connector: Option<Arc<Connector>>,
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<Box<dyn Socket>>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(dial(uri, self.connector.clone()))
    }
}

async fn dial(uri: Uri, connector: Option<Arc<Connector>>) -> io::Result<TokioIo<Box<dyn Socket>>> {
    let host = uri.host().unwrap_or_default();
    let address = format!("{host}:{}", uri.port_u16().unwrap_or(80));
    let socket = nonblocking::net::connect(&address, None).await?;
    let socket: Box<dyn Socket> = match connector {
        Some(connector) => {
            let name = host.trim_start_matches('[').trim_end_matches(']');
            let session = connector.connect(socket, name).await.map_err(io::Error::other)?;
            Box::new(session)
        }
        None => Box::new(socket),
    };
    Ok(TokioIo::new(socket))
}
