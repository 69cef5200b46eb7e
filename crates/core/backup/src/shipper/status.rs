//! What a shipper tells the operator.

use crate::{Error, Mark};

/// What a member knows about the backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The timeline of this cluster, or 0 if it is unknown.
    pub timeline: u64,
    /// Index of the last entry in the timeline.
    pub index: u64,
    /// Unix time of the newest base, if the last check has found it and the log after it whole.
    pub base_ms: Option<u64>,
    /// Whether this member has written the last log object.
    pub is_shipping: bool,
    /// The last state that the last check has found restorable. If the cluster had no later one, it has the time of
    /// that check.
    pub restorable: Option<Mark>,
    /// What is wrong at present.
    pub problem: Option<Problem>,
}

/// A lasting condition in which the backup is not to be relied on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum Problem {
    #[error("the backup cannot be written or checked; see the log")]
    Failing,
    #[error("the current state cannot be restored until a new base is complete; see the log")]
    Broken,
    #[error("the members do not see the same store; check --backup-url and the mounts")]
    Unshared,
    #[error(
        "no new base completes, so the log grows without end; use a faster store, or raise --quota-backend-bytes"
    )]
    BaseOverdue,
}

/// An event that must be reported to the operator, even if the shipper repairs the backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)]
pub enum Warning {
    #[error(
        "object {0} is gone or has changed, so the store was emptied, reset or exchanged; the backup continues in it; \
         check its mount and its lifecycle rules"
    )]
    StoreChanged(String),
    #[error("{0}; a new base will make the current state restorable; check the store")]
    Broken(Error),
    #[error("{0}, so some earlier moments cannot be restored; run 'etcdutl backup verify'")]
    HistoryLost(Error),
    #[error(
        "the WAL no longer has the entries after index {0}, so the backup gets a gap unless another member has them; \
         check the store and its speed, and leave more space free on the volume of the WAL"
    )]
    EntriesPurged(u64),
    #[error(
        "the backup has a gap before revision {revision}, where timeline {timeline} begins; see 'etcdutl backup list'"
    )]
    Gap { timeline: u64, revision: i64 },
    #[error(
        "timeline {timeline} of the backup has another history, up to revision {revision}; if this cluster has lost its \
         data, restore it with --timeline={timeline}; give a different cluster its own --backup-url"
    )]
    OtherHistory { timeline: u64, revision: i64 },
    #[error(
        "member {0:?} sees another store; give all members the same --backup-url, and share a directory among them"
    )]
    Unshared(String),
    #[error(
        "the time in the backup jumps by {0} ms, which makes --at-time uncertain; check the clocks of the members"
    )]
    ClockJumped(u64),
    #[error(
        "the bases before {0} are gone before the end of the retention period; check the lifecycle rules of the store"
    )]
    Shortened(String),
}

impl Warning {
    /// Returns whether moments may be lost for good.
    pub fn is_loss(&self) -> bool {
        matches!(
            self,
            Warning::StoreChanged(_)
                | Warning::Broken(_)
                | Warning::HistoryLost(_)
                | Warning::Shortened(_)
                | Warning::Gap { .. }
        )
    }
}
