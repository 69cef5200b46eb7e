//! HTTP/1.1 for `object_store`, with Balsa's TLS and name resolution, proxies, and a pool of connections.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http::response::Parts;
use http::{Method, Request};
use hyper_util::rt::TokioIo;
use nonblocking::http1::{Pool, Stream};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};
use url::Url;

use super::proxy::{Proxies, Proxy};
use super::{BoxError, Environment, response};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit on the time until a response begins, and on each pause in it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Limit on a request with its whole response, which shares the bandwidth with concurrent ones.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
/// A connection is not reused after this time, because a firewall may have dropped it silently.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
/// Time between new connections. A burst can overflow the listen queue of a server, and TCP then waits for a second.
const DIAL_INTERVAL: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub struct Connector {
    /// Trusted CAs; those of the operating system if empty.
    ca_file: String,
    proxies: Proxies,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Server {
    pub has_tls: bool,
    /// An IPv6 address has brackets.
    pub host: String,
    pub port: u16,
}

#[derive(Debug)]
struct Transport {
    ca_file: String,
    proxies: Proxies,
    is_for_metadata: bool,
    tls: OnceCell<tls::Connector>,
    /// Held for [`DIAL_INTERVAL`] before each new connection.
    dial_pacing: tokio::sync::Mutex<()>,
    /// Holds at most as many connections as there were concurrent requests.
    pool: Pool<HttpRequestBody>,
}

impl Server {
    pub fn of(url: &Url) -> Option<Server> {
        let host = url.host_str()?.into();
        let port = url.port_or_known_default()?;
        let has_tls = url.scheme() == "https";
        (has_tls || url.scheme() == "http").then_some(Server { has_tls, host, port })
    }

    fn origin(&self) -> String {
        format!("{}://{self}", if self.has_tls { "https" } else { "http" })
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl Connector {
    pub fn new(environment: &Environment, ca_file: &str) -> Connector {
        Connector { ca_file: ca_file.into(), proxies: Proxies::new(environment) }
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        // `object_store` sets this option only for metadata services. A proxy would reach that of its own machine.
        let is_for_metadata =
            options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let proxies = if is_for_metadata { Proxies::default() } else { self.proxies.clone() };
        Ok(HttpClient::new(Transport {
            ca_file: self.ca_file.clone(),
            proxies,
            is_for_metadata,
            tls: OnceCell::new(),
            dial_pacing: tokio::sync::Mutex::default(),
            pool: Pool::new(usize::MAX, IDLE_TIMEOUT),
        }))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let permanent = |text: String| HttpError::new_boxed(HttpErrorKind::Unknown, text.into());
        let uri = request.uri().clone();
        let server = Url::parse(&uri.to_string()).ok().as_ref().and_then(Server::of);
        let server = server.ok_or_else(|| permanent("invalid URL".into()))?;
        let proxy = self.proxies.select(&server).map_err(permanent)?;
        let may_issue_credentials = self.is_for_metadata || request.method() == Method::POST;

        let result = timeout(REQUEST_TIMEOUT, self.send(request, &server, proxy.as_ref())).await;
        let (head, body) = result.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            // The server may have closed the other connections too, and each would use up a retry.
            self.pool.discard(&server.origin());
            let route =
                proxy.map(|proxy| format!(" (through the proxy {})", proxy.server)).unwrap_or_default();
            // Errors of this kind are retried. That is safe, because all uploads are conditional.
            HttpError::new_boxed(HttpErrorKind::Request, format!("{error}{route}").into())
        })?;

        let has_parameter = |wanted| uri.query().unwrap_or_default().split('&').any(|pair| pair == wanted);
        let body = if !head.status.is_success() {
            response::error_code(&head, &body).map_err(permanent)?
        } else if has_parameter("list-type=2") {
            response::clean_listing(&body, "Contents", "Key")
        } else if has_parameter("comp=list") {
            response::clean_listing(&body, "Blob", "Name")
        } else {
            body
        };
        if may_issue_credentials {
            response::check_credentials(&body).map_err(permanent)?;
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

impl Transport {
    async fn send(
        &self,
        mut request: HttpRequest,
        server: &Server,
        proxy: Option<&Proxy>,
    ) -> Result<(Parts, Bytes), BoxError> {
        // `HttpRequestBody::is_empty` is wrong for uploads.
        let uri = request.uri().clone();
        let has_body = request.body().content_length() > 0;
        request.headers_mut().insert(HOST, uri.authority().ok_or("the URL has no host")?.as_str().parse()?);
        if !has_body && request.method() != Method::GET {
            // Some servers respond with status 411 otherwise.
            request.headers_mut().entry(CONTENT_LENGTH).or_insert(0.into());
        }
        match (proxy.filter(|_| !server.has_tls), uri.query()) {
            (Some(proxy), _) => request.headers_mut().extend(proxy.headers.clone()),
            (None, Some(query)) => *request.uri_mut() = format!("{}?{query}", uri.path()).parse()?,
            (None, None) => *request.uri_mut() = uri.path().parse()?,
        }

        let origin = server.origin();
        let dial = Box::pin(async { timeout(CONNECT_TIMEOUT, self.dial(server, proxy)).await? });
        let (response, connection) =
            timeout(CONNECT_TIMEOUT + RESPONSE_TIMEOUT, self.pool.send(&origin, request, dial)).await??;
        let (head, body) = response.into_parts();
        let body = nonblocking::http1::collect(body, crate::OBJECT_BYTES_MAX, RESPONSE_TIMEOUT, drop).await?;

        // A server may not have read a body that it refuses, and a new connection may reach a healthier server.
        if head.status.is_success() || (!has_body && !head.status.is_server_error()) {
            self.pool.keep(&origin, connection);
        }
        Ok((head, body))
    }

    async fn dial(&self, server: &Server, proxy: Option<&Proxy>) -> Result<Box<dyn Stream>, BoxError> {
        let pacing = self.dial_pacing.lock().await;
        sleep(DIAL_INTERVAL).await;
        drop(pacing);

        let first_hop = proxy.map_or(server, |proxy| &proxy.server);
        let socket = nonblocking::net::connect(&first_hop.to_string(), None).await?;
        socket.set_nodelay(true)?;
        let stream = self.handshake(Box::new(socket), first_hop).await?;
        let Some(proxy) = proxy.filter(|_| server.has_tls) else { return Ok(stream) };

        let target = server.to_string();
        let mut request = Request::connect(&target).header(HOST, &target).body(HttpRequestBody::empty())?;
        request.headers_mut().extend(proxy.headers.clone());
        let response = nonblocking::http1::send(stream, request).await?;
        if !response.status().is_success() {
            return Err(format!("CONNECT was refused with status {}", response.status()).into());
        }
        let tunnel = hyper::upgrade::on(response).await?;
        self.handshake(Box::new(TokioIo::new(tunnel)), server).await
    }

    async fn handshake(
        &self,
        mut stream: Box<dyn Stream>,
        server: &Server,
    ) -> Result<Box<dyn Stream>, BoxError> {
        if server.has_tls {
            let tls = self.tls.get_or_try_init(|| async {
                let files = tls::ClientFiles { ca_file: self.ca_file.clone(), ..Default::default() };
                tls::Connector::new(&files, &tls::Protocols::default(), &["http/1.1"])
            });
            stream = Box::new(tls.await?.connect(stream, server.host.trim_matches(['[', ']'])).await?);
        }
        Ok(stream)
    }
}
