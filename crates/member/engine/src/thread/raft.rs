//! The raft thread: steps the consensus state machine with inputs and clock ticks, and dispatches its outputs.
//!
//! In a single-member cluster the raft thread also writes the WAL, which saves two thread switches per write. In a
//! larger cluster it never uses the disk. While the raft thread sleeps, other threads may do its work: see
//! [`RaftHandle`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use logging as log;
use node::{Ailment, Input, Rank, Resignation};
use parking_lot::Mutex;
use raft::{ConfState, Event, MemberId, Role, SoftState};
use replica::{ApplyJob, Consensus, FileJob, LogJob, Work};

use super::jobs;
use super::leases::Leases;
use super::mailbox::{Receiver, Sender};
use super::wal::Outbox;
use super::{apply, wal};
use crate::end_reason::Failure;
use crate::published_state::Leadership;
use crate::stats::Stats;
use crate::stats::commit_sampler::CommitSampler;
use crate::waiters::{RequestResult, Waiters};

/// Logs a change of the leader with the text of etcd's raft library.
fn log_leadership(id: MemberId, old: SoftState, new: SoftState) {
    let what = match (old.leader.is_none(), new.leader.is_none()) {
        _ if old.leader == new.leader => return,
        (true, _) => format!("elected leader {}", new.leader),
        (false, true) => format!("lost leader {}", old.leader),
        (false, false) => format!("changed leader from {} to {}", old.leader, new.leader),
    };
    log::info!(logger: "raft", format!("raft.node: {id} {what} at term {}", new.term));
}

fn log_suspicious(local: MemberId, message: &node::SuspiciousMessage) {
    log::warning!(
        "received a suspicious Raft message",
        "local-member-id" = local.to_string(),
        "from" = message.from.to_string(),
        "message-type" = format!("Msg{:?}", message.kind),
        "message-term" = message.term.0,
        "reason" = message.reason
    );
}

fn log_event(id: MemberId, event: &Event) {
    let text = match event {
        Event::Campaign(term) => format!("{id} is starting a new election at term {term}"),
        Event::Became(role, term) => {
            let role = match role {
                Role::Follower => "follower",
                Role::PreCandidate => "pre-candidate",
                Role::Candidate => "candidate",
                Role::Leader => "leader",
            };
            format!("{id} became {role} at term {term}")
        }
        Event::Membership(members) => format!("{id} switched to configuration {}", configuration(members)),
    };
    log::info!(logger: "raft", text);
}

/// Formats a configuration as `voters=(a b)&&(a) learners=(c)`. The second list of voters is only present during a
/// joint configuration change.
fn configuration(members: &ConfState) -> String {
    let list = |ids: &[MemberId]| {
        let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
        format!("({})", ids.join(" "))
    };
    let mut text = format!("voters={}", list(&members.voters));
    if !members.voters_outgoing.is_empty() {
        text += &format!("&&{}", list(&members.voters_outgoing));
    }
    for (name, ids) in [("learners", &members.learners), ("learners_next", &members.learners_next)] {
        if !ids.is_empty() {
            text += &format!(" {name}={}", list(ids));
        }
    }
    text + if members.auto_leave { " autoleave" } else { "" }
}

/// Logs the state restored from disk with the text of etcd's raft library.
fn log_start(status: &node::Status) {
    let peers: Vec<String> = status.conf_state.voters.iter().map(ToString::to_string).collect();
    log::info!(
        logger: "raft",
        format!(
            "newRaft {} [peers: [{}], term: {}, commit: {}, applied: {}, lastindex: {}, lastterm: {}]",
            status.id,
            peers.join(","),
            status.term,
            status.committed,
            status.applied,
            status.last_index,
            status.last_term
        )
    );
}

