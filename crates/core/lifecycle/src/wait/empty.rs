//! The rows for a member with `--auto-bootstrap` and without a log.

use membership::{Answer, Bootstrap, List, Listed, Report, State, rescue};

use super::{Action, Blocker, Files, NewCluster, Restorable, Situation, Waiter, unusable};

/// The name of a member, and its report or why there is none.
type Statement<'a> = (&'a str, Result<&'a Report, String>);

impl Waiter {
    pub(super) fn for_missing_log(&self, situation: &Situation) -> Action {
        let Some(new) = &situation.new_cluster else { return Action::Wait(situation.explain_list()) };
        let statements = self.statements(situation);
        let action = join(new, &statements).unwrap_or_else(|| bootstrap(situation, new, &statements));
        let Action::Wait(reason) = action else { return action };

        let Some(list) = situation.own_list() else {
            let is_lasting = matches!(situation.blocker, Some(Blocker::Lasting(_)));
            let is_hopeless = is_lasting && statements.is_empty() && situation.list.is_none();
            return if is_hopeless { Action::Exit(reason) } else { Action::Wait(reason) };
        };
        if situation.answers.running().next().is_some() {
            return Action::Wait(situation.explain_cluster().unwrap_or(reason));
        }

        let rescue = match (&situation.files, &situation.backup) {
            (Files::Empty, Some(backup)) => self.restore(situation, list, backup),
            (Files::Incomplete, _) if situation.has_only_copy(list) => {
                unusable::salvage(situation, "there is a database, but no log; mount its volume if you can")
            }
            _ => None,
        };
        rescue.unwrap_or(Action::Wait(reason))
    }

    /// Returns the answers that count, each with the member that has given it.
    fn statements<'a>(&self, situation: &'a Situation) -> Vec<Statement<'a>> {
        let answer_of = |asked: &Listed| match situation.answers.0.get(&asked.peer_urls) {
            Some(Answer::Report(report))
                if report.running().is_some_and(|running| running.members.is_empty()) =>
            {
                Err("it is still starting".to_owned())
            }
            Some(Answer::Report(report)) => Ok(report),
            Some(Answer::Silent(reason)) => Err(reason.clone()),
            Some(Answer::TlsFailed(error)) => {
                Err(format!("TLS with it fails, so correct the peer certificates or the CA files: {error}"))
            }
            Some(Answer::Unsupported) | None => Err("it gives no report".to_owned()),
        };

        let mut statements = Vec::new();
        for caller in &situation.callers {
            let advice = if self.running_callers.contains(caller) {
                "; if its cluster is gone for good, restart this member"
            } else {
                ""
            };
            statements.push((caller.name.as_str(), answer_of(caller).map_err(|reason| reason + advice)));
        }
        for other in &situation.others {
            statements.extend(attribute(&other.name, answer_of(other)));
        }
        statements
    }

    /// Returns `None` if there is no rescue file.
    fn restore(&self, situation: &Situation, list: &List, backup: &Restorable) -> Option<Action> {
        let approval = situation.approval.as_ref()?;
        if let Some(other) = rescue::not_empty(&situation.name, list, &situation.answers) {
            return Some(Action::Wait(format!(
                "the backup has the history of a cluster, but {} may have a better copy; start it with the same list, and \
                 see its log",
                other.name
            )));
        }

        let code = rescue::restore_code(&backup.url, backup.timeline);
        Some(Action::Wait(match approval {
            Err(error) => format!("it cannot use {error}"),
            Ok(approval) if approval.code != code => format!(
                "all listed members are empty, and the backup has the history of a cluster. Mount their volumes, or list \
                 members that have data. Otherwise restore the backup, which loses the writes after it. {}",
                rescue::offer(&code)
            ),
            Ok(_) if rescue::restorer(list) != situation.name => {
                format!("{} restores the backup; see its log", rescue::restorer(list))
            }
            Ok(_) if self.leftover_code.as_ref() == Some(&code) => format!(
                "{code} may be left from an earlier restore, whose cluster can have writes that the backup lacks. Mount \
                 its volumes, or list its members. To restore anyway, empty the --rescue-file (Helm: the value \
                 'rescue'), and wait until this member offers the code again"
            ),
            Ok(approval) => return Some(Action::Restore(approval.clone(), backup.timeline)),
        }))
    }
}

