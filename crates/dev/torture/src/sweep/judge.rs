//! Compares the figures of two servers, and decides when a cell runs again.
//!
//! Repetitions and margins are the same for both servers. The margins are calibrated with Go etcd on both sides.
//! Do not change them to make a cell pass.
//!
//! The margins allow for about one more election. With Go etcd on both sides, a figure can exceed its margin in two
//! runs by chance, so four are required. Check a doubtful cell with `--cell NAME --runs 8`.
use cluster::Lived;

use super::grid::{Cell, Situation};
use super::measure::{Figures, Key, Measure};
use super::schedule::LEASES;

/// A cell is given up after this many runs that measured nothing.
const ERRORS_MAX: usize = 2;
/// The delay that retransmissions, reconnections and a busy machine can add.
const NOISE_MS: u64 = 2000;

/// One run of a cell on both servers.
pub struct Run {
    pub tested: Figures,
    pub reference: Figures,
}

/// One of the two servers.
#[derive(Clone, Copy)]
pub enum Side {
    Tested,
    Reference,
}

/// A figure *differs* if one server exceeds the other by more than its margin in each run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Better,
    Equal,
    /// A figure exceeded its margin in the first run, but none did in all runs.
    Unconfirmed,
    /// Some figures differ for the better, and others for the worse.
    Both,
    /// Only leases were always worse, and there was no quorum. This counts as worse, but does not
    /// fail the sweep.
    Price,
    Fault,
    NotRun,
}

/// The runs of a cell so far.
pub struct Outcome {
    pub cell: Cell,
    pub lived: Lived,
    pub runs: Vec<Run>,
    pub errors: Vec<String>,
}

impl Outcome {
    pub fn new(cell: Cell, lived: Lived) -> Outcome {
        Outcome { cell, lived, runs: Vec::new(), errors: Vec::new() }
    }

    /// Returns `None` if the cell must run again. It runs until no figure differs, or `runs_max` times.
    pub fn verdict(&self, runs_max: usize) -> Option<Verdict> {
        let [worse, better] = [Side::Tested, Side::Reference].map(|side| self.lasting_losses(side));
        let differs = !worse.is_empty() || !better.is_empty();
        if self.runs.is_empty() || differs && self.runs.len() < runs_max {
            return (self.errors.len() >= ERRORS_MAX).then_some(Verdict::NotRun);
        }
        Some(match (worse.is_empty(), better.is_empty()) {
            (true, true) if self.runs.len() == 1 => Verdict::Equal,
            (true, true) => Verdict::Unconfirmed,
            (true, false) => Verdict::Better,
            (false, false) => Verdict::Both,
            (false, true) if worse.iter().all(|key| self.is_price(key)) => Verdict::Price,
            (false, true) => Verdict::Fault,
        })
    }

    /// Returns whether the tested server has a lasting loss that confirmed renewals do not explain.
    pub fn fails(&self, verdict: Verdict) -> bool {
        // A stuck member or a lease that ends early is not chance even once, and the other server is no excuse.
        let mut figures =
            self.runs.iter().flat_map(|run| run.tested.values.keys().map(|key| (key, run.tested.get(key))));
        let is_unsafe = figures.any(|(key, value)| is_safety_or_recovery(key) && value > 0);
        is_unsafe
            || verdict != Verdict::NotRun
                && self.lasting_losses(Side::Tested).iter().any(|key| !self.is_price(key))
    }

    /// Returns whether confirmed renewals explain that a figure is worse.
    fn is_price(&self, key: &Key) -> bool {
        if key.measure != Measure::Lifetime {
            return self.cell.has_no_quorum() && key.subject.contains("renewed-lease");
        }
        let elections = |figures: &Figures| {
            figures.values.keys().find(|key| key.measure == Measure::Elections).map(|key| figures.get(key))
        };
        self.cell.has_no_quorum_at_expiry()
            && self.runs.iter().all(|run| elections(&run.tested) <= elections(&run.reference))
    }

    /// Returns the figures in which `side` was clearly worse in each run.
    pub fn lasting_losses(&self, side: Side) -> Vec<&Key> {
        let lasting = self.losses(side).into_iter().filter(|(_, count)| *count == self.runs.len());
        lasting.map(|(key, _)| key).collect()
    }

    /// Returns each figure in which `side` was clearly worse, with the number of runs in which it was.
    pub fn losses(&self, side: Side) -> Vec<(&Key, usize)> {
        let mut keys = Vec::from_iter(self.runs.iter().flat_map(|run| match side {
            Side::Tested => self.excesses(&run.tested, &run.reference),
            Side::Reference => self.excesses(&run.reference, &run.tested),
        }));
        keys.sort();
        keys.chunk_by(|a, b| a == b).map(|same| (same[0], same.len())).collect()
    }

    /// Returns the figures that clearly exceed those of `base`.
    fn excesses<'a>(&self, figures: &'a Figures, base: &Figures) -> Vec<&'a Key> {
        let limit = |key: &Key| base.get(key) + margin(key, base, self.cell);
        let counts = |key: &Key| !self.cell.is_extreme() || is_safety_or_recovery(key);
        figures.values.keys().filter(|key| counts(key) && figures.get(key) > limit(key)).collect()
    }
}

fn is_safety_or_recovery(key: &Key) -> bool {
    let must_last = ["exit", "abandoned-lease"].iter().any(|kind| key.subject.ends_with(kind));
    key.measure == Measure::Unhealed || key.measure == Measure::Ended && must_last
}

