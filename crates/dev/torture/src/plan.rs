//! The faults of a round, drawn from a seed.
use std::fmt;
use std::ops::Range;

use fastrand::Rng;

/// A kind of fault; see [`KINDS`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    SlowWal,
    SlowDb,
    Loss,
    HungWal,
    HungDb,
    Reset,
    FullDisk,
    NoOverwrite,
    CutIn,
    Flip,
    CutOut,
    Pause,
    Cut,
    LargeLoss,
    Term,
    PowerCut,
    Kill,
    Replace,
    Vanish,
    Switch,
    Blackout,
}

/// Each kind with its name and its effect, in the order of the enum and of the tour.
pub const KINDS: [(Kind, &str, &str); 21] = [
    (Kind::SlowWal, "slow-wal", "each sync of the WAL takes 50 to 850 ms"),
    (Kind::SlowDb, "slow-db", "each sync of the database or of a snapshot takes 50 to 850 ms"),
    (Kind::Loss, "loss", "5 to 25 % of the packets from and to peers are lost"),
    (Kind::HungWal, "hung-wal", "writes and syncs of the WAL hang, at once or from the next large write"),
    (Kind::HungDb, "hung-db", "writes and syncs of the database and of snapshots hang"),
    (Kind::Reset, "reset", "5 to 25 % of the packets from and to peers reset their connection"),
    (Kind::FullDisk, "full-disk", "the disk has no free space"),
    (Kind::NoOverwrite, "no-overwrite", "overwriting fails too, as on a full copy-on-write file system"),
    (Kind::CutIn, "cut-in", "packets from peers are lost"),
    (Kind::Flip, "flip", "the member restarts with a flipped bit in a record"),
    (Kind::CutOut, "cut-out", "packets to peers are lost"),
    (Kind::Pause, "pause", "SIGSTOP, and later SIGCONT"),
    (Kind::Cut, "cut", "packets from and to peers are lost"),
    (
        Kind::LargeLoss,
        "large-loss",
        "packets of more than 1,400 bytes to peers are lost, or in both directions",
    ),
    (Kind::Term, "term", "SIGTERM, and later a restart"),
    (Kind::PowerCut, "power-cut", "the member loses power: unflushed writes are lost or torn"),
    (Kind::Kill, "kill", "SIGKILL, and later a restart"),
    (Kind::Replace, "replace", "the member loses its data, is removed, and joins with a new id"),
    (Kind::Vanish, "vanish", "like cut, and packets to clients are lost too"),
    (Kind::Switch, "switch", "SIGTERM or SIGKILL, and a restart with another server of a mixed cluster"),
    (Kind::Blackout, "blackout", "all members lose power at once"),
];

impl Kind {
    pub fn name(self) -> &'static str {
        KINDS[self as usize].1
    }

    pub fn is_link(self) -> bool {
        matches!(self, Kind::Loss | Kind::Reset | Kind::CutIn | Kind::CutOut | Kind::Cut | Kind::LargeLoss)
    }

    pub fn needs_peers(self) -> bool {
        self.is_link() || self.destroys_data()
    }

    /// Returns whether the member stays down until the fault ends.
    pub fn prevents_start(self) -> bool {
        matches!(self, Kind::Term | Kind::Kill | Kind::PowerCut | Kind::Blackout)
    }

    fn destroys_data(self) -> bool {
        matches!(self, Kind::Flip | Kind::Replace)
    }
}

/// A fault. In a plan, members count from the leader, and times from the start of the episode.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    pub kind: Kind,
    pub member: usize,
    /// Limits a fault of links to the link with this peer.
    pub peer: Option<usize>,
    /// A random number that selects the delay, the rate, the bit, the signal or the lost writes.
    pub variant: u64,
    /// Overrides the delay in milliseconds, or the rate in percent.
    pub strength: Option<u64>,
    pub during_ms: Range<u64>,
}

impl Fault {
    pub fn delay_ms(&self) -> u64 {
        self.strength.unwrap_or(50 + self.variant % 801)
    }

    pub fn percent(&self) -> u64 {
        self.strength.unwrap_or(5 + self.variant % 21)
    }

    pub fn awaits_large_write(&self) -> bool {
        self.kind == Kind::HungWal && self.variant % 2 == 1
    }

    pub fn spares_incoming(&self) -> bool {
        self.kind == Kind::CutOut || self.kind == Kind::LargeLoss && self.variant.is_multiple_of(2)
    }

    /// Returns whether the member is stopped with SIGTERM.
    pub fn is_graceful(&self) -> bool {
        self.kind == Kind::Term || self.kind == Kind::Switch && self.variant.is_multiple_of(2)
    }

    pub fn affects(&self, member: usize) -> bool {
        self.member == member || self.peer == Some(member) || self.kind == Kind::Blackout
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.kind == Kind::Blackout {
            return f.write_str(self.kind.name());
        }
        write!(f, "{} m{}", self.kind.name(), self.member + 1)?;
        if let Some(peer) = self.peer {
            write!(f, "/m{}", peer + 1)?;
        }
        match self.kind {
            Kind::SlowWal | Kind::SlowDb => write!(f, " {} ms", self.delay_ms()),
            Kind::Loss | Kind::Reset => write!(f, " {} %", self.percent()),
            Kind::LargeLoss if self.spares_incoming() => write!(f, " outgoing"),
            Kind::Switch if !self.is_graceful() => write!(f, " after SIGKILL"),
            _ if self.awaits_large_write() => write!(f, " in a large write"),
            _ => Ok(()),
        }
    }
}

/// Faults that overlap. All members must recover before the next episode starts.
pub type Episode = Vec<Fault>;