/// Assigns an answer to the member that has given it. An address can pass to another member while a name still resolves
/// to it. Go etcd gives no name.
fn attribute<'a>(asked: &'a str, answer: Result<&'a Report, String>) -> Vec<Statement<'a>> {
    match answer {
        Ok(report) if !report.name.is_empty() && report.name.trim() != asked => {
            let reason = format!("{} answers at its address; check DNS and initial-cluster", report.name);
            let mut statements = vec![(asked, Err(reason))];
            // A running cluster matters wherever it is found.
            if report.running().is_some() {
                statements.push((&report.name, Ok(report)));
            }
            statements
        }
        answer => vec![(asked, answer)],
    }
}

/// Decides by the clusters that run. Returns `None` if there is none whose answer counts.
fn join(new: &NewCluster, statements: &[Statement<'_>]) -> Option<Action> {
    let clusters =
        || statements.iter().filter_map(|(name, report)| Some((name, report.as_ref().ok()?.running()?)));
    // Members publish their client URLs at their first start.
    let has_run = |id: u64| {
        let mut members = clusters().flat_map(|(_, running)| &running.members);
        members.any(|member| member.id == id && !member.client_urls.is_empty())
    };
    let are_all_heard = statements.iter().all(|(_, report)| {
        report.as_ref().is_ok_and(|report| report.running().is_some() || report.is_ready_to_bootstrap())
    });

    let store::Member { name, peer_urls, .. } = &new.own;
    let mut refusal = None;
    for (other, running) in clusters() {
        let members = &running.members;
        let Some(listed) =
            members.iter().find(|member| replica::bootstrap::same_urls(&member.peer_urls, peer_urls))
        else {
            refusal = Some(format!(
                "the cluster of {other} does not list this member; run there: etcdctl member add {name} --learner --peer-urls={}",
                peer_urls.join(",")
            ));
            continue;
        };
        if has_run(listed.id) {
            refusal = Some(format!(
                "this member has run before in the cluster of {other}; mount the volume with its data, or if that is lost \
                 and 'etcdctl diagnostic' finds a quorum, run there: etcdctl member replace {name}"
            ));
            continue;
        }
        // A member that has never seen a quorum does not know what the silent ones have done.
        if !are_all_heard && !members.iter().any(|member| has_run(member.id)) {
            continue;
        }

        let is_own_bootstrap =
            running.beginning.is_empty() && (running.cluster, listed.id) == (new.id, new.own.id);
        if is_own_bootstrap {
            return Some(Action::Begin);
        }
        return Some(Action::Join { cluster: running.cluster, id: listed.id, members: members.clone() });
    }
    refusal.map(Action::Wait)
}

/// Bootstraps the cluster if this member and all others are ready for the same one.
fn bootstrap(situation: &Situation, new: &NewCluster, statements: &[Statement<'_>]) -> Action {
    if let Some(Bootstrap::Objects(blocker)) = situation.report(None).bootstrap {
        // Following the blocker's advice could discard a better copy, so the caution comes first.
        let caution = statements.iter().find_map(|(other, report)| match report {
            Err(_) => Some(format!(
                "{other} does not answer. If it still has data, that may be the best copy: start it, and run 'etcdctl \
                 diagnostic'. Otherwise: "
            )),
            Ok(Report { state: State::Unusable { .. }, .. }) => {
                Some(format!("{other} cannot use its data, which may be the best copy: see its log. Otherwise: "))
            }
            Ok(_) => None,
        });
        return Action::Wait(caution.unwrap_or_default() + &blocker);
    }

    for (other, report) in statements {
        let reason = match report.as_ref().map(|report| &report.bootstrap) {
            Ok(Some(Bootstrap::Ready(cluster))) if *cluster != new.id => {
                return Action::Wait(format!(
                    "{other} has another initial-cluster or token; give all members the folders of one 'etcdutl init'"
                ));
            }
            Ok(Some(Bootstrap::Objects(reason))) | Err(reason) => reason.as_str(),
            Ok(Some(Bootstrap::Ready(_))) => continue,
            // `join` has skipped this member because of another one, whose reason is the one to show.
            Ok(None) if report.as_ref().is_ok_and(|report| report.running().is_some()) => continue,
            Ok(None) => "it does not say whether it is empty",
        };
        return Action::Wait(format!(
            "a new cluster needs all its members, and {other} is not ready: {reason}"
        ));
    }

    assert!(situation.files == Files::Empty, "a member with data bootstraps a new cluster");
    Action::Begin
}
