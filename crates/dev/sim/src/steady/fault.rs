//! The faults that never end. Each leaves a quorum that can work, however slowly.

use raft::Message;

use super::END_MS;
use super::member::Member;
use crate::rng::Rng;

/// Time between two stalls. The affected disks stall in turn.
const STALL_INTERVAL_MS: u64 = 15_000;

#[derive(Clone, Copy, PartialEq, Default, Debug)]
enum Kind {
    #[default]
    None,
    SyncMs(u64),
    StallMs(u64),
    DelayMs(u64),
    HungDisk,
    /// The link to this other member is cut.
    CutTo(usize),
    Isolated,
    LosesLarge,
}

#[derive(Default, Debug)]
pub(super) struct Fault {
    kind: Kind,
    /// Positions of the affected members.
    members: Vec<usize>,
}

impl Fault {
    pub fn draw(rng: &mut Rng, members: &[Member], leader: usize) -> Fault {
        let next = (leader + 1) % members.len();
        let (one, other) = if rng.once_in(3) { (next, leader) } else { (leader, next) };
        let kind = match rng.below(14) {
            0..4 => Kind::SyncMs(*rng.pick(&[300, 800, 1200, 2500, 3500])),
            4..7 => Kind::StallMs(*rng.pick(&[800, 1400, 2500])),
            7..9 => Kind::DelayMs(*rng.pick(&[50, 150, 300])),
            9 => Kind::HungDisk,
            10 => Kind::CutTo(other),
            11 => Kind::Isolated,
            // A leader of Go etcd never notices this.
            12 if !members[one].is_foreign => Kind::LosesLarge,
            _ => Kind::None,
        };
        let fault = Fault { kind, members: vec![one] };
        if fault.spares_quorum() && !rng.once_in(3) {
            Fault { kind, members: (0..members.len()).collect() }
        } else {
            fault
        }
    }

    /// Returns whether the affected members can still be part of a quorum.
    pub fn spares_quorum(&self) -> bool {
        matches!(self.kind, Kind::None | Kind::SyncMs(_) | Kind::StallMs(_) | Kind::DelayMs(_))
    }

    /// Returns whether Go etcd would keep its leader.
    pub fn is_harmless(&self) -> bool {
        matches!(self.kind, Kind::None | Kind::SyncMs(..1000) | Kind::StallMs(..1000) | Kind::DelayMs(_))
    }

    pub fn is_unnoticeable(&self) -> bool {
        matches!(self.kind, Kind::None | Kind::DelayMs(..=50))
    }

    pub fn loses_large(&self, member: usize) -> bool {
        self.kind == Kind::LosesLarge && self.members.contains(&member)
    }

    pub fn sync_end_ms(&self, member: usize, start_ms: u64) -> u64 {
        let turn = start_ms / STALL_INTERVAL_MS;
        match self.kind {
            _ if !self.members.contains(&member) => start_ms + 1,
            Kind::SyncMs(ms) => start_ms + ms,
            Kind::StallMs(ms) if self.members[turn as usize % self.members.len()] == member => {
                (turn * STALL_INTERVAL_MS + ms).max(start_ms + 1)
            }
            Kind::HungDisk => END_MS,
            _ => start_ms + 1,
        }
    }

    /// Returns `None` if the message is lost.
    pub fn delay_ms(&self, from: usize, to: usize, message: &Message) -> Option<u64> {
        let is_large = || message.entries.iter().any(|entry| entry.data.len() >= node::LARGE_BYTES);
        match self.kind {
            _ if !self.members.contains(&from) && !self.members.contains(&to) => Some(1),
            Kind::DelayMs(ms) => Some(ms),
            Kind::CutTo(other) if [from, to].contains(&other) => None,
            Kind::Isolated => None,
            _ if self.loses_large(from) && is_large() => None,
            _ => Some(1),
        }
    }
}
