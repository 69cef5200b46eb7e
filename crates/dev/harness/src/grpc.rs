//! A gRPC client without generated code, for requests with arbitrary tokens and malformed messages. It can also
//! make its calls through the JSON gateway.
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::SendRequest;
use http::{HeaderMap, Request};
use prost::Message;
use proto::methods::Method;

use super::gateway;

/// Timeout for responses.
const RESPONSE_TIMEOUT: Duration = cluster::WAIT_MAX;

/// Result of a call: gRPC code and message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallStatus {
    pub code: u32,
    pub text: String,
}

/// All responses of a call, and its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallResult {
    pub end: CallStatus,
    pub messages: Vec<Bytes>,
}

impl CallResult {
    /// Returns the first response, or an empty one.
    pub fn message<M: Message + Default>(&self) -> M {
        M::decode(self.messages.first().cloned().unwrap_or_default()).expect("a response of this type")
    }
}

/// How calls reach a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Grpc,
    /// gRPC with the headers of etcd's Go client.
    GrpcOfGo,
    /// The JSON gateway, and gRPC for the methods without a route.
    Gateway,
}

/// A connection to a member.
pub struct Connection {
    sender: SendRequest<Bytes>,
    port: u16,
    transport: Transport,
}

impl Connection {
    pub async fn open(port: u16) -> Connection {
        Connection::open_with(port, Transport::Grpc).await
    }

    pub async fn open_with(port: u16, transport: Transport) -> Connection {
        Connection::try_open(port, transport).await.expect("a connection")
    }

    pub async fn try_open(port: u16, transport: Transport) -> Option<Connection> {
        let socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.ok()?;
        let (sender, connection) = h2::client::handshake(socket).await.ok()?;
        tokio::spawn(connection);
        Some(Connection { sender, port, transport })
    }

    /// Returns the first response of a call, or its result. Returns `None` if the connection or the stream is closed.
    pub async fn first(
        &self,
        path: &str,
        token: Option<&str>,
        message: &[u8],
    ) -> Option<Result<Bytes, CallStatus>> {
        self.send(path, token, message).await.ok()?.receive().await.ok()
    }

    /// Calls a method with a single request.
    pub async fn call(&self, path: &str, token: Option<&str>, message: &impl Message) -> ResponseStream {
        self.send(path, token, &message.encode_to_vec()).await.expect("sent")
    }

    /// Calls a method, and returns its only response.
    pub async fn unary<M: Message + Default>(
        &self,
        path: &str,
        token: Option<&str>,
        message: &impl Message,
    ) -> Result<M, CallStatus> {
        self.call(path, token, message).await.next().await
    }

