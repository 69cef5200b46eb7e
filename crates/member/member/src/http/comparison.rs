//! Server of the requests with which members of Balsa compare and copy their data. The client is `peer::comparison`.
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use grpc::response_body::Body;
use http::{Method, Response, StatusCode, request};
use http_body::Frame;
use raft::Index;
use replica::{Database, Pinned};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::{method_not_allowed, not_found, text_response, typed_response};
use crate::member::Member;
use crate::peer::comparison::{Local, PREFIX, WEIGHS_STANDING};
use crate::peer::identity::{SERVER_FROM, header_str};
use crate::peer::parse_id;
use crate::peer::snapshot::{CHUNKS_MAX, STALL_BYTES, STALL_TIMEOUT, read_database};

/// Serves a request whose path begins with [`PREFIX`]. Like a stream of Raft messages, which also carries the data, it
/// must come from a current member of this cluster.
pub async fn serve(member: &Member, request: request::Parts) -> Response<Body> {
    if request.method != Method::POST {
        return method_not_allowed("POST");
    }
    if let Err(reason) = member.peers.identity().check(&request.headers) {
        return text_response(StatusCode::PRECONDITION_FAILED, format!("{reason}\n"));
    }
    let from = parse_id(header_str(&request.headers, SERVER_FROM));
    let Some(from) = from.filter(|id| member.peers.get(*id).is_some()).map(|id| id.0) else {
        return text_response(StatusCode::FORBIDDEN, "the sender is not a member\n");
    };
    let path = request.uri.path().strip_prefix(PREFIX).unwrap_or_default();
    let (action, index) = path.split_once('/').unwrap_or((path, ""));
    let standing = member.integrity.database.standing();
    let weighs_standing = request.uri.query() == Some(WEIGHS_STANDING);
    let response = match (action, index.parse().map(Index)) {
        ("status", _) => json(&member.status()),
        ("pin", Ok(index)) => json(&member.pin_for(from, index, false).await),
        ("pin-copy", Ok(index)) => json(&member.pin_for(from, index, true).await),
        ("compare", _) => json(&member.integrity.request_comparison()),
        ("digest", _) if !weighs_standing && (standing.is_suspect() || standing.is_copy) => None,
        ("copy", _) if standing.is_suspect() => None,
        ("digest", Ok(index)) => member.digest_for(from, index).await.and_then(|digest| json(&digest.ok()?)),
        ("release", _) => {
            member.integrity.release(from);
            json(&())
        }
        ("copy", Ok(index)) => copy(member, from, index),
        _ => return not_found(),
    };
    response
        .unwrap_or_else(|| text_response(StatusCode::CONFLICT, "the state at this index is not available\n"))
}

fn json(value: &impl serde::Serialize) -> Option<Response<Body>> {
    Some(typed_response(StatusCode::OK, "application/json", serde_json::to_vec(value).ok()?))
}

fn copy(member: &Member, to: u64, index: Index) -> Option<Response<Body>> {
    let permit = member.integrity.copies.clone().try_acquire_owned().ok()?;
    let pinned = member.integrity.take(to, index, |_| false)?;
    let bytes = pinned.copy.as_ref()?.len();
    logging::warning!(
        "sending a copy of the database for a repair",
        "remote-peer-id" = golang::hex(to),
        "index" = index.0,
        "bytes" = bytes
    );
    let (sender, chunks) = mpsc::channel(1);
    let database = member.integrity.database.clone();
    tokio::spawn(async move {
        send(pinned, database, sender).await;
        drop(permit);
    });
    Some(Response::new(Body::Boxed(Box::pin(Chunks(chunks)))))
}

/// Sends the database at the rate of a snapshot. Ends early if the receiver stalls, because the pages are pinned. The
/// receiver finds an incomplete copy when it checks the file.
async fn send(pinned: Arc<Pinned>, database: Database, to: mpsc::Sender<Bytes>) {
    let (sender, mut chunks) = mpsc::channel(CHUNKS_MAX);
    let is_suspect = move || database.standing().is_suspect();
    let reading = tls::blocking::run_alone("snapshot", move || {
        read_database(Bytes::new(), pinned.copy.as_ref()?, is_suspect, &sender).ok()
    });
    if let Err(error) = reading {
        logging::warning!("failed to send a copy of the database", "error" = error.to_string());
    }
    let (mut sent_bytes, mut deadline) = (0, Instant::now() + STALL_TIMEOUT);
    while let Some(Ok(chunk)) = chunks.recv().await {
        sent_bytes += chunk.len() as u64;
        let Ok(Ok(())) = timeout_at(deadline, to.send(chunk)).await else { return };
        if sent_bytes >= STALL_BYTES {
            (sent_bytes, deadline) = (0, Instant::now() + STALL_TIMEOUT);
        }
    }
}

struct Chunks(mpsc::Receiver<Bytes>);

impl http_body::Body for Chunks {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(cx).map(|chunk| chunk.map(Frame::data).map(Ok))
    }
}