/// Length of an episode that tests liveness. It exceeds the grace time, a TTL and two timeouts.
const LONG_MS: u64 = 32_000;

pub fn end_ms(episode: &[Fault]) -> u64 {
    episode.iter().map(|fault| fault.during_ms.end).max().unwrap_or(0)
}

/// Returns episodes that last at least `seconds`. Long ones spare a majority, and short ones spare no member.
pub fn random(rng: &mut Rng, kinds: &[Kind], members: usize, seconds: u64) -> Vec<Episode> {
    let mut episodes = rare_episodes(rng, members);
    episodes.retain(|episode| episode.iter().all(|fault| kinds.contains(&fault.kind)));

    let mut total_ms: u64 = episodes.iter().map(|episode| end_ms(episode)).sum();
    while total_ms < seconds * 1000 {
        let is_long = rng.u8(..5) == 0 && members > 1;
        let first = usize::from(rng.u8(..4) == 0) % members;
        let mut episode = Episode::new();
        for at in 0..rng.usize(1..=if is_long { members - 1 } else { members + 1 }) {
            let kind = kinds[rng.usize(..kinds.len())];
            // With two of three copies lost, only an operator can tell which data is right.
            if kind.destroys_data() && episode.iter().any(|fault| fault.kind.destroys_data()) {
                continue;
            }
            if is_long && kind == Kind::Blackout {
                continue;
            }

            let targets = if is_long { first..first + members / 2 } else { 0..members };
            let member = if at == 0 { first } else { rng.usize(targets) };
            let peer = (kind.is_link() && !is_long && rng.bool())
                .then(|| (member + rng.usize(1..members)) % members);
            let from = rng.u64(..2500);
            let to = if is_long { LONG_MS } else { from + rng.u64(500..7000) };
            episode.push(Fault {
                kind,
                member,
                peer,
                variant: rng.u64(..),
                strength: None,
                during_ms: from..to,
            });
        }

        total_ms += end_ms(&episode);
        if !episode.is_empty() {
            episodes.push(episode);
        }
    }

    rng.shuffle(&mut episodes);
    episodes
}

/// Returns what chance seldom produces: a cut between the leader and one follower, and a kill of a member that has
/// applied more than its WAL holds.
fn rare_episodes(rng: &mut Rng, members: usize) -> Vec<Episode> {
    let follower = rng.usize(1..members.max(2));
    let hung = rng.usize(..2) % members;
    let cut_ms = rng.u64(3000..8000);
    let kill_ms = rng.u64(1000..5000);
    // With an even variant, the WAL hangs at once.
    let mut fault = |kind, member, peer, during_ms| Fault {
        kind,
        member,
        peer,
        variant: rng.u64(..) & !1,
        strength: None,
        during_ms,
    };
    vec![
        vec![fault(Kind::Cut, follower, Some(0), 0..cut_ms)],
        vec![
            fault(Kind::HungWal, hung, None, 0..kill_ms + 1000),
            fault(Kind::Kill, hung, None, kill_ms..kill_ms + 1000),
        ],
    ]
}

/// Returns short episodes that contain each kind once, except `Vanish`: it adds little to `Cut`, and takes longer.
pub fn tour(rng: &mut Rng, kinds: &[Kind], members: usize) -> Vec<Episode> {
    let mut fault = |(at, &kind): (usize, &Kind)| Fault {
        kind,
        member: at / 2,
        peer: None,
        variant: rng.u64(..),
        strength: None,
        during_ms: 0..2500,
    };
    // A blackout would hide the other faults of its episode.
    let (alone, together): (Vec<Kind>, Vec<Kind>) =
        kinds.iter().filter(|kind| **kind != Kind::Vanish).partition(|kind| **kind == Kind::Blackout);
    let episodes = together.chunks(2 * members.min(3)).chain(alone.chunks(1));
    episodes.map(|kinds| kinds.iter().enumerate().map(&mut fault).collect()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_for_one_member_are_short_and_name_no_other() {
        let kinds = Vec::from_iter(KINDS.iter().map(|(kind, ..)| *kind).filter(|kind| !kind.needs_peers()));
        let rng = &mut Rng::with_seed(1);
        for fault in [random(rng, &kinds, 1, 3600), tour(rng, &kinds, 1)].concat().concat() {
            assert!(fault.member == 0 && fault.peer.is_none() && fault.during_ms.end < LONG_MS, "{fault}");
        }
    }

    #[test]
    fn tour_has_each_kind_but_vanish_and_ends_with_only_a_blackout() {
        let kinds = KINDS.map(|(kind, ..)| kind);
        let plan = tour(&mut Rng::with_seed(1), &kinds, 3);
        let expected = kinds.into_iter().filter(|kind| *kind != Kind::Vanish);
        assert!(plan.concat().iter().map(|fault| fault.kind).eq(expected));
        assert!(matches!(plan.last().unwrap()[..], [Fault { kind: Kind::Blackout, .. }]));
    }

    #[test]
    fn plans_repeat_cover_all_kinds_and_can_be_survived() {
        let kinds = KINDS.map(|(kind, ..)| kind);
        for members in [3, 5] {
            let plan = || random(&mut Rng::with_seed(1), &kinds, members, 3600);
            assert_eq!(plan(), plan());
            for (kind, name, _) in KINDS {
                assert_eq!(kind.name(), name);
                assert!(plan().concat().iter().any(|fault| fault.kind == kind), "{name}");
            }
            for episode in plan() {
                let affected = (0..members).filter(|at| episode.iter().any(|fault| fault.affects(*at)));
                assert!(end_ms(&episode) < LONG_MS || affected.count() <= members / 2);
                assert!(episode.iter().filter(|fault| fault.kind.destroys_data()).count() <= 1);
            }
        }
    }
}
