//! Sends messages to a peer as single HTTP requests, when its link chooses that route.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, header};
use link::Lane;
use logging as log;
use raft::Message;
use wal::codec;

use super::{Peer, Peers};

/// Number of concurrent requests.
const PARALLEL: usize = 4;
/// Timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which a proposal that waits for a connection checks whether it still needs one.
const DOUBT_INTERVAL: Duration = Duration::from_millis(50);
/// Limit on the length of a response.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// Starts the tasks that send the messages of each queue.
pub(super) fn start(peers: &Peers, peer: &Arc<Peer>) -> Vec<tokio::task::AbortHandle> {
    log::info!(
        "started HTTP pipelining with remote peer",
        "local-member-id" = peers.identity().id.to_string(),
        "remote-peer-id" = peer.id.to_string()
    );
    let lanes = [Lane::Messages, Lane::Proposals].repeat(PARALLEL);
    lanes.into_iter().map(|lane| peers.spawn(run(peers.clone(), peer.clone(), lane))).collect()
}

async fn run(peers: Peers, peer: Arc<Peer>, lane: Lane) {
    loop {
        let next = peer.link.lock().next_request(lane, peer.now());
        let url = peer.url();
        peer.flush();
        match next {
            None => peer.lanes[lane as usize].notified().await,
            Some(link::Request::Reconnect) => reconnect(&peers, &peer, &url).await,
            Some(link::Request::Post(message)) => match post(&peers, &peer, &message, &url).await {
                Ok(()) => peer.mark_active(),
                Err(reason) => {
                    peer.url_failed(&url);
                    peer.mark_inactive(&reason);
                    peers.report_unreachable(peer.id);
                }
            },
        }
    }
}

async fn reconnect(peers: &Peers, peer: &Peer, url: &str) {
    let doubt = async {
        while peer.link.lock().is_in_doubt(peer.now()) {
            tokio::time::sleep(DOUBT_INTERVAL).await;
        }
    };
    tokio::select! {
        () = doubt => {}
        has_succeeded = peers.dialer_for(peer).reconnect(url) => peer.link.lock().reconnected(has_succeeded, peer.now()),
    }
}

async fn post(peers: &Peers, peer: &Peer, message: &Message, url: &str) -> Result<(), String> {
    let body = Bytes::from(codec::encode_message(message));
    let len = body.len() as u64;
    let request = request(peers, "/raft", "application/protobuf", body);
    let response = peers.dialer_for(peer).request(url, request, RESPONSE_BYTES_MAX, TIMEOUT).await;
    let response = response.map_err(|error| error.to_string())?;
    check_response(peers, peer, response.status(), response.body())?;
    peer.sent_bytes.add(len);
    Ok(())
}

/// Creates a POST request with the identity of this member.
pub(super) fn request<B>(peers: &Peers, path: &'static str, mime_type: &'static str, body: B) -> Request<B> {
    let mut request = Request::new(body);
    *request.method_mut() = Method::POST;
    *request.uri_mut() = http::Uri::from_static(path);
    request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(mime_type));
    peers.add_raft_headers(request.headers_mut());
    request
}

/// Checks the response to a POST request. Status 403, which means that this member was removed, is an ordinary failure
/// here, unlike on a stream: the receiver may be a remote peer, whose identity is not verified.
pub(super) fn check_response(
    peers: &Peers,
    peer: &Peer,
    status: StatusCode,
    body: &Bytes,
) -> Result<(), String> {
    let reason = String::from_utf8_lossy(body).trim_end().to_owned();
    match status {
        StatusCode::NO_CONTENT | StatusCode::OK => Ok(()),
        StatusCode::PRECONDITION_FAILED if reason == "incompatible version" => {
            log::error!("request sent was ignored by peer", "remote-peer-id" = peer.id.to_string());
            Err(reason)
        }
        StatusCode::PRECONDITION_FAILED if reason == "cluster ID mismatch" => {
            log::error!(
                "request sent was ignored due to cluster ID mismatch",
                "remote-peer-id" = peer.id.to_string(),
                "local-member-cluster-id" = format!("{:x}", peers.identity().cluster_id)
            );
            Err(reason)
        }
        other => Err(format!("unexpected http status {other} while posting to peer {}: {reason}", peer.id)),
    }
}