/// The consensus state machine and the receivers of its outputs.
pub struct Raft {
    /// Steps the node.
    pub consensus: Consensus,
    /// Length of a tick.
    pub tick: Duration,
    /// The election timeout.
    pub election_timeout: Duration,
    /// The value of `--slow-disk-handover`, for the log.
    pub slow_disk_handover: Duration,
    /// Number of ticks to step at the start, which shortens the first election timeout.
    pub initial_ticks: u32,
    /// The queue of the raft thread.
    pub jobs: Sender<jobs::Raft>,
    /// The WAL writer, for writes on this thread.
    pub log: Arc<Mutex<wal::Log>>,
    /// The WAL thread.
    pub wal: Sender<LogJob>,
    /// The snapshot thread.
    pub snap: Sender<FileJob>,
    /// Feeds [`Stats::raft_commits`].
    pub commits: CommitSampler,
    /// Reusable buffer for reports of the apply thread.
    pub reports: Vec<jobs::Raft>,
    /// The applier, for applying entries on this thread.
    pub store: Arc<Mutex<apply::Apply>>,
    /// The apply thread.
    pub apply: Sender<jobs::Apply>,
    /// Clients that wait for responses.
    pub waiters: Arc<Waiters>,
    /// Sends messages to other members.
    pub outbox: Box<dyn Outbox>,
    /// Publishes role, leader and commit index.
    pub leadership: Arc<Leadership>,
    /// The lease clock.
    pub leases: Leases,
    /// Provides the size of the database.
    pub reader: store::StoreReader,
    /// The metrics of the member.
    pub stats: Arc<Stats>,
    /// Ends the member.
    pub failure: Failure,
}

/// Steps the node on the caller's thread while the raft thread sleeps, which saves the time to wake that thread.
/// Otherwise queues inputs for the raft thread.
pub struct RaftHandle {
    /// `None` before the raft thread has started and after it has ended.
    raft: Mutex<Option<Raft>>,
    /// The queue of the raft thread.
    jobs: Sender<jobs::Raft>,
    failure: Failure,
}

/// Runs the raft thread until it receives [`jobs::Raft::Stop`].
pub fn run(handle: &RaftHandle, mut raft: Raft, jobs: Receiver<jobs::Raft>) {
    let tick = raft.tick;
    let mut next_tick = Instant::now() + tick;

    raft.dispatch_all();
    log_start(&raft.consensus.node().status());
    for _ in 0..raft.initial_ticks {
        raft.consensus.step(Input::Tick);
    }
    raft.dispatch_all();
    let mut sleep = raft.consensus.permitted_sleep();

    *handle.raft.lock() = Some(raft);
    let mut taken = Vec::new();

    loop {
        jobs.take_with_sleep(sleep, &mut taken, Some(next_tick));
        let mut held = handle.raft.lock();
        let Some(raft) = held.as_mut() else { return };
        let now = Instant::now();

        if now >= next_tick {
            if now > next_tick + tick && raft.leadership.is_leader() {
                report_late_heartbeat(
                    &raft.stats,
                    &raft.consensus.node().status(),
                    tick,
                    now - next_tick - tick,
                );
            }
            raft.step_tick();
            // After a long pause, for example of the virtual machine, the missed ticks are skipped.
            next_tick = (next_tick + tick).max(now);
        }

        let must_stop = taken.drain(..).any(|job| raft.handle(job));
        raft.dispatch_all();
        if must_stop {
            *held = None;
            return;
        }
        sleep = raft.consensus.permitted_sleep();
    }
}

/// Counts and logs that a leader has sent no heartbeat for more than two intervals.
fn report_late_heartbeat(stats: &Stats, status: &node::Status, interval: Duration, exceeded: Duration) {
    for peer in status.peers.iter().filter(|peer| peer.id != status.id) {
        stats.metrics.etcd_server_heartbeat_send_failures_total.inc();
        log::warning!(
            "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk",
            "to" = peer.id.to_string(),
            "heartbeat-interval" = interval,
            "expected-duration" = 2 * interval,
            "exceeded-duration" = exceeded
        );
    }
}

impl RaftHandle {
    /// Creates the handle of a raft thread that is started later with [`run`]. `jobs` is the queue of that thread.
    pub fn new(jobs: Sender<jobs::Raft>, failure: Failure) -> RaftHandle {
        RaftHandle { raft: Mutex::new(None), jobs, failure }
    }

