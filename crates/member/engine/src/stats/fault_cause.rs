//! The faults of disks and links that a member reports, with their texts for probes, the log and the tools.

use std::time::{Duration, Instant};

use node::{Ailment, DiskLimits};

use super::Stats;

/// A commit that does not write counts as blocked after this multiple of [`DiskLimits::hung_commit`].
const BLOCKED_COMMIT_FACTOR: u32 = 3;
/// A commit that does not write counts as a hung disk after this multiple of [`DiskLimits::hung_commit`].
const HUNG_COMMIT_FACTOR: u32 = 4;

/// The kind of a fault. The last five concern one peer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    SlowDisk,
    HungDisk,
    SlowApply,
    NoRoom,
    NoQuorum,
    LostAppends,
    MissingEntries,
    SilentPeer,
    PeerTls,
    LossyLink,
    LaggingPeer,
    WrongMtu,
}

impl Cause {
    pub const ALL: [Cause; 12] = [
        Cause::SlowDisk,
        Cause::HungDisk,
        Cause::SlowApply,
        Cause::NoRoom,
        Cause::NoQuorum,
        Cause::LostAppends,
        Cause::MissingEntries,
        Cause::SilentPeer,
        Cause::PeerTls,
        Cause::LossyLink,
        Cause::LaggingPeer,
        Cause::WrongMtu,
    ];

    /// Returns the name that programs read. It must not change.
    pub fn name(self) -> &'static str {
        self.texts().0
    }

    pub fn problem(self) -> &'static str {
        self.texts().1
    }

    fn texts(self) -> (&'static str, &'static str) {
        match self {
            Cause::SlowDisk => ("slow_disk", "the disk is slow"),
            Cause::HungDisk => ("hung_disk", "the disk hangs"),
            Cause::SlowApply => ("slow_apply", "committed entries are applied too slowly"),
            Cause::NoRoom => ("no_room", "the volume has no room for the snapshot that the member needs"),
            Cause::NoQuorum => ("no_quorum", "no leader with a quorum responds to this member"),
            Cause::LostAppends => ("lost_appends", "heartbeats reached other members, but entries did not"),
            Cause::MissingEntries => ("missing_entries", "entries from the leader do not arrive"),
            Cause::SilentPeer => ("silent_peer", "nothing arrives from a peer"),
            Cause::PeerTls => ("peer_tls", "TLS with a peer fails"),
            Cause::LossyLink => ("lossy_link", "the link to a peer is slow or loses packets"),
            Cause::LaggingPeer => ("lagging_peer", "a follower lags behind"),
            Cause::WrongMtu => ("wrong_mtu", "the link to a peer loses large packets"),
        }
    }

    pub fn advice(self) -> &'static str {
        match self {
            Cause::SlowDisk => "Stop other programs that use the disk, or move the member to a faster one.",
            Cause::HungDisk => {
                "Check the volume and the kernel log. If the disk does not recover, replace the member."
            }
            Cause::SlowApply => {
                "Check the CPU, memory and database disk of the member, and look for large requests."
            }
            Cause::NoRoom => {
                "Free space on the volume of the member, or enlarge it. Its log says how much is missing, and the leader \
                 tries again by itself. Otherwise replace the member, since an empty one needs room for one database only."
            }
            Cause::NoQuorum => {
                "If the log shows a mismatch of cluster IDs, compare --initial-cluster-token and --initial-cluster of the members, \
                 and run 'etcdctl diagnostic' with all endpoints. Otherwise check that the other members run, and the \
                 network to their peer URLs."
            }
            Cause::LostAppends | Cause::MissingEntries => {
                "Large packets may be lost. Check the MTU and the bandwidth between the members."
            }
            Cause::SilentPeer => {
                "If the log shows a mismatch of cluster IDs, the two are in different clusters. Compare --initial-cluster-token \
                 and --initial-cluster of their first starts; 'etcdctl diagnostic' says how to join them. Otherwise check \
                 that the peer runs, and that nothing blocks its peer URL."
            }
            Cause::PeerTls => {
                "The logs of both members have the error. Each needs a current peer certificate for its address, for both \
                 server and client use, from a CA in the other's --peer-trusted-ca-file. New files need no restart."
            }
            Cause::WrongMtu => {
                "Correct the MTU of the network. Until then, the members use small TCP segments there."
            }
            Cause::LossyLink => "Check the network between the two members, and the load of their machines.",
            Cause::LaggingPeer => {
                "Check the disk of the follower, and the MTU and the bandwidth of its link."
            }
        }
    }
}

impl From<Ailment> for Cause {
    fn from(ailment: Ailment) -> Cause {
        match ailment {
            Ailment::Log | Ailment::Commit | Ailment::LogRead => Cause::HungDisk,
            Ailment::Apply | Ailment::WrongData => Cause::SlowApply,
            Ailment::Behind => Cause::MissingEntries,
            Ailment::Link | Ailment::Starting => Cause::NoQuorum,
            Ailment::LargePackets => Cause::LostAppends,
        }
    }
}

impl Stats {
    /// Returns a number that stays the same while a commit waits for the disk. Returns `None` if it only waits for a CPU.
    pub fn blocked_commit(&self, election_timeout: Duration) -> Option<u64> {
        let DiskLimits { hung_commit, .. } = DiskLimits::new(election_timeout);
        // A read can hang too.
        let is_overdue = self.backend_commits.running() > Some(BLOCKED_COMMIT_FACTOR * hung_commit);
        self.backend_commits
            .running_number()
            .filter(|_| is_overdue || self.backend_writes.running().is_some())
    }

    /// Returns what is wrong with the disk now.
    pub fn disk_fault(&self, election_ms: u64) -> Option<Cause> {
        let DiskLimits { hung_sync, hung_commit, slow_sync, period } =
            DiskLimits::new(Duration::from_millis(election_ms));

        // Before it writes, a large commit reads and computes for long on a healthy disk too.
        if self.wal_syncs.running() > Some(hung_sync)
            || self.backend_writes.running() > Some(hung_commit)
            || self.backend_commits.running() > Some(HUNG_COMMIT_FACTOR * hung_commit)
        {
            return Some(Cause::HungDisk);
        }

        let syncs = self.wal_syncs.within(period, Instant::now());
        let is_slow = syncs.total > hung_sync.max(slow_sync * syncs.count);
        (is_slow && self.wal_syncs.last() > Some(slow_sync)).then_some(Cause::SlowDisk)
    }
}
