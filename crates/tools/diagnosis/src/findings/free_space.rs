//! Finds volumes that are too small for the quota, and those that are full or nearly so, with the thresholds of the alerts
//! `EtcdDiskFull` and `EtcdDiskAlmostFull`.
use golang::size;

use super::{Critical, Finding, Note, Warning, finding, list_matching_members, responding};
use crate::collect::{MemberResponses, Report};

/// A volume with room for fewer segments is almost full.
const LOW_SEGMENTS: u64 = 4;
const ADVICE: &str = "Enlarge the volume, or delete files of other programs, but none in member/wal. A member exits when a \
    file cannot grow. To receive a snapshot or to repair itself, it needs room for a second copy of its database. Without \
    that room, a member that has fallen far behind must be replaced on an emptied volume.";

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let found = responding(report).filter_map(|(member, responses)| {
        let (free_bytes, dir) = shortage(responses)?;
        let (severity, state) = if free_bytes < segment_bytes(responses, dir) {
            (Critical, "full")
        } else {
            (Warning, "almost full")
        };
        let free = size(free_bytes);
        let problem =
            format!("The disk of {} is {state}: its {dir} directory has {free} of free space.", member.name);
        Some(finding(severity, problem, ADVICE))
    });
    found.collect()
}

/// Returns the free bytes and the name of the fullest directory that lacks space.
pub(super) fn shortage(responses: &MemberResponses) -> Option<(u64, &str)> {
    let database_bytes = u64::try_from(responses.status.db_size).unwrap_or(0);
    let needed_bytes = |dir: &str| {
        let low_bytes = LOW_SEGMENTS * segment_bytes(responses, dir);
        if dir == "database" { low_bytes.max(database_bytes) } else { low_bytes }
    };
    let dirs = responses.metrics.as_ref().ok()?.by_label("balsa_disk_free_bytes", "dir");
    dirs.into_iter()
        .map(|(dir, bytes)| (bytes as u64, dir))
        .filter(|&(bytes, dir)| bytes < needed_bytes(dir))
        .min()
}

fn segment_bytes(responses: &MemberResponses, dir: &str) -> u64 {
    let mut sizes =
        responses.metrics.iter().flat_map(|metrics| metrics.by_label("balsa_disk_size_bytes", "dir"));
    let volume_bytes = sizes.find(|(name, _)| *name == dir).map_or(u64::MAX, |(_, bytes)| bytes as u64);
    disk::Volume { bytes: volume_bytes, ..disk::Volume::UNKNOWN }.segment_bytes()
}

/// Returns the value of a gauge, unless the member lacks it or reports 0.
fn gauge(responses: &MemberResponses, name: &str) -> Option<u64> {
    responses.metrics.as_ref().ok()?.sum(name).map(|bytes| bytes as u64).filter(|bytes| *bytes > 0)
}

/// Returns the quota in force and the configured one, if the volumes have lowered it.
fn lowered_quota(report: &Report) -> Option<(u64, u64)> {
    responding(report).find_map(|(_, responses)| {
        let in_force = gauge(responses, "etcd_server_quota_backend_bytes")?;
        let configured = gauge(responses, "balsa_quota_configured_bytes")?;
        (in_force < configured).then_some((in_force, configured))
    })
}

/// Returns what the user must raise to get a higher quota.
pub(super) fn quota_setting(report: &Report) -> &'static str {
    if lowered_quota(report).is_some() { usage::VOLUMES_SETTING } else { "--quota-backend-bytes" }
}

pub(super) fn small_volumes(report: &Report) -> Vec<Finding> {
    let lowered = lowered_quota(report).map(|(in_force, configured)| {
        let problem = format!(
            "The quota is {} instead of the {} of --quota-backend-bytes, because the volumes of a quorum hold no more.",
            size(in_force),
            size(configured)
        );
        finding(Note, problem, "If you need more, grow the volumes. The quota follows within seconds.")
    });

    let below_quota = |responses: &MemberResponses| {
        let limit = gauge(responses, "balsa_disk_database_limit_bytes")?;
        let quota = gauge(responses, "etcd_server_quota_backend_bytes")?;
        (limit < quota).then(|| format!("{} of {}", size(limit), size(quota)))
    };
    let too_small = list_matching_members(report, below_quota).map(|list| {
        let problem = format!("Some volumes hold only a part of the quota: {list}.");
        let advice = "Such a member exits when its volume is full. Grow the volume, or lower --quota-backend-bytes on all members.";
        finding(Warning, problem, advice)
    });
    too_small.into_iter().chain(lowered).collect()
}
