//! HTTP/1.1 for `object_store`, with Balsa's TLS and name resolution, proxies, and a pool of connections.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http::response::Parts;
use http::{Method, Request};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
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

#[derive(Debug, Default)]
struct Transport {
    ca_file: String,
    proxies: Proxies,
    is_for_metadata: bool,
    tls: OnceCell<tls::Connector>,
    dial_turn: tokio::sync::Mutex<()>,
    /// Holds at most as many connections as there were concurrent requests.
    idle: Mutex<Vec<(Server, Instant, Connection)>>,
}

#[derive(Debug)]
struct Connection {
    sender: SendRequest<HttpRequestBody>,
    /// Closes the socket when it is dropped.
    _driver: JoinSet<hyper::Result<()>>,
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

impl Server {
    pub fn of(url: &Url) -> Option<Server> {
        let (host, port) = (url.host_str()?.into(), url.port_or_known_default()?);
        let has_tls = url.scheme() == "https";
        (has_tls || url.scheme() == "http").then_some(Server { has_tls, host, port })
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
        let ca_file = self.ca_file.clone();
        Ok(HttpClient::new(Transport { ca_file, proxies, is_for_metadata, ..Default::default() }))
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

        let result = timeout(REQUEST_TIMEOUT, self.send(request, server, proxy.as_ref())).await;
        let (head, body) = result.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            // The server may have closed the other connections too, and each would use up a retry.
            self.idle.lock().clear();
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
        server: Server,
        proxy: Option<&Proxy>,
    ) -> Result<(Parts, Bytes), BoxError> {
        // `HttpRequestBody::is_empty` is wrong for uploads.
        let (uri, has_body) = (request.uri().clone(), request.body().content_length() > 0);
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
        let mut connection = match self.take_idle(&server) {
            Some(connection) => connection,
            None => timeout(CONNECT_TIMEOUT, self.dial(&server, proxy)).await??,
        };
        let (head, body) = timeout(RESPONSE_TIMEOUT, connection.send(request)).await??.into_parts();
        let (mut body, mut chunks) = (Limited::new(body, crate::OBJECT_BYTES_MAX), Vec::new());
        while let Some(frame) = timeout(RESPONSE_TIMEOUT, body.frame()).await? {
            chunks.extend(frame?.into_data().ok());
        }
        // A server may not have read a body that it refuses, and a new connection may reach a healthier server.
        if head.status.is_success() || !has_body && !head.status.is_server_error() {
            self.idle.lock().push((server, Instant::now(), connection));
        }
        Ok((head, chunks.concat().into()))
    }

    fn take_idle(&self, server: &Server) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(to, since, connection)| {
            to == server && since.elapsed() < IDLE_TIMEOUT && !connection.sender.is_closed()
        });
        idle.pop().map(|(.., connection)| connection)
    }

    async fn dial(&self, server: &Server, proxy: Option<&Proxy>) -> Result<Connection, BoxError> {
        let turn = self.dial_turn.lock().await;
        sleep(DIAL_INTERVAL).await;
        drop(turn);

        let first_hop = proxy.map_or(server, |proxy| &proxy.server);
        let socket = tls::net::connect(&first_hop.to_string(), None).await?;
        socket.set_nodelay(true)?;
        let mut connection = self.handshake(Box::new(socket), first_hop).await?;
        let Some(proxy) = proxy.filter(|_| server.has_tls) else { return Ok(connection) };

        let target = server.to_string();
        let mut request = Request::connect(&target).header(HOST, &target).body(HttpRequestBody::empty())?;
        request.headers_mut().extend(proxy.headers.clone());
        let response = connection.send(request).await?;
        if !response.status().is_success() {
            return Err(format!("CONNECT was refused with status {}", response.status()).into());
        }
        let tunnel = hyper::upgrade::on(response).await?;
        self.handshake(Box::new(TokioIo::new(tunnel)), server).await
    }

    async fn handshake(&self, mut stream: Box<dyn Stream>, server: &Server) -> Result<Connection, BoxError> {
        if server.has_tls {
            let tls = self.tls.get_or_try_init(|| async {
                let files = tls::ClientFiles { ca_file: self.ca_file.clone(), ..Default::default() };
                tls::Connector::new(&files, &tls::Protocols::default(), &["http/1.1"])
            });
            stream = Box::new(tls.await?.connect(stream, server.host.trim_matches(['[', ']'])).await?);
        }
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let mut driver = JoinSet::new();
        driver.spawn(connection.with_upgrades());
        Ok(Connection { sender, _driver: driver })
    }
}

impl Connection {
    async fn send(&mut self, request: HttpRequest) -> hyper::Result<http::Response<Incoming>> {
        self.sender.ready().await?;
        self.sender.send_request(request).await
    }
}
