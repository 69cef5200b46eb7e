//! An HTTP client that shows how a response arrives: it keeps the chunks of HTTP/1.1 apart, and can read the response
//! while it sends the request. Each request has its own connection.
use std::io;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use cluster::http::{Response, read_bytes, read_chunk};
use http::{HeaderMap, HeaderName, Request};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Timeout for each part of a response.
const RESPONSE_TIMEOUT: Duration = cluster::WAIT_MAX;

/// A connection, with or without TLS.
pub trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Socket for S {}

/// A port on loopback, and the protocol that is used there.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub port: u16,
    pub tls: Option<tls::ClientFiles>,
    pub is_http2: bool,
}

/// Status and headers of a response.
#[derive(Clone, Debug)]
pub struct Head {
    pub status: u16,
    pub headers: HeaderMap,
}

impl Head {
    /// Returns the value of a header, or an empty text.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().expect("ASCII"))
    }
}

impl Endpoint {
    /// Returns an endpoint for HTTP/1.1 without TLS.
    pub fn plain(port: u16) -> Endpoint {
        Endpoint { port, tls: None, is_http2: false }
    }

    pub async fn connect(&self) -> Box<dyn Socket> {
        let socket = tokio::net::TcpStream::connect(("127.0.0.1", self.port)).await.expect("a listener");
        socket.set_nodelay(true).expect("a socket");
        let Some(files) = &self.tls else { return Box::new(socket) };
        let alpn = if self.is_http2 { "h2" } else { "http/1.1" };
        let connector = tls::Connector::new(files, &tls::Protocols::default(), &[alpn]).expect("valid files");
        Box::new(connector.connect(socket, "127.0.0.1").await.expect("a handshake"))
    }

    /// Sends a whole request.
    pub async fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Exchange {
        let mut exchange = self.open(method, path, headers, Some(body.len())).await;
        exchange.send(body, true).await;
        exchange
    }

    /// Sends the head of a POST request, whose body follows with [`Exchange::write`].
    pub async fn begin(&self, path: &str) -> Exchange {
        self.begin_with(path, &[]).await
    }

    pub async fn begin_with(&self, path: &str, headers: &[(&str, &str)]) -> Exchange {
        self.open("POST", path, headers, None).await
    }

    async fn open(&self, method: &str, path: &str, headers: &[(&str, &str)], len: Option<usize>) -> Exchange {
        let mut socket = self.connect().await;
        let protocol = if self.is_http2 {
            // By default, h2 closes the connection if a hundred short messages are unread.
            let handshake = h2::client::Builder::new().data_frame_budget(1 << 20).handshake(socket);
            let (sender, connection) = handshake.await.expect("a handshake");
            tokio::spawn(connection);
            let scheme = if self.tls.is_some() { "https" } else { "http" };
            let request = Request::builder().method(method).uri(format!("{scheme}://127.0.0.1{path}"));
            let request =
                headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
            let mut sender = sender.ready().await.expect("a connection");
            let (head, request) =
                sender.send_request(request.body(()).expect("a request"), false).expect("a stream");
            Protocol::Http2 { request, head, body: None }
        } else {
            let head = cluster::http::Request::new(method, path).headers(headers).head(len);
            socket.write_all(head.as_bytes()).await.expect("a connection");
            Protocol::Http1(Http1 { socket, received: BytesMut::new(), has_ended: method == "HEAD" })
        };
        Exchange { protocol, head: None, unread: BytesMut::new() }
    }
}

/// A request and its response. The client leaves when this is dropped. No data is lost if a read is canceled.
pub struct Exchange {
    protocol: Protocol,
    head: Option<Head>,
    /// The part of the body that [`Exchange::line`] has not returned yet.
    unread: BytesMut,
}

enum Protocol {
    Http1(Http1),
    Http2 { request: h2::SendStream<Bytes>, head: h2::client::ResponseFuture, body: Option<h2::RecvStream> },
}

impl Exchange {
    /// Sends a part of the body after [`Endpoint::begin`]. An empty part ends the body.
    pub async fn write(&mut self, part: &str) {
        match self.protocol {
            Protocol::Http1(_) => {
                self.send(format!("{:x}\r\n{part}\r\n", part.len()).as_bytes(), false).await
            }
            Protocol::Http2 { .. } => self.send(part.as_bytes(), part.is_empty()).await,
        }
    }

