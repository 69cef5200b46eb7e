//! Linearizability checker for the history of one register.
//!
//! Processes calls and returns in the order of their times. At each time the register may be in one of several states,
//! each with the set of open calls that have taken effect. A return discards all states in which that call has not
//! taken effect. A call without a reply stays open: it may take effect at any later time, or never.

use std::collections::BTreeSet;

/// Value of the register. Each value is written at most once.
pub type Value = Option<u64>;

/// An operation with its observed result, if it has one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Op {
    /// Writes a value, or deletes the key.
    Write(Value),
    /// Writes `new` if the register holds `old`. The swap succeeded, or its outcome is unknown.
    Swap {
        /// The expected value.
        old: Value,
        /// The written value.
        new: u64,
    },
    /// Reads a value. A failed swap is recorded as a read.
    Read(Value),
}

/// An operation with the logical times of its call and return.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call {
    /// Time of the call.
    pub called: u64,
    /// `None` if there was no reply.
    pub returned: Option<u64>,
    /// The operation.
    pub op: Op,
}

/// Result of a check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Some order of the calls explains all results.
    Linearizable,
    /// The result of this call contradicts the history before it.
    Violation(Call),
    /// The search was abandoned because too many calls are concurrent.
    Undecided,
}

/// Maximum number of states kept at a time.
const STATES_MAX: usize = 5000;

/// Value of the register, and the open calls that have taken effect.
type State = (Value, Vec<usize>);

/// Checks a history that starts with an empty register.
pub fn check(calls: &[Call]) -> Verdict {
    let calls: Vec<Call> = calls.iter().copied().filter(|call| constrains_order(call, calls)).collect();
    let mut moments: Vec<(u64, usize, bool)> = Vec::new();
    for (at, call) in calls.iter().enumerate() {
        moments.push((call.called, at, false));
        moments.extend(call.returned.map(|moment| (moment, at, true)));
    }
    moments.sort_unstable();
    let mut open: Vec<usize> = Vec::new();
    let mut states: BTreeSet<State> = BTreeSet::from([(None, Vec::new())]);
    for (_, at, returns) in moments {
        if !returns {
            open.push(at);
            continue;
        }
        let Some(reached) = with_effect(&calls, &open, at, states) else { return Verdict::Undecided };
        states = reached;
        if states.is_empty() {
            return Verdict::Violation(calls[at]);
        }
        open.retain(|other| *other != at);
    }
    Verdict::Linearizable
}

/// Returns false for an unanswered write whose value no other call refers to: such a write never constrains the order.
fn constrains_order(call: &Call, calls: &[Call]) -> bool {
    let (Op::Write(Some(value)) | Op::Swap { new: value, .. }) = call.op else { return true };
    let refers = |other: &Call| match other.op {
        Op::Read(seen) => seen == Some(value),
        Op::Swap { old, .. } => old == Some(value),
        Op::Write(_) => false,
    };
    call.returned.is_some() || calls.iter().any(refers)
}

/// Returns all states reachable from `states` in which the call `wanted` has taken effect, with `wanted` removed from
/// their open calls. Returns `None` if there are too many states.
fn with_effect(
    calls: &[Call],
    open: &[usize],
    wanted: usize,
    states: BTreeSet<State>,
) -> Option<BTreeSet<State>> {
    let mut seen = states.clone();
    let mut todo: Vec<State> = states.into_iter().collect();
    let mut reached = BTreeSet::new();
    while let Some((value, done)) = todo.pop() {
        if done.contains(&wanted) {
            let rest = done.iter().copied().filter(|at| *at != wanted).collect();
            reached.insert((value, rest));
            continue;
        }
        for at in open.iter().copied().filter(|at| !done.contains(at)) {
            let Some(next) = effect(calls[at].op, value) else { continue };
            let mut done = done.clone();
            done.push(at);
            done.sort_unstable();
            if seen.insert((next, done.clone())) {
                todo.push((next, done));
            }
        }
        if seen.len() > STATES_MAX {
            return None;
        }
    }
    Some(reached)
}

fn effect(op: Op, value: Value) -> Option<Value> {
    match op {
        Op::Write(new) => Some(new),
        Op::Swap { old, new } => (old == value).then_some(Some(new)),
        Op::Read(seen) => (seen == value).then_some(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(called: u64, returned: u64, op: Op) -> Call {
        Call { called, returned: (returned > 0).then_some(returned), op }
    }

    #[test]
    fn concurrent_calls_take_effect_in_any_order() {
        let write = |value| Op::Write(Some(value));
        let history = [
            call(1, 6, write(1)),
            call(2, 5, write(2)),
            call(3, 4, Op::Read(Some(1))),
            call(7, 8, Op::Read(Some(2))),
        ];
        assert_eq!(check(&history), Verdict::Linearizable);
    }

    #[test]
    fn stale_read_is_a_violation() {
        let stale = call(5, 6, Op::Read(Some(1)));
        let history = [call(1, 2, Op::Write(Some(1))), call(3, 4, Op::Write(Some(2))), stale];
        assert!(matches!(check(&history), Verdict::Violation(call) if call.op == stale.op));
    }

    #[test]
    fn two_successful_swaps_of_one_value_are_a_violation() {
        let history = [
            call(1, 2, Op::Write(Some(1))),
            call(3, 5, Op::Swap { old: Some(1), new: 2 }),
            call(4, 6, Op::Swap { old: Some(1), new: 3 }),
        ];
        assert!(matches!(check(&history), Verdict::Violation(_)));
    }

    #[test]
    fn call_without_reply_takes_effect_at_most_once() {
        let lost = call(1, 0, Op::Write(Some(1)));
        let read = |called, value| call(called, called + 1, Op::Read(value));
        let write = call(4, 5, Op::Write(Some(2)));
        assert_eq!(check(&[lost, read(2, None), write, read(6, Some(1))]), Verdict::Linearizable);
        let applied_twice = [lost, read(2, Some(1)), write, read(6, Some(2)), read(8, Some(1))];
        assert!(matches!(check(&applied_twice), Verdict::Violation(_)));
    }
}
