//! Another member of the cluster: its URLs, its queues of outgoing messages, and whether it is reachable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use logging as log;
use parking_lot::Mutex;
use raft::{MemberId, Message, MessageKind};
use tokio::sync::mpsc;

use super::client::Host;
use super::codec::Kind;
use super::failure_detector::PeerProcess;
use super::silence::Silence;
use super::stream_queue::{Refused, StreamQueue};
use super::{Peers, pipeline, probe, stream_reader};
use crate::metrics::Counter;
use crate::stats::Stats;

/// Another member.
pub struct Peer {
    /// Id of the member.
    pub id: MemberId,
    /// Whether the member is unknown to the store, because this member has not yet applied the entry that adds it. Such
    /// a member, which etcd calls a remote, only receives single requests, no streams.
    pub is_remote: bool,
    local: MemberId,
    stats: Arc<Stats>,
    urls: Mutex<Arc<Vec<String>>>,
    /// Index of the URL in use, modulo the number of URLs.
    current_url: AtomicUsize,
    /// Number of open streams from the member.
    pub(super) incoming_streams: AtomicUsize,
    /// Number of reads from the streams that were part of a long message.
    pub(super) received_parts: AtomicUsize,
    pub(super) process: Mutex<PeerProcess>,
    /// The URL of the last stream from the member, or a word for why it has failed.
    pub(super) last_stream: Mutex<Result<String, &'static str>>,
    pub(super) fastest_probe: Mutex<Option<Duration>>,
    /// Locked during a check of the link.
    pub(super) link_check: tokio::sync::Mutex<()>,
    messages: StreamQueue,
    appends: StreamQueue,
    pub(super) silence: Mutex<Silence>,
    /// Whether the message stream from the member is missing because of a timeout.
    pub(super) has_timed_out: AtomicBool,
    pipeline: mpsc::Sender<Message>,
    /// Raft does not repeat proposals, so other messages must not crowd them out.
    proposal_pipeline: mpsc::Sender<Message>,
    /// Since when the member has been reachable.
    active: Mutex<Option<Instant>>,
    /// Address at which the member was last reached.
    host: Mutex<Option<Host>>,
    tasks: Mutex<Vec<tokio::task::AbortHandle>>,
    /// Time until the last probe of the URL in use succeeded or failed.
    pub last_probe: Mutex<Duration>,
    /// Counts bytes sent to the member.
    pub sent_bytes: Arc<Counter>,
    /// Counts bytes received from the member.
    pub received_bytes: Arc<Counter>,
}

impl Peer {
    /// Starts the tasks that exchange messages with a member.
    pub(super) fn start(peers: &Peers, id: MemberId, urls: &[String], is_remote: bool) -> Arc<Peer> {
        let local = peers.identity().id;
        let (local_id, remote_id) = (local.to_string(), id.to_string());
        log::info!("starting remote peer", "remote-peer-id" = remote_id.clone());
        let (pipeline, requests) = mpsc::channel(pipeline::WAITING_MAX);
        let (proposal_pipeline, proposals) = mpsc::channel(pipeline::WAITING_MAX);
        let peer = Arc::new(Peer {
            id,
            is_remote,
            local,
            stats: peers.0.deps.stats.clone(),
            urls: Mutex::new(Arc::new(urls.to_vec())),
            current_url: AtomicUsize::new(0),
            incoming_streams: AtomicUsize::new(0),
            received_parts: AtomicUsize::new(0),
            process: Mutex::default(),
            last_stream: Mutex::new(Err("unreachable")),
            fastest_probe: Mutex::default(),
            link_check: tokio::sync::Mutex::default(),
            messages: StreamQueue::default(),
            appends: StreamQueue::default(),
            silence: Mutex::new(Silence::new(Instant::now())),
            pipeline,
            proposal_pipeline,
            has_timed_out: AtomicBool::new(false),
            active: Mutex::new(None),
            host: Mutex::new(None),
            tasks: Mutex::default(),
            last_probe: Mutex::default(),
            sent_bytes: peers.metrics().etcd_network_peer_sent_bytes_total.with(&[&remote_id]),
            received_bytes: peers.metrics().etcd_network_peer_received_bytes_total.with(&[&remote_id]),
        });
        let mut tasks = pipeline::start(peers, &peer, [requests, proposals]);
        if !is_remote {
            peers.metrics().etcd_network_known_peers.with(&[&local_id, &remote_id]).set(1.0);
            peers.metrics().etcd_network_active_peers.with(&[&local_id, &remote_id]).set(0.0);
            for kind in Kind::ALL {
                tasks.push(peers.spawn(stream_reader::run(peers.clone(), peer.clone(), kind)));
            }
            tasks.push(peers.spawn(probe::run(peers.clone(), peer.clone())));
        }
        *peer.tasks.lock() = tasks;
        let what = if is_remote { "added new remote peer" } else { "added remote peer" };
        log::info!(
            what,
            "local-member-id" = local_id,
            "remote-peer-id" = remote_id,
            "remote-peer-urls" = log::Value::list(urls)
        );
        peer
    }

    /// Replaces the URLs, if they have changed.
    pub(super) fn set_urls(&self, urls: &[String], local: MemberId) {
        if self.urls()[..] == *urls {
            return;
        }
        *self.urls.lock() = Arc::new(urls.to_vec());
        log::info!(
            "updated remote peer",
            "local-member-id" = local.to_string(),
            "updated-remote-peer-id" = self.id.to_string(),
            "updated-remote-peer-urls" = log::Value::list(urls)
        );
    }