    /// Ignores errors, because a server may respond before it has read the request.
    async fn send(&mut self, bytes: &[u8], is_last: bool) {
        match &mut self.protocol {
            Protocol::Http1(Http1 { socket, .. }) => {
                _ = socket.write_all(bytes).await.and(socket.flush().await)
            }
            Protocol::Http2 { request, .. } => _ = request.send_data(Bytes::copy_from_slice(bytes), is_last),
        }
    }

    /// Returns whether the head of the response does not arrive for some time.
    pub async fn is_silent(&mut self) -> bool {
        tokio::time::timeout(Duration::from_millis(200), self.head()).await.is_err()
    }

    pub async fn head(&mut self) -> Head {
        if let Some(head) = &self.head {
            return head.clone();
        }
        let head = match &mut self.protocol {
            Protocol::Http1(connection) => in_time(connection.head()).await,
            Protocol::Http2 { head, body, .. } => {
                let (head, rest) = in_time(head).await.expect("a response").into_parts();
                *body = Some(rest);
                Head { status: head.status.as_u16(), headers: head.headers }
            }
        };
        self.head.insert(head).clone()
    }

    /// Returns the next chunk of HTTP/1.1 or DATA frame of HTTP/2, or `None` at the end of the body.
    pub async fn chunk(&mut self) -> Option<Bytes> {
        let head = self.head().await;
        match &mut self.protocol {
            Protocol::Http1(connection) => in_time(connection.chunk(&head)).await,
            Protocol::Http2 { body, .. } => {
                let body = body.as_mut().expect("a head");
                let data = in_time(body.data()).await?.expect("a stream");
                body.flow_control().release_capacity(data.len()).expect("a stream");
                Some(data)
            }
        }
    }

    /// Returns the next line of the body, or its rest, or `None` at its end.
    pub async fn line(&mut self) -> Option<Bytes> {
        loop {
            if let Some(at) = self.unread.iter().position(|byte| *byte == b'\n') {
                return Some(self.unread.split_to(at + 1).freeze());
            }
            match self.chunk().await {
                Some(chunk) => self.unread.extend_from_slice(&chunk),
                None => return Some(self.unread.split().freeze()).filter(|rest| !rest.is_empty()),
            }
        }
    }

    /// Returns the rest of the body.
    pub async fn text(&mut self) -> String {
        while let Some(chunk) = self.chunk().await {
            self.unread.extend_from_slice(&chunk);
        }
        String::from_utf8(self.unread.split().into()).expect("UTF-8")
    }
}

async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(RESPONSE_TIMEOUT, future).await.expect("a response in time")
}

struct Http1 {
    socket: Box<dyn Socket>,
    received: BytesMut,
    has_ended: bool,
}

impl Http1 {
    /// Receives bytes until a blocking reader has enough of them.
    async fn read<T>(&mut self, reader: impl Fn(&mut &[u8]) -> io::Result<T>) -> T {
        loop {
            let mut rest = &self.received[..];
            match reader(&mut rest) {
                Ok(value) => {
                    self.received.advance(self.received.len() - rest.len());
                    return value;
                }
                Err(error) => assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{error}"),
            }
            self.received.reserve(16 * 1024);
            let len = self.socket.read_buf(&mut self.received).await.expect("a connection");
            assert_ne!(len, 0, "the connection was closed within a response");
        }
    }

    async fn head(&mut self) -> Head {
        let response = self.read(|bytes| Response::read_head(bytes)).await;
        let header = |(name, value): (&str, &str)| {
            (HeaderName::try_from(name).expect("a name"), value.parse().expect("a value"))
        };
        Head { status: response.status, headers: response.headers().map(header).collect() }
    }

    async fn chunk(&mut self, head: &Head) -> Option<Bytes> {
        if self.has_ended {
            return None;
        }
        let is_chunked = head.header("transfer-encoding") == "chunked";
        let chunk = if is_chunked {
            self.read(|bytes| read_chunk(bytes)).await
        } else {
            let len = head.header("content-length").parse().expect("a length");
            self.read(|bytes| read_bytes(bytes, len)).await
        };
        self.has_ended = !is_chunked || chunk.is_empty();
        (!chunk.is_empty()).then(|| chunk.into())
    }
}
