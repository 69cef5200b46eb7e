//! The known classes of requests that split a cluster with Go members. The test leaves them out, and
//! docs/differences.md lists them. Balsa does not emulate them, because an entry must keep its result between releases.

use cluster::reference::Version;

use super::steps::{Action, Caller, Keys, Op, ROOT, Step};

/// What is true just before a step.
pub struct Facts {
    /// Whether the step goes through a member of the other release.
    pub is_through_other: bool,
    pub has_nospace: bool,
    pub has_auth: bool,
    /// Whether a get of the txn fails on its own, for lack of a permission or of its revision.
    pub has_failing_get: bool,
    /// The starts of the permissions of the role that the step extends.
    pub granted_starts: Vec<u8>,
}

pub struct Class {
    /// The columns of the manual.
    pub text: &'static str,
    pub releases: &'static str,
    pub affects: fn(Version) -> bool,
    pub contains: fn(&Step, &Facts) -> bool,
}

pub const KNOWN: &[Class] = &[
    Class {
        text: "During NOSPACE, a transaction whose puts are all nested, through Go",
        releases: "before 3.5.33, 3.6.14 and 3.7.1",
        affects: |go| matches!((go.minor, go.patch), (5, ..33) | (6, ..14) | (7, 0)),
        contains: |step, facts| {
            let Action::Op(txn @ Op::Txn { then, otherwise, .. }) = &step.action else { return false };
            let is_put = |op: &Op| op.put_key().is_some();
            let are_nested =
                txn.leaves().into_iter().any(is_put) && !then.iter().chain(otherwise).any(is_put);
            facts.is_through_other && facts.has_nospace && are_nested
        },
    },
    Class {
        text: "During NOSPACE, a request through Go that lacks a permission or has an outdated JWT",
        releases: "3.5",
        affects: |go| go.minor == 5,
        contains: |step, facts| {
            let may_be_denied = facts.has_auth && step.caller != Caller::Fresh(ROOT);
            facts.is_through_other && facts.has_nospace && may_be_denied
        },
    },
    Class {
        text: "A transaction through Go with a range that ends before it starts, if the user's permissions overlap",
        releases: "3.5 and 3.6",
        affects: |go| go.minor < 7,
        contains: |step, facts| {
            let Action::Op(op) = &step.action else { return false };
            facts.is_through_other && facts.has_auth && has_empty_range(op)
        },
    },
    Class {
        text: "A transaction through Go that writes, and has a forbidden or compacted get. Go members differ too",
        releases: "3.5 and 3.6",
        affects: |go| go.minor < 7,
        contains: |_, facts| facts.is_through_other && facts.has_failing_get,
    },
    Class {
        text: "Granting a permission to a role that then has more than 12, if two begin at the same key",
        releases: "all",
        affects: |_| true,
        contains: |step, facts| {
            let Action::Permit { keys, .. } = step.action else { return false };
            let starts = &facts.granted_starts;
            starts.len() >= 12
                && (starts.contains(&keys.start()) || starts.windows(2).any(|pair| pair[0] == pair[1]))
        },
    },
    Class {
        text: "Granting a range that ends before it starts, through Go",
        releases: "up to 3.5.7",
        affects: |go| go.minor == 5 && go.patch <= 7,
        contains: |step, facts| {
            facts.is_through_other && matches!(step.action, Action::Permit { keys, .. } if keys.is_empty())
        },
    },
    Class {
        text: "A transaction that deletes an open-ended range (`--from-key`) and puts a key in it. Go members exit at a later compaction",
        releases: "all",
        affects: |_| true,
        contains: |step, _| {
            let Action::Op(op) = &step.action else { return false };
            let ops = op.leaves();
            let last_put = ops.iter().filter_map(|op| op.put_key()).max();
            ops.iter().any(
                |op| matches!(op, Op::Delete { keys: Keys::From(start), .. } if Some(*start) <= last_put),
            )
        },
    },
];

fn has_empty_range(op: &Op) -> bool {
    match op {
        Op::Get { keys, .. } | Op::Delete { keys, .. } => keys.is_empty(),
        Op::Txn { exist, then, otherwise } => {
            exist.is_some_and(Keys::is_empty) || then.iter().chain(otherwise).any(has_empty_range)
        }
        Op::Put { .. } | Op::Touch { .. } => false,
    }
}
