//! Compares two servers round by round.
//!
//! The speed of a shared machine changes from minute to minute, often by more than two builds differ. Both servers of a
//! round run at almost the same time, so the ratios within rounds vary much less than the measured values.
use std::fmt;

use crate::report::{format_number, median};

/// Fewer rounds cannot give a confidence of 95 %.
const ROUNDS_MIN: usize = 6;
/// The 97.5th percentile of the standard normal distribution.
const Z: f64 = 1.96;

/// How many times better one server is than another.
#[derive(Clone, Copy, Debug)]
pub struct Ratio {
    pub estimate: f64,
    /// Bounds of the 95 % confidence interval.
    pub interval: Option<(f64, f64)>,
}

impl Ratio {
    /// Estimates the true ratio from the positive ratios of all rounds. Returns `None` if there are too few.
    ///
    /// This is the Hodges-Lehmann estimate on a logarithmic scale, with the interval of Wilcoxon's signed-rank test. It
    /// does not assume a normal distribution, and a few disturbed rounds hardly change the estimate.
    pub fn from_rounds(ratios: &[f64]) -> Option<Ratio> {
        if ratios.len() < ROUNDS_MIN {
            return None;
        }

        let mut means = Vec::new();
        for (index, first) in ratios.iter().enumerate() {
            means.extend(ratios[index..].iter().map(|second| (first * second).sqrt()));
        }
        means.sort_by(f64::total_cmp);
        let outside = critical_value(ratios.len());
        let interval = Some((means[outside], means[means.len() - 1 - outside]));
        Some(Ratio { estimate: median(means)?, interval })
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}×", format_number(self.estimate))?;
        self.interval
            .map_or(Ok(()), |(low, high)| write!(f, " ({} to {})", format_number(low), format_number(high)))
    }
}

/// Returns the indexes of the servers in the order in which they run in a round. Each round starts with another server,
/// because a server can be slowed down by work that the previous one has left to the kernel.
pub fn order(round: usize, servers: usize) -> impl Iterator<Item = usize> {
    (0..servers).map(move |position| (round + position) % servers)
}

/// Returns the critical value of the signed-rank test, by normal approximation with continuity correction.
fn critical_value(rounds: usize) -> usize {
    let n = rounds as f64;
    let mean = n * (n + 1.0) / 4.0;
    let variance = n * (n + 1.0) * (2.0 * n + 1.0) / 24.0;
    (mean - 0.5 - Z * variance.sqrt()) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn critical_values_do_not_exceed_those_of_the_published_tables() {
        for (rounds, exact) in [(6, 0), (8, 3), (12, 13), (20, 52), (30, 137)] {
            // A smaller value makes the interval wider.
            let value = critical_value(rounds);
            assert!(value == exact || value + 1 == exact, "{value} for {rounds} rounds");
        }
    }

    #[test]
    fn disturbed_round_hardly_changes_the_result() {
        let mut ratios = [0.89, 0.9, 0.91].repeat(4);
        ratios.push(5.0);
        assert_eq!(Ratio::from_rounds(&ratios).unwrap().to_string(), "0.90× (0.89 to 0.91)");
        assert!(Ratio::from_rounds(&ratios[..ROUNDS_MIN - 1]).is_none());
    }

    #[test]
    fn interval_contains_the_true_ratio_in_95_of_100_runs() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut noise = || 1.0 + random.f64().powi(4);
        let hits = (0..2000).filter(|_| {
            let ratios: Vec<f64> = (0..20).map(|_| 0.9 * noise() / noise()).collect();
            let (low, high) = Ratio::from_rounds(&ratios).unwrap().interval.unwrap();
            (low..=high).contains(&0.9)
        });
        assert!((1870..=1940).contains(&hits.count()));
    }
}
