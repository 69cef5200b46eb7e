//! Watches and keep-alives over a WebSocket: one JSON object for each message, in both directions.
//!
//! With authentication, a page of any web site can open a WebSocket, and its browser sends the cookie `token` along.
//! Go etcd 3.7 answers only these two methods there. No other method may be served, or such a page could read more.

use std::sync::Arc;

use bytes::buf::Chain;
use bytes::{Buf as _, Bytes};
use engine::grpc_status::{Code, Status};
use futures_util::StreamExt as _;
use grpc::http1::{Http1Connection, ReadAhead};
use grpc::response_body::Body;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use proto::methods::{Kind, Method};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::{Mutex, mpsc};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Control, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::errors::ErrorFormat;
use super::start_call;
use crate::json;
use crate::member::Member;

/// Maximum length of a message from the client. A longer request can be sent in several messages.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
const READ_BYTES: usize = 4096;

const NOT_SERVED: Status = Status::from_static(
    Code::Unimplemented,
    "only /v3/watch and /v3/lease/keepalive are served over a WebSocket; use POST",
);
const BAD_HANDSHAKE: Status = Status::from_static(
    Code::InvalidArgument,
    "a WebSocket needs GET, Sec-WebSocket-Key and Sec-WebSocket-Version: 13",
);

/// The subprotocol that announces a token as the next one.
const BEARER: &str = "Bearer";

/// Returns whether the client asks for a WebSocket.
pub fn is_requested(headers: &HeaderMap) -> bool {
    let has = |name, token: &str| items(headers, name, ',').any(|item| item.eq_ignore_ascii_case(token));
    has(header::CONNECTION, "upgrade") && has(header::UPGRADE, "websocket")
}

fn items(headers: &HeaderMap, name: HeaderName, separator: char) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(move |value| value.split(separator)).map(str::trim)
}

/// Returns the token from the cookie, or else from the subprotocol. As in Go, other headers are ignored, because a browser
/// cannot set them.
pub fn token(headers: &HeaderMap) -> Option<HeaderValue> {
    let mut protocols = items(headers, header::SEC_WEBSOCKET_PROTOCOL, ',');
    let is_bearer = protocols.next() == Some(BEARER);
    let cookie = items(headers, header::COOKIE, ';').find_map(|cookie| cookie.strip_prefix("token="));
    let token = cookie.map(|token| token.trim_matches('"')).or(protocols.next().filter(|_| is_bearer));
    HeaderValue::from_str(token?).ok()
}

/// Serves a WebSocket on the connection. Returns only to refuse the handshake.
pub async fn serve(
    member: &Arc<Member>,
    method: Method,
    head: &Parts,
    connection: Arc<Http1Connection>,
) -> Response<Body> {
    if method.info().kind != Kind::BidiStream {
        return ErrorFormat::of(member).response(&NOT_SERVED);
    }

    let headers = &head.headers;
    let is_valid = head.method == http::Method::GET
        && items(headers, header::SEC_WEBSOCKET_VERSION, ',').any(|version| version == "13");
    let Some(key) = headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| is_valid) else {
        return ErrorFormat::of(member).response(&BAD_HANDSHAKE);
    };

    // hyper cannot spell these names as Go does.
    let mut handshake =
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n".to_owned();
    handshake += &format!("Sec-WebSocket-Accept: {}\r\n", derive_accept_key(key.as_bytes()));
    if items(headers, header::SEC_WEBSOCKET_PROTOCOL, ',').next() == Some(BEARER) {
        handshake += &format!("Sec-WebSocket-Protocol: {BEARER}\r\n");
    }
    handshake += "\r\n";

    let headers = token(headers).map(|token| (header::AUTHORIZATION, token)).into_iter().collect();
    let member = member.clone();
    let task_connection = connection.clone();
    let upgrade = async move |mut socket: ReadAhead| {
        if socket.write_all(handshake.as_bytes()).await.is_ok() && socket.flush().await.is_ok() {
            run(member, method, headers, &task_connection, socket.clone()).await;
            task_connection.close(socket).await;
        }
    };
    connection.take_over(|socket| Box::pin(upgrade(socket))).await
}