    /// Returns the number of jobs queued for the raft thread.
    pub fn queue_len(&self) -> usize {
        self.jobs.len()
    }

    /// Queues a job for the raft thread. Returns false if that thread has ended.
    pub fn push(&self, job: jobs::Raft) -> bool {
        self.jobs.push(job).is_ok()
    }

    /// Steps the node with `inputs`: on the caller's thread if the raft thread sleeps and no disk access is needed,
    /// otherwise on the raft thread. Inputs are dropped if the member is stopping.
    pub fn step(&self, inputs: Vec<Input>) {
        for input in self.step_on_caller(inputs, false) {
            self.push(jobs::Raft::Input(input));
        }
    }

    /// Steps the node with `inputs` and dispatches its outputs on the caller's thread, if the raft thread sleeps.
    /// Returns the inputs otherwise. In a single-member cluster the step includes a sync of the WAL, so there the
    /// inputs are also returned unless the caller `may_block`.
    pub fn step_on_caller(&self, inputs: Vec<Input>, may_block: bool) -> Vec<Input> {
        if inputs.is_empty() {
            return inputs;
        }
        let Some(mut held) = self.raft.try_lock() else { return inputs };
        let Some(raft) = held.as_mut() else { return inputs };
        if !raft.jobs.take_if_asleep(&mut raft.reports) {
            return inputs;
        }

        let _guard = self.failure.on_panic("raft");
        // Only reports of the apply thread are queued without waking the raft thread.
        let reports = raft.reports.drain(..).filter_map(|job| match job {
            jobs::Raft::Input(input) => Some(input),
            _ => None,
        });
        let inputs = raft.consensus.step_on_caller(reports, inputs, may_block);
        if !inputs.is_empty() {
            return inputs;
        }

        raft.dispatch_all();
        Vec::new()
    }
}

impl Raft {
    /// Steps the node with the current measurements of the member, and then with a tick.
    fn step_tick(&mut self) {
        self.consensus.step(Input::DatabaseSize { bytes: self.reader.size_bytes() });
        self.consensus.step(Input::Committing { commit: self.stats.blocked_commit(self.election_timeout) });
        let parts = self.outbox.received_parts(self.leadership.soft_state().leader);
        self.consensus.step(Input::Receiving { parts });

        self.consensus.step(Input::Tick);
        self.commits.tick();
    }

    /// Processes a job. Returns true for [`jobs::Raft::Stop`].
    fn handle(&mut self, job: jobs::Raft) -> bool {
        match job {
            jobs::Raft::Input(input) => self.consensus.step(input),
            jobs::Raft::Status(to) => {
                let _ = to.send(self.consensus.node().status());
            }
            jobs::Raft::Stop => {
                self.consensus.step(Input::Stop);
                return true;
            }
        }
        false
    }

    /// Executes a job of the applier on this thread if the apply thread has nothing to do, because waking it would take
    /// longer. Otherwise passes it to the apply thread.
    fn apply(&mut self, mut job: ApplyJob, inline: bool) {
        let is_free = || self.jobs.is_empty() && self.apply.is_idle();
        match self.store.try_lock().filter(|_| inline) {
            Some(mut store) if self.consensus.may_apply_inline(&mut job, &store.applier, is_free) => {
                store.apply_on_caller(job, &self.apply);
            }
            store => {
                // The apply thread needs the lock as soon as it wakes.
                drop(store);
                let _ = self.apply.push(jobs::Apply::Step(job));
            }
        }
    }

