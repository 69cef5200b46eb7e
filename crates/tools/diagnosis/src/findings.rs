//! Rules that detect problems in the responses of the members.
mod faults;
mod free_space;
mod lists;
mod members_file;
mod other_history;
mod outage;
mod permissions;
mod restarts;
mod root_password;
mod shares;
mod space;
mod split;
mod v2_api;
mod waits;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use load::health::{DataState, SyncLatency, Syncs};
use proto::etcdserverpb::AlarmType;

use crate::collect::{Latency, MemberReport, MemberResponses, Report};
use crate::members;
use crate::text::{alarm_name, seconds};

/// Quantile of durations and round trips that is compared with the limits below.
const QUANTILE: f64 = 0.99;
/// Minimum number of observations for a conclusion about the disk or the network.
const OBSERVATIONS_MIN: f64 = 100.0;
/// etcd's recommended limits for the duration of WAL fsyncs and backend commits.
const SYNC_MAX_S: f64 = 0.010;
const COMMIT_MAX_S: f64 = 0.025;
/// A single sync of this duration delays all writes noticeably. It is the bound of a bucket in etcd's histograms.
const STALL_S: f64 = 0.256;
/// Limit of the mean duration of the last minute's syncs, and the number of syncs from which it applies.
const RECENT_MEAN_MAX_S: f64 = 0.050;
const RECENT_SYNCS_MIN: u32 = 10;
const WAL_SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";
const LAST_REPAIR: &str = "balsa_data_last_repair_timestamp_seconds";
const DISK_ADVICE: &str = "Use a fast SSD that etcd does not share with other programs. Slow disks delay writes and can \
    cost the leader its leadership.";
/// Above this round trip between members, etcd's default alerts fire.
const ROUND_TRIP_MAX_S: f64 = 0.150;
/// A probe that meets a restarting peer is slow too. Up to this number of them says nothing about the network.
const SLOW_PROBES_MAX: f64 = 8.0;
const ROUND_TRIPS: &str = "etcd_network_peer_round_trip_time_seconds";
const PROBE_MAX: Duration = Duration::from_millis(100);
/// Entries that a follower may be behind while the cluster is busy.
const LAG_MAX: u64 = 1000;
const CLOCK_DIFFERENCE_MAX_S: f64 = 2.0;
/// Members log a warning if a certificate expires within this number of days.
const CERTIFICATE_DAYS_MIN: f64 = 30.0;
/// The threshold of the alert `EtcdBackupLagging`.
pub const BACKUP_LAG_MAX_S: f64 = 300.0;
const QUOTA_SHARE_MAX: f64 = 0.8;
const UNUSED_SHARE_MAX: f64 = 0.5;
/// Less unused space is not worth a defragmentation.
const UNUSED_BYTES_MIN: f64 = 100e6;
const FILES_SHARE_MAX: f64 = 0.8;

/// How the operator ends a dispute about the data.
pub const SETTLE_DISPUTE: &str = "Remove no member yet. Start all members that have their data. If the dispute \
    remains, find out who is right with `etcdctl endpoint hashkv --cluster --explain`. To settle it, create the empty \
    file member/snap/db.needs-repair in the data directory of each running member that is wrong. If the others \
    are a quorum, `etcdctl member remove` of that member settles it too.";
/// Error in the status of a member of Balsa that knows its data to be wrong.
pub const DAMAGED: &str = "data is damaged";
/// Start of an error in the status that names a key, if the user may read it.
const DAMAGED_VALUE: &str = "damaged value of the key ";
/// Error in the status of a member of Balsa that differs from another, while either may be right.
pub const DISPUTED: &str = "data is disputed";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Requests fail, data is damaged, or the next failure stops the cluster.
    Critical,
    /// Requests are slow, or will fail.
    Warning,
    /// Worth knowing.
    Note,
}

/// A problem and what to do about it.
#[derive(PartialEq, Eq, Debug)]
pub struct Finding {
    pub severity: Severity,
    pub problem: String,
    pub advice: String,
}

use Severity::{Critical, Note, Warning};

