//! Finds slow disks.
use usage::health::{RecentSyncs, Syncs};

use super::{
    Finding, Note, OBSERVATIONS_MIN, QUANTILE, Warning, faults, finding, list_matching_members,
    quantile_above,
};
use crate::collect::{MemberResponses, Report};
use crate::text::seconds;

/// etcd's recommended limits for the duration of WAL fsyncs and backend commits.
const SYNC_MAX_S: f64 = 0.010;
const COMMIT_MAX_S: f64 = 0.025;
/// A single sync of this duration delays all writes noticeably. It is the bound of a bucket in etcd's histograms.
const STALL_S: f64 = 0.256;
/// Limit of the mean duration of the last minute's syncs, and the number of syncs from which it applies.
const RECENT_MEAN_MAX_S: f64 = 0.050;
const RECENT_SYNCS_MIN: u32 = 10;
/// Fewer slow syncs in a minute allow no conclusion about the disk, whatever their share is.
const SLOW_SYNCS_MIN: u32 = 8;
/// The limits for the database are this many times those for the log. A commit of the database may write much, and
/// requests do not wait for it.
const DATABASE_LIMIT_FACTOR: f64 = 4.0;
const COMMITS: &str = "etcd_disk_backend_commit_duration_seconds";
pub(super) const WAL_SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";
const DISK_ADVICE: &str = "Use a fast SSD that etcd does not share with other programs. Slow disks delay writes and can \
    cost the leader its leadership.";

/// Judges the last minute of a Balsa member. Go etcd only has quantiles since its start.
pub(super) fn slow_syncs(report: &Report) -> Vec<Finding> {
    let syncs = list_matching_members(report, |responses| {
        let recent = responses.health().syncs.wal.last_minute;
        above_limit(responses, WAL_SYNCS, SYNC_MAX_S, &recent, recent.above_10_ms)
    });
    let commits = list_matching_members(report, |responses| {
        let recent = responses.health().syncs.database.last_minute;
        above_limit(responses, COMMITS, COMMIT_MAX_S, &recent, recent.above_25_ms)
    });

    let parts = [
        syncs.map(|list| format!("Too many syncs of the log take longer than 10 ms: {list}.")),
        commits.map(|list| format!("Too many of the database's commits take longer than 25 ms: {list}.")),
    ];
    let slow: Vec<String> = parts.into_iter().flatten().collect();
    if slow.is_empty() {
        return Vec::new();
    }
    vec![finding(Warning, format!("The disk is slow. {}", slow.join(" ")), DISK_ADVICE)]
}

/// Describes the syncs that exceed `max_s`, unless [`recent_syncs`] reports them. `slow` is the number of recent syncs above
/// `max_s`. Older releases report only their mean.
fn above_limit(
    responses: &MemberResponses,
    histogram: &str,
    max_s: f64,
    recent: &RecentSyncs,
    slow: Option<u32>,
) -> Option<String> {
    if responses.details.is_null() {
        return quantile_above(responses, histogram, max_s).map(|p99| format!("99th percentile {p99}"));
    }
    if slow_recent_syncs(responses).is_some() {
        return None;
    }

    let is_mean_slow = recent.mean_ms.is_some_and(|ms| ms / 1000.0 > max_s);
    let Some(slow) = slow else {
        let mean = recent.mean_ms.filter(|_| is_mean_slow && recent.count >= SLOW_SYNCS_MIN)?;
        return Some(format!("{} on average in the last minute", seconds(mean / 1000.0)));
    };
    let is_slow = slow >= SLOW_SYNCS_MIN && f64::from(slow) > f64::from(recent.count) * (1.0 - QUANTILE);
    is_slow.then(|| format!("{slow} of {} in the last minute", recent.count))
}

/// Finds a disk that is much slower than the limits, or stalls.
pub(super) fn recent_syncs(report: &Report) -> Vec<Finding> {
    let slow = |responses: &MemberResponses| {
        slow_recent_syncs(responses).filter(|_| !faults::has_bad_disk(responses))
    };
    let problem = list_matching_members(report, slow)
        .map(|list| format!("The disk is slow. Syncs of the last minute: {list}."));
    problem.map(|problem| finding(Warning, problem, DISK_ADVICE)).into_iter().collect()
}

fn slow_recent_syncs(responses: &MemberResponses) -> Option<String> {
    let Syncs { wal, database } = responses.health().syncs;
    let above = |ms: Option<f64>, max_s: f64| ms.map(|ms| ms / 1000.0).filter(|s| *s > max_s).map(seconds);

    let files = [(wal, "log", 1.0), (database, "database", DATABASE_LIMIT_FACTOR)];
    files.into_iter().find_map(|(syncs, file, factor)| {
        let recent = &syncs.last_minute;
        if let Some(took) = above(syncs.running_ms, STALL_S * factor) {
            return Some(format!("{file}: unfinished after {took}"));
        }
        if let Some(took) = above(recent.max_ms, STALL_S * factor) {
            return Some(format!("{file}: up to {took}"));
        }
        let mean = above(recent.mean_ms, RECENT_MEAN_MAX_S * factor)?;
        (recent.count >= RECENT_SYNCS_MIN).then(|| format!("{file}: {mean} on average"))
    })
}

/// Finds very slow syncs of Go etcd, which does not report when they happened.
pub(super) fn rare_stalls(report: &Report) -> Vec<Finding> {
    let stalls = |responses: &MemberResponses| {
        let syncs = responses.metrics.as_ref().ok()?.histogram(WAL_SYNCS);
        let slow = syncs.count_above(STALL_S);
        let all = syncs.count();
        let is_reported =
            !responses.details.is_null() || quantile_above(responses, WAL_SYNCS, SYNC_MAX_S).is_some();
        (slow > 0.0 && all >= OBSERVATIONS_MIN && !is_reported).then(|| format!("{slow} of {all}"))
    };
    let problem = list_matching_members(report, stalls)
        .map(|list| format!("Some syncs of the log have taken longer than {}: {list}.", seconds(STALL_S)));
    let advice = "If their number grows, the disk is slow now. Watch it with `etcdctl debug`.";
    problem.map(|problem| finding(Note, problem, advice)).into_iter().collect()
}
