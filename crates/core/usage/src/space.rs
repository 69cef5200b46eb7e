//! What fills a database or a prefix, and what to do about it. Errors, logs and `diagnostic` take their advice from here.
//!
//! After an accident, the history may be the only copy of the lost keys. No advice compacts it without a snapshot.

use serde::{Deserialize, Serialize};

use crate::QuotaUse;

/// Share of the quota from which members tell what fills it.
pub const NEAR_QUOTA_PERCENT: u64 = 80;
/// Share of the quota from which the leader compacts early. A lower one would let the revert of one folder destroy the
/// history of the next.
pub const EARLY_COMPACTION_PERCENT: u64 = 95;
/// What advice says to raise if the volumes have lowered the quota.
pub const VOLUMES_SETTING: &str = "the size of the volumes";
/// For a member that does not compact early.
pub const EARLY_COMPACTION_ADVICE: &str =
    "With --auto-compaction-minimum=5m, the leader would give up older history before writes are refused";

/// The parts of a database file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SpaceUse {
    pub live_bytes: u64,
    /// Includes the unused space within pages.
    pub history_bytes: u64,
    pub free_bytes: u64,
    /// By the size of their current keys, the largest first.
    pub largest_prefixes: Vec<(String, u64)>,
    /// By the estimated size of their history, the largest first.
    pub rewritten_keys: Vec<(String, u64)>,
}

/// What takes most of the space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filler {
    LiveData,
    History,
    FreePages,
}

impl SpaceUse {
    pub fn filler(&self) -> Filler {
        match self.live_bytes.max(self.history_bytes).max(self.free_bytes) {
            most if most == self.live_bytes => Filler::LiveData,
            most if most == self.history_bytes => Filler::History,
            _ => Filler::FreePages,
        }
    }
}

impl QuotaUse {
    pub fn filler(&self) -> Filler {
        if self.live_bytes < self.used_bytes / 2 { Filler::History } else { Filler::LiveData }
    }
}

impl Filler {
    /// Returns the cause and what to do. `flag` sets the limit.
    pub fn advice(self, flag: &str) -> String {
        const COMPACTION: &str = "The space returns with a compaction, which ends `etcdctl revert --rev`, so save a snapshot before one";
        match self {
            Filler::LiveData => format!(
                "most is live data: raise {flag}, or let its application delete what it does not need. {COMPACTION}"
            ),
            Filler::History => format!(
                "most is history: stop the writer that `etcdctl top` shows, or raise {flag}. {COMPACTION}"
            ),
            Filler::FreePages => {
                "most is free pages, which writes reuse: without --auto-defrag, run `etcdctl defrag`".into()
            }
        }
    }
}

/// Returns a command line that saves the history to `file`, and compacts it only if that file has `revision`. The flags of
/// `etcdctl` and the endpoint must be quoted for a shell. A second run does not overwrite the file.
pub fn safe_compaction(file: &str, revision: i64, endpoint: &str, flags: &[String]) -> String {
    let flags = flags_for_one_member(flags);
    // Go's etcdctl refuses the flag beside the variable. The read lets a follower catch up.
    format!(
        "(export ETCDCTL_ENDPOINTS={endpoint}; {{ test ! -e {file} || ! echo {file} exists, keep it; }} && \
         etcdctl get health --rev={revision} --keys-only{flags} && \
         etcdctl snapshot save {file}{flags} && etcdctl compact --physical {revision}{flags})"
    )
}

/// Returns a command line that saves a snapshot. The arguments are as for [`safe_compaction`].
pub fn snapshot_command(file: &str, endpoint: &str, flags: &[String]) -> String {
    format!("ETCDCTL_ENDPOINTS={endpoint} etcdctl snapshot save {file}{}", flags_for_one_member(flags))
}

/// Leaves out the endpoints, and a flag that only the commands for Kubernetes' keys have.
fn flags_for_one_member(flags: &[String]) -> String {
    let is_kept =
        |flag: &&String| !flag.starts_with("--endpoints=") && !flag.starts_with("--kubernetes-prefix");
    flags.iter().filter(is_kept).map(|flag| format!(" {flag}")).collect()
}