/// Returns all problems, most severe first.
pub fn find(report: &Report) -> Vec<Finding> {
    const RULES: &[fn(&Report) -> Vec<Finding>] = &[
        split::find,
        waits::find,
        outage::strays,
        lists::find,
        leader,
        outage::flags,
        members_file::find,
        unreachable,
        faults::find,
        failed_requests,
        alarms,
        |report| Vec::from_iter(permissions::difference(report)),
        damaged_values,
        damage,
        backup,
        other_history::find,
        hashes,
        certificates,
        free_space::find,
        quota,
        space::early_compactions,
        shares::full_prefixes,
        shares::dominance,
        disk,
        recent_syncs,
        rare_stalls,
        round_trips,
        latency,
        lag,
        open_files,
        clocks,
        not_started,
        permissions::find,
        permissions::unstable_roles,
        root_password::find,
        v2_api::find,
        versions,
        unused_space,
        missing_checksums,
        member_list_error,
        not_checked,
    ];
    let mut found: Vec<Finding> = RULES.iter().flat_map(|rule| rule(report)).collect();
    found.sort_by_key(|finding| finding.severity);
    found
}

fn finding(severity: Severity, problem: impl Into<String>, advice: impl Into<String>) -> Finding {
    Finding { severity, problem: problem.into(), advice: advice.into() }
}

/// Returns the members that respond.
fn responding(report: &Report) -> impl Iterator<Item = (&MemberReport, &MemberResponses)> {
    report.members.iter().filter_map(|member| Some((member, member.responses.as_ref().ok()?)))
}

/// Returns the members for which `check` returns a value, with the value: `m1 (5), m2 (7)`. Returns `None` if there are
/// none.
fn list_matching_members(
    report: &Report,
    check: impl Fn(&MemberResponses) -> Option<String>,
) -> Option<String> {
    let all = responding(report)
        .filter_map(|(member, responses)| Some(format!("{} ({})", member.name, check(responses)?)));
    Some(all.collect::<Vec<_>>().join(", ")).filter(|list| !list.is_empty())
}

/// Returns whether the finding of a split or a wait says why `member` does not respond.
fn is_explained(report: &Report, member: &MemberReport) -> bool {
    member.responses.is_err() && member.addresses().any(|address| report.survey.explains(address))
}

/// Returns the number of voting members that respond to this machine or to their peers, and the size of a quorum.
fn quorum(report: &Report) -> (usize, usize) {
    let voters = || report.members.iter().filter(|member| !member.member.is_learner);
    (
        voters().filter(|member| member.responses.is_ok() || report.is_connected(member)).count(),
        voters().count() / 2 + 1,
    )
}

fn leader(report: &Report) -> Vec<Finding> {
    let (available, _) = quorum(report);
    let leaderless: Vec<&str> = responding(report)
        .filter(|(_, responses)| responses.status.leader == 0)
        .map(|(member, _)| member.name.as_str())
        .collect();
    if report.members.iter().any(MemberReport::is_refused) {
        return report
            .public
            .as_deref()
            .into_iter()
            .flat_map(leader)
            .chain([refusal_finding(report)])
            .collect();
    }
    if report.members.iter().all(|member| is_explained(report, member)) {
        return Vec::new();
    }
    if available == 0 {
        return vec![outage::no_response(report)];
    }
    if leaderless.is_empty() {
        return Vec::new();
    }
    if leaderless.len() < responding(report).count() {
        let problem = format!("{} has no leader, although others have one.", leaderless.join(", "));
        let advice = "Check that it reaches the peer URLs of the others, and they reach its own.";
        return vec![finding(Critical, problem, advice)];
    }
    let advice = outage::no_leader(report);
    vec![finding(
        Critical,
        "The cluster has no leader: it serves no writes and no linearizable reads.",
        advice,
    )]
}

/// Returns the finding for members that run, but reject requests.
fn refusal_finding(report: &Report) -> Finding {
    let errors =
        report.members.iter().filter_map(|member| Some((&member.name, member.responses.as_ref().err()?)));
    let unexpected: Vec<String> = errors
        .filter(|(_, error)| error.is_response() && !error.is_denial())
        .map(|(name, error)| format!("{name} ({error})"))
        .collect();
    match &report.login_error {
        None if !unexpected.is_empty() => finding(
            Critical,
            format!("Members run, but reject requests: {}.", unexpected.join(", ")),
            "Read their logs, and run the command again.",
        ),
        None => finding(
            Critical,
            "Authentication is enabled, and members reject requests.",
            "Set --user, for example to root.",
        ),
        Some(error) => finding(
            Critical,
            format!("The cluster cannot check the password of --user: {error}."),
            "Usually it has no leader. Name all members with --endpoints to see which of them do not respond, and start those. If a \
             majority is lost for good, stop the survivors, compare `etcdutl recover DATA-DIR --dry-run` on each, and recover the one with \
             the highest term and index. If all members run, their logs name expired certificates or new addresses.",
        ),
    }
}

