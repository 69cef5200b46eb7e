//! Divides steps into rounds of transactions that are sent at the same time.
//!
//! Two objects of one resource never share a transaction. Their revision is their `resourceVersion`, and a client of the
//! API server that resumes its watch after the first would never see the second.
use std::collections::{HashSet, VecDeque};

use crate::{Plan, Step};

/// The limits of a round. They shrink if the cluster refuses a transaction.
#[derive(Clone, Copy)]
pub struct Limits {
    pub keys: usize,
    pub bytes: usize,
}

impl Limits {
    /// Within the defaults of `--max-txn-ops` and `--max-request-bytes`.
    pub const DEFAULT: Limits = Limits { keys: 128, bytes: 1 << 20 };
}

/// Takes the steps of the next round from the positions in `queue`.
pub fn take(plan: &Plan, queue: &mut VecDeque<usize>, limits: &Limits) -> Vec<Vec<usize>> {
    let steps = &plan.steps;
    let len = round_len(steps, queue, limits);
    let resource = |at: usize| plan.selection.registry.place(&steps[at].key).map(|place| place.resource);
    let (objects, plain): (Vec<usize>, _) =
        queue.drain(..len).partition(|at| steps[*at].object.is_some() || resource(*at).is_some());

    let mut round = vec![plain];
    let mut later = Vec::new();
    for family in
        objects.chunk_by(|left, right| steps[*left].position.family == steps[*right].position.family)
    {
        if steps[family[0]].position.depth > 0 {
            round.extend(family.iter().map(|at| vec![*at]));
            continue;
        }

        let mut resources = HashSet::new();
        let (first, rest): (Vec<usize>, _) = family.iter().partition(|at| {
            let has_other_owner = **at != family[0]
                && steps[**at].object.as_ref().is_some_and(|object| object.has_several_owners());
            !has_other_owner && resources.insert(resource(**at))
        });
        round.push(first);
        later.extend(rest);
    }

    put_back(queue, later);
    round.retain(|batch| !batch.is_empty());
    round
}

/// Returns steps to their places in the queue.
pub fn put_back(queue: &mut VecDeque<usize>, steps: Vec<usize>) {
    for at in steps {
        queue.insert(queue.partition_point(|other| *other < at), at);
    }
}

/// Estimates the bytes that a step adds to a request. Each key occurs in a comparison and in an operation.
pub fn size(step: &Step) -> usize {
    let source_len = step.source.as_ref().map_or(0, |source| source.key.len());
    2 * (step.key.len() + source_len) + step.past.len
}

/// Returns how many steps at the front of `queue` form a round. If possible, the round ends between two families.
fn round_len(steps: &[Step], queue: &VecDeque<usize>, limits: &Limits) -> usize {
    let mut bytes = size(&steps[queue[0]]);
    let mut last_family = None;
    for len in 1..queue.len() {
        let [previous, next] = [len - 1, len].map(|at| steps[queue[at]].position);
        if (previous.wave, previous.rank) != (next.wave, next.rank) {
            return len;
        }
        if previous.family != next.family {
            last_family = Some(len);
        }
        bytes += size(&steps[queue[len]]);
        if len == limits.keys || bytes > limits.bytes {
            return last_family.unwrap_or(len);
        }
    }
    queue.len()
}
