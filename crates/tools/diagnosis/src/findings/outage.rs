//! Names the reason why a cluster is down, and the one command that brings it back.
use serde_json::Value;

use super::Severity::{Critical, Note, Warning};
use super::remedy::{Remedy, offer};
use super::{Finding, damage, finding, quorum, responding};
use crate::collect::{MemberResponses, Report};

const RENEWAL: &str = "Renew expired certificates with the tool that issued them, such as `etcdutl init DIR --renew`, which \
                       also renews its CAs. Under kubeadm, `kubeadm certs check-expiration` shows what to renew; it \
                       cannot renew an expired CA, which you must replace first.";
const SALVAGE: &str = "A member that does not start may still have the newest data: 'etcdutl salvage --dry-run' with its data \
                       directory shows its term and index.";
/// How the `reason` in the health page of a member begins if the member doubts its own history.
const DOUBT_PREFIXES: [&str; 2] = ["CONFLICT: ", "LOST ENTRIES: "];

/// Returns the names of the members for which `holds` is true, if there are any.
fn names(report: &Report, holds: impl Fn(&MemberResponses) -> bool) -> Option<String> {
    let found =
        responding(report).filter(|(_, responses)| holds(responses)).map(|(member, _)| member.name.as_str());
    Some(Vec::from_iter(found).join(", ")).filter(|names| !names.is_empty())
}

fn variables(responses: &MemberResponses) -> Option<Value> {
    let (_, page) = responses.pages.iter().find(|(name, _)| *name == "variables.json")?;
    serde_json::from_str(page).ok()
}

/// Returns whether a member tells the value of this flag even if it is not set, as Balsa does.
pub(super) fn reports_flag(responses: &MemberResponses, name: &str) -> bool {
    variables(responses).is_some_and(|page| page["config"][name].is_string())
}

/// Returns the value of a flag of a member. Go etcd only tells its command line, where a value can be empty.
pub(super) fn flag(responses: &MemberResponses, name: &str) -> Option<String> {
    let page = variables(responses)?;
    if page["config"].is_object() {
        return page["config"][name].as_str().filter(|value| !value.is_empty()).map(String::from);
    }

    let mut words = page["cmdline"].as_array()?.iter().filter_map(Value::as_str);
    let word = words
        .find(|word| word.starts_with('-') && word.trim_start_matches('-').split('=').next() == Some(name))?;
    let following = words.next().filter(|next| !next.starts_with('-'));
    let attached = word.split_once('=').map(|(_, value)| value);
    Some(attached.or(following).unwrap_or_default().into())
}

pub(super) fn has_members_file(report: &Report) -> bool {
    responding(report).any(|(_, responses)| flag(responses, "members-file").is_some())
}

/// Like [`flag`], as a word for a shell. A member chooses the text, so it must not end the quotes.
fn word(responses: &MemberResponses, name: &str) -> Option<String> {
    flag(responses, name).map(|text| {
        if text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:".contains(c)) {
            text
        } else if text.chars().all(|c| c.is_alphanumeric() || "/._-: ?&=%+@,".contains(c)) {
            format!("'{text}'")
        } else {
            name.to_uppercase()
        }
    })
}

fn has_problem(responses: &MemberResponses, problem: &str) -> bool {
    responses.health().peers.iter().any(|peer| peer.problem.as_deref() == Some(problem))
}

pub(super) fn has_moved(responses: &MemberResponses) -> bool {
    let flags = responses.health().flags;
    flags.peer_urls_differ && !flags.update_peer_urls
}

pub(super) fn no_response(report: &Report) -> Finding {
    let errors = || report.members.iter().filter_map(|member| member.responses.as_ref().err());
    let advice = if errors().any(|error| error.is_about_certificate) {
        format!(
            "A certificate is refused, as the errors below say. Check --cacert, --cert and --key. {RENEWAL}"
        )
    } else if !report.survey.clusters.is_empty() && errors().any(|error| error.kind == client::ErrorKind::Tls)
    {
        "The settings of the connection do not fit, as the errors below say.".into()
    } else if report.survey.clusters.is_empty() {
        "Check --endpoints, and that this machine reaches them. A member that does not start says why in its last log lines.".into()
    } else {
        "Members run, because a peer port answers. If the errors below name a failed handshake, their logs have the \
         reason. Otherwise they may lack a quorum: start the others. If a majority is lost for good, see \
         `etcdutl recover --help`."
            .into()
    };

    let problem =
        if report.survey.waits.is_empty() { "No member responds." } else { "No member serves clients." };
    finding(Critical, problem, advice)
}

