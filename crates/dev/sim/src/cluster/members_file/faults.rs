//! What happens to files, addresses and volumes, in addition to the faults of every run.

use super::{File, HOLD_MS, HOSTS, host_of};
use crate::cluster::member::Departure;
use crate::cluster::world::World;

/// A leader does not replace a member more often within a run.
const LOST_VOLUMES_MAX: u64 = 3;

impl World {
    /// Sometimes changes the list, or disturbs a host.
    pub fn disturb_hosts(&mut self) {
        let host = 1 + self.rng.below(HOSTS);
        let id = self.fleet.hosts[&host].id;
        let until_ms = self.now_ms() + self.rng.below(3 * HOLD_MS);

        match self.rng.below(200) {
            // The checkers know only the cluster of the first list.
            0..=2 if self.ledger.leader_count() > 0 => self.change_list(),
            3..=5 => {
                let mut file = self.rng.pick(&self.fleet.versions).clone();
                if self.rng.once_in(2) {
                    let text = *self.rng.pick(&["", "# nobody\n", "\0\0", "m1=http://127.0.0.1:2381\nm2"]);
                    file = File { text: text.into(), ..File::default() };
                }
                self.trace(id, || format!("has the file {:?} until {until_ms}", file.text));
                self.fleet.host(host).file = file;
                self.fleet.host(host).stale_until_ms = until_ms;
            }
            6..=8 => {
                let other = 1 + self.rng.below(HOSTS);
                self.trace(id, || format!("its address leads to host {other} until {until_ms}"));
                self.fleet.host(host).stranger = Some((other, until_ms));
            }
            9 => {
                self.trace(id, || format!("--- its host is down until {until_ms}"));
                self.fleet.host(host).down_until_ms = until_ms;
                if self.process_on(host).is_some() {
                    self.cut_power(id);
                }
            }
            10..=12
                if self.process_on(host).is_some() && !self.keeps_volume(id) && !self.keeps_good_copy(id) =>
            {
                if self.ledger.latest_model().members.get(&id) == Some(&false) {
                    return self.lose_disk(id);
                }
                self.trace(id, || "--- disk lost".into());
                self.remove_process(id, Departure::DiskLost);
            }
            _ => {}
        }
    }

    /// Lists or omits a few hosts. Each host gets the new file at another time.
    fn change_list(&mut self) {
        let mut hosts = self.fleet.newest().hosts.clone();
        for _ in 0..=self.rng.below(3) {
            let host = 1 + self.rng.below(HOSTS);
            if !hosts.insert(host) && hosts.len() > 1 && !self.keeps_good_copy(host) {
                hosts.remove(&host);
            }
        }
        self.trace(0, || format!("the list is {hosts:?}"));
        self.fleet.versions.push(File::new(hosts));
        for host in 1..=HOSTS {
            let delay_ms = if self.rng.once_in(8) { 3 * HOLD_MS } else { HOLD_MS / 4 };
            self.fleet.host(host).stale_until_ms = self.now_ms() + self.rng.below(delay_ms);
        }
    }

    /// Returns whether a member must not lose its volume now. Until the others know that a voter has run, they cannot
    /// tell its return from a first start, and it could vote twice.
    pub fn keeps_volume(&self, id: u64) -> bool {
        if !self.fleet.is_used() {
            return false;
        }
        if self.damage.is_some() && !self.has_intact_quorum_without(id) {
            return true;
        }
        let is_voter = self.ledger.latest_model().members.get(&id) == Some(&false);
        let is_known = self.remaining_members().iter().all(|other| self.knows_start_of(host_of(*other), id));
        self.summary.lost_volumes >= LOST_VOLUMES_MAX || !self.may_be_replaced(id) || (is_voter && !is_known)
    }

    pub(super) fn may_be_replaced(&self, id: u64) -> bool {
        self.fleet.hosts[&host_of(id)].losses < LOST_VOLUMES_MAX
    }

    /// Sometimes cuts the power of a host during the step that it has just begun.
    pub(super) fn interrupt_step(&mut self, host: u64) {
        let host = &self.fleet.hosts[&host];
        if self.faults_enabled && host.has_data && self.rng.once_in(6) {
            self.crash_soon(host.id);
        }
    }

    /// Returns the host that a question for `asked` reaches, unless the question or the answer is lost.
    pub(super) fn reach(&mut self, asker: u64, asked: u64) -> Option<u64> {
        if asker == asked {
            return Some(asked);
        }
        let now_ms = self.now_ms();
        let stranger = self.fleet.hosts[&asked].stranger.filter(|(_, until_ms)| now_ms < *until_ms);
        let reached = stranger.map_or(asked, |(other, _)| other);

        let [from, to] = [asker, reached].map(|host| &self.fleet.hosts[&host]);
        let is_cut = self.network.is_cut(from.id, to.id) || self.network.is_cut(to.id, from.id);
        let listens = match self.members.get(&to.id).filter(|_| to.has_data) {
            Some(_) if to.task.waiting.has_unusable_files() => to.down_until_ms <= now_ms,
            Some(member) => member.process.is_some() && member.paused_until_ms <= now_ms,
            None => to.down_until_ms <= now_ms,
        };
        (listens && !is_cut && !self.network.loses(&mut self.rng)).then_some(reached)
    }
}
