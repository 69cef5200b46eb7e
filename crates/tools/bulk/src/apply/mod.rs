//! Writes a plan. Each transaction requires that its keys are as in the preview, so it can safely be sent again.
mod room;
mod rounds;
mod undo;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use client::{Client, range};
use futures_util::future::join_all;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut};
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse};

use self::room::Room;
use self::rounds::Limits;
use crate::error::MESSAGE_TOO_LARGE;
use crate::{Action, Error, Plan, Result, Skip, State, Step, objects};

/// With the pauses between them, this many attempts outlast an election.
const ATTEMPTS_MAX: usize = 6;
const PAUSE_BEFORE_ATTEMPT: Duration = Duration::from_secs(1);
// Parts of the messages with which a member refuses a transaction. They are protocol, and have no code of their own.
const REQUEST_TOO_LARGE: &str = "too large";
const TOO_MANY_OPERATIONS: &str = "too many operations";
const LEASE_NOT_FOUND: &str = "lease not found";

/// What has been written so far.
#[derive(Default)]
pub struct Outcome {
    /// Number of keys that have got their earlier state.
    pub written: usize,
    /// The revisions of the confirmed writes.
    revisions: BTreeSet<i64>,
    /// The revisions between the first and the last of `revisions` in which other clients have written selected keys,
    /// or `None` if they are unknown.
    foreign: Option<BTreeSet<i64>>,
    /// The positions in the plan of the steps that were skipped after the preview.
    pub skipped: Vec<usize>,
    /// The positions of objects that were deleted again right after they were written.
    pub removed: Vec<usize>,
    /// The positions of the steps in the transaction that has failed.
    pub failed: Vec<usize>,
}

impl Plan {
    /// Writes the keys. `advance` gets each number of keys that are done, and returns whether to go on. `outcome` stays
    /// valid if this fails or is dropped.
    pub async fn apply(
        &mut self,
        client: &Client,
        outcome: &mut Outcome,
        advance: impl FnMut(usize) -> bool,
    ) -> Result<()> {
        let room = Room::for_plan(self, client).await?;
        let present = State::of_cluster(client);
        let start = present.latest_revision(&self.selection.bounds().0).await?;

        let mut writer = Writer { start, plan: self, client, outcome, room, limits: Limits::DEFAULT };
        let is_complete = writer.run(advance).await;

        // The undo command needs these revisions after a failure too.
        outcome.foreign = self.find_foreign(&present, &outcome.revisions).await.ok().flatten();
        if is_complete? {
            outcome.removed = objects::find_removed(self, &present).await?;
        }
        Ok(())
    }
}

struct Writer<'a> {
    plan: &'a mut Plan,
    client: &'a Client,
    outcome: &'a mut Outcome,
    room: Room,
    limits: Limits,
    /// The revision of the cluster before the first transaction.
    start: i64,
}

