//! Finds disks that are full or nearly so, with the thresholds of the alerts `EtcdDiskFull` and `EtcdDiskAlmostFull`.
use super::{Critical, Finding, Warning, finding, responding};
use crate::collect::{MemberResponses, Report};

/// The size of the next segment of the WAL.
const FULL_BYTES: u64 = 64_000_000;
const LOW_BYTES: u64 = 256_000_000;
const ADVICE: &str = "Enlarge the volume, or delete files of other programs, but none in member/wal. A member exits when a \
    file cannot grow. To receive a snapshot or to repair itself, it needs room for a second copy of its database.";

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let found = responding(report).filter_map(|(member, responses)| {
        let (free_bytes, dir) = shortage(responses)?;
        let (severity, state) =
            if free_bytes < FULL_BYTES { (Critical, "full") } else { (Warning, "almost full") };
        let free = golang::size(free_bytes);
        let problem =
            format!("The disk of {} is {state}: its {dir} directory has {free} of free space.", member.name);
        Some(finding(severity, problem, ADVICE))
    });
    found.collect()
}

/// Returns the free bytes and the name of the fullest directory that lacks space.
pub(super) fn shortage(responses: &MemberResponses) -> Option<(u64, &str)> {
    let database_bytes = u64::try_from(responses.status.db_size).unwrap_or(0);
    let needed_bytes = |dir: &str| if dir == "database" { LOW_BYTES.max(database_bytes) } else { LOW_BYTES };
    let dirs = responses.metrics.as_ref().ok()?.by_label("balsa_disk_free_bytes", "dir");
    dirs.into_iter()
        .map(|(dir, bytes)| (bytes as u64, dir))
        .filter(|&(bytes, dir)| bytes < needed_bytes(dir))
        .min()
}
