//! Compares what a product goes through on the three servers.
use std::fmt;

use serde::{Deserialize, Serialize};

pub const SERVERS: [&str; 3] = ["this build", "last release", "Go etcd"];
/// A cell has at most three runs, and is decided as soon as this many agree.
const MAJORITY: usize = 2;
/// What another election, a retry and a busy machine can add to a gap.
const NOISE_MS: u64 = 3000;

/// What an event does to a product.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// `gap_ms` is the longest time between two successes.
    Survived {
        gap_ms: u64,
    },
    Exited,
    /// The product runs, but does not serve again.
    Stuck,
}

/// The outcomes of one run, in the order of [`SERVERS`].
pub type Run = [Outcome; 3];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Passed,
    WorseThan(&'static str),
    /// The cell needs another run, and fails without it.
    Undecided,
}

impl Outcome {
    /// Takes the ascending times of successes. The last must follow the event.
    pub fn survived(successes_ms: &[u64], start_ms: u64) -> Outcome {
        let pairs = successes_ms.windows(2).filter(|pair| pair[1] >= start_ms);
        let gap_ms = pairs.map(|pair| pair[1] - pair[0].max(start_ms)).max();
        gap_ms.map_or(Outcome::Stuck, |gap_ms| Outcome::Survived { gap_ms })
    }

    fn is_worse_than(self, other: Outcome) -> bool {
        let Outcome::Survived { gap_ms: other_ms } = other else { return false };
        match self {
            // The margin grows, because clients back off during a long outage.
            Outcome::Survived { gap_ms } => gap_ms > other_ms + other_ms / 4 + NOISE_MS,
            Outcome::Exited | Outcome::Stuck => true,
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Survived { gap_ms } => write!(f, "survived, {:.1} s", *gap_ms as f64 / 1000.0),
            Outcome::Exited => f.write_str("exited"),
            Outcome::Stuck => f.write_str("stuck"),
        }
    }
}

pub fn verdict(runs: &[Run]) -> Verdict {
    let worse_runs = |other: usize| runs.iter().filter(|run| run[0].is_worse_than(run[other])).count();
    if let Some(other) = (1..SERVERS.len()).find(|other| worse_runs(*other) >= MAJORITY) {
        return Verdict::WorseThan(SERVERS[other]);
    }
    let has_passed = (1..SERVERS.len()).all(|other| runs.len() - worse_runs(other) >= MAJORITY);
    if has_passed { Verdict::Passed } else { Verdict::Undecided }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Exited, Stuck};
    use super::*;

    fn gap(seconds: u64) -> Outcome {
        Outcome::Survived { gap_ms: seconds * 1000 }
    }

    #[test]
    fn cell_without_a_measurement_does_not_pass() {
        assert_eq!(verdict(&[]), Verdict::Undecided);
    }

    #[test]
    fn majority_of_three_runs_decides() {
        for (worse, better_server) in [
            ([gap(5), gap(1), gap(5)], "last release"),
            ([Stuck, gap(50), Exited], "last release"),
            ([Exited, Exited, gap(50)], "Go etcd"),
        ] {
            let good = [gap(1); 3];
            assert_eq!(verdict(&[good]), Verdict::Undecided);
            assert_eq!(verdict(&[good, worse]), Verdict::Undecided);
            assert_eq!(verdict(&[worse; 2]), Verdict::WorseThan(better_server));
            assert_eq!(verdict(&[good, worse, worse]), Verdict::WorseThan(better_server));
            assert_eq!(verdict(&[good, worse, good]), Verdict::Passed);
        }
    }

    #[test]
    fn cell_that_is_not_clearly_worse_passes() {
        for run in [[gap(4), gap(1), gap(1)], [gap(53), gap(40), Exited], [Exited, Stuck, Exited]] {
            assert_eq!(verdict(&[run; 2]), Verdict::Passed);
        }
    }

    #[test]
    fn losses_against_different_servers_do_not_add_up() {
        assert_eq!(
            verdict(&[[Exited, gap(1), Exited], [Exited, Exited, gap(1)], [Exited; 3]]),
            Verdict::Passed
        );
    }

    #[test]
    fn gaps_count_from_the_start_of_the_event() {
        assert_eq!(Outcome::survived(&[0, 9000, 14_000, 15_000], 10_000), gap(4));
        assert_eq!(Outcome::survived(&[0, 9000], 10_000), Stuck);
    }
}