/// Runs one gRPC call over an established WebSocket, until the call ends, the client leaves or the member stops.
async fn run(
    member: Arc<Member>,
    method: Method,
    headers: HeaderMap,
    connection: &Arc<Http1Connection>,
    socket: ReadAhead,
) {
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(0)
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));

    let writer = Mutex::new(Writer {
        socket: socket.clone(),
        unwritten: Bytes::new().chain(Bytes::new()),
        is_in_message: false,
        is_closed: false,
    });

    // The library only reads. A pong that it wrote could land within a frame of `writer`.
    let input = tokio::io::join(socket, tokio::io::sink());
    let mut source = WebSocketStream::from_raw_socket(input, Role::Server, Some(config)).await;
    let (sender, mut receiver) = mpsc::channel::<Bytes>(1);
    let receive = async {
        while let Some(message) = source.next().await {
            match message {
                // The call may have ended.
                Ok(message @ (Message::Text(_) | Message::Binary(_))) => {
                    _ = sender.send(message.into_data()).await
                }
                Ok(Message::Ping(payload)) => writer.lock().await.send(Frame::pong(payload)).await.ok()?,
                Ok(Message::Close(reason)) => writer.lock().await.send(Frame::close(reason)).await.ok()?,
                Ok(Message::Pong(_) | Message::Frame(_)) => {}
                Err(Error::Capacity(reason)) => {
                    member
                        .stats()
                        .refusals
                        .add(engine::request_limits::REQUEST_SIZE, Some(connection.client.remote));
                    return Some(Status::new(Code::ResourceExhausted, reason.to_string()));
                }
                Err(_) => break,
            }
        }
        None
    };

    let body = connection.body(futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx)).boxed());
    let mut memory = connection.memory();
    let respond = async {
        let client = &connection.client;
        let mut ignored = json::Ignored::default();
        let call = start_call(&member, method, &headers, body, client, connection.input_end(), &mut ignored);
        let mut responses = match call.await {
            Ok(responses) => responses,
            Err(status) => return Some(status),
        };
        loop {
            let line = match responses.next().await? {
                Ok(line) => line,
                Err(status) => return Some(status),
            };
            memory.set(line.len());
            let is_last = responses.is_stream() || responses.has_ended();
            writer.lock().await.send_text(line, is_last).await.ok()?;
            memory.set(0);
        }
    };

    let error = tokio::select! {
        biased;
        error = respond => error,
        error = receive => error,
        () = member.wait_stopping() => Some(engine::grpc_status::STOPPED),
    };

    let close = async {
        let mut writer = writer.lock().await;
        if let Some(status) = error {
            writer.send_text(ErrorFormat::of(&member).line(&status).into(), true).await?;
        }
        writer.send(Frame::close(None)).await
    };
    // The client may have left, or may not read.
    let _ = tokio::time::timeout(member.request_timeout(), close).await;
}

/// Writes frames without a copy. The library's buffer would keep the size of the longest one.
struct Writer {
    socket: ReadAhead,
    /// The head and the payload of the last frame. If its write was canceled, the next one completes it.
    unwritten: Chain<Bytes, Bytes>,
    /// Whether the last frame of text has not ended its message.
    is_in_message: bool,
    is_closed: bool,
}

impl Writer {
    /// Sends JSON as one frame, as Go does: clients such as Vitastor's parse each frame of a watch on its own.
    async fn send_text(&mut self, mut json: Bytes, ends_message: bool) -> Result<(), Error> {
        json.truncate(json.trim_ascii_end().len());
        let continues = std::mem::replace(&mut self.is_in_message, !ends_message);
        let kind = if continues { Data::Continue } else { Data::Text };
        self.send(Frame::message(json, OpCode::Data(kind), ends_message)).await
    }

    async fn send(&mut self, frame: Frame) -> Result<(), Error> {
        self.socket.write_all_buf(&mut self.unwritten).await?;
        if self.is_closed {
            return Err(Error::AlreadyClosed);
        }
        self.is_closed = frame.header().opcode == OpCode::Control(Control::Close);

        let mut head = Vec::new();
        frame.header().format(frame.payload().len() as u64, &mut head)?;
        self.unwritten = Bytes::from(head).chain(frame.into_payload());
        self.socket.write_all_buf(&mut self.unwritten).await?;
        // An empty buffer still keeps its memory.
        self.unwritten = Bytes::new().chain(Bytes::new());
        Ok(self.socket.flush().await?)
    }
}
