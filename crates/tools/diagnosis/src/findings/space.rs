//! Says what fills a database, and how to make room without losing anything.
use golang::{quote, size};
use usage::{Filler, SpaceUse};

use super::free_space::quota_setting;
use super::remedy::{Remedy, offer};
use super::{Finding, Note, QUOTA_SHARE_MAX, Warning, finding, list_matching_members, responding};
use crate::collect::{MemberResponses, Report};
use crate::members;

const UNUSED_SHARE_MAX: f64 = 0.5;
/// Less unused space is not worth a defragmentation.
const UNUSED_BYTES_MIN: f64 = 100e6;
/// An early compaction is reported for this long.
const EARLY_COMPACTION_NOTE_S: u64 = 86_400;
/// An early compaction is a warning for this long.
const EARLY_COMPACTION_WARNING_S: u64 = 3600;

pub(super) fn quota(report: &Report) -> Vec<Finding> {
    let share = |responses: &MemberResponses| {
        let share = quota_share(responses)?;
        (share >= QUOTA_SHARE_MAX).then(|| format!("{:.0} %", share * 100.0))
    };
    let problem = list_matching_members(report, share)
        .map(|list| format!("The database is near its quota or above: {list}.{}", cause(report)));
    let advice = format!("At the quota the cluster refuses writes. {}", advice_for_database(report));
    problem.map(|problem| finding(Warning, problem, advice)).into_iter().collect()
}

/// Returns the size of the database as a share of its quota.
pub fn quota_share(responses: &MemberResponses) -> Option<f64> {
    members::quota_share(&responses.status, responses.metrics.as_ref().ok())
}

#[allow(clippy::cast_precision_loss)] // sizes are far below 2^52
pub(super) fn unused(report: &Report) -> Vec<Finding> {
    let unused = |responses: &MemberResponses| {
        let size = responses.status.db_size as f64;
        let used = responses.status.db_size_in_use as f64;
        let is_wasteful = size - used >= UNUSED_BYTES_MIN && size - used >= size * UNUSED_SHARE_MAX;
        is_wasteful.then(|| format!("{:.0} of {:.0} MB", (size - used) / 1e6, size / 1e6))
    };
    let problem = list_matching_members(report, unused)
        .map(|list| format!("Much of the database file is unused: {list}."));
    problem.map(|problem| finding(Note, problem, offer(report, [Remedy::Defragment]))).into_iter().collect()
}

fn usage(report: &Report) -> Option<&SpaceUse> {
    responding(report).find_map(|(_, responses)| responses.load.as_ref()?.space.as_ref())
}

/// Returns sentences to append to a problem, if a member has told what fills it.
fn cause(report: &Report) -> String {
    let Some(usage) = usage(report) else { return String::new() };
    let [live, history, free] = [usage.live_bytes, usage.history_bytes, usage.free_bytes].map(size);
    let (what, rows) = match usage.filler() {
        Filler::History => ("The existing keys with the most history", &usage.rewritten_keys),
        _ => ("The largest prefixes", &usage.largest_prefixes),
    };
    let rows = Vec::from_iter(rows.iter().map(|(name, bytes)| format!("{} ({})", quote(name), size(*bytes))));
    let list = if rows.is_empty() { String::new() } else { format!(" {what}: {}.", rows.join(", ")) };
    format!(" It has {live} of live data, {history} of history and {free} of free pages.{list}")
}

/// Returns whether all members that respond are well below their quota.
pub(super) fn has_room(report: &Report) -> bool {
    responding(report).all(|(_, responses)| {
        // A member without a quota reports none, but Go etcd 3.5 reports its quota only in the metrics.
        quota_share(responses).map_or(responses.metrics.is_ok(), |share| share < QUOTA_SHARE_MAX)
    })
}

pub(super) fn advice_for_database(report: &Report) -> String {
    let filler = if responding(report).any(|(_, responses)| has_room_after_defragmentation(responses)) {
        Some(Filler::FreePages)
    } else {
        usage(report).map(SpaceUse::filler)
    };
    let mut advice = advice(report, filler, quota_setting(report))
        + " Balsa then releases the space and clears the alarm by itself. If it stays, as with Go etcd, run this command again.";
    let mut rules = responding(report).filter_map(|(_, responses)| responses.health().history);
    if filler.is_none_or(|filler| filler == Filler::History) && rules.any(|rule| rule.minimum_s.is_none()) {
        advice += &format!(" {}.", usage::EARLY_COMPACTION_ADVICE);
    }
    advice
}

/// Go etcd does not say what fills it, but its sizes show free pages.
#[allow(clippy::cast_precision_loss)] // sizes are far below 2^52
fn has_room_after_defragmentation(responses: &MemberResponses) -> bool {
    let used = responses.status.db_size_in_use as f64 / responses.status.db_size as f64;
    match quota_share(responses) {
        Some(share) => share >= QUOTA_SHARE_MAX && share * used < QUOTA_SHARE_MAX,
        None => used < UNUSED_SHARE_MAX,
    }
}

/// Reports that a leader has given up history within the last day.
pub(super) fn early_compactions(report: &Report) -> Vec<Finding> {
    let ages =
        responding(report).filter_map(|(_, responses)| responses.health().history?.compacted_early_s_ago);
    let Some(age_s) = ages.min().filter(|age_s| *age_s < EARLY_COMPACTION_NOTE_S) else { return Vec::new() };

    let problem = format!(
        "History has nearly filled the quota, so the leader has compacted early, last {} ago.",
        golang::duration(std::time::Duration::from_secs(age_s))
    );
    let advice = format!(
        "Watchers and `etcdctl revert --rev` have less history than is configured. Stop the writer that `etcdctl top` \
         shows, or raise {}. A continuous backup keeps the whole history.",
        quota_setting(report)
    );
    vec![finding(if age_s < EARLY_COMPACTION_WARNING_S { Warning } else { Note }, problem, advice)]
}

pub(super) fn advice(report: &Report, filler: Option<Filler>, flag: &str) -> String {
    if filler == Some(Filler::FreePages) {
        return format!(
            "Releasing the free pages of the file makes room. {}",
            offer(report, [Remedy::Defragment])
        );
    }

    let text = match filler {
        Some(filler) => format!("Of the used space, {}", filler.advice(flag)),
        None => format!("`etcdctl console` shows what uses the space. If {}", Filler::History.advice(flag)),
    };

    // A member chooses its own URL, so any other character could end up in a shell.
    let is_plain = |url: &str| url.chars().all(|c| c.is_ascii_alphanumeric() || "/.:_-[]".contains(c));
    let source = responding(report)
        .find(|(member, responses)| is_plain(&member.endpoint) && !responses.status.is_learner);
    let Some((member, responses)) = source else {
        return text + ".";
    };

    let revision = responses.status.header.unwrap_or_default().revision;
    let command = usage::safe_compaction(
        &format!("history-{revision}.db"),
        revision,
        &format!("'{}'", member.endpoint),
        &report.connection,
    );
    format!("{text}. {}", offer(report, [Remedy::Compact(command)]))
}
