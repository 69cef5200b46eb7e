//! Checks that the cluster has completed a step of `--new-ca` before the next one begins.
use std::collections::{BTreeMap, BTreeSet};

use usage::connections::{Certificate, Port, RETRY_PAUSE_MAX_S, Reason, Report};

use super::rotation::{self, AUTHORITIES, Step};
use super::running::{self, Answer};
use super::{Folder, Plan, Result, pki};

/// The old and the new CA of one port.
struct CaChange {
    name: &'static str,
    old_key_ids: Vec<String>,
    new_key_id: String,
}

impl CaChange {
    fn read(folder: &Folder, name: &'static str, step: Step) -> Result<CaChange> {
        let new_file =
            if step == Step::Issue { rotation::next_file(name, "pem") } else { format!("ca/{name}.pem") };
        let new_key_id = pki::authority_key_id(name, &folder.require(&new_file)?)
            .ok_or(format!("{new_file} is not a CA that init has made; restore it from a copy"))?;
        let old = folder.require(&rotation::old_file(name))?;
        let old_key_ids =
            rotation::certificates(&old).filter_map(|old| pki::authority_key_id(name, old)).collect();
        Ok(CaChange { name, old_key_ids, new_key_id })
    }

    /// Both CAs have the same name, so a certificate without a key ID may be from the old one.
    fn is_old(&self, certificate: Option<&Certificate>) -> bool {
        certificate.is_some_and(|certificate| match certificate.issuer_key_id.as_str() {
            "" => certificate.issuer == pki::authority_name(self.name),
            id => self.old_key_ids.iter().any(|old| old == id),
        })
    }
}

#[derive(Default)]
struct Findings {
    /// These stop the step.
    problems: BTreeSet<String>,
    warnings: BTreeSet<String>,
}

/// Returns what to tell the operator before the files of `step`. Fails if the cluster is not ready, unless `is_forced`.
pub fn check(folder: &Folder, plan: &Plan, step: Step, is_forced: bool) -> Result<String> {
    let [clients, peers] = AUTHORITIES.map(|name| CaChange::read(folder, name, step));
    let answers = running::ask(folder, &plan.members)?;
    let Findings { problems, warnings } = judge(plan, step, [&clients?, &peers?], &answers);

    let indented = |lines: &BTreeSet<String>| {
        String::from_iter(lines.iter().map(|line| format!("  {}\n", cli::printable(line))))
    };
    let details = indented(&problems) + &indented(&warnings);
    if !problems.is_empty() && !is_forced {
        return Err(format!(
            "the previous step is not complete, so nothing has changed:\n{details}\
             Correct this, and run the command again. --force goes on anyway, and can lock them out."
        )
        .into());
    }

    let checked =
        plan.members.iter().zip(&answers).filter(|(_, answer)| matches!(answer, Answer::Report(..)));
    let checked = Vec::from_iter(checked.map(|(member, _)| member.name.as_str())).join(", ");
    Ok(if !problems.is_empty() {
        format!("Warning: the previous step is not complete, and --force goes on anyway:\n{details}\n")
    } else if checked.is_empty() {
        format!(
            "Warning: nothing was checked. Make sure that all members and clients use the files of the previous step.\n{details}\n"
        )
    } else {
        format!("Checked {checked} and the clients that are connected there.\n{details}\n")
    })
}

fn judge(plan: &Plan, step: Step, [clients, peers]: [&CaChange; 2], answers: &[Answer]) -> Findings {
    let mut findings = Findings::default();
    let is_cluster_reachable = answers.iter().any(|answer| !matches!(answer, Answer::Unreachable(_)));
    let mut reports: BTreeMap<&str, &Report> = BTreeMap::new();
    for (member, answer) in plan.members.iter().zip(answers) {
        let name = &member.name;
        match answer {
            Answer::Report(report, members) => {
                reports.insert(name, report);
                for other in members.iter().filter(|other| plan.member(&other.name).is_none()) {
                    let other = running::label(other);
                    findings.problems.insert(format!(
                        "{other} is a member, but gets no files from this directory; wait until it has joined or left, or add it here"
                    ));
                }
            }
            Answer::NoReport => {
                findings.warnings.insert(format!(
                    "{name} was not checked, because it reports no certificates, like Go etcd and Balsa 0.1.7"
                ));
            }
            Answer::Refused(error) => {
                findings.problems.insert(format!(
                    "{name} cannot be checked with the files in admin, so it may lack the new ca.pem: {error}"
                ));
            }
            // A member that is down is the most likely one to have missed its files.
            Answer::Unreachable(error) => {
                let list = if is_cluster_reachable { &mut findings.problems } else { &mut findings.warnings };
                list.insert(format!("{name} cannot be reached: {error}"));
            }
        }
    }

    for (name, report) in &reports {
        for (change, port, role) in [(clients, &report.clients, "server"), (peers, &report.peers, "peer")] {
            if !port.trusted_key_ids.contains(&change.new_key_id) {
                let file = change.name;
                findings
                    .problems
                    .insert(format!("{name} does not trust the new CA yet; install its {file}.pem"));
            }
            // The streams of a peer keep their certificate, but reconnect with the one that it presents now.
            if port.own_certificate.is_none() {
                findings
                    .problems
                    .insert(format!("{name} cannot use its {role}.pem and {role}.key; install both again"));
            } else if step == Step::Retire && change.is_old(port.own_certificate.as_ref()) {
                findings.problems.insert(format!(
                    "{name} still uses a certificate of the old CA; install its {role}.pem and {role}.key"
                ));
            }
        }
        if step == Step::Retire {
            judge_certificates_of_clients(&mut findings, name, &report.clients, clients);
        }
    }
    findings
}