    fn log_resignation(&self, Resignation { rank, ailment, stalled_ticks: ticks, to }: Resignation) {
        let action =
            if ailment == Some(Ailment::LargePackets) { "stepping down" } else { "transferring leadership" };
        let local = self.consensus.node().raft().id().to_string();
        let to = to.to_string();
        let what = match (ailment, rank) {
            (Some(Ailment::Log), _) => "WAL fsync stalled",
            (Some(Ailment::Commit), _) => "backend commit stalled",
            (Some(Ailment::LogRead), _) => "WAL read stalled",
            (Some(Ailment::LargePackets), _) => "heartbeats reach a quorum but appends do not",
            (Some(_), _) => "apply stalled",
            (None, Rank::Suspect) => "data is damaged or disputed",
            (None, Rank::Leaving) => {
                return log::info!(
                    "leadership transfer starting",
                    "local-member-id" = &local,
                    "current-leader-member-id" = &local,
                    "transferee-member-id" = to
                );
            }
            (None, _) => {
                return log::info!(
                    "transferring leadership, because of --avoid-leadership",
                    "local-member-id" = local,
                    "transferee-member-id" = to
                );
            }
        };

        log::warning!(
            format!("{what}, {action}"),
            "local-member-id" = local,
            "transferee-member-id" = to,
            "sync-running" = self.tick.saturating_mul(u32::try_from(ticks).unwrap_or(u32::MAX)),
            "slow-disk-handover" = self.slow_disk_handover
        );
    }

    /// Dispatches all outputs that result from the inputs so far.
    fn dispatch_all(&mut self) {
        while let Some(seq) = self.dispatch() {
            self.consensus.step(Input::Persisted { seq });
        }
    }

    /// Dispatches one output of the node. Returns the sequence number of its write if this thread has persisted it.
    fn dispatch(&mut self) -> Option<u64> {
        let mut persisted = None;
        self.consensus.take_output();
        self.commits.observe(self.consensus.node().raft(), &self.stats.raft_commits);
        while let Some(work) = self.consensus.next_work() {
            match work {
                Work::LocalReads(index) => self.leadership.set_local_reads_min_index(index),
                Work::AccessChange(index) => self.leadership.publish_access_index(index.0),
                Work::Resigning(resignation) => {
                    if resignation.ailment == Some(Ailment::LargePackets) {
                        *self.stats.appends_lost_at.lock() = Some(Instant::now());
                    }
                    self.log_resignation(resignation);
                }
                Work::Sickness(sickness) => self.leadership.publish_sickness(sickness),
                Work::EarlyElection => {
                    self.leases.cover_early_election();
                    // A regular election begins after one to two election timeouts.
                    self.leadership.expect_leader_within(2 * self.election_timeout);
                }
                Work::Contradicted(finding) => self.failure.contradict(finding),
                Work::OnlyCopy(has_only_copy) => {
                    self.failure.record(|log_status| log_status.has_only_copy = has_only_copy)
                }
                Work::Loss(loss) => self.failure.record(|log_status| log_status.loss = loss),
                Work::CheckLink(peer) => self.outbox.check_link(peer),
                Work::Send(messages) => self.outbox.send(messages),
                Work::Persist { job, inline } => match self.log.try_lock().filter(|_| inline) {
                    Some(mut log) => {
                        log.push(job);
                        persisted = log.finish();
                    }
                    None => drop(self.wal.push(job)),
                },
                Work::Files(job) => drop(self.snap.push(job)),
                Work::Log { events, suspicious } => {
                    let id = self.consensus.node().status().id;
                    events.iter().for_each(|event| log_event(id, event));
                    suspicious.iter().for_each(|message| log_suspicious(id, message));
                }
                Work::Leadership(state) => {
                    log_leadership(self.consensus.node().status().id, self.leadership.soft_state(), state);
                    self.leadership.publish(state);
                }
                Work::Apply { job, inline } => {
                    if let ApplyJob::Entries(batch) = &job
                        && let Some(last) = batch.entries().last()
                    {
                        self.leadership.publish_commit_index(last.index.0);
                    }
                    self.apply(job, inline);
                }
                Work::Respond { reads, failed } => {
                    self.leases.observe_log(self.consensus.node().raft());
                    for read in reads {
                        self.waiters.complete(read.id, RequestResult::ReadAt(read.index.0));
                    }
                    if failed.is_empty() {
                        continue;
                    }
                    let mut batch = self.waiters.batch();
                    for (id, reason) in failed {
                        batch.add(id, RequestResult::Refused(reason));
                    }
                    batch.send();
                }
                Work::Sleep(sleep) => self.jobs.change_sleep(sleep),
            }
        }
        persisted
    }
}
