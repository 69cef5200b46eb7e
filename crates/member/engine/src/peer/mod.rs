//! Exchanges messages with the other members of the cluster, with etcd's peer protocol (docs/formats/peers.md).
//!
//! Each member opens two streams to every other member and receives messages from them ([`stream_reader`]). It sends
//! messages over the streams that the others have opened ([`stream_writer`]). The crate `link` decides which message goes into
//! a request instead ([`pipeline`]). The tasks run on the event loop of the peer listeners, so that neither clients
//! nor the disk delay a heartbeat. Where there are enough processors, the streams of each peer get an [`own_loop`].
//!
//! The crate `link` has the limits of the queues. If a queue is full, messages are dropped and the peer is reported to
//! the node as unreachable.

mod addresses;
pub mod client;
pub mod codec;
mod failure_detector;
pub mod identity;
mod link_check;
mod own_loop;
mod peer_state;
mod pipeline;
mod probe;
pub mod rpc_client;
pub mod snapshot;
mod stream_reader;
pub mod stream_writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;
use std::time::Instant;

use backend::SnapshotSource;
use bytes::Bytes;
use golang::Url;
use golang::hex;
use logging as log;
use node::Input;
use parking_lot::{Mutex, RwLock};
use raft::{EntryKind, MemberId, Message, MessageKind};
use store::{Members, StoreReader};
use tokio::runtime::Handle;

use crate::end_reason::Failure;
use crate::metrics::Metrics;
use crate::published_state::Leadership;
use crate::stats::Stats;
use crate::thread::apply::PeerConnections;
use crate::thread::jobs;
use crate::thread::raft as raft_thread;
use crate::thread::wal::Outbox;
use crate::waiters;
pub use addresses::Addresses;
use client::Dialer;
pub use failure_detector::FailureDetector;
use identity::Identity;
pub use peer_state::Peer;

/// Limits on [`Peers::ask`].
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_BYTES_MAX: usize = 4096;

/// Limit on the jobs that wait for the raft thread. Above it, received messages are dropped. The limit allows for all
/// client requests that can be in flight, and for as many messages as etcd buffers.
const RECEIVED_MAX: usize = waiters::IN_FLIGHT_MAX + 8 * 1024;
/// Limit on remote peers: senders that are not in the membership that this member has applied.
const REMOTES_MAX: usize = 16;

/// The other members. Cheap to clone.
#[derive(Clone)]
pub struct Peers(Arc<Shared>);

/// The parts of the member that the transport uses.
pub struct Dependencies {
    /// Identity of this member.
    pub identity: Identity,
    /// Opens connections to other members.
    pub dialer: Dialer,
    /// Other URLs of the members than the stored ones.
    pub addresses: Addresses,
    /// Directory for received snapshots.
    pub files: snapshot::Files,
    /// `--election-timeout`
    pub election_timeout: Duration,
    /// Starts early elections, unless they are turned off.
    pub failover: Option<FailureDetector>,
    /// Who leads.
    pub leadership: Arc<Leadership>,
    /// Steps the node with received messages.
    pub raft: Arc<raft_thread::RaftHandle>,
    /// Read access to the members, the removed members and the auth state.
    pub store: StoreReader,
    /// The metrics of the member.
    pub stats: Arc<Stats>,
    /// Ends the member if a task of the transport panics.
    pub failure: Failure,
    /// Runs the tasks of the transport.
    pub runtime: Handle,
    /// Called when another member reports that this one was removed from the cluster.
    pub removed: Box<dyn Fn() + Send + Sync>,
}

struct Shared {
    deps: Dependencies,
    /// For the peers to which large packets are lost.
    small_dialer: Dialer,
    incarnation: u64,
    table: RwLock<BTreeMap<MemberId, Arc<Peer>>>,
    /// The number of peers that have got an event loop of their own, for the names of their threads.
    own_loops: AtomicUsize,
    /// Id and URLs of the last unknown member that has asked for a stream.
    unknown_peer: tokio::sync::watch::Sender<Option<(MemberId, Vec<String>)>>,
    /// What peers have said about [`Peers::rewound_s`].
    rewound_s: Mutex<Option<u64>>,
}