fn judge_certificates_of_clients(findings: &mut Findings, member: &str, port: &Port, change: &CaChange) {
    for connection in port.open.iter().filter(|connection| change.is_old(connection.certificate.as_ref())) {
        findings.problems.insert(format!(
            "{} is connected with a certificate of the old CA; install its new files, and restart it, or the members one at \
             a time",
            connection.client()
        ));
    }
    for failed in &port.failed {
        let address = failed.host();
        let has_connected_since =
            port.open.iter().any(|open| open.host() == address && open.age_s <= failed.last_s_ago);
        if failed.reason == Reason::Refused && failed.is_recent() && !has_connected_since {
            findings.problems.insert(format!(
                "a client at {address} has refused the certificate of {member} in the last {RETRY_PAUSE_MAX_S} s; install its \
                 ca.pem, and restart it"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use usage::connections::{Connection, FailedHandshakes};

    use super::super::Member;
    use super::*;

    fn certificate(issuer_key_id: &str) -> Certificate {
        Certificate {
            issuer: "etcd ca".into(),
            issuer_key_id: issuer_key_id.into(),
            ..Certificate::default()
        }
    }

    fn connection(user: &str, age_s: u64, issuer_key_id: &str) -> Connection {
        let certificate = Some(certificate(issuer_key_id));
        Connection { user: user.into(), address: "10.0.0.9:4000".into(), age_s, certificate }
    }

    /// Returns the answer of a member that has all new files, after `edit`.
    fn answer(edit: impl FnOnce(&mut Report)) -> Answer {
        let port = || Port {
            trusted_key_ids: vec!["old".into(), "new".into()],
            own_certificate: Some(certificate("new")),
            ..Port::default()
        };
        let mut report = Report { clients: port(), peers: port() };
        edit(&mut report);
        Answer::Report(Box::new(report), Vec::new())
    }

    /// Returns the problems and the warnings, without their advice.
    fn findings(step: Step, answers: &[Answer]) -> [Vec<String>; 2] {
        let mut plan = Plan::new();
        plan.members.extend((1..=answers.len()).map(|n| Member::parse(&format!("m{n}=10.0.0.{n}")).unwrap()));
        let [clients, peers] = AUTHORITIES.map(|name| CaChange {
            name,
            old_key_ids: vec!["old".into()],
            new_key_id: "new".into(),
        });
        let Findings { problems, warnings } = judge(&plan, step, [&clients, &peers], answers);
        [problems, warnings]
            .map(|lines| lines.iter().map(|line| line.split([';', ',']).next().unwrap().to_owned()).collect())
    }

    #[test]
    fn issue_stops_for_a_member_without_the_new_ca_but_not_for_a_client() {
        let answers = [
            answer(|report| report.peers.trusted_key_ids.truncate(1)),
            answer(|report| report.clients.open.push(connection("kube-apiserver", 9000, "old"))),
        ];
        assert_eq!(findings(Step::Issue, &answers), [vec!["m1 does not trust the new CA yet"], vec![]]);
    }

    #[test]
    fn retire_stops_for_a_member_whose_key_does_not_fit() {
        let [problems, _] = findings(Step::Retire, &[answer(|report| report.peers.own_certificate = None)]);
        assert_eq!(problems, ["m1 cannot use its peer.pem and peer.key"]);
    }

    #[test]
    fn retire_judges_clients_by_their_connections_and_peers_by_their_files() {
        let open = [("a", "old"), ("b", "new"), ("c", "foreign"), ("d", "")];
        let answers = [
            answer(|report| report.peers.open.push(connection("m3-peer", 500, "old"))),
            answer(|report| report.peers.own_certificate = Some(certificate("old"))),
            answer(|report| {
                report.clients.open.extend(open.map(|(user, issuer)| connection(user, 5, issuer)))
            }),
        ];
        let expected = [
            "a at 10.0.0.9 is connected with a certificate of the old CA",
            "d at 10.0.0.9 is connected with a certificate of the old CA",
            "m2 still uses a certificate of the old CA",
        ];
        assert_eq!(findings(Step::Retire, &answers)[0], expected);
    }

    #[test]
    fn refusal_counts_until_it_is_old_or_its_host_has_connected() {
        let problems = |reason, last_s_ago, connection_age_s| {
            let answer = answer(|report| {
                let address = "10.0.0.9".into();
                report.clients.failed.push(FailedHandshakes {
                    address,
                    reason,
                    last_s_ago,
                    ..Default::default()
                });
                report.clients.open.push(connection("app", connection_age_s, "new"));
            });
            findings(Step::Retire, &[answer])[0].len()
        };
        assert_eq!(problems(Reason::Refused, 120, 500), 1);
        assert_eq!(problems(Reason::Refused, 121, 500), 0);
        assert_eq!(problems(Reason::Refused, 10, 9), 0);
        assert_eq!(problems(Reason::NotTls, 10, 500), 0);
    }

    #[test]
    fn unreachable_member_stops_a_step_only_if_another_one_answers() {
        let down = || Answer::Unreachable("timeout".into());
        let [problems, warnings] = findings(Step::Issue, &[down(), Answer::NoReport]);
        assert_eq!(problems, ["m1 cannot be reached: timeout"]);
        assert_eq!(warnings, ["m2 was not checked"]);
        assert_eq!(findings(Step::Issue, &[down(), down()]).map(|lines| lines.len()), [0, 2]);
        assert_eq!(findings(Step::Retire, &[Answer::Refused("alert".into())])[0].len(), 1);
    }
}
