//! Servers that run in the process of the test and respond from a script.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use h2::server::SendResponse;
use prost::Message;
use proto::etcdserverpb::*;
use proto::refusal;
use tokio::net::{TcpListener, TcpStream};
use tonic::{Code, Status};

/// How a server responds to a request.
#[derive(Clone, Copy, Debug)]
pub enum Reply {
    Succeed,
    /// Succeeds, and then closes the connection gracefully.
    SucceedAndClose,
    Fail(Code, &'static str),
    /// Sends the headers of a stream, and then fails with the code Unavailable.
    #[allow(dead_code, reason = "the tests of the proxy share this file")]
    FailLate(&'static str),
    /// Refuses a call that has an alternative, and never answers another.
    CutOff,
    /// Succeeds with a message that does not decode.
    #[allow(dead_code, reason = "the tests of the proxy share this file")]
    Garble,
    /// Resets the stream with `REFUSED_STREAM`.
    Refuse,
    /// Closes the connection without a response.
    Crash,
}

pub const NO_LEADER: Reply = Reply::Fail(Code::Unavailable, "etcdserver: no leader");
pub const OLD_REVISION: Reply =
    Reply::Fail(Code::InvalidArgument, "etcdserver: revision of auth store is old");
pub const BAD_TOKEN: Reply = Reply::Fail(Code::Unauthenticated, "etcdserver: invalid auth token");
pub const NO_USER: Reply = Reply::Fail(Code::InvalidArgument, "etcdserver: user name is empty");
pub const DENIED: Reply = Reply::Fail(Code::PermissionDenied, "etcdserver: permission denied");
pub const LEARNER: Reply = Reply::Fail(Code::FailedPrecondition, refusal::NOT_FOR_LEARNER);
pub const SICK: Reply = Reply::Fail(Code::Unavailable, refusal::OTHERS_SERVE);
pub const DAMAGED: Reply = Reply::Fail(Code::Unavailable, refusal::WRONG_DATA);
pub const CANCELED: Reply = Reply::Fail(Code::Cancelled, "context canceled");

/// Replies to the next requests, except for logins. Further requests succeed.
#[derive(Default)]
pub struct Script {
    pub replies: VecDeque<Reply>,
    /// Names of the methods that were called.
    pub calls: Vec<String>,
}

#[derive(Clone)]
pub struct Server {
    pub address: String,
    script: Arc<Mutex<Script>>,
}

impl Server {
    pub async fn start(replies: &[Reply]) -> Server {
        Server::start_at(TcpListener::bind("127.0.0.1:0").await.unwrap(), replies)
    }

    pub fn start_at(listener: TcpListener, replies: &[Reply]) -> Server {
        let script = Script { replies: replies.iter().copied().collect(), calls: Vec::new() };
        let server = Server {
            address: listener.local_addr().unwrap().to_string(),
            script: Arc::new(Mutex::new(script)),
        };
        let serving = server.clone();
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                tokio::spawn(serve(socket, serving.script.clone()));
            }
        });
        server
    }

    pub fn calls(&self) -> String {
        self.script.lock().unwrap().calls.join(" ")
    }
}

pub async fn serve(socket: TcpStream, script: Arc<Mutex<Script>>) {
    let Ok(mut connection) = h2::server::handshake(socket).await else { return };
    // A dropped request would reset its stream.
    let (mut requests, mut unanswered) = (Vec::new(), Vec::new());
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
        let has_alternative = request.headers().contains_key(refusal::HAS_ALTERNATIVE);
        requests.push(request);
        let mut script = script.lock().unwrap();
        script.calls.push(method.clone());
        let reply = if method == "Authenticate" { None } else { script.replies.pop_front() };
        match reply.unwrap_or(Reply::Succeed) {
            Reply::Succeed => succeed(&method, respond),
            Reply::SucceedAndClose => {
                succeed(&method, respond);
                connection.graceful_shutdown();
            }
            Reply::Fail(code, text) => {
                respond.send_response(Status::new(code, text).into_http(), true).unwrap();
            }
            Reply::FailLate(text) => {
                let mut trailers = http::HeaderMap::new();
                Status::unavailable(text).add_header(&mut trailers).unwrap();
                send_head(respond).send_trailers(trailers).unwrap();
            }
            Reply::CutOff if has_alternative => {
                respond.send_response(Status::unavailable(refusal::STILL_CUT_OFF).into_http(), true).unwrap();
            }
            Reply::CutOff => unanswered.push(respond),
            Reply::Garble => send(vec![vec![0xff]], respond),
            Reply::Refuse => respond.send_reset(h2::Reason::REFUSED_STREAM),
            Reply::Crash => return,
        }
    }
}

fn succeed(method: &str, respond: SendResponse<Bytes>) {
    let header = Some(ResponseHeader { revision: 1, ..Default::default() });
    // 1 is also the id that the gRPC proxy requests for its first watch.
    let watch = WatchResponse { header, watch_id: 1, ..Default::default() };
    let messages = match method {
        "LeaseKeepAlive" => vec![LeaseKeepAliveResponse { ttl: 60, ..Default::default() }.encode_to_vec()],
        "Watch" => {
            vec![WatchResponse { created: true, ..watch.clone() }.encode_to_vec(), watch.encode_to_vec()]
        }
        _ => vec![Vec::new()],
    };
    send(messages, respond);
}

fn send_head(mut respond: SendResponse<Bytes>) -> h2::SendStream<Bytes> {
    let head = http::Response::builder().header("content-type", "application/grpc").body(()).unwrap();
    respond.send_response(head, false).unwrap()
}

fn send(messages: Vec<Vec<u8>>, respond: SendResponse<Bytes>) {
    let mut stream = send_head(respond);
    for message in messages {
        let prefix = [0, 0, 0, 0, u8::try_from(message.len()).unwrap()];
        stream.send_data([&prefix[..], &message].concat().into(), false).unwrap();
    }
    let trailers = [(http::HeaderName::from_static("grpc-status"), "0".parse().unwrap())];
    stream.send_trailers(trailers.into_iter().collect()).unwrap();
}