/// Why a message from a peer was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum Rejected {
    #[error("cannot process message from removed member")]
    Removed,
    #[error("cannot process message to mismatch member")]
    Mismatch,
    #[error("cannot process a snapshot without its database")]
    SnapshotWithoutDatabase,
    #[error("cannot process a snapshot whose configuration does not contain this member")]
    NotInConfiguration,
    #[error(
        "cannot process a snapshot that is older than the state of this member, or has an invalid index or term"
    )]
    InvalidSnapshot,
}

impl Peers {
    /// Starts to exchange messages with `members`.
    pub fn start(deps: Dependencies, members: &Members) -> Peers {
        let peers = Peers(Arc::new(Shared {
            small_dialer: deps.dialer.with_small_segments(),
            deps,
            incarnation: rand::random(),
            table: RwLock::default(),
            own_loops: AtomicUsize::new(0),
            unknown_peer: tokio::sync::watch::Sender::new(None),
            rewound_s: Mutex::default(),
        }));
        peers.set_members(members);
        peers
    }

    /// Returns the identity of this member.
    pub fn identity(&self) -> &Identity {
        &self.0.deps.identity
    }

    /// Sends a short request that only Balsa serves, and returns the body of the response. Returns `None` if the member
    /// runs Go etcd or an older release.
    pub async fn ask(&self, to: &store::Member, path: &str) -> Result<Option<Bytes>, String> {
        let mut failure = String::new();
        for url in &to.peer_urls {
            let mut request =
                http::Request::post(path).body(Bytes::new()).map_err(|error| error.to_string())?;
            self.identity().add_headers(request.headers_mut());

            // A new connection belongs to the runtime that opens it, and then serves other requests too. The caller's
            // runtime may be idle: the backup runs its runtime only while it waits.
            let dialer = self.dialer().clone();
            let url = url.clone();
            let exchange =
                async move { dialer.request(&url, request, ANSWER_BYTES_MAX, ANSWER_TIMEOUT).await };
            match self.0.deps.runtime.spawn(exchange).await.map_err(|error| error.to_string())? {
                Ok(response) => {
                    return match response.status() {
                        http::StatusCode::OK => Ok(Some(response.into_body())),
                        http::StatusCode::NOT_FOUND => Ok(None),
                        _ => Err(String::from_utf8_lossy(response.body()).trim().to_owned()),
                    };
                }
                Err(error) => failure = error.to_string(),
            }
        }
        Err(failure)
    }

    /// Returns the value of the header [`identity::INCARNATION`].
    pub fn incarnation(&self) -> u64 {
        self.0.incarnation
    }

    /// Returns the dialer for connections to other members.
    pub fn dialer(&self) -> &Dialer {
        &self.0.deps.dialer
    }

    /// Returns the dialer for Raft's connections to `peer`.
    fn dialer_for(&self, peer: &Peer) -> &Dialer {
        if peer.needs_small_segments() { &self.0.small_dialer } else { self.dialer() }
    }

    /// Returns the members to which large packets are lost, so that this one uses small TCP segments.
    pub fn with_small_segments(&self) -> Vec<MemberId> {
        self.0.table.read().values().filter(|peer| peer.needs_small_segments()).map(|peer| peer.id).collect()
    }

    /// Returns for how long early elections are paused, after one that was needless.
    pub fn early_election_pause(&self) -> Duration {
        self.0.deps.failover.as_ref().map_or(Duration::ZERO, FailureDetector::pause_left)
    }

    /// Returns a member with which TLS fails, and the reason.
    pub fn tls_failure(&self) -> Option<(MemberId, usage::connections::Reason)> {
        let members = self.0.deps.store.members();
        members.list.keys().map(|id| MemberId(*id)).find_map(|id| Some((id, self.get(id)?.tls_failure()?)))
    }