fn unreachable(report: &Report) -> Vec<Finding> {
    let is_expected = |member: &&MemberReport| {
        !member.member.client_ur_ls.is_empty() && !member.is_refused() && !is_explained(report, member)
    };
    let found = report.members.iter().filter(is_expected).filter_map(|member| {
        let reason = member.responses.as_ref().err()?;
        if report.is_connected(member) {
            let problem = format!(
                "{} is connected to its peers, but was not checked, because this machine does not reach it at {}: {reason}.",
                member.name, member.endpoint
            );
            let advice = "Behind a port-forward or a tunnel this is expected: forward a port for each member, and name all \
                          with --endpoints. Otherwise check its --advertise-client-urls, the firewall and its log.";
            return Some(finding(Warning, problem, advice));
        }
        let problem = match member.member.id {
            0 => format!("No response from {}: {reason}.", member.endpoint),
            _ => format!("{} does not respond at {}: {reason}.", member.name, member.endpoint),
        };
        Some(finding(Critical, problem, advice_for_unreachable(report, member)))
    });
    found.collect()
}

fn advice_for_unreachable(report: &Report, member: &MemberReport) -> String {
    const START: &str = "If it does not run, start it. If it runs, check the network and its log.";
    if member.addresses().any(|address| report.survey.has_view_at(address)) {
        return "It runs, because its peer port answers. After a start, it may serve no clients until it has joined a quorum, so \
                start the other members. Otherwise check its log, and its --listen-client-urls."
            .to_owned();
    }
    if outage::has_members_file(report) || report.list_error.is_some() {
        return format!(
            "{START} A member that cannot use its data closes its client port and waits; --metrics-url shows why. Keep its files, \
             which may be the only copy."
        );
    }

    let (available, needed) = quorum(report);
    let id = member.member.id;
    match member.member.is_learner {
        // Without a majority, members cannot be replaced.
        _ if available < needed => START.to_owned(),
        true => format!("{START} If it is lost for good, remove it: `etcdctl member remove {id:x}`."),
        false => format!("{START} If it is lost for good, replace it: `etcdctl member replace {id:x}`."),
    }
}

fn failed_requests(report: &Report) -> Vec<Finding> {
    let failed = |responses: &MemberResponses| {
        let probes = [&responses.reads, &responses.writes];
        probes
            .into_iter()
            .flatten()
            .find_map(|latency| latency.error.clone())
            .filter(|_| responses.status.leader != 0 && !faults::is_sick(responses))
    };
    let problem = list_matching_members(report, failed)
        .map(|list| format!("Members respond, but requests fail: {list}."));
    let advice = "If an alarm is raised, clear that first. Otherwise most members are down or do not reach each other: check \
                  their logs.";
    problem.map(|problem| finding(Critical, problem, advice)).into_iter().collect()
}