/// Returns by how much chance can raise a figure above its value in `figures`.
fn margin(key: &Key, figures: &Figures, cell: Cell) -> u64 {
    // Raft's random timeout is at most twice the election timeout. It excuses nothing if no election was needed.
    let election_ms = 2 * cell.election_timeout_ms();
    let has_election = figures.values.keys().any(|key| key.measure == Measure::Elections);
    let base = figures.get(key);
    let noise_ms = if has_election { election_ms } else { NOISE_MS };
    match key.measure {
        // A client sends one request per second.
        Measure::Failed => 1 + noise_ms / 1000 + base / 4,
        Measure::FailedLarge => 1,
        Measure::Unhealed => 0,
        // Another leader can add one round trip between distant members.
        Measure::Slowdown => 50 + base / 2,
        Measure::MeanWait => 250 + noise_ms / 4 + base / 2,
        // Go etcd gets its signal earlier, while the balancer still takes members without a quorum for ready.
        Measure::Silence if cell.situation == Situation::Stop && key.subject.starts_with("balanced") => {
            cell.duration_ms()
        }
        Measure::Outage | Measure::Silence => 2000 + noise_ms + base / 4,
        // A quiet watch that has not come back by the end is no better than one that has ended.
        Measure::Ended => {
            let outage_ms = figures.get(&Key { measure: Measure::Outage, ..key.clone() });
            u64::from(
                key.subject.ends_with("quiet-watch") && outage_ms >= cell.duration_ms() - cell.fault_ms().end,
            )
        }
        // The leases of one stream, a tenth of all, end together.
        Measure::Lost => LEASES / 10 + base / 2,
        // One more change of the leader restarts the TTL, and the clients poll once per second.
        Measure::Lifetime => cell.abandoned_ttl_ms() + 2000 + election_ms,
        Measure::Elections => 2 + base / 2,
    }
}

#[cfg(test)]
mod tests {
    use super::Measure::*;
    use super::*;
    use crate::sweep::grid;

    /// Each run lists measures with the values of the tested server and of the reference.
    fn verdict(runs: &[&[(Measure, u64, u64)]], errors: usize) -> Option<Verdict> {
        let mut outcome = Outcome::new(grid::cells()[0], Lived::default());
        outcome.errors.resize(errors, String::new());
        for figures in runs {
            let mut run = Run { tested: Figures::default(), reference: Figures::default() };
            for &(measure, tested, reference) in *figures {
                let key = Key { subject: String::new(), measure };
                run.tested.values.insert(key.clone(), tested);
                run.reference.values.insert(key, reference);
            }
            outcome.runs.push(run);
        }
        outcome.verdict(2)
    }

    #[test]
    fn the_cost_of_one_election_is_within_the_margins() {
        let run = [
            (Failed, 2, 0),
            (MeanWait, 550, 5),
            (Outage, 4000, 1000),
            (Lifetime, 19_000, 9000),
            (Elections, 1, 0),
        ];
        assert_eq!(verdict(&[&run], 0), Some(Verdict::Equal));
    }

    #[test]
    fn a_long_election_timeout_excuses_an_outage_only_if_the_reference_elects_too() {
        let (cell, mut reference) = (grid::find("stall-2700ms-leader-tuned").unwrap(), Figures::default());
        let key = |measure| Key { subject: String::new(), measure };
        assert_eq!(margin(&key(Outage), &reference, cell), 4000);
        reference.values.insert(key(Elections), 1);
        assert_eq!(margin(&key(Outage), &reference, cell), 8000);
    }

    #[test]
    fn a_gain_does_not_offset_a_loss() {
        let run = [(Failed, 0, 20), (Ended, 1, 0)];
        assert_eq!(verdict(&[&run, &run], 0), Some(Verdict::Both));
    }

    #[test]
    fn swapping_the_servers_swaps_better_and_worse() {
        let figures = [(0, 0), (3, 0), (4, 0), (0, 4), (30, 20), (20, 30)];
        let mirror = |verdict| match verdict {
            Verdict::Better => Verdict::Fault,
            Verdict::Fault => Verdict::Better,
            other => other,
        };
        for (a, b) in figures {
            assert_eq!(verdict(&[&[(Failed, a, b)]], 0).map(mirror), verdict(&[&[(Failed, b, a)]], 0));
            for (c, d) in figures {
                let straight = verdict(&[&[(Failed, a, b)], &[(Failed, c, d)]], 0);
                assert_eq!(straight.map(mirror), verdict(&[&[(Failed, b, a)], &[(Failed, d, c)]], 0));
            }
        }
        assert_eq!(verdict(&[&[(Failed, 0, 20)]], 0), None);
        assert_eq!(verdict(&[&[(Failed, 0, 20)], &[(Failed, 0, 20)]], 0), Some(Verdict::Better));
    }

    #[test]
    fn a_fault_is_the_same_figure_worse_twice() {
        assert_eq!(verdict(&[&[(Failed, 9, 0)], &[(Failed, 7, 1)]], 0), Some(Verdict::Fault));
        assert_eq!(verdict(&[&[(Failed, 9, 0)], &[(Ended, 1, 0)]], 0), Some(Verdict::Unconfirmed));
    }

    #[test]
    fn a_cell_that_cannot_run_or_be_repeated_does_not_pass() {
        assert_eq!(verdict(&[], 1), None);
        assert_eq!(verdict(&[], 2), Some(Verdict::NotRun));
        assert_eq!(verdict(&[&[(Failed, 9, 0)]], 2), Some(Verdict::NotRun));
    }
}