    fn metrics(&self) -> &Metrics {
        &self.0.deps.stats.metrics
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> tokio::task::AbortHandle {
        self.spawn_on(&self.0.deps.runtime, task).abort_handle()
    }

    fn spawn_on(
        &self,
        runtime: &Handle,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> tokio::task::JoinHandle<()> {
        runtime.spawn(self.0.deps.failure.guarded(task))
    }

    /// Runs `task` on `runtime`. Dropping the returned future ends it.
    async fn run_on(&self, runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn_on(self.0.deps.failure.guarded(task), runtime);
        tasks.join_next().await;
    }

    /// Adds a remote peer: a member that is not in the applied membership yet, but to which messages can be sent.
    pub fn add_remote(&self, id: MemberId, urls: &[String]) {
        if urls.is_empty() || id == self.identity().id || self.0.table.read().contains_key(&id) {
            return;
        }

        let mut table = self.0.table.write();
        let remotes = table.values().filter(|peer| peer.is_remote).count();
        if remotes < REMOTES_MAX && !table.contains_key(&id) && !self.is_removed(id) {
            table.insert(id, Peer::start(self, id, urls, true));
        }
    }

    /// With `--update-peer-urls`, takes note of the URLs with which a peer asks for a stream.
    pub fn follow(&self, peer: &Peer, headers: &http::HeaderMap) {
        let urls =
            Vec::from_iter(identity::header_str(headers, identity::PEER_URLS).split(',').map(String::from));
        let addresses = &self.0.deps.addresses;
        let members = self.0.deps.store.members();
        if let Some((urls, member)) = normalized_urls(&urls).zip(members.list.get(&peer.id.0))
            && addresses.is_enabled
            && peer.reached_at().is_none_or(|url| urls.contains(&url))
        {
            self.dialer().permit(&urls);
            addresses.claim(member.id, urls);
            peer.set_urls(&addresses.of(member), self.identity().id);
        }
    }

    /// Returns whether this member has started under new peer URLs, with `--update-peer-urls`.
    pub fn has_moved(&self) -> bool {
        self.0.deps.addresses.has_moved
    }

    /// Returns the URLs that a peer advertises, if it responds at one of them.
    pub fn confirmed_urls(&self, id: u64) -> Option<Vec<String>> {
        let reached_at = self.get(MemberId(id))?.reached_at()?;
        self.0.deps.addresses.claimed_by(id).filter(|urls| urls.contains(&reached_at))
    }

    /// Returns whether the member was removed from the cluster.
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.0.deps.store.members().removed.contains(&id.0)
    }

    /// Returns another member of the cluster.
    pub fn get(&self, id: MemberId) -> Option<Arc<Peer>> {
        self.0.table.read().get(&id).filter(|peer| !peer.is_remote).cloned()
    }

    /// Returns since when a member has been reachable, or `None` if it is not.
    pub fn active_since(&self, id: MemberId) -> Option<Instant> {
        self.get(id)?.active_since()
    }

    /// Returns the name of a sender in log lines and metrics. All unknown senders have the same name.
    pub fn log_name(&self, from: Option<MemberId>) -> String {
        let known = from.filter(|id| self.0.table.read().contains_key(id));
        known.map_or_else(|| "unknown".to_owned(), |id| id.to_string())
    }

    /// Stops all peers. Tasks that are still running end with their runtime.
    pub fn stop(&self) {
        for peer in self.0.table.read().values() {
            peer.stop();
        }
    }

    /// Processes a message that a peer has sent.
    pub fn receive(&self, message: Message) -> Result<(), Rejected> {
        if message.kind == MessageKind::Snap {
            return Err(Rejected::SnapshotWithoutDatabase);
        }
        self.process(message)
    }

    /// Processes messages that were received together. Messages that are rejected are logged and dropped.
    pub fn receive_all(&self, messages: &mut Vec<Message>) {
        let mut inputs = Vec::with_capacity(messages.len());
        for mut message in messages.drain(..).filter(|message| message.kind != MessageKind::Snap) {
            if self.accepts(&message, inputs.len()) == Ok(true) && self.retain_valid_proposals(&mut message) {
                inputs.push(Input::Message(message));
            }
        }
        self.0.deps.raft.step(inputs);
    }

    /// Removes invalid forwarded proposals, which some members could not apply after they are committed. Returns false
    /// if no proposal is left. Such a message must be dropped, because a leader that runs etcd panics on a proposal
    /// without entries.
    fn retain_valid_proposals(&self, message: &mut Message) -> bool {
        if message.kind != MessageKind::Prop {
            return true;
        }
        let store = &self.0.deps.store;
        message.entries.retain(|entry| {
            let checked = match entry.kind {
                EntryKind::Normal => store.check_proposal(&entry.data),
                EntryKind::ConfChange | EntryKind::ConfChangeV2 => check_conf_change(store, entry),
            };
            if let Err(reason) = &checked {
                log::warning!(
                    "dropped an invalid forwarded proposal",
                    "local-member-id" = self.identity().id.to_string(),
                    "remote-peer-id" = message.from.to_string(),
                    "error" = reason
                );
            }
            checked.is_ok()
        });
        !message.entries.is_empty()
    }

    /// Processes a message of any type. The database of a snapshot must already have been received.
    fn process(&self, mut message: Message) -> Result<(), Rejected> {
        if self.accepts(&message, 0)? && self.retain_valid_proposals(&mut message) {
            self.input(Input::Message(message));
        }
        Ok(())
    }

    /// Checks sender and receiver of a message. Returns false if the message must be dropped without an error: its type
    /// is only valid within a member, or too many jobs wait for the raft thread. `unqueued` is the number of messages
    /// that the caller has accepted, but not queued yet.
    fn accepts(&self, message: &Message, unqueued: usize) -> Result<bool, Rejected> {
        if self.is_removed(message.from) {
            log::warning!(
                "rejected Raft message from removed member",
                "local-member-id" = self.identity().id.to_string(),
                "removed-member-id" = message.from.to_string()
            );
            return Err(Rejected::Removed);
        }

        if message.to != self.identity().id {
            log::warning!(
                "rejected Raft message to mismatch member",
                "local-member-id" = self.identity().id.to_string(),
                "mismatch-member-id" = message.to.to_string()
            );
            return Err(Rejected::Mismatch);
        }

        if message.kind.is_local() {
            return Ok(false);
        }
        if self.0.deps.raft.queue_len() + unqueued >= RECEIVED_MAX {
            let from = self.log_name(Some(message.from));
            self.metrics().etcd_network_peer_received_failures_total.with(&[&from]).inc();
            log::warning!(
                "dropped internal Raft message since receiving buffer is full (overloaded network)",
                "message-type" = format!("Msg{:?}", message.kind),
                "local-member-id" = self.identity().id.to_string(),
                "from" = message.from.to_string(),
                "remote-peer-id" = message.from.to_string(),
                "remote-peer-active" = self.active_since(message.from).is_some()
            );
            return Ok(false);
        }
        Ok(true)
    }

    fn input(&self, input: Input) {
        // This only fails if the member is stopping.
        self.0.deps.raft.push(jobs::Raft::Input(input));
    }

    /// Reports to the node that a message to `peer` was lost.
    fn report_unreachable(&self, peer: MemberId) {
        self.metrics().etcd_network_peer_sent_failures_total.with(&[&peer.to_string()]).inc();
        self.input(Input::Unreachable { peer });
    }

    fn route(&self, peer: &Peer, message: Message) {
        let kind = message.kind;
        let to = message.to;
        if !peer.send(message) {
            log::warning!(
                "dropped internal Raft message since sending buffer is full",
                "message-type" = format!("Msg{kind:?}"),
                "local-member-id" = self.identity().id.to_string(),
                "from" = self.identity().id.to_string(),
                "remote-peer-id" = to.to_string(),
                "remote-peer-active" = peer.active_since().is_some()
            );
            self.report_unreachable(to);
        }
    }
}

impl Outbox for Peers {
    fn received_parts(&self, peer: MemberId) -> u64 {
        self.get(peer).map_or(0, |peer| peer.link.lock().contact.received_parts)
    }

