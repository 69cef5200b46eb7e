//! Recognizes what a member still reports about the downtime of a peer that has just been restarted.
use std::time::SystemTime;

use crate::collect::{MemberReport, Report};
use crate::metrics::START_TIME;

/// Members report a slow link for up to 16 s after it has recovered. Before that, a restarted member opens its files, and
/// the name of a pod may resolve to its former address for 30 s.
const RECENT_S: f64 = 60.0;
/// The clocks of members are only known to a second.
const CLOCK_ERROR_S: f64 = 2.0;

/// Returns whether `peer` has recently started, while `observer` was already running.
pub(super) fn has_seen_restart(report: &Report, observer: &MemberReport, peer: &MemberReport) -> bool {
    let uptimes = uptime_s(report, observer).zip(uptime_s(report, peer));
    uptimes.is_some_and(|(observer_s, peer_s)| peer_s < RECENT_S && peer_s + CLOCK_ERROR_S < observer_s)
}

fn uptime_s(report: &Report, member: &MemberReport) -> Option<f64> {
    let responses = member.responses.as_ref().ok()?;
    let start_s = responses.metrics.as_ref().ok()?.sum(START_TIME)?;
    let now_s = report.time.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_secs_f64();
    Some(now_s + responses.clock_ahead_s.unwrap_or(0.0) - start_s)
}
