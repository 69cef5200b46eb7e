//! Another member of the cluster: its URLs, its [`Link`], and the tasks that carry out what the link decides.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::{Duration, Instant};

use link::{Contact, Kind, Link, Problem, Route};
use logging as log;
use parking_lot::Mutex;
use raft::{MemberId, Message};
use tokio::sync::Notify;

use usage::connections::Reason;

use super::client::{self, Host};
use super::own_loop::OwnLoop;
use super::{Peers, pipeline, probe, stream_reader};
use crate::metrics::Counter;
use crate::stats::Stats;

/// Longer messages are left to the peer loop, so that the thread that steps the node does not encrypt them.
const INLINE_BYTES_MAX: usize = 16 << 10;

/// The writer of a stream.
pub(super) trait Sink: Send + Sync {
    /// Writes the queued messages on the calling thread, without blocking. Leaves the rest to `task`.
    fn write_now(&self, task: &Waker);
}

/// The two ways to make a stream write.
#[derive(Default)]
pub(super) struct WriterHandle {
    /// Set while the stream is idle.
    pub task: Option<Waker>,
    pub sink: Option<Weak<dyn Sink>>,
}

impl Drop for WriterHandle {
    /// Wakes the stream, which then notices that it was ended.
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            task.wake();
        }
    }
}

/// Where a member is.
#[derive(Default)]
struct Location {
    urls: Arc<Vec<String>>,
    /// Index of the URL in use, modulo the number of URLs.
    current: usize,
    /// The URL and the address of the last stream from the member.
    reached: Option<(String, Option<Host>)>,
}

impl Location {
    fn url(&self) -> &str {
        self.urls.get(self.current % self.urls.len().max(1)).map_or("", String::as_str)
    }
}

/// Another member.
pub struct Peer {
    /// Id of the member.
    pub id: MemberId,
    /// Whether the member is unknown to the store, because this member has not yet applied the entry that adds it. Such
    /// a member, which etcd calls a remote, only receives single requests, no streams.
    pub is_remote: bool,
    local: MemberId,
    stats: Arc<Stats>,
    location: Mutex<Location>,
    pub(super) link: Mutex<Link<WriterHandle>>,
    /// Runs the streams in both directions.
    pub(super) runtime: tokio::runtime::Handle,
    /// The moment from which the link counts time.
    start: Instant,
    /// Notified when a [`link::Lane`] has work.
    pub(super) lanes: [Notify; 2],
    /// Locked during a check of the link.
    pub(super) link_check: tokio::sync::Mutex<()>,
    /// Whether the node waits for the result of such a check.
    pub(super) is_check_awaited: AtomicBool,
    /// How many snapshots for the member have failed in a row, and when the last one did.
    pub(super) failed_snapshots: Mutex<Option<(u32, Instant)>>,
    /// Why the last attempt to open a stream has failed, if TLS is the cause.
    tls_failure: Mutex<Option<Reason>>,
    tasks: Mutex<Vec<tokio::task::AbortHandle>>,
    /// Counts bytes sent to the member.
    pub sent_bytes: Arc<Counter>,
    /// Counts bytes received from the member.
    pub received_bytes: Arc<Counter>,
}

