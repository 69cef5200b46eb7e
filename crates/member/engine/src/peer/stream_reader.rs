//! Receives messages from a peer: opens a stream to the peer, and reopens it whenever it ends.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Request, StatusCode};
use hyper::body::Incoming;
use link::Problem;
use raft::MemberId;
use thiserror::Error;

use super::codec::{self, Decoder, Kind};
use super::{Peer, Peers, client, identity};
use grpc::response_body::Body;
use logging as log;

/// Pause before the stream is reopened, except after a timeout.
const RETRY: Duration = Duration::from_millis(100);
/// Limit on the length of the response body that gives the reason of a refusal.
const REASON_BYTES_MAX: usize = 64 * 1024;

/// Why a stream was not opened, or has ended.
#[derive(Debug, Error)]
enum Error {
    #[error(transparent)]
    Client(#[from] client::Error),
    #[error(transparent)]
    Codec(#[from] codec::Error),
    #[error("{0}")]
    Broken(#[from] hyper::Error),
    #[error("unhandled error {0:?} when precondition failed")]
    Refused(String),
    #[error("unexpected http status {0}")]
    Status(StatusCode),
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    #[error("unsupported stream type")]
    Version,
    #[error("large packets pass again, so the stream is reopened with full segments")]
    Widened,
    #[error("EOF")]
    Ended,
}

impl Error {
    fn problem(&self) -> Problem {
        match self {
            Error::Client(client::Error::Dial(.., cause))
                if cause.kind() == std::io::ErrorKind::ConnectionRefused =>
            {
                Problem::Refused
            }
            Error::Client(error) if error.tls_reason().is_some() => Problem::Certificate,
            // A member that waits without data is no more use than one that is down.
            Error::Status(StatusCode::SERVICE_UNAVAILABLE) => Problem::Unreachable,
            Error::Refused(_)
            | Error::Status(_)
            | Error::Version
            | Error::Client(client::Error::Http(_) | client::Error::Tls(_)) => Problem::Rejected,
            _ => Problem::Unreachable,
        }
    }
}

/// Keeps a stream of one kind from `peer` open. Returns only if this member was removed from the cluster.
pub(super) async fn run(peers: Peers, peer: Arc<Peer>, kind: Kind) {
    let local = peers.identity().id;
    let remote = peer.id;
    log::info!(
        "started stream reader with remote peer",
        "stream-reader-type" = kind.name(),
        "local-member-id" = local.to_string(),
        "remote-peer-id" = remote.to_string()
    );

    loop {
        let url = peer.url();
        let has_small_segments = peer.needs_small_segments();
        let dialed = dial(&peers, &peer, kind, &url).await;
        peer.dialed(&url, if let Err(Error::Client(error)) = &dialed { Some(error) } else { None });
        let error = match dialed {
            Ok(body) => {
                log_stream(kind, local, remote, None);
                let error = read(&peers, &peer, kind, body, has_small_segments).await;
                // A message on the other stream would refute the evidence, although it was sent earlier.
                let was_last = peer.link.lock().contact.stream_closed();
                if was_last
                    && matches!(error, Error::Ended | Error::Broken(_))
                    && let Some(detector) = peers.0.deps.failover.clone()
                {
                    peers.spawn(detector.check_port(peers.clone(), peer.clone()));
                }
                log_stream(kind, local, remote, Some(&error));
                peers.metrics().etcd_network_peer_received_failures_total.with(&[&remote.to_string()]).inc();
                error
            }
            Err(error) => {
                peer.url_failed(&url);
                error
            }
        };

        let reason = format!("failed to dial or read {} from peer {remote}: {error}", kind.name());
        peer.observe(&reason, |contact, _| contact.stream_failed(error.problem()));
        if matches!(error, Error::Removed) && has_leader(&peers, &url).await {
            (peers.0.deps.removed)();
            return;
        }

        if matches!(error, Error::Client(client::Error::Timeout)) {
            // A lost large packet stalls a stream, or the handshake before it.
            super::link_check::start(&peers, &peer);
        } else {
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Returns whether the member at `url` has a leader now. A forgotten member of an old cluster may remember the removal of
/// an id that a new cluster with the same names uses again.
async fn has_leader(peers: &Peers, url: &str) -> bool {
    // All releases answer this after a linearizable read.
    super::rpc_client::downgrade_enabled(peers.dialer(), &[url.into()], peers.dialer().read_timeout())
        .await
        .is_ok()
}

/// Logs that a stream was opened, or that it ended with `error`.
fn log_stream(kind: Kind, local: MemberId, remote: MemberId, error: Option<&Error>) {
    let kind = kind.name();
    let local = local.to_string();
    let remote = remote.to_string();
    match error {
        None => log::info!(
            "established TCP streaming connection with remote peer",
            "stream-reader-type" = kind,
            "local-member-id" = local,
            "remote-peer-id" = remote
        ),
        Some(error) => log::warning!(
            "lost TCP streaming connection with remote peer",
            "stream-reader-type" = kind,
            "local-member-id" = local,
            "remote-peer-id" = remote,
            "error" = error.to_string()
        ),
    }
}

/// Opens a stream from `peer`. Returns the body of the response, which contains the messages.
async fn dial(peers: &Peers, peer: &Peer, kind: Kind, url: &str) -> Result<Incoming, Error> {
    let own = peers.identity();
    let remote = peer.id;
    let mut request = Request::new(Body::Empty);
    *request.uri_mut() =
        format!("/raft/stream/{}/{}", kind.path(), own.id).parse().map_err(|_| Error::Ended)?;
    peers.add_raft_headers(request.headers_mut());
    if let Ok(to) = HeaderValue::from_str(&remote.to_string()) {
        request.headers_mut().insert(identity::RAFT_TO, to);
    }

    let timeout = peers.dialer().read_timeout();
    let response = tokio::time::timeout(timeout, peers.dialer_for(peer).send(url, request)).await;
    let response = response.map_err(|_| client::Error::Timeout)??;

    match response.status() {
        StatusCode::OK if identity::header_str(response.headers(), identity::SERVER_VERSION).is_empty() => {
            Err(Error::Version)
        }
        StatusCode::OK => {
            peer.set_reached(url, response.extensions().get().copied());
            let incarnation = identity::header_str(response.headers(), identity::INCARNATION);
            peer.observe(&"", |contact, now| contact.stream_opened(incarnation, now));
            Ok(response.into_body())
        }
        StatusCode::GONE => Err(Error::Removed),
        StatusCode::PRECONDITION_FAILED => {
            let remote_cluster = identity::header_str(response.headers(), identity::CLUSTER_ID).to_owned();
            let reason = client::collect(response.into_body(), REASON_BYTES_MAX);
            let reason =
                tokio::time::timeout(timeout, reason).await.map_err(|_| client::Error::Timeout)??;
            let reason = String::from_utf8_lossy(&reason).trim_end().to_owned();
            log_refusal(own, remote, &remote_cluster, &reason);
            Err(Error::Refused(reason))
        }
        other => Err(Error::Status(other)),
    }
}

/// Logs that a peer is incompatible with this member. Start scripts, such as Bitnami's, wait for the field `error`.
fn log_refusal(own: &identity::Identity, remote: MemberId, remote_cluster: &str, reason: &str) {
    let cause = match reason {
        "cluster ID mismatch" => reason,
        "incompatible version" => "server version incompatibility",
        _ => return,
    };
    log::warning!(
        format!("request sent was ignored by remote peer due to {cause}"),
        "remote-peer-id" = remote.to_string(),
        "remote-peer-cluster-id" = remote_cluster,
        "local-member-id" = own.id.to_string(),
        "local-member-cluster-id" = format!("{:x}", own.cluster_id),
        "error" = reason
    );
}

/// Reads messages until the stream ends.
async fn read(peers: &Peers, peer: &Peer, kind: Kind, mut body: Incoming, has_small_segments: bool) -> Error {
    let mut decoder = Decoder::new(kind, peers.identity().id, peer.id);
    let mut received = Vec::new();
    // The timeout runs in two halves, so that a pause of this process does not pass for silence of the peer.
    let half = peers.dialer().read_timeout() / 2;
    let mut is_second_half = false;
    // Unlike a new timer, a later deadline does not touch the runtime.
    let mut silence = std::pin::pin!(tokio::time::sleep(half));

    loop {
        let piece = tokio::select! {
            biased;
            chunk = client::next_chunk(&mut body) => match chunk {
                None => return Error::Ended,
                Some(Err(error)) => return error.into(),
                Some(Ok(piece)) => Some(piece),
            },
            () = &mut silence => None,
        };

        let now = tokio::time::Instant::now();
        silence.as_mut().reset(now + half);
        let was_second_half = is_second_half;
        is_second_half = piece.is_none();
        let piece = match piece {
            Some(piece) => piece,
            None if was_second_half => return client::Error::Timeout.into(),
            None => continue,
        };

        peer.observe(&"", |contact, now| {
            contact.received_parts += u64::from(piece.len() >= node::LARGE_BYTES);
            contact.hear(now);
        });
        peer.received_bytes.add(piece.len() as u64);
        decoder.push_copy(&piece);
        drop(piece);

        let malformed = loop {
            match decoder.next_message() {
                Ok(Some(message)) => received.push(message),
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
        };
        peers.receive_all(&mut received);
        if let Some(error) = malformed {
            return error.into();
        }

        // Only the msgapp stream is reopened. Raft repeats the appends that are lost with it, but nobody would repeat the
        // proposals of the message stream.
        if has_small_segments && kind == Kind::MsgApp && !peer.needs_small_segments() {
            return Error::Widened;
        }
    }
}
