//! Decides the next step of a replacement from the state of the cluster and the journal, without I/O.
use std::collections::BTreeMap;

use diagnosis::findings::{DAMAGED, DISPUTED, SETTLE_DISPUTE};
use membership::checks::{self, Risk, Voter};
use proto::etcdserverpb::{Member, StatusResponse};

/// What the command line asks for.
#[derive(Default)]
pub struct Request {
    /// Name or hexadecimal id of the old member.
    pub member: String,
    pub name: Option<String>,
    /// Normalized and sorted.
    pub peer_urls: Option<Vec<String>>,
}

/// An old member, and the settings of the new one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Replacement {
    pub old_id: u64,
    pub old_name: String,
    pub name: String,
    pub peer_urls: Vec<String>,
    pub is_done: bool,
}

/// The state of a cluster that has a leader.
#[derive(Default)]
pub struct Cluster {
    pub id: u64,
    pub members: Vec<Member>,
    /// The statuses of the members that respond, by id.
    pub statuses: BTreeMap<u64, StatusResponse>,
    pub leader: StatusResponse,
    pub learners_max: usize,
    /// The members to which the leader has a connection, according to its metrics.
    pub connected: Vec<u64>,
}

#[derive(Debug, PartialEq)]
pub enum Step {
    Remove,
    Add,
    /// Promotes the learner with this id, once [`Cluster::check_caught_up`] permits it.
    Promote(u64),
    /// The new member has this id and votes.
    Done(u64),
}

/// Why a step cannot be taken.
#[derive(Debug, PartialEq)]
pub enum Obstacle {
    /// The obstacle may disappear without the operator, so the step is retried.
    Temporary(String),
    Permanent(String),
}

fn refuse<T>(text: String) -> Result<T, Obstacle> {
    Err(Obstacle::Permanent(text))
}

/// Returns the replacement that `request` means, and its next step.
pub fn next(
    request: &Request,
    cluster: &Cluster,
    journal: &[Replacement],
) -> Result<(Replacement, Step), Obstacle> {
    let given = &request.member;
    let given_id = u64::from_str_radix(given, 16).ok();
    let is_existing_id = cluster.members.iter().any(|member| given_id == Some(member.id));
    let is_meant = |id: u64, name: &str| given_id == Some(id) || (!is_existing_id && name == given);

    // The journal comes first, because the name may belong to the new member by now.
    let recorded = journal.iter().rfind(|record| is_meant(record.old_id, &record.old_name));
    if let Some(record) =
        recorded.filter(|record| cluster.members.iter().all(|member| member.id != record.old_id))
    {
        match cluster.members.iter().find(|member| record.overlaps(member)) {
            Some(new) => return Ok((record.clone(), step_after_add(request, cluster, record, new)?)),
            // That replacement is complete and its member is gone again, so the request is for a new one.
            None if record.is_done => {}
            None => {
                let replacement = request.apply_to(record.clone());
                cluster.check_add(&replacement)?;
                return Ok((replacement, Step::Add));
            }
        }
    }

    let meant: Vec<_> = cluster.members.iter().filter(|member| is_meant(member.id, &member.name)).collect();
    let old = match meant[..] {
        [old] => old,
        [] => {
            return refuse(format!(
                "no member has the name or ID {given}; see `etcdctl member list`. If its replacement began \
             with another --state-dir or machine, continue there, or use `member add --learner` and \
             `member promote`"
            ));
        }
        _ => return refuse(format!("several members match {given}; give an ID from `etcdctl member list`")),
    };

    let replacement = request.apply_to(Replacement {
        old_id: old.id,
        old_name: old.name.clone(),
        name: old.name.clone(),
        peer_urls: old.peer_ur_ls.clone(),
        is_done: false,
    });
    cluster.check_remove(old)?;
    cluster.check_add(&replacement)?;
    Ok((replacement, Step::Remove))
}

fn step_after_add(
    request: &Request,
    cluster: &Cluster,
    record: &Replacement,
    new: &Member,
) -> Result<Step, Obstacle> {
    let given = &request.member;
    let id = new.id;
    let has_same_settings = request.apply_to(record.clone()) == *record;

    if new.is_learner {
        if record.is_done {
            return refuse(format!(
                "{given} was replaced earlier, and learner {id:x} was added since; use `etcdctl member promote {id:x}`"
            ));
        }
        if !has_same_settings {
            return refuse(format!(
                "learner {id:x} already replaces {given} with other settings; omit --name and --peer-urls, or \
                 first run `etcdctl member remove {id:x}`"
            ));
        }
        return Ok(Step::Promote(id));
    }

    if has_same_settings && cluster.statuses.contains_key(&id) {
        return Ok(Step::Done(id));
    }
    let state = if has_same_settings { "does not respond" } else { "has other settings" };
    refuse(format!(
        "{given} is already replaced by member {id:x}, which {state}; to replace that too, run \
         `etcdctl member replace {id:x}`"
    ))
}

impl Request {
    fn apply_to(&self, defaults: Replacement) -> Replacement {
        Replacement {
            name: self.name.clone().unwrap_or(defaults.name),
            peer_urls: self.peer_urls.clone().unwrap_or(defaults.peer_urls),
            ..defaults
        }
    }
}