impl Peer {
    /// Starts the tasks that exchange messages with a member.
    pub(super) fn start(peers: &Peers, id: MemberId, urls: &[String], is_remote: bool) -> Arc<Peer> {
        let local = peers.identity().id;
        let local_id = local.to_string();
        let remote_id = id.to_string();
        log::info!("starting remote peer", "remote-peer-id" = remote_id.clone());
        let thread_name = || format!("peer-{}", peers.0.own_loops.fetch_add(1, Ordering::Relaxed) + 1);
        let own_loop = if is_remote { None } else { OwnLoop::start(thread_name()) };

        let peer = Arc::new(Peer {
            id,
            is_remote,
            local,
            stats: peers.0.deps.stats.clone(),
            location: Mutex::new(Location { urls: Arc::new(urls.to_vec()), ..Location::default() }),
            link: Mutex::default(),
            runtime: own_loop.as_ref().map_or(&peers.0.deps.runtime, OwnLoop::runtime).clone(),
            start: Instant::now(),
            lanes: Default::default(),
            link_check: tokio::sync::Mutex::default(),
            is_check_awaited: AtomicBool::new(false),
            failed_snapshots: Mutex::default(),
            tls_failure: Mutex::default(),
            tasks: Mutex::default(),
            sent_bytes: peers.metrics().etcd_network_peer_sent_bytes_total.with(&[&remote_id]),
            received_bytes: peers.metrics().etcd_network_peer_received_bytes_total.with(&[&remote_id]),
        });

        let mut tasks = pipeline::start(peers, &peer);
        if !is_remote {
            peers.metrics().etcd_network_known_peers.with(&[&local_id, &remote_id]).set(1.0);
            peers.metrics().etcd_network_active_peers.with(&[&local_id, &remote_id]).set(0.0);
            for kind in Kind::ALL {
                let read = stream_reader::run(peers.clone(), peer.clone(), kind);
                tasks.push(peers.spawn_on(&peer.runtime, read).abort_handle());
            }
            tasks.push(peers.spawn(probe::run(peers.clone(), peer.clone())));
            if let Some(detector) = peers.0.deps.failover.clone() {
                tasks.push(peers.spawn(detector.watch_host(peers.clone(), peer.clone())));
            }
        }

        // This task owns the peer's event loop, which therefore ends with the peer or with the shared loop.
        if let Some(own_loop) = own_loop {
            tasks.push(peers.spawn(async move {
                let _running = own_loop;
                std::future::pending().await
            }));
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
        self.location.lock().urls = Arc::new(urls.to_vec());
        log::info!(
            "updated remote peer",
            "local-member-id" = local.to_string(),
            "updated-remote-peer-id" = self.id.to_string(),
            "updated-remote-peer-urls" = log::Value::list(urls)
        );
    }

    pub(super) fn reached_at(&self) -> Option<String> {
        let (url, _) = self.location.lock().reached.clone()?;
        self.problem().is_none().then_some(url)
    }

    /// Returns why there is no stream from the member, if there is none.
    pub fn problem(&self) -> Option<Problem> {
        self.link.lock().contact.problem()
    }

    /// Returns why this member cannot connect to the peer, if TLS is the cause.
    pub fn tls_failure(&self) -> Option<Reason> {
        *self.tls_failure.lock()
    }

    /// Records the result of an attempt to open a stream.
    pub(super) fn dialed(&self, url: &str, error: Option<&client::Error>) {
        match (error, error.and_then(client::Error::tls_reason)) {
            (Some(error), Some(reason)) => {
                *self.tls_failure.lock() = Some(reason);
                self.stats.refusals.peer_handshakes.add(
                    url.into(),
                    reason,
                    &error.to_string(),
                    Instant::now(),
                );
            }
            // A peer that refuses a certificate may reset the connection before its alert is read.
            (Some(client::Error::Http(_) | client::Error::Tls(_)), None) => {}
            _ => *self.tls_failure.lock() = None,
        }
    }

    /// Returns the URL in use.
    pub fn url(&self) -> String {
        self.location.lock().url().to_owned()
    }

    /// Switches to the next URL, because `url` could not be reached.
    pub(super) fn url_failed(&self, url: &str) {
        let mut location = self.location.lock();
        if location.url() == url {
            location.current += 1;
        }
    }

    /// Returns all URLs of the member.
    pub fn urls(&self) -> Arc<Vec<String>> {
        self.location.lock().urls.clone()
    }

    /// Stops the tasks and closes the streams.
    pub(super) fn stop(&self) {
        log::info!("stopping remote peer", "remote-peer-id" = self.id.to_string());
        self.tasks.lock().drain(..).for_each(|task| task.abort());
        self.link.lock().close();
        if !self.is_remote {
            let labels = [&*self.local.to_string(), &*self.id.to_string()];
            self.stats.metrics.etcd_network_known_peers.with(&labels).set(0.0);
            self.stats.metrics.etcd_network_active_peers.with(&labels).set(0.0);
        }
        log::info!("stopped remote peer", "remote-peer-id" = self.id.to_string());
    }

    /// Returns the time for the link.
    pub(super) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Returns whether new connections to the member must limit their TCP segments.
    pub(super) fn needs_small_segments(&self) -> bool {
        self.link.lock().needs_small_segments()
    }

    /// Returns what the failure detector judges the member by.
    pub(super) fn observation(&self) -> link::Observation {
        self.link.lock().observe(self.now())
    }

    /// Queues a message. Returns false if its queue is full. [`Peer::flush`] must follow.
    pub(super) fn send(&self, message: Message) -> bool {
        let route = self.link.lock().send(message, self.now());
        if let Route::Request(lane) = route {
            self.lanes[lane as usize].notify_one();
        }
        route != Route::Dropped
    }

    /// Starts to send what waits for the streams. Writing a few messages takes less time than waking the peer loop
    /// (docs/decisions/0012).
    pub(super) fn flush(&self) {
        let mut inline = [None, None];
        let mut link = self.link.lock();
        for (kind, inline) in Kind::ALL.into_iter().zip(&mut inline) {
            for (_, bytes, writer) in link.writers(kind) {
                let Some(task) = writer.task.take_if(|_| bytes > 0) else { continue };
                match &writer.sink {
                    Some(sink) if bytes <= INLINE_BYTES_MAX && inline.is_none() => {
                        *inline = Some((sink.clone(), task))
                    }
                    _ => task.wake(),
                }
            }
        }
        drop(link);

        for (sink, task) in inline.into_iter().flatten() {
            if let Some(sink) = sink.upgrade() {
                sink.write_now(&task);
            }
        }
    }

    /// Returns whether the member has opened both its streams, and so counts this one as connected.
    pub fn has_connected(&self) -> bool {
        let link = self.link.lock();
        Kind::ALL.into_iter().all(|kind| link.is_attached(kind)) && link.contact.active_since().is_some()
    }

    /// Records where the member was reached.
    pub(super) fn set_reached(&self, url: &str, host: Option<Host>) {
        self.location.lock().reached = Some((url.into(), host));
    }

    /// Returns the IP address at which `url` has led to the member, if its last stream came from there.
    pub(super) fn address_of(&self, url: &str) -> Option<std::net::IpAddr> {
        let location = self.location.lock();
        let (_, host) = location.reached.as_ref().filter(|(reached, _)| reached == url)?;
        (*host)?.0
    }

    /// Returns the address at which the member was last reached.
    pub(super) fn host(&self) -> Option<Host> {
        self.location.lock().reached.as_ref()?.1
    }

    /// Returns the time until the last probe of the URL in use succeeded or failed.
    pub fn last_probe(&self) -> Duration {
        self.link.lock().contact.last_probe
    }

    /// Returns the usual time that the last probes have taken.
    pub fn round_trip(&self) -> Option<Duration> {
        self.link.lock().contact.round_trip()
    }

    /// Returns since when the member has been reachable, or `None` if it is not.
    pub fn active_since(&self) -> Option<Instant> {
        let since = self.link.lock().contact.active_since()?;
        Some(self.start + since)
    }

    /// Like [`Peer::active_since`], if the member runs Go etcd.
    pub fn go_active_since(&self) -> Option<Instant> {
        self.active_since().filter(|_| self.link.lock().contact.is_go())
    }

    /// Records that the member was reached.
    pub(super) fn mark_active(&self) {
        self.observe(&"", Contact::succeeded);
    }

    /// Records that the member could not be reached.
    pub(super) fn mark_inactive(&self, reason: &dyn std::fmt::Display) {
        self.observe(reason, |contact, _| contact.failed());
    }

    /// Tells the link of an event. If the member becomes active, or inactive for `reason`, that is logged and counted.
    pub(super) fn observe<T>(
        &self,
        reason: &dyn std::fmt::Display,
        event: impl FnOnce(&mut Contact, Duration) -> T,
    ) -> T {
        let mut link = self.link.lock();
        let was_active = link.contact.active_since().is_some();
        let result = event(&mut link.contact, self.now());
        let is_active = link.contact.active_since().is_some();
        drop(link);

        if is_active != was_active && !self.is_remote {
            self.report_activity(is_active, reason);
        }
        result
    }

    #[cold]
    fn report_activity(&self, is_active: bool, reason: &dyn std::fmt::Display) {
        let labels = [&*self.local.to_string(), &*self.id.to_string()];
        self.stats.metrics.etcd_network_active_peers.with(&labels).set_bool(is_active);
        if is_active {
            log::info!("peer became active", "peer-id" = self.id.to_string());
        } else {
            log::warning!(
                "peer became inactive (message send to peer failed)",
                "peer-id" = self.id.to_string(),
                "error" = reason.to_string()
            );
            self.stats.metrics.etcd_network_disconnected_peers_total.with(&labels).inc();
        }
    }
}