fn alarms(report: &Report) -> Vec<Finding> {
    let statuses = responding(report).map(|(_, responses)| &responses.status);
    let name_of = |id| Some(report.members.iter().find(|member| member.member.id == id)?.name.clone());
    let raised = members::alarms(statuses, name_of).into_iter().map(|(alarm, names)| {
        let is_unknown = names.contains(members::ALL_MEMBERS);
        let names = Vec::from_iter(names).join(", ");
        let make_room = space::advice_for_database(report);
let (effect, advice) = match AlarmType::try_from(alarm) {
            Ok(AlarmType::Corrupt) if is_repair_confirmed(report) => (
                "a member has repaired its database and all have the same data, but the alarm still blocks writes",
                "Run `etcdctl alarm disarm`. No member needs to be replaced.",
            ),
            Ok(AlarmType::Corrupt) if is_unknown => (
                "the data of members differs, and it is not known whose is right",
                "Remove no member yet. Run `etcdctl endpoint hashkv --cluster --explain` to find out which members are damaged.",
            ),
            Ok(AlarmType::Nospace) if space::has_room(report) => (
                "the database has reached its quota, and the cluster refuses writes",
                "Run `etcdctl alarm disarm`, because no member that responds is near its quota now. If the alarm returns, \
                 raise --quota-backend-bytes of the member that it names.",
            ),
            Ok(AlarmType::Nospace) => (
                "the database has reached its quota, and the cluster refuses writes",
                make_room.as_str(),
            ),
            Ok(AlarmType::Corrupt) => (
                "the data differs from that of other members",
                "Save a snapshot of another member. `etcdctl endpoint hashkv --cluster --explain` shows what differs. Then \
                 stop the damaged member, and run `etcdctl member replace`. Clear the alarm with `etcdctl alarm disarm`.",
            ),
            _ => ("see the log of the member", "Clear it with `etcdctl alarm disarm` once its cause is resolved."),
        };
        finding(Critical, format!("Alarm {} of {names}: {effect}.", alarm_name(alarm)), advice)
    });
    raised.collect()
}

/// Returns whether a quorum has confirmed a repair. That may have been long ago, so all voters must also have the same
/// revision and hash now.
fn is_repair_confirmed(report: &Report) -> bool {
    let mut has_repaired = false;
    let mut states = BTreeSet::new();
    for member in &report.members {
        let Ok(responses) = &member.responses else { return false };
        match responses.health().data.state {
            DataState::Damaged | DataState::Disputed => return false,
            DataState::Intact => {
                has_repaired |=
                    responses.metrics.as_ref().is_ok_and(|metrics| metrics.sum(LAST_REPAIR) > Some(0.0));
            }
            DataState::Unknown => {}
        }
        if !responses.status.is_learner {
            let Some(Ok(hash)) = &responses.hash else { return false };
            let revision = responses.status.header.unwrap_or_default().revision;
            states.insert((revision, hash.compact_revision, hash.hash));
        }
    }
    has_repaired && states.len() == 1 && report.list_error.is_none()
}

/// Returns whether all voters respond and are damaged, so that a repair has no source.
fn are_all_damaged(report: &Report) -> bool {
    let is_damaged = |responses: &MemberResponses| {
        responses.status.errors.iter().any(|error| error == DAMAGED)
            || responses.metrics.as_ref().is_ok_and(|metrics| metrics.sum("balsa_data_damaged") > Some(0.0))
    };
    let mut voters = report.members.iter().filter(|member| !member.member.is_learner);
    report.list_error.is_none() && voters.all(|member| member.responses.as_ref().is_ok_and(is_damaged))
}

fn damaged_values(report: &Report) -> Vec<Finding> {
    let advice = if report.members.len() == 1 && report.list_error.is_none() {
        "That needs no restart. If you need the value, a backup or a salvage may have it."
    } else if are_all_damaged(report) {
        "That needs no restart. To keep a current value, get it from another member, and put it again with its lease."
    } else {
        "That changes the data of all members. A repair of this member keeps the value instead."
    };
    let mut found = Vec::new();
    for (member, responses) in responding(report) {
        for error in responses.status.errors.iter().filter(|error| error.starts_with(DAMAGED_VALUE)) {
            found.push(finding(Critical, format!("{} has a {error}.", member.name), advice));
        }
    }
    found
}

/// Reports the results of the comparisons that members of Balsa run themselves.
fn damage(report: &Report) -> Vec<Finding> {
    let salvage = format!(
        "If this report or its log names damaged values, remove those first, and go on only if damage remains. {}",
        outage::salvage(report)
    );
    let mut found = Vec::new();
    for (member, responses) in responding(report) {
        let Ok(metrics) = &responses.metrics else { continue };
        let repair = format!(
            "Restart it with --auto-repair, or stop it and run `etcdctl member replace {:x}`. Then restart clients that cache data.",
            member.member.id
        );
        let rules = [
            (
                "balsa_data_damaged",
                Critical,
                "has found that its data is damaged, and may have served wrong data",
                if are_all_damaged(report) { salvage.as_str() } else { &repair },
            ),
            (
                "balsa_data_disputed",
                Critical,
                "has other data than another member, and no quorum agrees",
                SETTLE_DISPUTE,
            ),
            (
                LAST_REPAIR,
                Note,
                "has repaired its database",
                "Check its disk and memory. Then delete member/snap/db.damaged.* in its data directory.",
            ),
        ];
        for (metric, severity, problem, advice) in rules {
            if metrics.sum(metric) > Some(0.0) {
                found.push(finding(severity, format!("{} {problem}.", member.name), advice));
            }
        }
    }
    found
}

