//! What happens when in a cell. Members are named by their role at time 0, when the clients are ready.
use std::ops::Range;

use super::grid::{Cell, FAULT_MS, Impairment, Situation, Target};

pub const MEMBERS: usize = 3;
const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const THIRD: usize = 2;

pub const REQUEST_TIMEOUT_MS: u64 = 8000;
/// The writes of the steady load, beside those of the single clients.
pub const LOAD_PER_SECOND: u64 = 20;
/// The leases that one client keeps alive, beside those of the single clients.
pub const LEASES: u64 = 1000;
const FAULT_START_MS: u64 = 2000;
const RECOVERY_MS: u64 = 8000;
/// The least time between two bursts.
const BURST_GAP_MS: u64 = 3000;
const RARE_BURST_PERIOD_MS: u64 = 18_000;
/// After SIGTERM, Go etcd leads and votes for this long while its clients have open streams.
const GO_STOP_MS: u64 = 7000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// The fault begins for one role, or for all.
    Impair(Option<usize>),
    Heal,
    Terminate(usize),
    Kill(usize),
    Start(usize),
}

impl Cell {
    pub fn election_timeout_ms(self) -> u64 {
        match self.situation {
            Situation::Tuned => 3000,
            Situation::TunedDown => 5000,
            _ => 1000,
        }
    }

    /// Returns whether bursts are so far apart that a member looks healthy again before its next one. Each burst may
    /// then move the leadership, which extends all leases.
    fn has_rare_bursts(self) -> bool {
        (self.impairment, self.target, self.situation)
            == (Impairment::Stall, Target::Rotating, Situation::Tuned)
    }

    /// Returns the TTL of the lease that nobody renews. It is longer than the time between bursts.
    pub fn abandoned_ttl_ms(self) -> u64 {
        if self.has_rare_bursts() { 36_000 } else { 8000 }
    }

    pub fn fault_ms(self) -> Range<u64> {
        if self.has_rare_bursts() {
            return FAULT_START_MS..FAULT_START_MS + 5 * RARE_BURST_PERIOD_MS;
        }
        // With slow votes, Go etcd needs up to 20 s for an election. The fault must clearly outlast that.
        let has_slow_election = matches!(self.impairment, Impairment::Sync | Impairment::Delay)
            && matches!(self.situation, Situation::Start | Situation::Stop | Situation::Kill)
            && self.target != Target::Leader
            && self.strength > self.election_timeout_ms();
        FAULT_START_MS..FAULT_START_MS + if has_slow_election { 2 * FAULT_MS } else { FAULT_MS }
    }

    pub fn duration_ms(self) -> u64 {
        self.fault_ms().end + RECOVERY_MS
    }

    /// Returns a role that the fault hits from its beginning.
    pub fn sick_role(self) -> usize {
        if matches!(self.target, Target::Leader | Target::Rotating) { LEADER } else { FOLLOWER }
    }

    /// Returns the role that stops and does not start again.
    pub fn stopped_role(self) -> Option<usize> {
        match self.situation {
            Situation::Down | Situation::TunedDown => Some(THIRD),
            Situation::Stop | Situation::Kill => Some(LEADER),
            _ => None,
        }
    }

