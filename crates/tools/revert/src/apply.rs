//! Writes a plan. Each transaction requires that its keys are as in the preview, so it can safely be sent again.
use std::collections::VecDeque;
use std::time::Duration;

use client::{Client, range};
use kubernetes::registry::Place;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request::{RequestDeleteRange, RequestPut};
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse};

use crate::{Action, Error, Keys, Plan, Result, Skip, State, Step, objects};

/// The default of `--max-txn-ops`. Both limits shrink if the cluster refuses a transaction.
const BATCH_KEYS_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Enough for an election.
const ATTEMPTS_MAX: usize = 6;
const PAUSE_BEFORE_ATTEMPT: Duration = Duration::from_secs(1);

/// What has been written so far.
#[derive(Default)]
pub struct Outcome {
    /// Number of keys that have got their earlier state.
    pub written: usize,
    /// A revision before the first write. Missing if nothing can have been written.
    pub revision_before: Option<i64>,
    /// The revision of the last write. Missing while the result of a write is unknown.
    pub revision_after: Option<i64>,
    /// The positions in the plan of the steps that were skipped after the preview.
    pub skipped: Vec<usize>,
    /// The positions of objects that were deleted again right after they were written.
    pub removed: Vec<usize>,
}

impl Plan {
    /// Writes the keys, and reports each number of keys that are done. `outcome` stays valid if this fails or is dropped.
    pub async fn apply(
        &mut self,
        client: &Client,
        outcome: &mut Outcome,
        mut advance: impl FnMut(usize),
    ) -> Result<()> {
        let present = State::of_cluster(client);
        let mut queue =
            VecDeque::from_iter((0..self.steps.len()).filter(|at| self.steps[*at].skip.is_none()));
        let start = present.latest_revision(&self.selection.bounds().0).await?;
        let mut writer = Writer {
            plan: self,
            client,
            outcome,
            start,
            keys_max: BATCH_KEYS_MAX,
            bytes_max: BATCH_BYTES_MAX,
        };
        let mut wave = 0;
        while let Some(first) = queue.front() {
            if std::mem::replace(&mut wave, writer.plan.steps[*first].wave) < wave {
                tokio::time::sleep(objects::REACTION_TIME).await;
            }
            let (waiting, len) = (queue.len(), writer.batch_len(&queue));
            let batch = Vec::from_iter(queue.drain(..len));
            writer.write(batch).await?.into_iter().rev().for_each(|at| queue.push_front(at));
            advance(waiting - queue.len());
        }
        outcome.removed = objects::find_removed(self, &present).await?;
        Ok(())
    }

    /// Returns the command that undoes what was written. `flags` are those for the connection.
    pub fn undo_command(&self, outcome: &Outcome, flags: &[String]) -> Option<String> {
        let has = |action: Action| self.writes().any(|step| step.action == action);
        // A namespace must take with it what controllers have changed or added.
        let creates_namespace = matches!(&self.selection.keys, Keys::Namespace(name) if self.writes().any(|step| {
            step.action == Action::Create && self.selection.registry.place(&step.key) == Some(Place::of_namespace(name))
        }));
        let own = [
            Some(format!("--rev={}", outcome.revision_before?)),
            outcome
                .revision_after
                .filter(|_| !creates_namespace)
                .map(|revision| format!("--max-mod-rev={revision}")),
            has(Action::Change).then(|| "--overwrite".into()),
            has(Action::Create).then(|| "--delete".into()),
        ];
        Some(self.selection.command(&Vec::from_iter(own.into_iter().flatten().chain(flags.iter().cloned()))))
    }
}

struct Writer<'a> {
    plan: &'a mut Plan,
    client: &'a Client,
    outcome: &'a mut Outcome,
    /// The revision of the cluster before the first transaction.
    start: i64,
    keys_max: usize,
    bytes_max: usize,
}