    /// Calls a method with arbitrary bytes as message, and waits for the result. Returns `None` if the member does not
    /// respond.
    pub async fn try_bytes(&self, path: &str, message: &[u8]) -> Option<CallResult> {
        let exchange = async {
            let (mut response, mut messages) = (self.send(path, None, message).await?, Vec::new());
            loop {
                match response.receive().await? {
                    Ok(message) => messages.push(message),
                    Err(end) => return Ok::<_, h2::Error>(CallResult { end, messages }),
                }
            }
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await.ok()?.ok()
    }

    /// Begins a gRPC call with its first request, and keeps the sending side open.
    pub async fn open_stream(
        &self,
        path: &str,
        token: Option<&str>,
        message: &[u8],
    ) -> (Requests, ResponseStream) {
        self.send_grpc(path, token, message, false).await.expect("sent")
    }

    pub async fn send(
        &self,
        path: &str,
        token: Option<&str>,
        message: &[u8],
    ) -> Result<ResponseStream, h2::Error> {
        let routed = Method::of_path(path).map(Method::info).filter(|method| !method.routes.is_empty());
        if let Some(method) = routed.filter(|_| self.transport == Transport::Gateway) {
            let call = gateway::Call::send(self.port, method, token, message).await;
            return Ok(ResponseStream(Source::Gateway(Box::new(call))));
        }
        Ok(self.send_grpc(path, token, message, true).await?.1)
    }

    async fn send_grpc(
        &self,
        path: &str,
        token: Option<&str>,
        message: &[u8],
        is_last: bool,
    ) -> Result<(Requests, ResponseStream), h2::Error> {
        let url = format!("http://127.0.0.1:{}{path}", self.port);
        let mut request =
            Request::post(url).header("content-type", "application/grpc").header("te", "trailers");
        if let Some(token) = token {
            request = request.header("token", token);
        }
        if self.transport == Transport::GrpcOfGo {
            request = request.header("user-agent", "grpc-go/1.82.1").header("client-api-version", "3.7");
        }
        let mut sender = self.sender.clone().ready().await?;
        let (head, body) = sender.send_request(request.body(()).expect("a request"), false)?;
        let mut requests = Requests(body);
        requests.send(message, is_last)?;
        let call = GrpcCall { head: Some(head), body: None, received: BytesMut::new(), end: None };
        Ok((requests, ResponseStream(Source::Grpc(call))))
    }
}

/// The sending side of a call.
pub struct Requests(h2::SendStream<Bytes>);

impl Requests {
    pub fn send(&mut self, message: &[u8], is_last: bool) -> Result<(), h2::Error> {
        let mut framed = BytesMut::with_capacity(5 + message.len());
        framed.put_u8(0);
        framed.put_u32(u32::try_from(message.len()).expect("short"));
        framed.put_slice(message);
        self.0.send_data(framed.freeze(), is_last)
    }
}

/// Responses of a call. The call is canceled when this is dropped.
pub struct ResponseStream(Source);

enum Source {
    Grpc(GrpcCall),
    Gateway(Box<gateway::Call>),
}

impl ResponseStream {
    /// Returns the next response, or the result of the call. Panics after a timeout.
    pub async fn next<M: Message + Default>(&mut self) -> Result<M, CallStatus> {
        let next = tokio::time::timeout(RESPONSE_TIMEOUT, self.receive()).await.expect("a response in time");
        next.expect("a connection").map(|bytes| M::decode(bytes).expect("a message"))
    }

    /// Returns whether no response arrives for some time.
    pub async fn is_silent(&mut self) -> bool {
        tokio::time::timeout(Duration::from_millis(200), self.receive()).await.is_err()
    }

    /// Returns the next response, or the result of the call. Fails if the connection or the stream is closed.
    pub async fn receive(&mut self) -> Result<Result<Bytes, CallStatus>, h2::Error> {
        match &mut self.0 {
            Source::Grpc(call) => call.receive().await,
            Source::Gateway(call) => Ok(call.receive().await),
        }
    }
}

struct GrpcCall {
    head: Option<h2::client::ResponseFuture>,
    body: Option<h2::RecvStream>,
    received: BytesMut,
    end: Option<CallStatus>,
}

impl GrpcCall {
    async fn receive(&mut self) -> Result<Result<Bytes, CallStatus>, h2::Error> {
        if let Some(head) = &mut self.head {
            let response = head.await?;
            self.head = None;
            self.end = parse_status(response.headers());
            self.body = Some(response.into_body());
        }
        let body = self.body.as_mut().expect("a response head");
        loop {
            if let Some(mut len) = self.received.get(1..5) {
                let len = len.get_u32() as usize;
                if self.received.len() >= 5 + len {
                    self.received.advance(5);
                    return Ok(Ok(self.received.split_to(len).freeze()));
                }
            }
            if let Some(end) = &self.end {
                return Ok(Err(end.clone()));
            }
            match body.data().await {
                Some(data) => {
                    let data = data?;
                    body.flow_control().release_capacity(data.len())?;
                    self.received.extend_from_slice(&data);
                }
                None => {
                    let trailers = body.trailers().await?.expect("trailers");
                    self.end = Some(parse_status(&trailers).expect("a status"));
                }
            }
        }
    }
}

fn parse_status(fields: &HeaderMap) -> Option<CallStatus> {
    let text = |name| fields.get(name).and_then(|value| value.to_str().ok());
    let code = text("grpc-status")?.parse().expect("a number");
    Some(CallStatus { code, text: with_plain_spaces(text("grpc-message").unwrap_or_default()) })
}

/// Go's protobuf library writes no-break spaces instead of some spaces in half of all builds.
pub fn with_plain_spaces(message: &str) -> String {
    message.replace("%C2%A0", " ")
}