fn backup(report: &Report) -> Vec<Finding> {
    let advice = "Look for \"backup\" in its log. Save a snapshot meanwhile.";
    let lagging = responding(report).filter_map(|(member, responses)| {
        let metrics = responses.metrics.as_ref().ok()?;
        let what = match metrics.sum("balsa_backup_lag_seconds")? {
            lag_s if lag_s > BACKUP_LAG_MAX_S => format!("is {lag_s:.0} s behind"),
            _ if metrics.sum("balsa_backup_base_overdue") > Some(0.0) => "completes no new base".into(),
            _ if metrics.sum("balsa_backup_problem")? > 0.0 => "fails, is broken or is not shared".into(),
            _ => return None,
        };
        Some(finding(Warning, format!("{} reports that the backup {what}.", member.name), advice))
    });
    lagging.collect()
}

fn hashes(report: &Report) -> Vec<Finding> {
    let mut groups: BTreeMap<i64, BTreeMap<u32, Vec<&str>>> = BTreeMap::new();
    for (member, responses) in responding(report) {
        if let Some(Ok(hash)) = &responses.hash {
            let same = groups.entry(hash.compact_revision).or_default().entry(hash.hash).or_default();
            same.push(&member.name);
        }
    }
    let (_, majority) = quorum(report);
    let has_verdict = responding(report).any(|(_, responses)| {
        responses.status.errors.iter().any(|error| [DAMAGED, DISPUTED].contains(&error.as_str()))
    });
    let are_checks_different = report.compatibility.are_checks_different();
    let different = groups.into_values().filter(|hashes| hashes.len() > 1).map(|hashes| {
        let has_majority = hashes.values().any(|names| names.len() >= majority);
        let hashes: Vec<String> =
            hashes.iter().map(|(hash, names)| format!("{} (hash {hash})", names.join(", "))).collect();
        let problem =
            format!("The data up to revision {} differs: {}.", report.hash_revision, hashes.join(" and "));
        let advice = match has_majority {
            true if has_verdict => "The majority may share one damaged copy, so do not go by it. Follow the advice for the damaged or disputed members.",
            true if are_checks_different => {
                "The members check transactions differently, so do not go by the majority, even after that is corrected. \
                 Keep a copy of each database, and choose the right data with `etcdctl endpoint hashkv --cluster --explain`. \
                 Then make the checks equal, and replace the other members one at a time."
            }
            true => {
                "Keep a copy of each database. `etcdctl endpoint hashkv --cluster --explain` shows what differs. Then \
                 replace the members that differ from the majority, one at a time: stop it, and run `etcdctl member replace`. \
                 The majority can be wrong, so check the keys first."
            }
            false => "No majority has the same data, so remove no member yet. Run `etcdctl endpoint hashkv --cluster --explain`.",
        };
        finding(Critical, problem, advice)
    });
    different.collect()
}

/// Returns the revisions up to which the members had compacted when they hashed their data. Hashes are only comparable
/// if this is a single revision.
pub fn compact_revisions(report: &Report) -> BTreeSet<i64> {
    let hashes = responding(report).filter_map(|(_, responses)| responses.hash.as_ref()?.as_ref().ok());
    hashes.map(|hash| hash.compact_revision).collect()
}

fn certificates(report: &Report) -> Vec<Finding> {
    let mut found = Vec::new();
    for (member, responses) in responding(report) {
        for (file, left_s) in &responses.certificates {
            let days = left_s / 86400.0;
            let (severity, when) = match days {
                days if days < 0.0 => (Critical, "has expired".to_owned()),
                days if days < CERTIFICATE_DAYS_MIN => (Warning, format!("expires in {days:.0} days")),
                _ => continue,
            };
            let problem = format!("A certificate in {file} of {} {when}.", member.name);
            found.push(finding(severity, problem, "Replace the file. No restart is needed."));
        }
    }
    found
}

