//! Compares the figures of two servers, and decides when a cell runs again.
use super::grid::{Cell, Situation};
use super::measure::{Figures, Key, Measure};

/// A cell is given up after this many runs that measured nothing.
const ERRORS_MAX: usize = 2;
/// The delay that retransmissions, reconnections and a busy machine can add.
const NOISE_MS: u64 = 2000;

/// One run of a cell on both servers.
pub struct Run {
    pub tested: Figures,
    pub reference: Figures,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Better,
    Equal,
    /// A figure was worse in the first run, but none in all runs.
    Unconfirmed,
    /// Only leases were always worse, and their leader could hardly reach a quorum.
    Price,
    Fault,
    NotRun,
}

/// The runs of a cell so far.
pub struct Outcome {
    pub cell: Cell,
    pub runs: Vec<Run>,
    pub errors: Vec<String>,
}

impl Outcome {
    pub fn new(cell: Cell) -> Outcome {
        Outcome { cell, runs: Vec::new(), errors: Vec::new() }
    }

    /// Returns `None` if the cell must run again. A fault is a figure that is worse in each of `runs_max` runs.
    pub fn verdict(&self, runs_max: usize) -> Option<Verdict> {
        let mut always_worse = self.worse_figures();
        always_worse.retain(|(_, count)| *count == self.runs.len());
        let is_always_worse = !always_worse.is_empty();
        let is_price = always_worse.iter().all(|(key, _)| self.is_price(key));
        match &self.runs[..] {
            runs if is_always_worse && runs.len() >= runs_max => {
                Some(if is_price { Verdict::Price } else { Verdict::Fault })
            }
            runs if is_always_worse || runs.is_empty() => {
                (self.errors.len() >= ERRORS_MAX).then_some(Verdict::NotRun)
            }
            [run] if self.excesses(&run.reference, &run.tested).is_empty() => Some(Verdict::Equal),
            [_] => Some(Verdict::Better),
            _ => Some(Verdict::Unconfirmed),
        }
    }

    /// Returns whether confirmed renewals explain that a figure is worse.
    fn is_price(&self, key: &Key) -> bool {
        if key.measure != Measure::Lifetime {
            return self.cell.delays_the_quorum() && key.subject.ends_with("renewed-lease");
        }
        let elections = |figures: &Figures| {
            figures.values.keys().find(|key| key.measure == Measure::Elections).map(|key| figures.get(key))
        };
        self.cell.has_no_quorum_at_expiry()
            && self.runs.iter().all(|run| elections(&run.tested) <= elections(&run.reference))
    }

    /// Returns each figure that was clearly worse, with the number of runs in which it was.
    pub fn worse_figures(&self) -> Vec<(&Key, usize)> {
        let mut keys =
            Vec::from_iter(self.runs.iter().flat_map(|run| self.excesses(&run.tested, &run.reference)));
        keys.sort();
        keys.chunk_by(|a, b| a == b).map(|same| (same[0], same.len())).collect()
    }

    /// Returns the figures that clearly exceed those of `base`.
    fn excesses<'a>(&self, figures: &'a Figures, base: &Figures) -> Vec<&'a Key> {
        let limit = |key: &Key| base.get(key) + margin(key, base, self.cell);
        figures.values.keys().filter(|key| figures.get(key) > limit(key)).collect()
    }
}

/// Returns by how much chance can raise a figure above its value in `figures`.
fn margin(key: &Key, figures: &Figures, cell: Cell) -> u64 {
    // Raft's random timeout is at most twice the election timeout. It excuses nothing if no election was needed.
    let election_ms = 2 * cell.election_timeout_ms();
    let has_election = figures.values.keys().any(|key| key.measure == Measure::Elections);
    let (base, noise_ms) = (figures.get(key), if has_election { election_ms } else { NOISE_MS });
    match key.measure {
        // A client sends one request per second.
        Measure::Failed => 1 + noise_ms / 1000 + base / 4,
        Measure::FailedLarge => 1,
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
        let mut outcome = Outcome::new(grid::cells()[0]);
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
        assert_eq!(verdict(&[&[(Failed, 0, 20)]], 0), Some(Verdict::Better));
        assert_eq!(verdict(&[&[(Failed, 0, 20), (Ended, 1, 0)]], 0), None);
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