    fn check_link(&self, peer: MemberId) {
        link_check::start_for_node(self, peer);
    }

    fn send(&mut self, messages: Vec<Message>) {
        let table = self.0.table.read();
        for message in messages {
            if let Some(peer) = table.get(&message.to) {
                self.route(peer, message);
            }
        }
        table.values().for_each(|peer| peer.flush());
    }
}

/// Checks a configuration change that a peer has forwarded.
fn check_conf_change(store: &StoreReader, entry: &raft::Entry) -> Result<(), String> {
    let (_, change) = wal::codec::conf_change_of(entry).map_err(|error| error.to_string())?;
    match store.check_conf_change(&change)? {
        Some(member) if normalized_urls(&member.peer_urls).is_none() => {
            Err(format!("invalid peer URLs {:?}", member.peer_urls))
        }
        _ => Ok(()),
    }
}

/// Parses an id in hex without leading zeros.
pub fn parse_id(text: &str) -> Option<MemberId> {
    u64::from_str_radix(text, 16).ok().map(MemberId).filter(|id| hex(id.0) == text.to_ascii_lowercase())
}

impl PeerConnections for Peers {
    /// Starts and stops peers after a change of the membership.
    fn set_members(&self, members: &Members) {
        let own = self.identity().id;
        let mut table = self.0.table.write();
        let is_removed = |(id, peer): &(&MemberId, &Arc<Peer>)| {
            (!members.list.contains_key(&id.0) && !peer.is_remote) || members.removed.contains(&id.0)
        };
        let removed: Vec<MemberId> = table.iter().filter(is_removed).map(|(id, _)| *id).collect();
        for id in removed {
            if let Some(peer) = table.remove(&id) {
                peer.stop();
            }
            log::info!(
                "removed remote peer",
                "local-member-id" = own.to_string(),
                "removed-remote-peer-id" = id.to_string()
            );
        }

        for member in members.list.values().filter(|member| member.id != own.0) {
            let id = MemberId(member.id);
            let urls = self.0.deps.addresses.of(member);
            match table.get(&id) {
                Some(peer) if !peer.is_remote => peer.set_urls(&urls, own),
                known => {
                    if let Some(remote) = known {
                        remote.stop();
                    }
                    table.insert(id, Peer::start(self, id, &urls, false));
                }
            }
        }
    }

    fn send_snapshot(&self, message: Message, source: SnapshotSource) {
        snapshot::send(self.clone(), message, source);
    }
}

/// Checks and normalizes the peer URLs of a member, by the same rules as those in the configuration. Returns `None` if
/// a URL is invalid or if there are none.
pub fn normalized_urls(urls: &[String]) -> Option<Vec<String>> {
    let urls: Option<Vec<String>> = urls.iter().map(|url| Some(Url::parse(url).ok()?.to_string())).collect();
    urls.filter(|urls| !urls.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_need_a_scheme_and_a_port() {
        let checked =
            |urls: &[&str]| normalized_urls(&urls.iter().map(|u| (*u).to_owned()).collect::<Vec<_>>());
        assert_eq!(checked(&["http://b:2", " http://a:1"]).unwrap(), ["http://b:2", "http://a:1"]);
        for bad in [
            &[][..],
            &["a:1"],
            &["http://a"],
            &["ftp://a:1"],
            &["http://a:1/path"],
            &["http://a:b"],
            &["\"http://a:1\""],
        ] {
            assert_eq!(checked(bad), None);
        }
    }
}