fn quota(report: &Report) -> Vec<Finding> {
    let share = |responses: &MemberResponses| {
        let share = quota_share(responses)?;
        (share >= QUOTA_SHARE_MAX).then(|| format!("{:.0} %", share * 100.0))
    };
    let problem = list_matching_members(report, share)
        .map(|list| format!("The database is near its quota or above: {list}.{}", space::cause(report)));
    let advice = format!("At the quota the cluster refuses writes. {}", space::advice_for_database(report));
    problem.map(|problem| finding(Warning, problem, advice)).into_iter().collect()
}

/// Returns the size of the database as a share of its quota.
pub fn quota_share(responses: &MemberResponses) -> Option<f64> {
    members::quota_share(&responses.status, responses.metrics.as_ref().ok())
}

fn disk(report: &Report) -> Vec<Finding> {
    let slow = |name: &'static str, file: fn(Syncs) -> SyncLatency, max: f64| {
        move |responses: &MemberResponses| {
            let recent_ms = file(responses.health().syncs).last_minute.max_ms;
            quantile_above(responses, name, max).filter(|_| recent_ms.is_none_or(|ms| ms / 1000.0 > max))
        }
    };
    let syncs = list_matching_members(report, slow(WAL_SYNCS, |syncs: Syncs| syncs.wal, SYNC_MAX_S));
    let commits = list_matching_members(
        report,
        slow("etcd_disk_backend_commit_duration_seconds", |syncs: Syncs| syncs.database, COMMIT_MAX_S),
    );
    let parts = [
        syncs.map(|list| format!("1 % of the syncs of the log take longer than 10 ms: {list}.")),
        commits.map(|list| format!("1 % of the database's commits take longer than 25 ms: {list}.")),
    ];
    let slow: Vec<String> = parts.into_iter().flatten().collect();
    if slow.is_empty() {
        return Vec::new();
    }
    vec![finding(Warning, format!("The disk is slow. {}", slow.join(" ")), DISK_ADVICE)]
}