impl Replacement {
    /// Returns whether `member` has the name or a peer URL of the new member.
    fn overlaps(&self, member: &Member) -> bool {
        checks::overlap((&self.name, &self.peer_urls), (&member.name, &member.peer_ur_ls))
    }
}

impl Cluster {
    fn reports(&self, id: u64, error: &str) -> bool {
        self.statuses.get(&id).is_some_and(|status| status.errors.iter().any(|text| text == error))
    }

    /// Fails during a dispute: the old member may have the independent copy that settles it, and the new member gets no
    /// copy of disputed data.
    pub fn check_undisputed(&self, step: &Step) -> Result<(), Obstacle> {
        let disputed = self.members.iter().filter(|member| self.reports(member.id, DISPUTED));
        let names: Vec<_> = disputed.map(|member| member.name.as_str()).collect();
        let text =
            format!("the data of {} is disputed. {}", names.join(", "), SETTLE_DISPUTE.trim_end_matches('.'));
        match step {
            _ if names.is_empty() => Ok(()),
            Step::Done(_) => Ok(()),
            // The members need a moment to notice that a dispute was settled.
            Step::Remove => Err(Obstacle::Temporary(text)),
            Step::Add | Step::Promote(_) => refuse(format!("{text}. Then run the command again")),
        }
    }

    fn check_remove(&self, old: &Member) -> Result<(), Obstacle> {
        let id = old.id;
        if old.is_learner {
            return refuse(format!(
                "member {id:x} is a learner; use `etcdctl member promote` or `member remove`"
            ));
        }
        if self.statuses.contains_key(&id) {
            return refuse(format!("member {id:x} is running; to replace it, stop it first"));
        }
        if self.connected.contains(&id) {
            // The leader notices a stop a little later.
            return Err(Obstacle::Temporary(format!(
                "member {id:x} is connected to the leader; to replace it, stop it first"
            )));
        }

        let voters =
            Vec::from_iter(self.members.iter().filter(|member| !member.is_learner).map(|member| Voter {
                id: member.id,
                is_healthy: self.statuses.get(&member.id).is_some_and(|status| status.leader != 0),
                is_damaged: self.reports(member.id, DAMAGED),
            }));
        let failed = voters.iter().filter(|voter| !voter.is_healthy && voter.id != id);
        let failed = Vec::from_iter(failed.map(|voter| format!("{:x}", voter.id)));

        let needs_all =
            ["3.4.", "3.5.", "3.6."].iter().any(|version| self.leader.version.starts_with(version));
        let risk = match checks::removal(&voters, id) {
            Err(Risk::LastGoodCopy) => {
                return refuse(format!(
                    "all other voters that respond are damaged, so member {id:x} may have the only good data; start it \
                     and repair the others, or restore a backup"
                ));
            }
            Err(Risk::Quorum) => "the quorum would be at risk",
            Ok(()) if needs_all && !failed.is_empty() => "etcd before 3.7 may refuse the new member",
            Ok(()) => return Ok(()),
        };

        Err(Obstacle::Temporary(format!(
            "{risk}: only {} of {} voting members respond and have a leader; first restore or remove \
             the other failed members [{}]",
            voters.len() - failed.len() - 1,
            voters.len(),
            failed.join(", ")
        )))
    }

    fn check_add(&self, replacement: &Replacement) -> Result<(), Obstacle> {
        if replacement.name.is_empty() || replacement.name.contains([',', '=']) {
            return refuse("the new member needs a name without `,` and `=`; set --name".to_owned());
        }
        let others = || self.members.iter().filter(|member| member.id != replacement.old_id);
        if let Some(Member { id, .. }) = others().find(|member| replacement.overlaps(member)) {
            return refuse(format!(
                "member {id:x} has the same name or peer URL; change --name or --peer-urls"
            ));
        }
        if others().filter(|member| member.is_learner).count() >= self.learners_max {
            return refuse(format!(
                "the cluster has reached its limit of learners ({}); promote or remove one, or raise \
                 --max-learners on all members",
                self.learners_max
            ));
        }
        Ok(())
    }