/// Returns the cause and the remedy for a cluster in which no member has a leader.
pub(super) fn no_leader(report: &Report) -> String {
    let (available, needed) = quorum(report);
    if let Some(names) = names(report, |responses| has_problem(responses, "certificate")) {
        if responding(report).any(|(_, responses)| responses.health().flags.peer_urls_differ) {
            return format!(
                "The addresses have changed, and TLS with the peers fails at {names}. Issue certificates for the new addresses (remove the \
                 old ones, and run `kubeadm init phase certs etcd-peer`), and run all members with --update-peer-urls. No data is lost."
            );
        }
        return format!(
            "The peer certificates are expired or wrong: TLS with the peers fails at {names}. Replace the files of --peer-cert-file on all \
             members. {RENEWAL} No data is lost, and no restart is needed."
        );
    }

    if let Some(names) = names(report, has_moved) {
        let rest = if available < needed {
            format!(" Too few members respond, so start the others too. {}", last_resort(report))
        } else {
            String::new()
        };
        return format!(
            "The addresses have changed: the flags of {names} have other peer URLs than the cluster. Put the new ones into \
             --initial-cluster, and restart all members with --update-peer-urls. No data is lost.{rest}"
        );
    }

    if report.survey.is_split() {
        return format!(
            "Members of different clusters form no quorum, so see that finding first. {}",
            last_resort(report)
        );
    }
    if available >= needed || names(report, |responses| has_problem(responses, "rejected")).is_some() {
        return "Other members run, so check that they reach each other at their peer URLs. Their logs say why they reject each other.".into();
    }
    format!(
        "The quorum is lost. Voting members that respond: {available}, needed: {needed}. Start the others if you can, which loses nothing. {}",
        last_resort(report)
    )
}

/// Returns the arguments with which `etcdutl recover` and `etcdutl salvage` find the files and the backup of a member.
fn location(responses: &MemberResponses, wal_flag: &str) -> String {
    if let Some(file) = word(responses, "config-file") {
        return format!("--config-file={file}");
    }
    let mut arguments = word(responses, "data-dir").unwrap_or("DATA-DIR".into());
    arguments += &option(responses, "wal-dir", wal_flag);
    arguments += &option(responses, "backup-url", "backup-url");
    if flag(responses, "backup-url").is_some() {
        arguments += &option(responses, "backup-interval", "backup-interval");
    }
    arguments += &option(responses, "backup-key-file", "key-file");
    arguments + &option(responses, "backup-cloud-metadata", "cloud-metadata")
}

/// Returns a setting of the member as the flag `as_name`, or nothing.
fn option(responses: &MemberResponses, name: &str, as_name: &str) -> String {
    word(responses, name)
        .filter(|value| value != "false")
        .map_or(String::new(), |value| format!(" --{as_name}={value}"))
}

/// Returns the commands that preview a salvage of each member that responds.
pub(super) fn salvage_commands(report: &Report) -> String {
    let command = |(member, responses): (&crate::collect::MemberReport, _)| {
        format!("`etcdutl salvage {} --dry-run` for {}", location(responses, "old-wal-dir"), member.name)
    };
    Vec::from_iter(responding(report).map(command)).join(" and ")
}

fn describe_backup(backup: &Value) -> String {
    let Some(index @ 1..) = backup["index"].as_u64() else {
        return "the backup was not read; see 'etcdutl backup list'".into();
    };
    let end = &backup["restorable"];
    match end["term"].as_u64().zip(end["revision"].as_u64()).filter(|_| end["index"] == index) {
        Some((term, revision)) => format!("the backup has index {index}, term {term}, revision {revision}"),
        None => format!("the backup has index {index}"),
    }
}