/// Finds a disk that has become slow. The quantiles since the start hide this for a long time.
fn recent_syncs(report: &Report) -> Vec<Finding> {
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
    // A commit of the database may write much, and requests do not wait for it.
    [(wal, "log", 1.0), (database, "database", 4.0)].into_iter().find_map(|(syncs, file, factor)| {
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

/// Finds very slow syncs that the other rules miss. Go etcd does not report when they happened.
fn rare_stalls(report: &Report) -> Vec<Finding> {
    let stalls = |responses: &MemberResponses| {
        let syncs = responses.metrics.as_ref().ok()?.histogram(WAL_SYNCS);
        let (slow, all) = (syncs.count_above(STALL_S), syncs.count());
        let is_reported = quantile_above(responses, WAL_SYNCS, SYNC_MAX_S).is_some()
            || slow_recent_syncs(responses).is_some();
        (slow > 0.0 && all >= OBSERVATIONS_MIN && !is_reported).then(|| format!("{slow} of {all}"))
    };
    let problem = list_matching_members(report, stalls)
        .map(|list| format!("Some syncs of the log have taken longer than {}: {list}.", seconds(STALL_S)));
    let advice = "If their number grows, the disk is slow now. Watch it with `etcdctl debug`.";
    problem.map(|problem| finding(Note, problem, advice)).into_iter().collect()
}

/// Returns the quantile [`QUANTILE`] of a histogram if it is above `max_s`.
fn quantile_above(responses: &MemberResponses, name: &str, max_s: f64) -> Option<String> {
    let histogram = responses.metrics.as_ref().ok()?.histogram(name);
    let p99 = histogram.quantile(QUANTILE).filter(|_| histogram.count() >= OBSERVATIONS_MIN)?;
    (p99 > max_s).then(|| seconds(p99))
}

fn round_trips(report: &Report) -> Vec<Finding> {
    let slow = |responses: &MemberResponses| {
        let slow_probes =
            responses.metrics.as_ref().ok()?.histogram(ROUND_TRIPS).count_above(ROUND_TRIP_MAX_S);
        quantile_above(responses, ROUND_TRIPS, ROUND_TRIP_MAX_S).filter(|_| slow_probes > SLOW_PROBES_MAX)
    };
    let problem = list_matching_members(report, slow)
        .map(|list| format!("The network between members is slow: {list}."));
    let advice = "If the members are far apart, set --heartbeat-interval of all of them to about the round trip, and \
                  --election-timeout to ten times as much.";
    problem.map(|problem| finding(Warning, problem, advice)).into_iter().collect()
}

fn latency(report: &Report) -> Vec<Finding> {
    let slow = |latency: &Option<Latency>| {
        let median = latency.as_ref()?.median().filter(|median| *median > PROBE_MAX)?;
        Some(seconds(median.as_secs_f64()))
    };
    let reads = list_matching_members(report, |responses| slow(&responses.reads))
        .map(|list| format!("Reads are slow: {list}."));
    let writes = list_matching_members(report, |responses| slow(&responses.writes))
        .map(|list| format!("Writes are slow: {list}."));
    let advice = "These times include the network between this machine and the members. If other clients are fast, \
                  ignore this. Otherwise look for busy or slow members with `etcdctl debug`.";
    [reads, writes].into_iter().flatten().map(|problem| finding(Warning, problem, advice)).collect()
}

fn lag(report: &Report) -> Vec<Finding> {
    let newest = responding(report).map(|(_, responses)| responses.status.raft_index).max().unwrap_or(0);
    let behind = report.members.iter().filter_map(|member| {
        let lag = match &member.responses {
            Ok(responses) => newest.saturating_sub(responses.status.raft_applied_index),
            Err(_) => lag_known_to_leader(report, member).filter(|_| report.is_connected(member))?,
        };
        (lag > LAG_MAX).then(|| format!("{} ({lag} entries)", member.name))
    });
    let list = behind.collect::<Vec<_>>().join(", ");
    let problem = (!list.is_empty()).then(|| format!("Members are behind the others: {list}."));
    let advice = "They catch up by themselves, unless their disk, CPU or network is too slow. Watch them with `etcdctl debug`.";
    problem.map(|problem| finding(Warning, problem, advice)).into_iter().collect()
}

fn lag_known_to_leader(report: &Report, member: &MemberReport) -> Option<u64> {
    let id = golang::hex(member.member.id);
    let peers = responding(report).flat_map(|(_, responses)| responses.health().peers);
    peers.filter(|peer| peer.member_id == id).find_map(|peer| peer.lag_entries)
}

fn open_files(report: &Report) -> Vec<Finding> {
    let near_limit = |responses: &MemberResponses| {
        let metrics = responses.metrics.as_ref().ok()?;
        let (open, max) = (metrics.sum("process_open_fds")?, metrics.sum("process_max_fds")?);
        (open > max * FILES_SHARE_MAX).then(|| format!("{open} of {max}"))
    };
    let problem = list_matching_members(report, near_limit)
        .map(|list| format!("Few file descriptors are left for connections: {list}."));
    let advice = "Raise the limit (`LimitNOFILE` of systemd, `ulimit -n`), or close unused connections.";
    problem.map(|problem| finding(Warning, problem, advice)).into_iter().collect()
}

fn clocks(report: &Report) -> Vec<Finding> {
    let clocks = || {
        responding(report).filter_map(|(member, responses)| Some((responses.clock_ahead_s?, &member.name)))
    };
    let first = clocks().min_by(|left, right| left.0.total_cmp(&right.0));
    let last = clocks().max_by(|left, right| left.0.total_cmp(&right.0));
    let (Some(first), Some(last)) = (first, last) else { return Vec::new() };
    let difference = last.0 - first.0;
    if difference <= CLOCK_DIFFERENCE_MAX_S {
        return Vec::new();
    }
    let problem = format!("The clock of {} is {difference:.0} s ahead of that of {}.", last.1, first.1);
    vec![finding(
        Warning,
        problem,
        "Synchronise the clocks, for example with chrony. Certificates and tokens depend on them.",
    )]
}

fn not_started(report: &Report) -> Vec<Finding> {
    let is_awaited =
        |member: &&MemberReport| member.member.client_ur_ls.is_empty() && !is_explained(report, member);
    let added = report.members.iter().filter(is_awaited).map(|member| {
        let urls = member.member.peer_ur_ls.join(", ");
        let problem = format!("A member was added for {urls}, but has not started yet.");
        let advice = format!(
            "Start it with --initial-cluster-state=existing, or remove it: `etcdctl member remove {:x}`. Until then it counts as a \
             member that has failed. If it runs and logs \"cluster ID mismatch\", its data is that of another cluster: stop it, \
             move its data directory away, and start it with that flag.",
            member.member.id
        );
        finding(Warning, problem, advice)
    });
    added.collect()
}

fn versions(report: &Report) -> Vec<Finding> {
    let versions: BTreeSet<&str> =
        responding(report).map(|(_, responses)| responses.status.version.as_str()).collect();
    let list = list_matching_members(report, |responses| Some(responses.status.version.clone()))
        .filter(|_| versions.len() > 1);
    let problem = list.map(|list| format!("Members have different versions: {list}."));
    let advice = "Finish the upgrade. Until then, the cluster only has the features of the oldest version.";
    problem.map(|problem| finding(Note, problem, advice)).into_iter().collect()
}

#[allow(clippy::cast_precision_loss)] // sizes are far below 2^52
fn unused_space(report: &Report) -> Vec<Finding> {
    let unused = |responses: &MemberResponses| {
        let (size, used) = (responses.status.db_size as f64, responses.status.db_size_in_use as f64);
        let is_wasteful = size - used >= UNUSED_BYTES_MIN && size - used >= size * UNUSED_SHARE_MAX;
        is_wasteful.then(|| format!("{:.0} of {:.0} MB", (size - used) / 1e6, size / 1e6))
    };
    let problem = list_matching_members(report, unused)
        .map(|list| format!("Much of the database file is unused: {list}."));
    let advice = "`etcdctl defrag` releases the space. Do it for one member after the other, and for the leader last: members of \
                  Go etcd serve no requests meanwhile.";
    problem.map(|problem| finding(Note, problem, advice)).into_iter().collect()
}

fn missing_checksums(report: &Report) -> Vec<Finding> {
    let uncovered = |responses: &MemberResponses| {
        let percent = responses.health().data.checksummed_percent?;
        (percent < 100.0).then(|| format!("{:.1} %", 100.0 - percent))
    };
    let problem = list_matching_members(report, uncovered).map(|list| {
        format!("A part of the database has no checksums, so damaged values there could be served: {list}.")
    });
    let advice = "Run `etcdctl defrag` on these members, which adds the checksums that Go etcd does not write. A member adds \
                  none if its disk is nearly full or it is above about 80 % of its quota, so make space first.";
    problem.map(|problem| finding(Note, problem, advice)).into_iter().collect()
}

fn member_list_error(report: &Report) -> Vec<Finding> {
    // If no member responds, that is reported already.
    let error = report.list_error.as_ref().filter(|_| responding(report).next().is_some());
    let problem = error
        .map(|error| format!("The members could not be listed, so only --endpoints were queried: {error}."));
    problem
        .map(|problem| finding(Note, problem, "Add the endpoints of the other members."))
        .into_iter()
        .collect()
}

fn not_checked(report: &Report) -> Vec<Finding> {
    // If members reject requests, that is reported already.
    let login = report.login_error.as_ref().filter(|_| responding(report).next().is_some()).map(|error| {
        let problem = format!("The password of --user could not be checked, so less was looked at: {error}.");
        finding(Note, problem, "This works again when the cluster has a leader.")
    });
    let metrics =
        list_matching_members(report, |responses| responses.metrics.as_ref().err().cloned()).map(|list| {
            let problem = format!(
                "Disk, network and certificates were not checked, because metrics are missing: {list}."
            );
            finding(Note, problem, "Name the URLs of --listen-metrics-urls with --metrics-url.")
        });
    let hash = |responses: &MemberResponses| responses.hash.as_ref()?.as_ref().err().cloned();
    let hashes = list_matching_members(report, hash).map(|list| {
        let advice = "With authentication, the user needs the role root. If the time was too short, set --command-timeout.";
        finding(Note, format!("The data was not compared: {list}."), advice)
    });
    let compacted = (compact_revisions(report).len() > 1).then(|| {
        let advice = "Run the command again. Members that were restarted since the last compaction cannot be compared until \
                      the next one.";
        finding(Note, "The data was not compared: members have compacted different revisions.", advice)
    });
    login.into_iter().chain(metrics).chain(hashes).chain(compacted).collect()
}

#[cfg(test)]
mod tests;
