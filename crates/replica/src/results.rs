//! Jobs and results of the [`Applier`](crate::Applier).

use std::sync::Arc;

use backend::SnapshotSource;
use mvcc::EventBatch;
use node::Input;
use raft::{Entry, Index, Message, Snapshot, SoftState, Term};
use store::{ApplyError, ConfChangeOutcome, Member, Outcome, Response, TokenChange, Version};

use crate::{EntryBatch, LeaseUpdate};

/// A job for the [`Applier`](crate::Applier).
#[derive(Debug)]
pub enum ApplyJob {
    /// Apply committed entries.
    Entries(EntryBatch),
    /// Role, leader or term has changed.
    Leadership(SoftState),
    /// Replace the store with this snapshot from the leader. The snapshot record is already in the WAL.
    Restore(Snapshot),
    /// Send a snapshot to a member that is too far behind.
    SendSnapshot(Message),
    /// Take a snapshot of the applied state.
    TakeSnapshot,
    /// The commit interval has passed.
    IntervalPassed,
    /// The database contains the write buffer with this number.
    Committed(u64),
}

/// Knows the clients that wait for responses, measures each entry, and follows changes that must take effect with the
/// entry: clients can read the changes of an entry as soon as it is applied, before its response is sent.
pub trait Observer: Send {
    /// A client that waits for a response.
    type Client: Send;

    /// Returns the client that waits for the response to the request with this id. Called before
    /// [`Observer::applied`]. Without a client, reads are skipped.
    fn client(&mut self, id: u64) -> Option<Self::Client>;

    /// Called after each entry.
    fn applied(&mut self, entry: &Entry, outcome: EntryOutcome<'_>);

    /// The lease clock must change.
    fn update_lease_clock(&mut self, update: LeaseUpdate);

    /// A simple token was created or has become invalid.
    fn update_tokens(&mut self, _change: &TokenChange) {}
}

/// Outcome of an entry.
#[derive(Clone, Copy, Debug)]
pub enum EntryOutcome<'a> {
    /// The entry contained a request.
    Request(&'a Outcome),
    /// The entry changed the membership.
    ConfChange(&'a ConfChangeOutcome),
}

/// A response for a client.
#[derive(Debug)]
pub enum ApplyResponse {
    /// A request was applied.
    Request {
        /// The response, or why the request failed.
        result: Result<Response, ApplyError>,
        /// The quota is exceeded and there is no alarm yet: raise it before responding.
        raise_nospace: bool,
    },
    /// A membership change was applied or refused. Contains the members after it.
    ConfChange(Result<Vec<Member>, ApplyError>),
}

/// Results of one or more jobs. Must be passed on in the order of the fields, because clients that receive a response
/// rely on everything before it.
pub struct ApplyResults<C> {
    /// Inputs for the node.
    pub inputs: Vec<Input>,
    /// The membership has changed: connect to new members.
    pub members_changed: bool,
    /// This member was removed from the cluster and must stop.
    pub removed: bool,
    /// The new cluster version.
    pub cluster_version: Option<Version>,
    /// A leader has started this term.
    pub leader_start: Option<Term>,
    /// Index and term of the last applied entry. Also report [`Input::Applied`], after everything else.
    pub applied: Option<(Index, Term)>,
    /// Responses, with the clients that wait for them.
    pub responses: Vec<(C, ApplyResponse)>,
    /// Events for the watch hub.
    pub events: Vec<Arc<EventBatch>>,
    /// Revision of the snapshot that has replaced the store. Watchers read earlier events from the store.
    pub restored: Option<i64>,
    /// Users, roles or the auth status have changed: cancel watchers that no longer have permission.
    pub auth_changed: bool,
    /// Messages with snapshots for other members, each with the database to send.
    pub snapshots: Vec<(Message, SnapshotSource)>,
}

impl<C> Default for ApplyResults<C> {
    fn default() -> ApplyResults<C> {
        ApplyResults {
            inputs: Vec::new(),
            members_changed: false,
            removed: false,
            cluster_version: None,
            leader_start: None,
            applied: None,
            responses: Vec::new(),
            events: Vec::new(),
            restored: None,
            auth_changed: false,
            snapshots: Vec::new(),
        }
    }
}

/// An error after which the process must exit, because its state is unknown.
#[derive(Debug)]
pub struct Fatal {
    /// What has failed, as in etcd's log.
    pub what: &'static str,
    /// The cause.
    pub error: String,
}

impl Fatal {
    pub(crate) fn with_context<E: std::fmt::Display>(what: &'static str) -> impl FnOnce(E) -> Fatal {
        move |error| Fatal { what, error: error.to_string() }
    }
}

impl std::fmt::Display for Fatal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.what, self.error)
    }
}

impl std::error::Error for Fatal {}