/// Returns the advice for a quorum that is lost for good. It compares where the logs of the survivors and the backup end.
fn last_resort(report: &Report) -> String {
    let end = |MemberResponses { details, status, .. }: &MemberResponses| {
        details["raft"]["last_term"]
            .as_u64()
            .zip(details["raft"]["last_index"].as_u64())
            .unwrap_or((status.raft_term, status.raft_index))
    };
    let intact = || responding(report).filter(|(_, responses)| !damage::is_damaged(responses));
    let Some((member, best)) = intact().max_by_key(|(_, responses)| end(responses)) else {
        return format!("{} {SALVAGE}", offer(report, [Remedy::SalvageSurvivors(salvage_commands(report))]));
    };

    let mut ends = Vec::from_iter(responding(report).map(|(member, responses)| {
        let (term, index) = end(responses);
        let revision = responses.status.header.map(|header| header.revision);
        let revision = revision.map_or(String::new(), |revision| format!(", revision {revision}"));
        let damage =
            if intact().any(|(other, _)| other.name == member.name) { "" } else { ", but needs salvage" };
        format!("{} has term {term}, index {index}{revision}{damage}", member.name)
    }));

    let backups = responding(report).map(|(_, responses)| &responses.details["backup"]);
    let newest = backups.filter(|backup| backup.is_object()).max_by_key(|backup| backup["index"].as_u64());
    ends.extend(newest.map(describe_backup));
    let backup = newest.and_then(|backup| backup["index"].as_u64());
    let trust = if backup > Some(end(best).1) { " --trust-backup" } else { "" };
    let command = format!("etcdutl recover {}{trust}", location(best, "wal-dir"));

    // A damaged member may have more than any intact one.
    let ahead = responding(report).filter(|(_, responses)| end(responses) > end(best)).map(|(member, responses)| {
        let location = location(responses, "old-wal-dir");
        format!("{} has later entries than any intact member, so first see what 'etcdutl salvage {location} --dry-run' finds there. ", member.name)
    });
    let remedy = Remedy::Recover { command, name: member.name.clone(), ends: ends.join("; ") };
    format!("{SALVAGE} {}{}", String::from_iter(ahead), offer(report, [remedy]))
}

/// Finds members that doubt their own history, and endpoints that belong to no member.
pub(super) fn strays(report: &Report) -> Vec<Finding> {
    let mut found = Vec::new();
    for (member, responses) in responding(report) {
        let reason = responses.health().reason;
        let text = DOUBT_PREFIXES.iter().find_map(|prefix| reason.strip_prefix(prefix));
        if let Some((problem, advice)) = text.and_then(|text| text.split_once(". ")) {
            found.push(finding(Critical, format!("{} says: {problem}.", member.name), format!("{advice}.")));
        }
    }

    for (endpoint, error) in report.strays.iter().filter(|(endpoint, _)| !report.survey.explains(endpoint)) {
        found.push(match error {
            Some(error) => finding(
                Warning,
                format!("No response from {endpoint}, which is no known member: {error}."),
                "Correct --endpoints. If a rescue has removed that member, keep its files until you know that they have no later writes.",
            ),
            None => finding(
                Critical,
                format!("{endpoint} responds, but belongs to another cluster."),
                "Clients with these endpoints are split. Run this command for each side, and stop the one with the wrong data.",
            ),
        });
    }
    found
}

/// Finds flags that will cause an outage.
pub(super) fn flags(report: &Report) -> Vec<Finding> {
    let is_forced = |responses: &MemberResponses| {
        let has_flag =
            flag(responses, "force-new-cluster").is_some_and(|value| value.is_empty() || value == "true");
        let flags = &responses.health().flags;
        flags.force_new_cluster || (has_flag && !flags.force_is_ignored)
    };

    let has_leader = responding(report).any(|(_, responses)| responses.health().leader_id.is_some());
    let ignored = names(report, |responses| responses.health().flags.force_is_ignored).map(|names| {
        let problem = format!("{names} still has --force-new-cluster. The flag has had its effect, and further starts ignore it.");
        if has_leader {
            return finding(Note, problem, "Remove the flag from its settings.");
        }
        let advice = "The flag brings no quorum back. If the other members are lost for good, use `etcdutl recover`.";
        finding(Warning, problem, advice)
    });

    let forced = names(report, is_forced).map(|names| {
        let problem =
            format!("{names} runs with --force-new-cluster. Its next start removes all other members again.");
        finding(
            if report.members.len() > 1 { Critical } else { Warning },
            problem,
            "Remove the flag from its settings before its next start.",
        )
    });

    // The advice for a split includes the new URLs.
    let moved = responding(report).filter(|(_, responses)| has_moved(responses) && !report.survey.is_split());
    let moved = moved.map(|(member, _)| {
        let problem =
            format!("The flags of {} have other peer URLs than the cluster has stored.", member.name);
        let advice = offer(report, [Remedy::UpdatePeerUrls(member.member.id)]);
        finding(Note, problem, advice + " If all have moved, restart them with --update-peer-urls.")
    });

    forced.into_iter().chain(ignored).chain(moved).collect()
}
