//! All times of the policy for sick members and leaders (docs/consensus.md).

use std::time::Duration;

use crate::{Config, Stall};

/// Ticks of waiting after which a member begins to check itself.
pub(crate) const DOUBT_TICKS: u64 = 2;
/// Factor by which each precaution extends the pause before the next one.
pub(crate) const PAUSE_FACTOR: u64 = 4;

/// Multiples of the election timeout, in ticks.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Limits {
    /// A probe that ends within this time is quick, and an answer of a peer is current for as long.
    pub(crate) quick: u64,
    /// The election timeout itself: no progress for this long means stuck.
    pub(crate) timeout: u64,
    /// For this long, a member of a bad rank leaves an election to the others.
    pub(crate) election: u64,
    /// A fault that takes this long is more than an election or a hiccup. Also the interval of all that is repeated.
    pub(crate) lasting: u64,
    /// A member reports to the leader the worst rank that it has had within this time.
    pub(crate) memory: u64,
    /// The first pause after a precaution.
    pub(crate) pause_min: u64,
    /// The longest such pause. It outlasts the leases of Kubernetes' events, which each new leader would extend.
    pub(crate) pause_max: u64,
    /// A WAL that stalls for this long makes a leader slow. Go etcd keeps its leader through any stall below the election
    /// timeout.
    pub(crate) stall: u64,
}

/// Election timeouts after which a fault is lasting.
pub const LASTING_TIMEOUTS: u32 = 3;

impl Limits {
    pub(crate) fn new(config: &Config) -> Limits {
        let timeout = u64::from(config.election_ticks).max(2 * DOUBT_TICKS);
        Limits {
            quick: timeout / 2,
            timeout,
            election: 2 * timeout,
            lasting: u64::from(LASTING_TIMEOUTS) * timeout,
            memory: 10 * timeout,
            pause_min: 30 * timeout,
            pause_max: 7200 * timeout,
            stall: config.stall_ticks.max(timeout),
        }
    }
}

/// The times from which an operator is warned of a disk. They move nothing. The caller measures them, because they are
/// finer than a tick, and a single member does not tick while it syncs.
#[derive(Clone, Copy, Debug)]
pub struct DiskLimits {
    /// A sync of the WAL hangs. Slow syncs must also add up to this, which excuses a short stall.
    pub hung_sync: Duration,
    /// A commit of the database hangs.
    pub hung_commit: Duration,
    /// Syncs are slow if they take this long on average.
    pub slow_sync: Duration,
    /// The period of that average.
    pub period: Duration,
}

impl DiskLimits {
    /// Returns the limits for an election timeout.
    #[must_use]
    pub fn new(timeout: Duration) -> DiskLimits {
        let hung_commit = timeout * Stall::Commit.patience() as u32;
        DiskLimits { hung_sync: 2 * timeout, hung_commit, slow_sync: timeout / 10, period: 5 * timeout }
    }
}
