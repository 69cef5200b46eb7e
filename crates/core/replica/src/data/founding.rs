//! Decides whether a member without data founds a cluster, joins one, or waits (`--auto-bootstrap`).

use store::Member;

use crate::Ids;

/// What another member says about itself.
#[derive(Clone, Debug)]
pub enum Answer {
    /// It has no data, and would found the cluster with this id.
    Empty(u64),
    /// It belongs to a cluster.
    Runs {
        /// The id of that cluster.
        cluster: u64,
        /// Its members.
        members: Vec<Member>,
        /// Whether the answering member has founded it without data.
        began_empty: bool,
    },
    /// It knows a reason against a new cluster.
    Objects(String),
    /// It was not reached, so it may have data.
    Silent(String),
}

/// What a member without data does.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// Create the cluster of `--initial-cluster`.
    Found,
    /// Join the cluster with these members.
    Join(Ids, Vec<Member>),
    /// Say this, and ask again.
    Wait(String),
}

/// Returns the answers that count, each with its member, if `sender` has given `answer` at the address of `asked`.
///
/// An address can pass to another member while a name still resolves to it. Go etcd and Balsa 0.1.2 name no sender.
pub fn attribute(asked: &str, sender: Option<&str>, answer: Answer) -> Vec<(String, Answer)> {
    let silent = |reason: String| (asked.to_owned(), Answer::Silent(reason));
    match sender {
        Some(sender) if sender != asked => {
            let mut answers =
                vec![silent(format!("{sender} answers at its address; check DNS and initial-cluster"))];
            // A running cluster matters wherever it is found.
            if matches!(answer, Answer::Runs { .. }) {
                answers.push((sender.to_owned(), answer));
            }
            answers
        }
        // Balsa 0.1.2 accepts the answer of this member, so it starts first.
        None if matches!(answer, Answer::Empty(_)) => {
            vec![silent("its answer names no member; if this lasts, see its log or upgrade it".into())]
        }
        Some(_) | None => vec![(asked.to_owned(), answer)],
    }
}

/// Decides by the `answers` of all others, each with its name. `own` and `new_cluster` are what the settings would create.
/// `objection` is this member's own reason against that.
pub fn decide(own: &Member, new_cluster: u64, objection: Option<&str>, answers: &[(String, Answer)]) -> Step {
    // Members publish their client URLs at their first start.
    let has_run = |id: u64| {
        answers.iter().any(|(_, answer)| match answer {
            Answer::Runs { members, .. } => {
                members.iter().any(|member| member.id == id && !member.client_urls.is_empty())
            }
            Answer::Empty(_) | Answer::Objects(_) | Answer::Silent(_) => false,
        })
    };
    let name = &own.name;
    let mut refusal = None;
    let are_all_heard =
        answers.iter().all(|(_, answer)| matches!(answer, Answer::Empty(_) | Answer::Runs { .. }));
    for (other, answer) in answers {
        let Answer::Runs { cluster, members, began_empty } = answer else { continue };
        refusal = Some(
            match members.iter().find(|member| initial::same_urls(&member.peer_urls, &own.peer_urls)) {
                None => format!(
                    "the cluster of {other} does not list this member; run there: etcdctl member add {name} --learner --peer-urls={}",
                    own.peer_urls.join(",")
                ),
                Some(listed) if has_run(listed.id) => format!(
                    "this member has run before in the cluster of {other}; mount the volume with its data, or if that is lost \
                     and 'etcdctl diagnostic' finds a quorum, run there: etcdctl member replace {name}"
                ),
                // A member that has never seen a quorum does not know what the silent ones have done.
                Some(_) if !are_all_heard && !members.iter().any(|member| has_run(member.id)) => {
                    continue;
                }
                Some(listed) if *began_empty && (*cluster, listed.id) == (new_cluster, own.id) => {
                    return Step::Found;
                }
                Some(listed) => {
                    return Step::Join(Ids { member: listed.id, cluster: *cluster }, members.clone());
                }
            },
        );
    }

    let mut objections = answers.iter().filter_map(|(other, answer)| match answer {
        Answer::Empty(cluster) if *cluster != new_cluster => Some(format!(
            "{other} has another initial-cluster or token; give all members the folders of one 'etcdutl init'"
        )),
        Answer::Objects(reason) | Answer::Silent(reason) => {
            Some(format!("a new cluster needs all its members, and {other} is not ready: {reason}"))
        }
        Answer::Empty(_) | Answer::Runs { .. } => None,
    });
    // The advice in the objection must not replace a better copy.
    let silent = answers.iter().find(|(_, answer)| matches!(answer, Answer::Silent(_)));
    let objection = objection.map(|objection| match silent {
        Some((other, _)) => format!(
            "{other} does not answer. If it still has data, that may be the best copy: start it, and run 'etcdctl diagnostic'. \
             Otherwise: {objection}"
        ),
        None => objection.to_owned(),
    });
    refusal.or(objection).or_else(|| objections.next()).map_or(Step::Found, Step::Wait)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, has_run: bool) -> Member {
        let client_urls = Vec::from_iter(has_run.then(|| "http://a:1".into()));
        Member { id, peer_urls: vec!["http://a:2".into()], client_urls, ..Member::default() }
    }

    fn runs(id: u64, has_run: bool, began_empty: bool) -> Answer {
        Answer::Runs { cluster: 7, members: vec![member(id, has_run)], began_empty }
    }

    #[test]
    fn answer_counts_only_for_the_member_that_gave_it() {
        for (sender, answer, expected) in [
            (Some("m3"), Answer::Empty(7), "Found"),
            (Some("m2"), Answer::Empty(7), "m3 is not ready: m2 answers at its address"),
            (Some("m2"), runs(1, false, true), "m3 is not ready"),
            (Some("m2"), runs(1, true, true), "has run before in the cluster of m2"),
            (None, Answer::Empty(7), "names no member"),
            (None, runs(1, false, true), "Found"),
        ] {
            let step = decide(&member(1, false), 7, None, &attribute("m3", sender, answer));
            assert!(format!("{step:?}").contains(expected), "{step:?} lacks {expected}");
        }
    }

    #[test]
    fn cluster_is_founded_only_if_nobody_knows_of_another() {
        let silent = || Answer::Silent("down".into());
        let foreign = Answer::Runs { cluster: 8, members: Vec::new(), began_empty: true };
        for (objection, answers, expected) in [
            (None, [Answer::Empty(7), Answer::Empty(7)], "Found"),
            (Some("backup"), [Answer::Empty(7), Answer::Empty(7)], "backup"),
            (Some("backup"), [Answer::Empty(7), silent()], "may be the best copy"),
            (None, [Answer::Empty(7), silent()], "is not ready"),
            (None, [Answer::Empty(7), Answer::Empty(8)], "another initial-cluster"),
            (None, [Answer::Empty(7), foreign], "member add"),
            (None, [runs(1, false, true), Answer::Empty(7)], "Found"),
            (None, [runs(1, false, true), silent()], "is not ready"),
            (Some("backup"), [runs(1, false, true), silent()], "backup"),
            (None, [runs(1, false, false), Answer::Empty(7)], "Join(Ids { member: 1,"),
            (None, [runs(1, false, true), runs(1, true, true)], "member replace"),
            (Some("backup"), [runs(1, true, true), runs(5, false, true)], "Join(Ids { member: 5,"),
        ] {
            let step = decide(&member(1, false), 7, objection, &answers.map(|answer| ("m2".into(), answer)));
            assert!(format!("{step:?}").contains(expected), "{step:?} lacks {expected}");
        }
    }
}
