//! Names the reason why a cluster is down, and the one command that brings it back.
use serde_json::Value;

use super::Severity::{Critical, Warning};
use super::{Finding, finding, quorum, responding};
use crate::collect::{MemberResponses, Report};

const SALVAGE: &str = "If no member has intact files, run `etcdutl salvage DATA-DIR --data-dir NEW-DIR`.";

/// Returns the names of the members for which `holds` is true, if there are any.
fn names(report: &Report, holds: impl Fn(&MemberResponses) -> bool) -> Option<String> {
    let found =
        responding(report).filter(|(_, responses)| holds(responses)).map(|(member, _)| member.name.as_str());
    Some(Vec::from_iter(found).join(", ")).filter(|names| !names.is_empty())
}

/// Returns the value of a flag on the command line of a member. It is empty for a flag without one.
fn flag(responses: &MemberResponses, name: &str) -> Option<String> {
    let page: Value =
        serde_json::from_str(&responses.pages.iter().find(|(name, _)| *name == "variables.json")?.1).ok()?;
    let mut words = page["cmdline"].as_array()?.iter().filter_map(Value::as_str);
    let word = words
        .find(|word| word.starts_with('-') && word.trim_start_matches('-').split('=').next() == Some(name))?;
    Some(
        word.split_once('=')
            .map(|(_, value)| value)
            .or(words.next().filter(|next| !next.starts_with('-')))
            .unwrap_or_default()
            .into(),
    )
}

/// Like [`flag`], as a word for a shell. A member chooses the text, so it must have no special characters.
fn word(responses: &MemberResponses, name: &str) -> Option<String> {
    flag(responses, name).map(|text| {
        if text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:".contains(c)) {
            text
        } else {
            name.to_uppercase()
        }
    })
}

fn has_problem(responses: &MemberResponses, problem: &str) -> bool {
    responses.details["peers"].as_array().into_iter().flatten().any(|peer| peer["problem"] == problem)
}

fn has_moved(responses: &MemberResponses) -> bool {
    let flags = &responses.details["flags"];
    flags["peer_urls_differ"] == true && flags["update_peer_urls"] == false
}

pub(super) fn no_response(report: &Report) -> Finding {
    let has = |text: &str| {
        report.members.iter().any(|member| member.responses.as_ref().is_err_and(|error| error.contains(text)))
    };
    let advice = if has("x509") || has("tls:") {
        "A certificate is refused, as the errors below say. Check --cacert, --cert and --key, and renew expired ones (`kubeadm certs renew all`).".into()
    } else {
        format!(
            "Check that the members run, that --endpoints is right, and that this machine reaches them. A member that does not start \
             gives the reason in its last log line. Go etcd is also silent after a start without a quorum; if a majority is lost for \
             good, stop it and run `etcdutl recover DATA-DIR`. {SALVAGE}"
        )
    };
    finding(Critical, "No member responds.", advice)
}