impl Writer<'_> {
    /// Returns whether all steps are done.
    async fn run(&mut self, mut advance: impl FnMut(usize) -> bool) -> Result<bool> {
        let steps = &self.plan.steps;
        let mut queue = VecDeque::from_iter((0..steps.len()).filter(|at| steps[*at].skip.is_none()));
        let mut wave = 0;

        while let Some(first) = queue.front() {
            let previous_wave = wave;
            wave = self.plan.steps[*first].position.wave;
            if wave > previous_wave {
                tokio::time::sleep(objects::REACTION_TIME).await;
            }

            let waiting = queue.len();
            let round = self.take_round(&mut queue).await?;
            let round = self.without_hazards(round).await?;
            let unwritten = self.write(round).await?;
            rounds::put_back(&mut queue, unwritten);

            if !advance(waiting - queue.len()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Takes the next round, or as much of it as fits into the database.
    async fn take_round(&mut self, queue: &mut VecDeque<usize>) -> Result<Vec<Vec<usize>>> {
        let mut limits = self.limits;
        let mut checks_left = room::CHECKS_MAX;
        while checks_left > 0 {
            let round = rounds::take(self.plan, queue, &limits);
            let steps = round.concat();
            if self.room.admits(self.plan, self.client, &steps).await {
                return Ok(round);
            }

            limits.keys = steps.len().div_ceil(2);
            if steps.len() == 1 {
                checks_left -= 1;
                tokio::time::sleep(room::PAUSE_BETWEEN_CHECKS).await;
            }
            rounds::put_back(queue, steps);
        }
        Err(if self.outcome.written == 0 { Error::NoSpace } else { Error::NoSpaceLeft(self.outcome.written) })
    }

    /// Skips the volumes of a round that Kubernetes would erase by now, and returns the rest of the round.
    async fn without_hazards(&mut self, mut round: Vec<Vec<usize>>) -> Result<Vec<Vec<usize>>> {
        let present = State::of_cluster(self.client);
        for at in round.concat() {
            if !objects::is_still_safe(&self.plan.steps[at], &self.plan.selection.registry, &present).await? {
                self.skip(at, Skip::Reclaimed);
            }
        }

        for batch in &mut round {
            batch.retain(|at| self.plan.steps[*at].skip.is_none());
        }
        round.retain(|batch| !batch.is_empty());
        Ok(round)
    }

    /// Sends a transaction for each batch, and returns the steps that need another one.
    async fn write(&mut self, round: Vec<Vec<usize>>) -> Result<Vec<usize>> {
        let results = join_all(round.iter().map(|batch| self.send(batch))).await;

        let mut failed = Vec::new();
        for (batch, (result, was_repeated)) in round.into_iter().zip(results) {
            match result {
                Ok(TxnResponse { succeeded: true, header, .. }) => {
                    self.outcome.written += batch.len();
                    self.outcome.revisions.extend(header.map(|header| header.revision));
                }
                result => failed.push((batch, result.err(), was_repeated)),
            }
        }

        let mut rest = Vec::new();
        for (batch, error, was_repeated) in failed {
            rest.extend(match error {
                Some(error) => self.adapt(batch, error).await?,
                None => self.without_conflicts(batch, was_repeated).await?,
            });
        }
        Ok(rest)
    }

    /// Sends a transaction until the cluster responds. Also returns whether it was sent more than once.
    async fn send(&self, batch: &[usize]) -> (Result<TxnResponse>, bool) {
        let attempt = async || -> Result<TxnResponse> {
            let mut txn = TxnRequest::default();
            for step in batch.iter().map(|at| &self.plan.steps[*at]) {
                txn.compare.push(is_unchanged(&step.key, step.mod_revision));
                txn.success.push(operation(step, self.plan.spool.get(step.past)?));
                if let Some(source) = &step.source {
                    txn.compare.push(is_unchanged(&source.key, source.mod_revision));
                    txn.success.push(deletion(&source.key));
                }
            }
            Ok(self.client.txn(txn).await?)
        };

        for number in 1..ATTEMPTS_MAX {
            match attempt().await {
                Err(error) if error.is_transient() => {
                    (self.plan.on_retry)(&error);
                    tokio::time::sleep(PAUSE_BEFORE_ATTEMPT).await;
                }
                result => return (result, number > 1),
            }
        }
        (attempt().await, true)
    }

    /// Returns the steps of a refused transaction that may succeed in smaller ones.
    async fn adapt(&mut self, batch: Vec<usize>, error: Error) -> Result<Vec<usize>> {
        let is_too_large = error.has(REQUEST_TOO_LARGE) || error.has(MESSAGE_TOO_LARGE);
        // A user may only add to a lease if it may write all keys of that lease.
        let is_of_lease = (error.has(LEASE_NOT_FOUND) || error.is_denied())
            && batch.iter().any(|at| self.plan.steps[*at].lease != 0);

        match batch[..] {
            [at] if is_too_large => self.skip(at, Skip::TooLarge),
            [at] if is_of_lease => {
                self.skip(at, if error.is_denied() { Skip::LeaseDenied } else { Skip::LeaseEnded })
            }
            [_, _, ..] if is_too_large => {
                self.limits.bytes =
                    batch.iter().map(|at| rounds::size(&self.plan.steps[*at])).sum::<usize>() / 2;
            }
            [_, _, ..] if error.has(TOO_MANY_OPERATIONS) => self.limits.keys = batch.len() / 2,
            [_, _, ..] if is_of_lease => {
                return Box::pin(self.write(batch.iter().map(|at| vec![*at]).collect())).await;
            }
            _ => {
                self.outcome.failed = batch;
                return Err(error);
            }
        }

        Ok(batch.into_iter().filter(|at| self.plan.steps[*at].skip.is_none()).collect())
    }

    /// Returns the steps whose keys are still as in the preview. A repeated transaction can conflict with itself.
    async fn without_conflicts(&mut self, batch: Vec<usize>, was_repeated: bool) -> Result<Vec<usize>> {
        let mut rest = Vec::new();
        for at in batch {
            let step = &self.plan.steps[at];
            let mut response = self.client.range(range::key(step.key.clone())).await?;

            match response.kvs.pop() {
                kv if kv.as_ref().map_or(0, |kv| kv.mod_revision) == step.mod_revision => {
                    if self.has_source(step).await? {
                        rest.push(at);
                    } else {
                        self.skip(at, Skip::Conflict);
                    }
                }
                // In the next two cases, an attempt whose response was lost has taken effect.
                None if was_repeated && step.action == Action::Delete => {
                    self.outcome.written += 1;
                    // The revision of the deletion is unknown, but lies between these.
                    let latest = response.header.unwrap_or_default().revision;
                    let first = self.outcome.revisions.first().map_or(self.start + 1, |first| *first);
                    self.outcome.revisions.extend([first, latest]);
                }
                Some(kv) if was_repeated && step.puts() && kv.value == self.plan.spool.get(step.past)? => {
                    self.outcome.written += 1;
                    self.outcome.revisions.insert(kv.mod_revision);
                }
                _ => self.skip(at, Skip::Conflict),
            }
        }
        Ok(rest)
    }

    /// Returns whether the key that a step renames is as in the preview, or there is none.
    async fn has_source(&self, step: &Step) -> Result<bool> {
        let Some(source) = &step.source else { return Ok(true) };
        let kv = State::of_cluster(self.client).get(&source.key).await?;
        Ok(kv.is_some_and(|kv| kv.mod_revision == source.mod_revision))
    }

    fn skip(&mut self, at: usize, reason: Skip) {
        self.plan.steps[at].skip = Some(reason);
        self.outcome.skipped.push(at);
    }
}

fn is_unchanged(key: &Bytes, mod_revision: i64) -> Compare {
    Compare {
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Compare::default()
    }
}

fn operation(step: &Step, value: Vec<u8>) -> RequestOp {
    if step.action == Action::Delete {
        return deletion(&step.key);
    }
    let put =
        PutRequest { key: step.key.clone(), value: value.into(), lease: step.lease, ..PutRequest::default() };
    RequestOp { request: Some(RequestPut(put)) }
}

fn deletion(key: &Bytes) -> RequestOp {
    let request = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    RequestOp { request: Some(RequestDeleteRange(request)) }
}
