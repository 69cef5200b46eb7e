//! The cells of the sweep: their names, and the sample that a seed selects.
use std::fmt;

use fastrand::Rng;

/// Defines a dimension of the grid, with the names that its values have in the names of cells.
macro_rules! dimension {
    ($type:ident { $($(#[$doc:meta])* $value:ident = $name:literal,)* }) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum $type {
            $($(#[$doc])* $value,)*
        }

        impl $type {
            pub const ALL: &[$type] = &[$($type::$value,)*];

            pub fn name(self) -> &'static str {
                [$($name,)*][self as usize]
            }
        }
    };
}

dimension!(Impairment {
    Sync = "sync",
    Stall = "stall",
    Delay = "delay",
    Bandwidth = "bandwidth",
    Loss = "loss",
    Cut = "cut",
    Pause = "pause",
    /// Large packets to the peers are lost, as with a wrong MTU.
    LargeLoss = "large-loss",
    /// Neither peers nor clients reach the host.
    Vanish = "vanish",
});

dimension!(Target {
    Follower = "follower",
    Leader = "leader",
    All = "all",
    /// The link between the leader and the follower.
    Link = "link",
    /// Each burst hits the next member.
    Rotating = "rotating",
});

dimension!(Situation {
    Steady = "steady",
    /// Clients only watch and renew leases until the fault ends.
    Idle = "idle",
    /// The third member has stopped before the fault.
    Down = "down",
    /// The affected members start under the fault.
    Start = "start",
    /// The leader gets SIGTERM during the fault.
    Stop = "stop",
    /// The leader gets SIGKILL during the fault.
    Kill = "kill",
    /// A learner is added during the fault.
    Learner = "learner",
    /// The election timeout is longer.
    Tuned = "tuned",
    TunedDown = "tuned-down",
    /// The third member runs the reference server.
    Mixed = "mixed",
    /// The leader and the third member run the reference server.
    GoLeads = "go-leads",
});

pub const STEPS: usize = 5;
/// The usual time with faults.
pub const FAULT_MS: u64 = 24_000;

impl Impairment {
    /// Returns the strengths from harmless to total, and their unit.
    pub fn steps(self) -> ([u64; STEPS], &'static str) {
        match self {
            Self::Sync => ([20, 100, 400, 1200, 4000], "ms"),
            Self::Delay => ([20, 200, 600, 1500, 4000], "ms"),
            Self::Bandwidth => ([50_000, 8000, 1000, 128, 16], "kbit"),
            Self::Loss => ([1, 10, 25, 50, 90], "pct"),
            Self::Stall | Self::Cut | Self::Pause | Self::LargeLoss | Self::Vanish => {
                ([300, 800, 2700, 5000, FAULT_MS], "ms")
            }
        }
    }

    /// Returns whether the strength is the length of repeated bursts.
    pub fn has_bursts(self) -> bool {
        matches!(self, Self::Stall | Self::Cut | Self::Pause | Self::LargeLoss | Self::Vanish)
    }

    pub fn targets(self) -> impl Iterator<Item = Target> {
        Target::ALL.iter().copied().filter(move |target| match target {
            _ if matches!(self, Self::LargeLoss | Self::Vanish) => *target == Target::Leader,
            Target::Link => matches!(self, Self::Delay | Self::Bandwidth | Self::Loss | Self::Cut),
            Target::Rotating => self.has_bursts(),
            _ => true,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Cell {
    pub impairment: Impairment,
    pub target: Target,
    pub strength: u64,
    pub situation: Situation,
}

impl Cell {
    /// Returns whether only safety and recovery count.
    pub fn is_extreme(self) -> bool {
        matches!((self.impairment, self.strength), (Impairment::Loss, 21..) | (Impairment::Delay, 2001..))
    }

    /// Returns whether the members cannot shorten TCP's retransmissions. This holds for half of the cells.
    pub fn has_old_kernel(self) -> bool {
        self.seed(0).is_multiple_of(2)
    }

    /// Returns the seed from which this cell draws its cluster in a sweep with `seed`.
    pub fn seed(self, seed: u64) -> u64 {
        self.to_string().bytes().fold(seed, |seed, byte| Rng::with_seed(seed ^ u64::from(byte)).u64(..))
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Cell { impairment, target, strength, situation } = self;
        let unit = impairment.steps().1;
        write!(f, "{}-{strength}{unit}-{}-{}", impairment.name(), target.name(), situation.name())
    }
}

/// Returns the whole grid. Cells that differ only in their situation are adjacent.
pub fn cells() -> Vec<Cell> {
    let mut cells = Vec::new();
    for &impairment in Impairment::ALL {
        for target in impairment.targets() {
            // A single burst cannot rotate.
            let is_distinct = |strength: &u64| target != Target::Rotating || *strength != FAULT_MS;
            for strength in impairment.steps().0.into_iter().filter(is_distinct) {
                cells.extend(Situation::ALL.iter().map(|&situation| Cell {
                    impairment,
                    target,
                    strength,
                    situation,
                }));
            }
        }
    }
    cells
}

pub fn find(name: &str) -> Option<Cell> {
    cells().into_iter().find(|cell| cell.to_string() == name)
}

/// Returns up to `count` different cells. Each fault, strength and target occurs once before any occurs twice.
pub fn sample(seed: u64, count: usize) -> Vec<Cell> {
    let mut rng = Rng::with_seed(seed);
    let mut cells = cells();
    let mut groups = Vec::from_iter(cells.chunks_mut(Situation::ALL.len()));
    groups.iter_mut().for_each(|group| rng.shuffle(group));
    rng.shuffle(&mut groups);
    (0..Situation::ALL.len()).flat_map(|at| groups.iter().map(move |group| group[at])).take(count).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_large_sample_has_each_cell_once_under_its_own_name() {
        let all = sample(1, usize::MAX);
        assert_eq!(all.len(), 1617);
        assert_eq!(BTreeSet::from_iter(all.iter().map(Cell::to_string)).len(), all.len());
        assert_eq!(find(&all[0].to_string()), Some(all[0]));
    }

    #[test]
    fn the_seed_fixes_a_sample_that_covers_all_faults() {
        let faults = |cells: Vec<Cell>| {
            BTreeSet::from_iter(cells.iter().map(|c| (c.impairment, c.target, c.strength)))
        };
        assert_eq!(faults(sample(7, 147)), faults(cells()));
        assert_eq!(sample(7, 200)[..20], sample(7, 20));
        assert_ne!(sample(7, 20), sample(8, 20));
    }
}
