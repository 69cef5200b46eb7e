//! Members that would begin a second cluster beside the simulated one. The [`Waiter`] judges what the running members
//! tell them, so none of them ever starts.

use lifecycle::wait::{Action, Files, NewCluster, Situation, Waiter};
use membership::{Answer, HOLD_MS, Listed, Report, Running, State};
use store::Member;

use super::world::World;
use crate::boot::CLUSTER;

impl World {
    /// Checks the starts that an operator could try beside a settled cluster. Each hears only from the `leader`.
    pub(super) fn check_new_beginnings(&self, leader: u64) -> Result<(), String> {
        let process = self.members[&leader].process.as_ref().ok_or("no leader")?;
        let members = Vec::from_iter(process.store().members().list.values().cloned());
        let Some(peer) = members.iter().find(|member| member.id == leader) else { return Ok(()) };
        let peer = Listed { name: peer.name.clone(), peer_urls: peer.peer_urls.clone() };

        let running =
            Running { cluster: CLUSTER, id: leader, leader, members: members.clone(), ..Running::default() };
        let report =
            Report { name: peer.name.clone(), list: None, state: State::Runs(running), bootstrap: None };
        let begins = |own: &Member, files: Files, lists_leader: bool| {
            let mut situation = Situation {
                name: own.name.clone(),
                peer_urls: own.peer_urls.clone(),
                trusts_silence: true,
                files,
                new_cluster: Some(NewCluster { id: CLUSTER, own: own.clone() }),
                others: Vec::from_iter(lists_leader.then(|| peer.clone())),
                callers: vec![peer.clone()],
                ..Situation::default()
            };
            situation.answers.0.insert(peer.peer_urls.clone(), Answer::Report(report.clone()));
            Waiter::new(HOLD_MS).decide(self.now_ms(), &situation) == Action::Begin
        };

        let stranger =
            Member { id: u64::MAX, peer_urls: vec!["http://stranger:2380".into()], ..Member::default() };
        if begins(&stranger, Files::Empty, true) || begins(&stranger, Files::Restored, true) {
            return Err("a member that lists the leader begins a second cluster".into());
        }
        for own in members.iter().filter(|member| member.id != leader && !member.peer_urls.is_empty()) {
            if begins(own, Files::Empty, false) {
                return Err(format!("member {} bootstraps its cluster again", own.id));
            }
            if !begins(own, Files::Restored, true) {
                return Err(format!("member {} cannot be restored while its old cluster runs", own.id));
            }
        }
        Ok(())
    }
}