    /// Returns the roles that run the reference server in both clusters.
    pub fn reference_roles(self) -> &'static [usize] {
        match self.situation {
            Situation::Mixed => &[THIRD],
            Situation::GoLeads => &[LEADER, THIRD],
            _ => &[],
        }
    }

    /// Returns the size of the large writes, or 0 if there are none.
    pub fn large_bytes(self) -> u64 {
        match self.impairment {
            // The value occupies the link for 1.4 s, within etcd's limit for requests.
            Impairment::Bandwidth => (self.strength / 8 * 1400).min(1_400_000),
            // The value fills several packets, but does not delay other requests.
            Impairment::LargeLoss => 5000,
            _ => 0,
        }
    }

    /// Returns the pairs of roles whose links are affected by [`Action::Impair`].
    pub fn links(self, role: Option<usize>) -> Vec<[usize; 2]> {
        let mut links = vec![[LEADER, FOLLOWER]];
        if self.target != Target::Link {
            links.extend([[LEADER, THIRD], [FOLLOWER, THIRD]]);
        }
        links.retain(|link| role.is_none_or(|role| link.contains(&role)));
        links
    }

    /// Returns whether no quorum can be reached for seconds.
    pub fn has_no_quorum(self) -> bool {
        let parts_members = matches!(self.impairment, Impairment::Cut | Impairment::Vanish);
        let is_severe = self.impairment.steps().0[2..].contains(&self.strength);
        let parts_survivors = |stopped: usize| {
            let links = self.links(Some(self.sick_role()));
            self.target == Target::Rotating || links.iter().any(|link| !link.contains(&stopped))
        };
        parts_members
            && is_severe
            && (self.target == Target::All || self.stopped_role().is_some_and(parts_survivors))
    }

    /// Returns whether a burst takes the last quorum away just when the abandoned lease runs out.
    pub fn has_no_quorum_at_expiry(self) -> bool {
        let expiry_ms = self.abandoned_ttl_ms();
        let window = expiry_ms.saturating_sub(2 * self.election_timeout_ms())..=expiry_ms;
        let has_spare = self.target != Target::All && self.stopped_role().is_none();
        !has_spare
            && self.impairment.has_bursts()
            && self.schedule(false).iter().any(|(at, action)| {
                matches!(action, Action::Impair(_)) && window.contains(at) && at + self.strength > expiry_ms
            })
    }

    /// Returns the actions with their times, in order. A leader of either server leaves at the same time.
    pub fn schedule(self, go_leads: bool) -> Vec<(u64, Action)> {
        let Range { start, end } = self.fault_ms();
        let burst_ms = if self.impairment.has_bursts() { self.strength } else { end - start };
        let period_ms = if self.has_rare_bursts() {
            RARE_BURST_PERIOD_MS
        } else {
            (burst_ms + BURST_GAP_MS).next_multiple_of(1000)
        };

        let mut actions = Vec::new();
        for (burst, at) in (start..end).step_by(period_ms as usize).enumerate() {
            let role = match self.target {
                Target::All => None,
                Target::Rotating => Some(burst % MEMBERS),
                _ => Some(self.sick_role()),
            };
            actions.extend([(at, Action::Impair(role)), (at + burst_ms, Action::Heal)]);
        }

        let during_fault = start + (burst_ms / 2).min(3000);
        match self.situation {
            Situation::Down | Situation::TunedDown => actions.push((0, Action::Kill(THIRD))),
            // A leader that is still stopping when the quiet key changes would spare its watches the compaction.
            Situation::Stop => {
                let step_ms = if burst_ms < FAULT_MS { period_ms } else { 1000 };
                let leaves_at = during_fault + GO_STOP_MS.next_multiple_of(step_ms);
                let signal_at = leaves_at - if go_leads { GO_STOP_MS } else { 0 };
                actions.extend([(signal_at, Action::Terminate(LEADER)), (end, Action::Kill(LEADER))]);
            }
            Situation::Kill => actions.push((during_fault, Action::Kill(LEADER))),
            Situation::Start => {
                for role in
                    (0..MEMBERS).filter(|role| self.target == Target::All || *role == self.sick_role())
                {
                    actions.extend([(start - 1000, Action::Kill(role)), (start, Action::Start(role))]);
                }
            }
            _ => {}
        }

        actions.sort_by_key(|(at, _)| *at);
        actions
    }
}

#[cfg(test)]
mod tests {
    use super::Action::*;
    use super::*;
    use crate::sweep::grid::{cells, find};

    #[test]
    fn each_cell_heals_before_its_recovery() {
        for cell in cells() {
            let (at, action) =
                cell.schedule(false).into_iter().rfind(|(_, action)| *action != Kill(LEADER)).unwrap();
            assert!(action == Heal && at <= cell.fault_ms().end, "{cell}");
        }
    }

    #[test]
    fn a_late_expiry_is_excused_only_if_it_meets_the_loss_of_the_quorum() {
        let names = ["pause-2700ms-rotating-down", "pause-2700ms-rotating-steady", "cut-5000ms-all-steady"];
        assert_eq!(names.map(|name| find(name).unwrap().has_no_quorum_at_expiry()), [true, false, false]);
    }

    #[test]
    fn lost_leases_are_excused_only_without_a_quorum() {
        let excused = Vec::from_iter(cells().into_iter().filter(|cell| cell.has_no_quorum()));
        assert!(excused.iter().all(|cell| matches!(cell.impairment, Impairment::Cut | Impairment::Vanish)));
        let names = [
            "cut-5000ms-all-steady",
            "cut-5000ms-follower-down",
            "cut-5000ms-leader-steady",
            "cut-5000ms-leader-kill",
        ];
        assert_eq!(names.map(|name| find(name).unwrap().has_no_quorum()), [true, true, false, false]);
    }

    #[test]
    fn a_member_starts_under_the_fault() {
        let schedule = find("sync-400ms-follower-start").unwrap().schedule(false);
        assert_eq!(schedule, [(1000, Kill(1)), (2000, Impair(Some(1))), (2000, Start(1)), (26_000, Heal)]);
    }

    #[test]
    fn bursts_rotate_and_the_leader_ends_during_the_first() {
        let schedule = find("cut-5000ms-rotating-kill").unwrap().schedule(false);
        assert_eq!(
            schedule[..4],
            [(2000, Impair(Some(0))), (4500, Kill(0)), (7000, Heal), (10_000, Impair(Some(1)))]
        );
    }

    #[test]
    fn a_fault_of_one_link_spares_the_third_member() {
        let links = |name| find(name).unwrap().links(Some(FOLLOWER));
        assert_eq!(links("loss-10pct-link-steady"), [[0, 1]]);
        assert_eq!(links("loss-10pct-follower-steady"), [[0, 1], [1, 2]]);
    }
}
