//! Watches and keep-alives over a WebSocket: one JSON object for each message, in both directions.
//!
//! A page of any web site can open a WebSocket, regardless of `--cors`, and its browser sends the cookie `token` along.
//! Go etcd answers only these two methods there. No other method may be served, or such a page could read more.

use std::sync::Arc;

use bytes::Bytes;
use engine::status::{Code, Status};
use futures_util::{Sink, SinkExt as _, StreamExt as _};
use grpc::http1::Http1Connection;
use grpc::response_body::Body;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use proto::methods::{Kind, Method};
use tokio::sync::{Mutex, mpsc};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use super::errors::ErrorFormat;
use super::start_call;
use crate::member::Member;

/// Maximum length of a message from the client. A longer request can be sent in several messages.
const MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of a frame to the client.
const FRAME_BYTES_MAX: usize = 32 * 1024;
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

/// What a request needs to change the protocol of its connection.
pub struct Upgrade {
    /// Yields the socket after the response.
    pub socket: OnUpgrade,
    /// The connection.
    pub connection: Arc<Http1Connection>,
}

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

/// Returns the response to the handshake. The call runs after it.
pub fn accept(member: &Arc<Member>, method: Method, head: &Parts, upgrade: Upgrade) -> Response<Body> {
    if method.info().kind != Kind::BidiStream {
        return ErrorFormat::of(member).response(&NOT_SERVED, false);
    }
    let headers = &head.headers;
    let is_valid = head.method == http::Method::GET
        && items(headers, header::SEC_WEBSOCKET_VERSION, ',').any(|version| version == "13");
    let key = headers.get(header::SEC_WEBSOCKET_KEY).filter(|_| is_valid);
    let Some(Ok(proof)) = key.map(|key| HeaderValue::try_from(derive_accept_key(key.as_bytes()))) else {
        return ErrorFormat::of(member).response(&BAD_HANDSHAKE, false);
    };
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let fields = response.headers_mut();
    fields.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    fields.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    fields.insert(header::SEC_WEBSOCKET_ACCEPT, proof);

    if items(headers, header::SEC_WEBSOCKET_PROTOCOL, ',').next() == Some(BEARER) {
        fields.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    let headers = token(headers).map(|token| (header::AUTHORIZATION, token)).into_iter().collect();
    upgrade.connection.clone().continue_with(run(member.clone(), method, headers, upgrade));
    response
}

async fn run(member: Arc<Member>, method: Method, headers: HeaderMap, upgrade: Upgrade) {
    let Upgrade { socket, connection } = upgrade;
    let Ok(socket) = socket.await else { return };
    let config = WebSocketConfig::default()
        .read_buffer_size(READ_BYTES)
        .write_buffer_size(0)
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    let socket = WebSocketStream::from_raw_socket(TokioIo::new(socket), Role::Server, Some(config)).await;
    let (sink, mut source) = socket.split();
    let sink = Mutex::new(sink);
    let (sender, mut receiver) = mpsc::channel::<Bytes>(1);
    let receive = async {
        while let Some(message) = source.next().await {
            match message {
                // The call may have ended.
                Ok(message @ (Message::Text(_) | Message::Binary(_))) => {
                    _ = sender.send(message.into_data()).await
                }
                // Pongs must not pile up for a client that does not read.
                Ok(_) => sink.lock().await.flush().await.ok()?,
                Err(Error::Capacity(reason)) => {
                    member.stats().refusals.add(engine::limits::REQUEST_SIZE, Some(connection.client.remote));
                    return Some(Status::new(Code::ResourceExhausted, reason.to_string()));
                }
                Err(_) => break,
            }
        }
        None
    };
    let body = connection.body(futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx)).boxed());
    let (mut memory, mut is_within_message) = (connection.memory(), false);
    let respond = async {
        let (client, mut ignored) = (&connection.client, json::Ignored::default());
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
            is_within_message = true;
            send(&mut *sink.lock().await, line).await.ok()?;
            is_within_message = false;
            memory.set(0);
        }
    };
    let error = tokio::select! {
        biased;
        error = respond => error,
        error = receive => error,
        () = member.wait_stopping() => Some(engine::status::STOPPED),
    };
    let close = async {
        let mut sink = sink.lock().await;
        if let Some(status) = error.filter(|_| !is_within_message) {
            send(&mut *sink, ErrorFormat::of(&member).line(&status).into()).await?;
        }
        sink.close().await
    };
    // The client may have left, or may not read.
    let _ = tokio::time::timeout(member.request_timeout(), close).await;
}

/// Sends a line of JSON as one text message. The buffer of the socket keeps the size of its longest frame, so a long
/// message has several.
async fn send(sink: &mut (impl Sink<Message, Error = Error> + Unpin), mut line: Bytes) -> Result<(), Error> {
    line.truncate(line.trim_ascii_end().len());
    let mut kind = Data::Text;
    while !line.is_empty() {
        let part = line.split_to(line.len().min(FRAME_BYTES_MAX));
        sink.send(Message::Frame(Frame::message(part, OpCode::Data(kind), line.is_empty()))).await?;
        kind = Data::Continue;
    }
    Ok(())
}
