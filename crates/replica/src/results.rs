//! Jobs and results of the [`Applier`](crate::Applier).

use std::sync::Arc;

use backend::SnapshotSource;
use mvcc::EventBatch;
use node::Input;
use raft::{ConfChange, Index, Message, Snapshot, SoftState, Term};
use store::{ApplyError, ConfChangeOutcome, Member, Outcome, Response, TokenChange, Version};

use crate::{EntryBatch, LeaseUpdate};

/// A job for the [`Applier`](crate::Applier).
#[derive(Debug)]
pub enum ApplyJob {
    /// Committed entries. Pass each to [`Applier::apply`](crate::Applier::apply).
    Entries(EntryBatch),
    /// A job for [`Applier::control`](crate::Applier::control).
    Control(ControlJob),
}

/// A job that is executed between two batches of entries.
#[derive(Debug)]
pub enum ControlJob {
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

impl From<ControlJob> for ApplyJob {
    fn from(job: ControlJob) -> ApplyJob {
        ApplyJob::Control(job)
    }
}

/// Result of one entry. Clients can already read its changes, so the caller must update tokens and lease clock before
/// it applies the next entry. Pass the result to [`ApplyResults::add`].
#[must_use]
pub struct AppliedEntry<C> {
    pub(crate) index: Index,
    pub(crate) term: Term,
    pub(crate) outcome: EntryOutcome,
    /// The client that waits for the response.
    pub(crate) client: Option<C>,
    /// The membership change that Raft must apply.
    pub(crate) conf_change: Option<ConfChange>,
    /// [`LeaseUpdate::Started`], if this member starts to lead with the entry.
    pub(crate) lease_clock_start: Option<LeaseUpdate>,
}

/// Outcome of an entry.
#[derive(Debug)]
pub enum EntryOutcome {
    /// The entry contained a request.
    Request(Outcome),
    /// The entry changed the membership.
    ConfChange(ConfChangeOutcome),
}

impl<C> AppliedEntry<C> {
    /// Returns the outcome, for metrics and logs.
    pub fn outcome(&self) -> &EntryOutcome {
        &self.outcome
    }

    /// Returns the simple tokens that were created or have become invalid.
    pub fn token_changes(&self) -> &[TokenChange] {
        match &self.outcome {
            EntryOutcome::Request(outcome) => &outcome.tokens,
            EntryOutcome::ConfChange(_) => &[],
        }
    }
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

impl<C> ApplyResults<C> {
    /// Adds the results of the entry that was applied last. Returns its updates of the lease clock, in order.
    pub fn add(&mut self, applied: AppliedEntry<C>) -> impl Iterator<Item = LeaseUpdate> + use<C> {
        let AppliedEntry { index, term, outcome, client, conf_change, lease_clock_start } = applied;
        let mut lease_changes = Vec::new();
        self.applied = Some((index, term));
        let response = match outcome {
            EntryOutcome::Request(outcome) => {
                lease_changes = outcome.leases;
                self.events.extend(outcome.events);
                self.auth_changed |= outcome.auth_changed;
                self.cluster_version = outcome.cluster_version.or(self.cluster_version);
                if outcome.cluster_version_lowered {
                    self.inputs.push(Input::ForceSnapshot);
                }
                if outcome.is_leader_start {
                    self.leader_start = Some(term);
                }
                ApplyResponse::Request { result: outcome.result, raise_nospace: outcome.wants_nospace_alarm }
            }
            EntryOutcome::ConfChange(outcome) => {
                self.inputs.push(Input::ConfChangeApplied { index, change: conf_change });
                self.members_changed |= outcome.change.is_some();
                self.removed |= outcome.removed_self && !outcome.is_replay;
                ApplyResponse::ConfChange(outcome.result)
            }
        };
        if let Some(client) = client {
            self.responses.push((client, response));
        }
        lease_changes.into_iter().map(LeaseUpdate::Changed).chain(lease_clock_start)
    }

    /// Returns whether the results must be passed on before the next job: watchers must learn of a restored snapshot
    /// before they receive later events.
    pub fn must_dispatch(&self) -> bool {
        self.restored.is_some()
    }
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
