//! Draws the steps of a seed. A step does not refer to others, so any of them can be left out.
//!
//! Few keys, users, roles and leases make requests meet each other. Each seed has its own mix of requests, so that a
//! rare kind is frequent in some runs.

use std::fmt;
use std::ops::RangeInclusive;

use fastrand::Rng;

pub const KEYS: RangeInclusive<u8> = 1..=8;
pub const USERS: [&str; 3] = ["ann", "bob", "cy"];
pub const ROLES: [&str; 3] = ["red", "green", "blue"];
pub const LEASES: RangeInclusive<i64> = 1..=3;
pub const ROOT: &str = "root";
const STEPS: usize = 240;

/// The setup of a cluster and what happens to it. At first, each user has the role at the same position.
#[derive(Clone)]
pub struct Plan {
    /// Member 0 runs this build, and member 1 the other release. This says which member 2 runs.
    pub has_two_others: bool,
    pub uses_jwt: bool,
    pub begins_with_auth: bool,
    pub steps: Vec<Step>,
}

#[derive(Clone, Debug)]
pub struct Step {
    pub member: usize,
    pub caller: Caller,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Caller {
    Nobody,
    /// Logs in just before the request.
    Fresh(&'static str),
    /// Uses the token of its last login, which may be outdated.
    Earlier(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Keys {
    One(u8),
    /// The end is excluded, and may precede the start.
    Between(u8, u8),
    From(u8),
}

#[derive(Clone, Debug)]
pub enum Op {
    /// `age` selects a revision before the current one, or a future one if it is negative.
    Get {
        keys: Keys,
        age: Option<i64>,
    },
    Put {
        key: u8,
        value: u8,
        lease: i64,
        prev_kv: bool,
    },
    /// A put that keeps the value and the lease.
    Touch {
        key: u8,
    },
    Delete {
        keys: Keys,
        prev_kv: bool,
    },
    /// The condition is that these keys exist.
    Txn {
        exist: Option<Keys>,
        then: Vec<Op>,
        otherwise: Vec<Op>,
    },
}

#[derive(Clone, Debug)]
pub enum Action {
    Op(Op),
    Compact {
        age: i64,
    },
    GrantLease(i64),
    RevokeLease(i64),
    Nospace(bool),
    Auth(bool),
    AddUser(&'static str),
    DeleteUser(&'static str),
    /// Sets the same password again, which ends the tokens of the user.
    SetPassword(&'static str),
    AddRole(&'static str),
    DeleteRole(&'static str),
    GrantRole {
        user: &'static str,
        role: &'static str,
    },
    RevokeRole {
        user: &'static str,
        role: &'static str,
    },
    /// `access` is 0 for reading, 1 for writing, and 2 for both.
    Permit {
        role: &'static str,
        keys: Keys,
        access: i32,
    },
    Forbid {
        role: &'static str,
        keys: Keys,
    },
    Lead,
    /// If the member `lags`, it misses so many entries that it needs a snapshot.
    Restart {
        is_killed: bool,
        lags: bool,
    },
}

type Draw = fn(&mut Mix) -> Action;

/// Each kind of action, with its usual weight.
const KINDS: [(u32, Draw); 12] = [
    (20, |mix| Action::Op(mix.simple_op())),
    (40, |mix| Action::Op(mix.txn(2))),
    (4, |mix| Action::Compact { age: mix.rng.i64(-1..4) }),
    (5, |mix| Action::GrantLease(mix.rng.i64(LEASES))),
    (3, |mix| Action::RevokeLease(mix.rng.i64(LEASES))),
    (4, |mix| Action::Nospace(mix.once_in(3))),
    (1, |mix| Action::Auth(!mix.once_in(3))),
    (8, Mix::change_of_users),
    (20, |mix| Action::Permit { role: mix.role(), keys: mix.keys(), access: mix.rng.i32(0..5).min(2) }),
    (4, |mix| Action::Forbid { role: mix.role(), keys: mix.keys() }),
    (1, |_| Action::Lead),
    (1, |mix| Action::Restart { is_killed: mix.rng.bool(), lags: mix.rng.bool() }),
];

/// The choices of one seed.
struct Mix {
    rng: Rng,
    /// How many of the users and roles the requests concern.
    names: usize,
    /// One in so many ranges may end before its start.
    reversed_in: u32,
}

impl Plan {
    pub fn random(seed: u64) -> Plan {
        let mut rng = Rng::with_seed(seed);
        // Restarts take seconds, so they never get a higher weight.
        let weights =
            KINDS.map(|(weight, _)| weight * [0, 1, 1, if weight > 1 { 4 } else { 1 }][rng.usize(..4)]);
        let kinds = Vec::from_iter(
            KINDS.iter().zip(weights).flat_map(|((_, draw), weight)| vec![draw; weight as usize]),
        );
        let mut mix = Mix { names: rng.usize(1..=USERS.len()), reversed_in: [2, 10][rng.usize(..2)], rng };

        let step = |mix: &mut Mix| {
            let draw = mix.rng.choice(&kinds).map_or(KINDS[0].1, |draw| **draw);
            let action = draw(mix);
            Step { member: mix.rng.usize(..3), caller: mix.caller(&action), action }
        };
        let mut steps = Vec::new();
        for role in ROLES {
            // Without a wide permission, most requests of users would be denied. Ranges with one start are ties in the
            // interval tree that checks permissions.
            let start = mix.rng.u8(2..=4);
            for (start, ends) in [(1, 5..=7), (start, 8..=9), (start, 5..=7)] {
                let action = Action::Permit { role, keys: Keys::Between(start, mix.rng.u8(ends)), access: 2 };
                steps.push(Step { member: 0, caller: Caller::Fresh(ROOT), action });
            }
        }
        steps.resize_with(STEPS, || step(&mut mix));
        Plan {
            has_two_others: mix.rng.bool(),
            uses_jwt: seed.is_multiple_of(2),
            begins_with_auth: !mix.once_in(5),
            steps,
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan { has_two_others, uses_jwt, begins_with_auth, steps } = self;
        writeln!(
            f,
            "has_two_others: {has_two_others}, uses_jwt: {uses_jwt}, begins_with_auth: {begins_with_auth}"
        )?;
        steps
            .iter()
            .try_for_each(|step| writeln!(f, "member {}, {:?}: {:?}", step.member, step.caller, step.action))
    }
}

impl Mix {
    fn once_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    fn user(&mut self) -> &'static str {
        USERS[self.rng.usize(..self.names)]
    }

    fn role(&mut self) -> &'static str {
        ROLES[self.rng.usize(..self.names)]
    }

    fn caller(&mut self, action: &Action) -> Caller {
        let is_for_users = matches!(action, Action::Op(_) | Action::GrantLease(_) | Action::RevokeLease(_));
        let name = if self.rng.u32(..10) < if is_for_users { 7 } else { 1 } { self.user() } else { ROOT };
        match self.rng.u32(..20) {
            0 => Caller::Nobody,
            1..=4 => Caller::Earlier(name),
            _ => Caller::Fresh(name),
        }
    }

    fn keys(&mut self) -> Keys {
        let (a, b) = (self.rng.u8(KEYS), self.rng.u8(KEYS));
        match self.rng.u32(..10) {
            0..=2 => Keys::One(a),
            3 => Keys::From(a),
            _ if self.once_in(self.reversed_in) => Keys::Between(a, b),
            _ => Keys::Between(a.min(b), a.max(b) + 1),
        }
    }

    fn simple_op(&mut self) -> Op {
        match self.rng.u32(..20) {
            0..=3 => Op::Get { keys: self.keys(), age: self.once_in(3).then(|| self.rng.i64(-1..8)) },
            4..=8 => Op::Delete { keys: self.keys(), prev_kv: self.once_in(4) },
            9 => Op::Touch { key: self.rng.u8(KEYS) },
            _ => {
                let lease = if self.once_in(5) { self.rng.i64(LEASES) } else { 0 };
                Op::Put { key: self.rng.u8(KEYS), value: self.rng.u8(..), lease, prev_kv: self.once_in(4) }
            }
        }
    }

    fn txn(&mut self, depth: u32) -> Op {
        let exist = self.once_in(3).then(|| self.keys());
        let mut branch =
            |counts: RangeInclusive<u32>| {
                let count = self.rng.u32(counts);
                Vec::from_iter((0..count).map(|_| {
                    if depth > 0 && self.once_in(5) { self.txn(depth - 1) } else { self.simple_op() }
                }))
            };
        Op::Txn { exist, then: branch(1..=3), otherwise: branch(0..=u32::from(exist.is_some()) * 2) }
    }

    fn change_of_users(&mut self) -> Action {
        let (user, role) = (self.user(), self.role());
        match self.rng.u32(..16) {
            0 => Action::DeleteUser(user),
            1 => Action::DeleteRole(role),
            2 => Action::RevokeRole { user, role },
            3..=4 => Action::SetPassword(user),
            5..=7 => Action::AddUser(user),
            8..=10 => Action::AddRole(role),
            _ => Action::GrantRole { user, role },
        }
    }
}

impl Op {
    /// Returns the operations of both branches at all depths, or the operation itself if it is no txn.
    pub fn leaves(&self) -> Vec<&Op> {
        match self {
            Op::Txn { then, otherwise, .. } => {
                Vec::from_iter(then.iter().chain(otherwise).flat_map(Op::leaves))
            }
            _ => vec![self],
        }
    }

    /// Returns the key of a put.
    pub fn put_key(&self) -> Option<u8> {
        match self {
            Op::Put { key, .. } | Op::Touch { key } => Some(*key),
            _ => None,
        }
    }
}

impl Keys {
    pub fn start(self) -> u8 {
        let (Keys::One(start) | Keys::Between(start, _) | Keys::From(start)) = self;
        start
    }

    /// Returns whether this is a range that does not end after its start.
    pub fn is_empty(self) -> bool {
        matches!(self, Keys::Between(start, end) if end <= start)
    }
}
