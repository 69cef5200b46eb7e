//! Jobs and results of the [`Applier`](crate::Applier).

use std::mem::take;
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
    SendSnapshot {
        /// The message, without the data.
        message: Message,
        /// See [`node::Output::lacks_quorum`].
        lacks_quorum: bool,
    },
    /// Take a snapshot of the applied state.
    TakeSnapshot,
    /// Start a defragmentation of the database.
    Defragment,
    /// The commit interval has passed.
    IntervalPassed,
    /// The database contains the write buffer with this number.
    Committed(u64),
    /// The member stops: commit everything applied so far, so that the next start need not apply it again.
    Stop,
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

/// Results of one or more jobs, until [`ApplyResults::drain`] returns them.
pub struct ApplyResults<C> {
    pub(crate) inputs: Vec<Input>,
    pub(crate) members_changed: bool,
    removed: bool,
    pub(crate) cluster_version: Option<Version>,
    leader_start: Option<Term>,
    pub(crate) applied: Option<(Index, Term)>,
    responses: Vec<(C, ApplyResponse)>,
    events: Vec<Arc<EventBatch>>,
    pub(crate) restored: Option<i64>,
    auth_changed: bool,
    pub(crate) snapshots: Vec<(Message, SnapshotSource)>,
}

/// A result that the caller must pass on before the next one. Lists are borrowed so that their memory is reused; the
/// caller must empty them.
pub enum ApplyResult<'a, C> {
    /// Inputs for the node.
    Inputs(&'a mut Vec<Input>),
    /// The membership has changed: connect to new members.
    MembersChanged,
    /// This member was removed from the cluster and must stop.
    Removed,
    /// The new cluster version.
    ClusterVersion(Version),
    /// A leader has started this term.
    LeaderStart(Term),
    /// Index and term of the last applied entry: publish them for reads.
    Publish(Index, Term),
    /// Responses, with the clients that wait for them.
    Responses(&'a mut Vec<(C, ApplyResponse)>),
    /// Events for the watch hub.
    Events(&'a mut Vec<Arc<EventBatch>>),
    /// Revision of the snapshot that has replaced the store. Watchers read earlier events from the store.
    Restored(i64),
    /// Users, roles or the auth status have changed: cancel watchers that no longer have permission.
    AuthChanged,
    /// Messages with snapshots for other members, each with the database to send.
    Snapshots(&'a mut Vec<(Message, SnapshotSource)>),
    /// Report [`Input::Applied`] with this index. The node need not be woken for it.
    Applied(Index),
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

    /// Removes all results, and returns them in the order in which they must be passed on. A client that receives a
    /// response relies on everything before it: its next read, for example, uses the published index.
    pub fn drain(&mut self) -> impl Iterator<Item = ApplyResult<'_, C>> {
        let applied = self.applied.take();
        let results = [
            non_empty(&mut self.inputs).map(ApplyResult::Inputs),
            take(&mut self.members_changed).then_some(ApplyResult::MembersChanged),
            take(&mut self.removed).then_some(ApplyResult::Removed),
            self.cluster_version.take().map(ApplyResult::ClusterVersion),
            self.leader_start.take().map(ApplyResult::LeaderStart),
            applied.map(|(index, term)| ApplyResult::Publish(index, term)),
            non_empty(&mut self.responses).map(ApplyResult::Responses),
            non_empty(&mut self.events).map(ApplyResult::Events),
            self.restored.take().map(ApplyResult::Restored),
            take(&mut self.auth_changed).then_some(ApplyResult::AuthChanged),
            non_empty(&mut self.snapshots).map(ApplyResult::Snapshots),
            applied.map(|(index, _)| ApplyResult::Applied(index)),
        ];
        results.into_iter().flatten()
    }
}

fn non_empty<T>(list: &mut Vec<T>) -> Option<&mut Vec<T>> {
    (!list.is_empty()).then_some(list)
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
#[derive(Debug, thiserror::Error)]
#[error("{what}: {error}")]
pub struct Fatal {
    /// What has failed, as in etcd's log.
    pub what: &'static str,
    /// The text of the error.
    pub error: crate::Explanation,
    /// What is wrong with the data, if that is the cause.
    pub finding: Option<crate::Finding>,
}

impl Fatal {
    pub(crate) fn with_context<E: crate::Classify>(what: &'static str) -> impl FnOnce(E) -> Fatal {
        move |error| Fatal { what, error: error.explain(), finding: error.finding() }
    }
}

impl crate::Classify for Fatal {
    fn finding(&self) -> Option<crate::Finding> {
        self.finding
    }

    fn explain(&self) -> crate::Explanation {
        crate::Explanation::new(format!("{}: ", self.what)).followed_by(self.error.clone())
    }
}
