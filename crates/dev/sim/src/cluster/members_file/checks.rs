//! Checks the decisions against the state of the simulation. Uses neither reports nor parsed lists.

use std::collections::{BTreeMap, BTreeSet};

use membership::{Removal, Step};
use raft::ConfState;

use super::{HOLD_MS, HOSTS, host_of};
use crate::cluster::world::World;

/// What a host has on its volume.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Condition {
    Empty,
    /// The files of this member, which does not run.
    Unusable(u64),
    Runs(u64),
}

/// What was true when a host asked the others.
#[derive(Debug, Default)]
pub(super) struct Truth {
    /// The hosts in its file.
    pub listed: BTreeSet<u64>,
    /// The hosts that had the same file and have answered at their own address.
    pub heard: BTreeMap<u64, Condition>,
    /// The members that have answered, and in whose data nobody has found damage.
    pub sound: BTreeSet<u64>,
}

impl Truth {
    fn runs(&self, id: u64) -> bool {
        self.heard.get(&host_of(id)) == Some(&Condition::Runs(id))
    }

    fn is_unusable(&self, id: u64) -> bool {
        self.heard.get(&host_of(id)) == Some(&Condition::Unusable(id))
    }

    fn is_empty(&self, host: u64) -> bool {
        self.heard.get(&host) == Some(&Condition::Empty)
    }
}

/// Checks the steps of one process.
#[derive(Default)]
pub(super) struct StepChecker {
    /// Since when each member has been empty, unusable, or omitted by all who stay.
    dispensable_ms: BTreeMap<(u64, Removal), u64>,
}

impl StepChecker {
    pub fn check(&mut self, step: &Step, truth: &Truth, conf: &ConfState, now_ms: u64) -> Result<(), String> {
        let ids = || conf.voters.iter().chain(&conf.learners).map(|id| id.0);
        let is_listed = |id: &u64| truth.listed.contains(&host_of(*id));
        let all_agree = ids().filter(is_listed).all(|id| truth.heard.contains_key(&host_of(id)));
        let has_sound_quorum =
            conf.voters.iter().filter(|id| truth.sound.contains(&id.0)).count() > conf.voters.len() / 2;
        let reason_to_remove = |id: u64| {
            if !is_listed(&id) {
                all_agree.then_some(Removal::Omitted)
            } else if truth.is_unusable(id) {
                has_sound_quorum.then_some(Removal::Unusable)
            } else {
                truth.is_empty(host_of(id)).then_some(Removal::Empty)
            }
        };
        self.dispensable_ms = ids()
            .filter_map(|id| Some((id, reason_to_remove(id)?)))
            .map(|reason| (reason, self.dispensable_ms.get(&reason).copied().unwrap_or(now_ms)))
            .collect();

        let is_justified = match step {
            Step::Rest | Step::Wait(_) => return Ok(()),
            Step::Add(new) => {
                truth.listed.iter().any(|host| new.name == format!("m{host}") && truth.is_empty(*host))
            }
            Step::Promote(id) | Step::HandOver(id) => is_listed(id) && truth.runs(*id),
            Step::Remove(id, removal) => {
                self.dispensable_ms.get(&(*id, *removal)).is_some_and(|since_ms| now_ms >= since_ms + HOLD_MS)
            }
        };
        let has_majority = conf.voters.iter().filter(|id| truth.runs(id.0)).count() > conf.voters.len() / 2;
        if !is_justified || !has_majority {
            return Err(format!("{step:?} does not follow from {truth:?} with {conf:?}"));
        }
        Ok(())
    }
}

impl World {
    pub(super) fn condition_of(&self, host: u64) -> Condition {
        let own = &self.fleet.hosts[&host];
        match self.process_on(host) {
            Some(_) => Condition::Runs(own.id),
            None if own.has_data => Condition::Unusable(own.id),
            None => Condition::Empty,
        }
    }

    /// Ends the faults of the hosts, and checks that the voters become those of the list. Returns false if lost or
    /// damaged data has cost the quorum.
    pub fn converge_on_list(&mut self) -> Result<bool, String> {
        if !self.fleet.is_used() {
            return Ok(true);
        }
        for host in self.fleet.hosts.values_mut() {
            host.stale_until_ms = 0;
            host.down_until_ms = 0;
            host.stranger = None;
        }

        // Each host may need a removal, an addition and a promotion.
        let when = format!("on the list {:?}", self.fleet.newest().hosts);
        for _ in 0..3 * HOSTS {
            let before = self.ledger.conf_changes();
            if !self.converge(&when, |world| world.follows_list() || world.ledger.conf_changes() > before)? {
                return match self.has_intact_quorum() && !self.is_change_forgotten() {
                    true => Err(format!(
                        "the intact voters are a quorum, but make no progress: {}",
                        self.describe_members()
                    )),
                    false => Ok(false),
                };
            }
            if self.follows_list() {
                return Ok(true);
            }
        }
        Err("the membership keeps changing after the faults".into())
    }

    pub(super) fn follows_list(&self) -> bool {
        let as_voter = |host: &u64| Some((self.process_on(*host)?.id(), false));
        let wanted: Option<BTreeMap<u64, bool>> = self.fleet.newest().hosts.iter().map(as_voter).collect();
        wanted.as_ref() == Some(&self.ledger.latest_model().members)
    }
}
