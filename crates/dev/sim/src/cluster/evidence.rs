//! Tells members that a process is gone, as the failure detector does, whether that is true or not.

use node::{Evidence, Input, TURNS_PER_TICK};
use raft::MemberId;

use super::world::{TICK_MS, World};
use crate::process::ELECTION_TICKS;

/// The next report of member `at` about `peer`.
pub(super) struct Report {
    at: u64,
    peer: u64,
    evidence: Evidence,
    /// Whether the process runs. The member finds that out after its last turn.
    is_false: bool,
    turn: u32,
    due_ms: u64,
}

impl World {
    /// Returns a kind of evidence. It follows the clock, so that the choice does not change the faults of a seed.
    pub fn any_evidence(&self) -> Evidence {
        if (self.now_ms() / TICK_MS).is_multiple_of(2) { Evidence::RefusedPort } else { Evidence::SilentHost }
    }

    /// Gives most other members evidence that `peer` is down, each at another time. The rest act like Go etcd.
    pub fn report_down(&mut self, peer: u64, evidence: Evidence) {
        let is_false = self.members[&peer].process.is_some();
        for &at in self.members.keys().filter(|at| **at != peer) {
            if !self.rng.once_in(5) {
                let due_ms = self.ledger.leases.now_ms + self.rng.below(TICK_MS);
                self.reports.push(Report { at, peer, evidence, is_false, turn: 0, due_ms });
            }
        }
    }

    /// Passes the reports that are due to the nodes.
    pub fn deliver_reports(&mut self) {
        let now_ms = self.now_ms();
        self.reports.retain_mut(|report| {
            let process = self.members.get_mut(&report.at).and_then(|member| member.process.as_mut());
            let Some(process) = process else { return false };
            if report.due_ms > now_ms {
                return true;
            }
            let (peer, leader) = (MemberId(report.peer), process.node().raft().soft_state().leader);
            process.input(Input::PeerDown { peer, evidence: report.evidence, turn: report.turn });
            report.turn += 1;
            report.due_ms = now_ms + TICK_MS / u64::from(TURNS_PER_TICK);
            let goes_on =
                report.turn < ELECTION_TICKS * TURNS_PER_TICK && (leader == peer || leader.is_none());
            if !goes_on && report.is_false {
                process.input(Input::PeerSurvived(report.evidence));
            }
            goes_on
        });
    }
}