    pub(super) fn reached_at(&self) -> Option<String> {
        self.last_stream.lock().clone().ok()
    }

    /// Returns `refused`, `unreachable`, `certificate` or `rejected` if there is no stream from the member.
    pub fn problem(&self) -> Option<&'static str> {
        self.last_stream.lock().clone().err()
    }

    /// Returns the URL in use.
    pub fn url(&self) -> String {
        let urls = self.urls();
        urls.get(self.current_url.load(Ordering::Relaxed) % urls.len().max(1)).cloned().unwrap_or_default()
    }

    /// Switches to the next URL, because `url` could not be reached.
    pub(super) fn url_failed(&self, url: &str) {
        if self.url() == url {
            self.current_url.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns all URLs of the member.
    pub fn urls(&self) -> Arc<Vec<String>> {
        self.urls.lock().clone()
    }

    /// Stops the tasks and closes the streams.
    pub(super) fn stop(&self) {
        log::info!("stopping remote peer", "remote-peer-id" = self.id.to_string());
        self.tasks.lock().drain(..).for_each(|task| task.abort());
        self.messages.close();
        self.appends.close();
        if !self.is_remote {
            let labels = [&*self.local.to_string(), &*self.id.to_string()];
            self.stats.metrics.etcd_network_known_peers.with(&labels).set(0.0);
            self.stats.metrics.etcd_network_active_peers.with(&labels).set(0.0);
        }
        log::info!("stopped remote peer", "remote-peer-id" = self.id.to_string());
    }

    /// Returns the queue of messages for one kind of stream.
    pub(super) fn queue(&self, kind: Kind) -> &StreamQueue {
        match kind {
            Kind::Message => &self.messages,
            Kind::MsgApp => &self.appends,
        }
    }

    /// Returns whether a message must not be lost, and the peer may have given up the open connections. Without
    /// a stream from the peer, silence means nothing, and a new connection would hardly succeed.
    pub(super) fn needs_new_connection(&self, message: &Message) -> bool {
        message.kind == MessageKind::Prop
            && self.incoming_streams.load(Ordering::Relaxed) > 0
            && self.silence.lock().casts_doubt(Instant::now())
    }

    /// Returns whether a message would show a member of Go etcd its leader before this member has replaced a stream that
    /// it gave up. That member would write its waiting proposals into the old stream.
    pub(super) fn is_premature(&self, message: &Message) -> bool {
        matches!(message.kind, MessageKind::Heartbeat | MessageKind::App)
            && self.has_timed_out.load(Ordering::Relaxed)
            && !self.process.lock().is_balsa()
    }

    /// Queues a message for a stream, or for a single request if there is none or it is in doubt. Returns false if
    /// the queue is full.
    pub(super) fn send(&self, mut message: Message) -> bool {
        let pipeline =
            if message.kind == MessageKind::Prop { &self.proposal_pipeline } else { &self.pipeline };
        if self.needs_new_connection(&message)
            && let Ok(place) = pipeline.try_reserve()
        {
            place.send(message);
            return true;
        }
        // Appends have their own stream. While it is not open, they are sent over the message stream.
        let kinds = [Kind::MsgApp, Kind::Message];
        let kinds = if message.kind == MessageKind::App { &kinds[..] } else { &kinds[1..] };
        for kind in kinds {
            match self.queue(*kind).push(message) {
                Ok(()) => return true,
                Err(Refused::Full) => return false,
                Err(Refused::Detached(unsent)) => message = *unsent,
            }
        }
        pipeline.try_send(message).is_ok()
    }

    /// Starts to send what [`Peer::send`] has queued for the streams.
    pub(super) fn flush(&self) {
        self.appends.flush();
        self.messages.flush();
    }

    /// Records the address at which the member was reached.
    pub(super) fn set_host(&self, host: Option<Host>) {
        *self.host.lock() = host;
    }

    /// Returns the address at which the member was last reached.
    pub(super) fn host(&self) -> Option<Host> {
        *self.host.lock()
    }

    /// Returns since when the member has been reachable, or `None` if it is not.
    pub fn active_since(&self) -> Option<Instant> {
        *self.active.lock()
    }

    /// Records that the member was reached.
    pub(super) fn mark_active(&self) {
        let mut active = self.active.lock();
        if active.is_none() && !self.is_remote {
            *active = Some(Instant::now());
            log::info!("peer became active", "peer-id" = self.id.to_string());
            let labels = [&*self.local.to_string(), &*self.id.to_string()];
            self.stats.metrics.etcd_network_active_peers.with(&labels).set(1.0);
        }
    }

    /// Records that the member could not be reached.
    pub(super) fn mark_inactive(&self, reason: &dyn std::fmt::Display) {
        if self.active.lock().take().is_some() {
            log::warning!(
                "peer became inactive (message send to peer failed)",
                "peer-id" = self.id.to_string(),
                "error" = reason.to_string()
            );
            let labels = [&*self.local.to_string(), &*self.id.to_string()];
            self.stats.metrics.etcd_network_active_peers.with(&labels).set(0.0);
            self.stats.metrics.etcd_network_disconnected_peers_total.with(&labels).inc();
        }
    }
}
