//! Finds damaged, disputed and different data.
use std::collections::{BTreeMap, BTreeSet};

use super::remedy::{Remedy, offer};
use super::speed::lag_known_to_leader;
use super::{Critical, Finding, Note, faults, finding, list_matching_members, outage, quorum, responding};
use crate::collect::{MemberReport, MemberResponses, Report};

// The following texts arrive from Balsa members over the wire, so they are protocol.
/// Error in the status of a Balsa member that knows its data to be wrong.
pub const DAMAGED: &str = "data is damaged";
/// Part of [`DAMAGED`], and of each error with which a member refuses to read damaged data.
const DAMAGE_MARKER: &str = "damaged";
/// Part of an error that names a key, if the user may read it.
const DAMAGED_VALUE: &str = "damaged value of the key ";
/// Begins the further advice that older members append to the description of a damaged value.
const RECOVERY_ADVICE: &str = ". To recover";
/// Error in the status of a Balsa member that differs from another, while either may be right.
pub const DISPUTED: &str = "data is disputed";

pub(super) const LAST_REPAIR: &str = "balsa_data_last_repair_timestamp_seconds";

fn has_metric(responses: &MemberResponses, name: &str) -> bool {
    responses.metrics.as_ref().is_ok_and(|metrics| metrics.sum(name) > Some(0.0))
}

/// Returns the errors in the status, and that of the hash, which can be the first to meet damage.
fn errors(responses: &MemberResponses) -> impl Iterator<Item = &String> {
    responses.status.errors.iter().chain(responses.hash.iter().filter_map(|hash| hash.as_ref().err()))
}

pub(super) fn is_damaged(responses: &MemberResponses) -> bool {
    errors(responses).any(|error| error.contains(DAMAGE_MARKER))
        || has_metric(responses, "balsa_data_damaged")
}

pub(super) fn is_disputed(responses: &MemberResponses) -> bool {
    responses.status.errors.iter().any(|error| error == DISPUTED)
        || has_metric(responses, "balsa_data_disputed")
}

/// Returns whether `member` runs, but stays behind in a dispute, whose sides send each other no snapshot.
pub(super) fn is_stranded(report: &Report, member: &MemberReport) -> bool {
    responding(report)
        .any(|(_, responses)| is_disputed(responses) && faults::has_lagging_peer(responses, member))
        && report.is_connected(member)
        && lag_known_to_leader(report, member) > Some(0)
}

/// Returns the damaged values that a member names, each with the way to remove it.
fn damaged_values(responses: &MemberResponses) -> BTreeMap<&str, &str> {
    let described = errors(responses).filter_map(|error| Some(&error[error.find(DAMAGED_VALUE)?..]));
    described.filter_map(|text| text.split(RECOVERY_ADVICE).next()?.rsplit_once(": ")).collect()
}

/// Reports what members of Balsa have found out about their own data.
pub(super) fn verdicts(report: &Report) -> Vec<Finding> {
    let mut found = Vec::new();
    for (member, responses) in responding(report) {
        let name = &member.name;
        if is_damaged(responses) {
            found.extend(describe_damage(report, member, responses));
        }
        if is_disputed(responses) && !is_stranded(report, member) {
            let problem = format!("{name} has other data than another member, and no quorum agrees.");
            found.push(finding(Critical, problem, offer(report, [Remedy::SettleDispute])));
        }
        if has_metric(responses, LAST_REPAIR) {
            let advice =
                "Check its disk and memory. Then delete member/snap/db.damaged.* in its data directory.";
            found.push(finding(Note, format!("{name} has repaired its database."), advice));
        }
    }
    found
}

fn describe_damage(report: &Report, member: &MemberReport, responses: &MemberResponses) -> Vec<Finding> {
    let name = &member.name;
    let id = member.member.id;
    let advise = |last_resort: Remedy| {
        let remedies = [Remedy::Repair(id), Remedy::Replace(id), Remedy::RemoveDamaged(id), last_resort];
        offer(report, remedies)
    };

    let values = damaged_values(responses);
    if values.is_empty() {
        let problem = format!("{name} has found that its data is damaged, and may have served wrong data.");
        let advice = advise(Remedy::Salvage(outage::salvage_commands(report)))
            + " Afterwards, restart clients that cache data.";
        return vec![finding(Critical, problem, advice)];
    }

    let describe = |(value, how): (&str, &str)| {
        finding(Critical, format!("{name} has a {value}."), advise(Remedy::GiveUpValue(how.to_owned())))
    };
    values.into_iter().map(describe).collect()
}