impl Writer<'_> {
    /// Returns the number of steps for the next transaction.
    fn batch_len(&self, queue: &VecDeque<usize>) -> usize {
        let step = |at: usize| &self.plan.steps[queue[at]];
        let (mut bytes, mut last_family) = (size(step(0)), None);
        for len in 1..queue.len() {
            if step(len).wave != step(0).wave {
                return len;
            }
            if step(len).family != step(len - 1).family {
                last_family = Some(len);
            }
            bytes += size(step(len));
            if len == self.keys_max || bytes > self.bytes_max {
                return last_family.unwrap_or(len);
            }
        }
        queue.len()
    }

    /// Sends one transaction, and returns the steps that need another one.
    async fn write(&mut self, batch: Vec<usize>) -> Result<Vec<usize>> {
        let mut txn = TxnRequest::default();
        for step in batch.iter().map(|at| &self.plan.steps[*at]) {
            txn.compare.push(is_unchanged(step));
            txn.success.push(operation(step, self.plan.spool.get(step.past)?));
        }
        let error = match self.send(txn).await {
            Ok(response) if response.succeeded => {
                self.outcome.written += batch.len();
                return Ok(Vec::new());
            }
            Ok(_) => return self.without_conflicts(batch).await,
            Err(error) => error,
        };
        let is_too_large = error.has("too large") || error.has("larger than max");
        let lacks_lease = error.has("lease not found");
        match batch[..] {
            [at] if is_too_large => self.skip(at, Skip::TooLarge),
            [at] if lacks_lease => self.skip(at, Skip::LeaseEnded),
            [_, _, ..] if is_too_large => {
                self.bytes_max = batch.iter().map(|at| size(&self.plan.steps[*at])).sum::<usize>() / 2;
            }
            [_, _, ..] if error.has("too many operations") => self.keys_max = batch.len() / 2,
            [_, _, ..] if lacks_lease => {
                let (left, right) = batch.split_at(batch.len() / 2);
                let rest = Box::pin(self.write(left.to_vec())).await?;
                return Ok([rest, Box::pin(self.write(right.to_vec())).await?].concat());
            }
            _ => return Err(error),
        }
        Ok(batch.into_iter().filter(|at| self.plan.steps[*at].skip.is_none()).collect())
    }

    /// Sends a transaction until the cluster responds, and records which revisions it can have created.
    async fn send(&mut self, txn: TxnRequest) -> Result<TxnResponse> {
        let outcome = &mut *self.outcome;
        let (before, after) = (outcome.revision_before, outcome.revision_after.take());
        outcome.revision_before.get_or_insert(self.start);
        let mut attempt = 1;
        let result = loop {
            match self.client.txn(txn.clone()).await.map_err(Error::from) {
                Err(error) if error.is_transient() && attempt < ATTEMPTS_MAX => attempt += 1,
                result => break result,
            }
            tokio::time::sleep(PAUSE_BEFORE_ATTEMPT).await;
        };
        match &result {
            Ok(response) if response.succeeded || attempt > 1 => {
                outcome.revision_after = response.header.as_ref().map(|header| header.revision);
            }
            // Go etcd can apply the write that exceeds its quota.
            Err(error) if attempt > 1 || error.has("space exceeded") => {}
            _ => (outcome.revision_before, outcome.revision_after) = (before, after),
        }
        result
    }

    /// Returns the steps whose keys are still as in the preview.
    async fn without_conflicts(&mut self, batch: Vec<usize>) -> Result<Vec<usize>> {
        let mut rest = Vec::new();
        for at in batch {
            let step = &self.plan.steps[at];
            match self.client.range(range::key(step.key.clone())).await?.kvs.pop() {
                kv if kv.as_ref().map_or(0, |kv| kv.mod_revision) == step.mod_revision => rest.push(at),
                // The response to an earlier attempt was lost.
                None if step.action == Action::Delete => self.outcome.written += 1,
                Some(kv) if step.puts() && kv.value == self.plan.spool.get(step.past)? => {
                    self.outcome.written += 1
                }
                _ => self.skip(at, Skip::Conflict),
            }
        }
        Ok(rest)
    }

    fn skip(&mut self, at: usize, reason: Skip) {
        self.plan.steps[at].skip = Some(reason);
        self.outcome.skipped.push(at);
    }
}

fn size(step: &Step) -> usize {
    2 * step.key.len() + step.past.len
}

fn is_unchanged(step: &Step) -> Compare {
    Compare {
        key: step.key.clone(),
        target: CompareTarget::Mod.into(),
        result: CompareResult::Equal.into(),
        target_union: Some(TargetUnion::ModRevision(step.mod_revision)),
        ..Compare::default()
    }
}

fn operation(step: &Step, value: Vec<u8>) -> RequestOp {
    let key = step.key.clone();
    let request = match step.action {
        Action::Delete => RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }),
        _ => RequestPut(PutRequest { key, value: value.into(), lease: step.lease, ..PutRequest::default() }),
    };
    RequestOp { request: Some(request) }
}
