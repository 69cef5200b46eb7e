//! The flags that must have the same value on all members. The list of flags marks them, and the tools compare them.

/// A flag that must be equal.
pub struct EqualFlag {
    pub name: &'static str,
    /// What happens while the members differ.
    pub effect: &'static str,
}

pub const QUOTA: &str = "quota-backend-bytes";
pub const RETENTION: &str = "auto-compaction-retention";

const LEADER_COMPACTS: &str = "Only the leader compacts, so the history changes with each election.";
const SOME_REFUSE: &str = "Some members refuse requests that the others accept.";
const NEEDLESS_ELECTIONS: &str = "A follower may begin an election although its leader is healthy.";

pub const EQUAL_FLAGS: [EqualFlag; 10] = [
    EqualFlag { name: QUOTA, effect: "The whole cluster refuses writes once the smallest quota is full." },
    EqualFlag { name: "prefix-quota", effect: SOME_REFUSE },
    EqualFlag { name: RETENTION, effect: LEADER_COMPACTS },
    EqualFlag { name: "auto-compaction-minimum", effect: LEADER_COMPACTS },
    EqualFlag { name: "max-request-bytes", effect: SOME_REFUSE },
    EqualFlag { name: "max-txn-ops", effect: SOME_REFUSE },
    EqualFlag { name: "max-learners", effect: "A member does not start with more learners than it allows." },
    EqualFlag { name: "heartbeat-interval", effect: NEEDLESS_ELECTIONS },
    EqualFlag { name: "election-timeout", effect: NEEDLESS_ELECTIONS },
    EqualFlag { name: "auth-token", effect: "Members refuse each other's tokens." },
];