pub(super) fn stranded(report: &Report) -> Vec<Finding> {
    let describe = |member: &MemberReport| {
        let problem = format!(
            "{} is {} entries behind, and cannot catch up if the log lacks them, because the sides of a dispute send each other \
             no snapshot. Its data may be the right one.",
            member.name,
            lag_known_to_leader(report, member).unwrap_or_default()
        );
        let remedy = offer(report, [Remedy::RemoveStranded(member.member.id)]);
        finding(
            Critical,
            problem,
            format!("Run this command again, and go on only if it is still behind. {remedy}"),
        )
    };
    report.members.iter().filter(|member| is_stranded(report, member)).map(describe).collect()
}

pub(super) fn hashes(report: &Report) -> Vec<Finding> {
    let mut groups: BTreeMap<i64, BTreeMap<u32, Vec<&MemberReport>>> = BTreeMap::new();
    for (member, responses) in responding(report) {
        if let Some(Ok(hash)) = &responses.hash {
            groups.entry(hash.compact_revision).or_default().entry(hash.hash).or_default().push(member);
        }
    }

    let different = groups.into_values().filter(|hashes| hashes.len() > 1).map(|hashes| {
        let sides = Vec::from_iter(hashes.iter().map(|(hash, members)| {
            let names = Vec::from_iter(members.iter().map(|member| member.name.as_str()));
            format!("{} (hash {hash})", names.join(", "))
        }));
        let problem =
            format!("The data up to revision {} differs: {}.", report.hash_revision, sides.join(" and "));
        finding(Critical, problem, advice_for_difference(report, &Vec::from_iter(hashes.into_values())))
    });
    different.collect()
}

fn advice_for_difference(report: &Report, sides: &[Vec<&MemberReport>]) -> String {
    let (_, majority) = quorum(report);
    let has_majority = sides.iter().any(|side| side.len() >= majority);
    let has_verdict =
        responding(report).any(|(_, responses)| is_damaged(responses) || is_disputed(responses));

    let minority = sides.iter().find(|side| side.len() < majority).filter(|_| has_majority);
    match minority {
        None => "No majority has the same data, so remove no member yet. Run `etcdctl endpoint hashkv --cluster --explain`.".into(),
        Some(_) if has_verdict => {
            "The majority may share one damaged copy, so do not go by it. Follow the advice for the damaged or disputed members."
                .into()
        }
        Some(_) if report.compatibility.are_checks_different() => {
            "The members check transactions differently, so do not go by the majority, even after that is corrected. \
             Keep a copy of each database, and choose the right data with `etcdctl endpoint hashkv --cluster --explain`. \
             Then make the checks equal, and replace the other members one at a time."
                .into()
        }
        Some(minority) => format!(
            "The majority can be wrong, so check the keys first with `etcdctl endpoint hashkv --cluster --explain`. If it is \
             right, {} is wrong. {}",
            minority[0].name,
            offer(report, [Remedy::Replace(minority[0].member.id)])
        ),
    }
}

/// Returns the revisions up to which the members had compacted when they hashed their data. Hashes are only comparable
/// if this is a single revision.
pub fn compact_revisions(report: &Report) -> BTreeSet<i64> {
    let hashes = responding(report).filter_map(|(_, responses)| responses.hash.as_ref()?.as_ref().ok());
    hashes.map(|hash| hash.compact_revision).collect()
}

pub(super) fn missing_checksums(report: &Report) -> Vec<Finding> {
    let uncovered = |responses: &MemberResponses| {
        let percent = responses.health().data.checksummed_percent?;
        (percent < 100.0).then(|| format!("{:.1} %", 100.0 - percent))
    };
    let problem = list_matching_members(report, uncovered).map(|list| {
        format!("A part of the database has no checksums, so damaged values there could be served: {list}.")
    });

    let advice = format!(
        "Go etcd writes no checksums. With --auto-defrag, a member writes them once its disk and its quota have room for a quarter \
         more. A defragmentation by hand does so below about 80 % of the quota. {}",
        offer(report, [Remedy::Defragment])
    );
    problem.map(|problem| finding(Note, problem, advice)).into_iter().collect()
}