/// Returns the cause and the remedy for a cluster in which no member has a leader.
pub(super) fn no_leader(report: &Report) -> String {
    let (available, needed) = quorum(report);
    if let Some(names) = names(report, |responses| has_problem(responses, "certificate")) {
        if responding(report).any(|(_, responses)| responses.details["flags"]["peer_urls_differ"] == true) {
            return format!(
                "The addresses have changed, and TLS with the peers fails at {names}. Issue certificates for the new addresses (remove the \
                 old ones, and run `kubeadm init phase certs etcd-peer`), and run all members with --update-peer-urls. No data is lost."
            );
        }
        return format!(
            "The peer certificates are expired or wrong: TLS with the peers fails at {names}. Replace the files of --peer-cert-file on all \
             members (`kubeadm certs renew etcd-peer`). No data is lost, and no restart is needed."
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
    if available >= needed || names(report, |responses| has_problem(responses, "rejected")).is_some() {
        return "Other members run, so check that they reach each other at their peer URLs. Their logs say why they reject each other.".into();
    }
    format!(
        "The quorum is lost. Voting members that respond: {available}, needed: {needed}. Start the others if you can, which loses nothing. {}",
        last_resort(report)
    )
}

/// Compares the logs of the survivors and the backup.
fn last_resort(report: &Report) -> String {
    let end = |MemberResponses { details, status, .. }: &MemberResponses| {
        details["raft"]["last_term"]
            .as_u64()
            .zip(details["raft"]["last_index"].as_u64())
            .unwrap_or((status.raft_term, status.raft_index))
    };
    let intact = || {
        responding(report)
            .filter(|(_, responses)| !responses.status.errors.iter().any(|error| error == super::DAMAGED))
    };
    let Some((member, best)) = intact().max_by_key(|(_, responses)| end(responses)) else {
        return SALVAGE.into();
    };
    let mut ends = Vec::from_iter(intact().map(|(member, responses)| {
        format!("{} has term {}, index {}", member.name, end(responses).0, end(responses).1)
    }));
    let backup =
        responding(report).filter_map(|(_, responses)| responses.details["backup"]["index"].as_u64()).max();
    ends.extend(backup.map(|index| {
        if index > 0 {
            format!("the backup has index {index}")
        } else {
            "the backup was not read; see `etcdutl backup list`".into()
        }
    }));
    let required = |name: &str| word(best, name).unwrap_or(name.to_uppercase());
    let optional = |name: &str, as_name: &str| {
        word(best, name).map_or(String::new(), |value| format!(" --{as_name}={value}"))
    };
    let (dir, wal_dir) = (required("data-dir"), optional("wal-dir", "wal-dir"));
    let command =
        if backup > Some(end(best).1) {
            let (name, url) = (required("name"), required("initial-advertise-peer-urls"));
            // The directories may be mount points. Nothing moves before the restore has succeeded.
            let dirs = Vec::from_iter(
                [("wal-dir", word(best, "wal-dir")), ("data-dir", Some(dir))]
                    .into_iter()
                    .filter_map(|(flag, dir)| Some((flag, dir?.trim_end_matches('/').to_owned()))),
            );
            let targets = String::from_iter(dirs.iter().map(|(flag, dir)| format!(" --{flag}={dir}/.new")));
            let moves = String::from_iter(dirs.iter().map(|(flag, dir)| {
let files = if *flag == "wal-dir" { "*.wal" } else { "member" };
format!(" && mv {dir}/{files} $(mktemp -d {dir}/before-restore-XXXX) && mv {dir}/.new/{files} {dir}")
}));
            format!(
                "etcdutl backup restore {}{}{targets} --name={name} --initial-cluster={name}={url} \
             --initial-advertise-peer-urls={url} --initial-cluster-token=restored-{}{moves}",
                required("backup-url"),
                optional("backup-key-file", "key-file"),
                end(best).1
            )
        } else {
            format!("etcdutl recover {dir}{wal_dir}")
        };
    format!(
        "If they are lost for good ({}), stop all members, run `{command}` on the machine of {}, and start that member.",
        ends.join("; "),
        member.name
    )
}

/// Finds flags that will cause an outage.
pub(super) fn flags(report: &Report) -> Vec<Finding> {
    let is_forced = |responses: &MemberResponses| {
        responses.details["flags"]["force_new_cluster"] == true
            || flag(responses, "force-new-cluster").is_some_and(|value| value.is_empty() || value == "true")
    };
    let forced = names(report, is_forced).map(|names| {
        let problem =
            format!("{names} runs with --force-new-cluster. Its next start removes all other members again.");
        finding(
            if report.members.len() > 1 { Critical } else { Warning },
            problem,
            "Remove the flag from its settings, and then restart it.",
        )
    });
    let moved = names(report, has_moved).map(|names| {
        let problem = format!("The flags of {names} have other peer URLs than the cluster has stored.");
        finding(super::Severity::Note, problem, "If its address has changed, run `etcdctl member update`, or restart all members with --update-peer-urls.")
    });
    forced.into_iter().chain(moved).collect()
}