    pub fn has_started(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id && !member.name.is_empty())
    }

    /// Fails with the progress of a learner until it can be promoted.
    pub fn check_caught_up(&self, id: u64) -> Result<(), Obstacle> {
        let committed = self.leader.raft_index;
        Err(Obstacle::Temporary(match self.statuses.get(&id).map(|status| status.raft_applied_index) {
            Some(applied) if checks::has_caught_up(applied, committed) => return Ok(()),
            Some(applied) => format!("the learner has applied {applied} of {committed} entries"),
            None if self.has_started(id) => format!(
                "the learner has started, but reports no status yet. If it has caught up according to its \
                 log, run `etcdctl member promote {id:x}`"
            ),
            None => "the learner has not started yet".to_owned(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a cluster of the voters 1 to `count`, of which the first `running` respond.
    fn cluster(count: u64, running: u64) -> Cluster {
        let member = |id| Member {
            id,
            name: format!("m{id}"),
            peer_ur_ls: vec![format!("u{id}")],
            ..Member::default()
        };
        let status = |id| (id, StatusResponse { leader: 1, ..StatusResponse::default() });
        Cluster {
            members: (1..=count).map(member).collect(),
            statuses: (1..=running).map(status).collect(),
            learners_max: 1,
            ..Cluster::default()
        }
    }

    fn request(member: &str) -> Request {
        Request { member: member.to_owned(), ..Request::default() }
    }

    #[track_caller]
    fn assert_fails<T: std::fmt::Debug>(result: Result<T, Obstacle>, part: &str) {
        let (Obstacle::Temporary(text) | Obstacle::Permanent(text)) = result.unwrap_err();
        assert!(text.contains(part), "{text}");
    }

    #[test]
    fn existing_id_wins_over_a_name() {
        let mut cluster = cluster(3, 2);
        cluster.members[0].name = "3".to_owned();
        assert_eq!(next(&request("3"), &cluster, &[]).unwrap().0.old_id, 3);
    }

    #[test]
    fn member_that_only_the_leader_reaches_is_not_removed() {
        let cluster = Cluster { connected: vec![2, 3], ..cluster(3, 2) };
        assert_fails(next(&request("m3"), &cluster, &[]), "is connected to the leader");
    }

    #[test]
    fn member_that_may_have_the_only_good_data_is_not_removed() {
        let mut cluster = cluster(3, 2);
        cluster.statuses.values_mut().for_each(|status| status.errors = vec![DAMAGED.into()]);
        assert_fails(next(&request("m3"), &cluster, &[]), "may have the only good data");
        cluster.statuses.values_mut().for_each(|status| status.errors = vec![DISPUTED.into()]);
        assert_fails(cluster.check_undisputed(&Step::Remove), "the data of m1, m2 is disputed");
    }

    #[test]
    fn same_request_continues_after_every_step_and_spares_the_new_member() {
        for given in ["m3", "3"] {
            let mut cluster = cluster(3, 2);
            let journal = [next(&request(given), &cluster, &[]).unwrap().0];
            let step = |cluster: &Cluster| next(&request(given), cluster, &journal).map(|(_, step)| step);
            assert_eq!(step(&cluster), Ok(Step::Remove));
            let old = cluster.members.remove(2);
            assert_eq!(step(&cluster), Ok(Step::Add));
            cluster.members.push(Member { id: 9, name: String::new(), is_learner: true, ..old.clone() });
            assert_eq!(step(&cluster), Ok(Step::Promote(9)));
            let moved = Request { peer_urls: Some(vec!["u7".into()]), ..request(given) };
            assert_fails(next(&moved, &cluster, &journal), "other settings");
            cluster.members[2] = Member { id: 9, ..old };
            assert_fails(step(&cluster), "member replace 9");
            assert_eq!(next(&request("9"), &cluster, &journal).unwrap().1, Step::Remove);
            cluster.statuses.insert(9, StatusResponse::default());
            assert_eq!(step(&cluster), Ok(Step::Done(9)));
            assert!(next(&request(given), &cluster, &[]).is_err());
        }
    }

    #[test]
    fn finished_replacement_does_not_add_a_member_again() {
        let (record, _) = next(&request("m3"), &cluster(3, 2), &[]).unwrap();
        let journal = [record.clone(), Replacement { is_done: true, ..record }];
        assert_fails(next(&request("m3"), &cluster(2, 2), &journal), "no member has");
    }

    #[test]
    fn removal_needs_a_majority_and_before_3_7_all_other_voters() {
        for (count, running) in [(2, 1), (3, 1), (4, 2), (5, 2)] {
            assert_fails(next(&request(&count.to_string()), &cluster(count, running), &[]), "quorum");
        }
        let mut cluster = cluster(5, 3);
        assert!(next(&request("m5"), &cluster, &[]).is_ok());
        cluster.leader.version = "3.5.1".into();
        assert_fails(next(&request("m5"), &cluster, &[]), "before 3.7");
    }

    #[test]
    fn member_is_not_removed_if_the_new_one_cannot_be_added() {
        let mut cluster = cluster(4, 2);
        cluster.members[3].is_learner = true;
        assert_fails(next(&request("m3"), &cluster, &[]), "limit of learners");
        cluster.learners_max = 2;
        assert!(next(&request("m3"), &cluster, &[]).is_ok());
        let taken = Request { peer_urls: Some(vec!["u1".into()]), ..request("m3") };
        assert_fails(next(&taken, &cluster, &[]), "member 1 has the same");
        cluster.members[2].name.clear();
        assert_fails(next(&request("3"), &cluster, &[]), "set --name");
    }

    #[test]
    fn learner_must_respond_and_have_applied_most_entries() {
        let mut cluster = cluster(3, 2);
        assert_fails(cluster.check_caught_up(3), "no status");
        assert_eq!(cluster.check_caught_up(2), Ok(()));
        cluster.leader.raft_index = 1001;
        assert_fails(cluster.check_caught_up(2), "0 of 1001");
    }
}
