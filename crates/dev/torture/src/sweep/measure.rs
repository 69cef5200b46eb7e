//! Reduces the events of a trial to figures. For each figure, less is better.
//!
//! | kind of event | without an error | with an error |
//! |---|---|---|
//! | `write`, `read`, `large-write`, `load-write` | a response after `value` ms | a failure after `value` ms |
//! | `busy-watch`, `quiet-watch`, `leader-watch` | the creation, or a change of the key | the end |
//! | `renewed-lease`, `abandoned-lease` | the grant | the end, `value` ms before the first TTL has passed |
//! | `renewed-leases` | the grant of `value` leases | the end of one |
//! | `term` | a member's term has grown by `value` since time 0 | |
//! | `machine-stall` | the clients did not run for `value` ms | |
//! | `aftermath` | | a check after the fault has failed |
//! | `exit` | | a member has ended by itself |
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use serde::Deserialize;

use super::grid::{Cell, Situation};
use super::schedule::{LOAD_PER_SECOND, REQUEST_TIMEOUT_MS};
use crate::Result;

/// A longer stall of the machine causes elections by itself.
const MACHINE_STALL_MAX_MS: u64 = 1000;
const NO_LEADER: &str = "etcdserver: no leader";

#[derive(Deserialize, Default)]
#[serde(default)]
struct Event {
    client: String,
    kind: String,
    stream: usize,
    at_ms: u64,
    value: u64,
    error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Measure {
    /// The failures of one request per second.
    Failed,
    FailedLarge,
    /// The mean duration of one request per second. A failure counts as a timeout, so that refusing is no gain. An
    /// idle second counts as 0, so that one failure weighs the same in all cells.
    MeanWait,
    /// The longest time without a response or an event.
    Outage,
    /// The longest time with neither an event nor `no leader`, in which the member may have had no leader.
    Silence,
    /// 1 if a watch, a lease or a member ended when it should have lasted.
    Ended,
    /// The number of renewed leases that ended.
    Lost,
    Lifetime,
    Elections,
    /// 1 if something still fails long after the fault.
    Unhealed,
    /// By how much the median write of the last seconds is slower than before the fault.
    Slowdown,
}

/// The name of a figure.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Key {
    /// The client and the kind of its events.
    pub subject: String,
    pub measure: Measure,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let measure = match self.measure {
            Measure::Failed | Measure::FailedLarge => "failed",
            Measure::MeanWait => "mean wait (ms)",
            Measure::Outage => "outage (ms)",
            Measure::Silence => "silence (ms)",
            Measure::Ended => "ended early",
            Measure::Lost => "lost",
            Measure::Unhealed => "unhealed",
            Measure::Slowdown => "slowdown (ms)",
            Measure::Lifetime => "lifetime (ms)",
            Measure::Elections => "elections",
        };
        write!(f, "{}: {measure}", self.subject)
    }
}

#[derive(Default)]
pub struct Figures {
    pub values: BTreeMap<Key, u64>,
    /// The texts of the errors of each subject.
    pub errors: BTreeMap<String, BTreeSet<String>>,
}

impl Figures {
    /// Reads events in JSON Lines. Fails if the trial is no valid measurement.
    pub fn parse(lines: &str, cell: Cell) -> Result<Figures> {
        let mut sources = BTreeMap::<_, Vec<Event>>::new();
        for line in lines.lines() {
            let event: Event = serde_json::from_str(line)?;
            if event.kind == "machine-stall" && event.value > MACHINE_STALL_MAX_MS {
                return Err(format!("the machine stalled for {} ms; lower --jobs", event.value).into());
            }
            sources.entry((event.client.clone(), event.kind.clone(), event.stream)).or_default().push(event);
        }
        if sources.is_empty() {
            return Err("the clients recorded nothing".into());
        }

        let mut figures = Figures::default();
        for ((client, kind, _), events) in &sources {
            // A linearizable read shows that the only endpoint has a leader, and all events.
            let reads =
                sources.get(&(client.clone(), "read".into(), 0)).filter(|_| client.starts_with("one-"));
            let subject = format!("{client} {kind}");
            for (measure, value) in measure(kind, events, reads.map_or(&[], Vec::as_slice), cell) {
                // Of several streams, the worst one counts.
                let worst = figures.values.entry(Key { subject: subject.clone(), measure }).or_default();
                *worst = value.max(*worst);
            }

            let errors = events.iter().filter_map(|event| event.error.clone());
            figures.errors.entry(subject).or_default().extend(errors);
        }
        Ok(figures)
    }

    /// Returns 0 for a figure without events.
    pub fn get(&self, key: &Key) -> u64 {
        self.values.get(key).copied().unwrap_or(0)
    }
}

fn measure(kind: &str, events: &[Event], reads: &[Event], cell: Cell) -> Vec<(Measure, u64)> {
    let end_ms = cell.duration_ms();
    let (successes, failures): (Vec<_>, Vec<_>) = events.iter().partition(|event| event.error.is_none());
    let failed = failures.len() as u64;
    // Without writes, a watch is also silent at a healthy member.
    let busy_from_ms = if cell.situation == Situation::Idle { cell.fault_ms().end } else { 0 };
    let outage_from =
        |start_ms| (Measure::Outage, longest_gap_ms(successes.iter().copied(), start_ms..end_ms));
    // The clients run until their last request ends, which differs between the servers.
    let mut ends = failures.iter().filter(|event| event.at_ms <= end_ms);
    let ended = |has_ended: bool| (Measure::Ended, u64::from(has_ended));
    let signs_of_life = events.iter().chain(reads.iter().filter(|read| read.error.is_none()));

    match kind {
        "write" | "read" | "load-write" => {
            let rate = if kind == "load-write" { LOAD_PER_SECOND } else { 1 };
            let total_ms =
                successes.iter().map(|event| event.value).sum::<u64>() + failed * REQUEST_TIMEOUT_MS;
            let mean_ms = total_ms / (rate * end_ms / 1000);
            let mut figures =
                vec![(Measure::Failed, failed.div_ceil(rate)), (Measure::MeanWait, mean_ms), outage_from(0)];

            let before = median_ms(&successes, 0..cell.fault_ms().start);
            let after = median_ms(&successes, end_ms - 2000..end_ms);
            if let ("load-write", Some(before)) = (kind, before) {
                figures.push((Measure::Slowdown, after.unwrap_or(REQUEST_TIMEOUT_MS).saturating_sub(before)));
            }
            figures
        }
        "aftermath" => vec![(Measure::Unhealed, 1)],
        "large-write" => vec![(Measure::FailedLarge, failed)],
        "busy-watch" => vec![ended(ends.next().is_some()), outage_from(0)],
        "quiet-watch" => vec![ended(ends.next().is_some()), outage_from(cell.fault_ms().end)],
        "leader-watch" => vec![
            ended(ends.any(|event| event.error.as_deref() != Some(NO_LEADER))),
            outage_from(0),
            (Measure::Silence, longest_gap_ms(signs_of_life, busy_from_ms..end_ms)),
        ],
        "renewed-lease" | "exit" => vec![ended(ends.next().is_some())],
        "renewed-leases" => vec![(Measure::Lost, ends.count() as u64)],
        "abandoned-lease" => {
            let expiry = ends.next();
            vec![
                ended(expiry.is_some_and(|event| event.value > 0)),
                (Measure::Lifetime, expiry.map_or(end_ms, |event| event.at_ms)),
            ]
        }
        "term" => events.iter().map(|event| (Measure::Elections, event.value)).collect(),
        _ => Vec::new(),
    }
}

fn median_ms(responses: &[&Event], period: Range<u64>) -> Option<u64> {
    let mut times = Vec::from_iter(
        responses.iter().filter(|event| period.contains(&event.at_ms)).map(|event| event.value),
    );
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}

fn longest_gap_ms<'a>(events: impl Iterator<Item = &'a Event>, period: Range<u64>) -> u64 {
    let mut times = Vec::from_iter(events.map(|event| event.at_ms).filter(|at| period.contains(at)));
    times.extend([period.start, period.end]);
    times.sort_unstable();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sweep::grid;

    /// Returns the figures of a cell of 34 s, in the order of [`Measure`].
    fn values(kind: &str, events: &[(u64, u64, Option<&str>)]) -> Result<Vec<u64>> {
        let lines = events.iter().map(|(at_ms, value, error)| {
            serde_json::json!({"kind": kind, "at_ms": at_ms, "value": value, "error": error}).to_string()
                + "\n"
        });
        Ok(Figures::parse(&String::from_iter(lines), grid::cells()[0])?.values.into_values().collect())
    }

    #[test]
    fn a_quick_refusal_waits_as_long_as_a_timeout() {
        let events = [(4000, 200, None), (9000, 1, Some("refused"))];
        assert_eq!(values("write", &events).unwrap(), [1, 8200 / 34, 30_000]);
    }

    #[test]
    fn the_load_counts_like_one_request_per_second_and_lost_leases_are_counted() {
        let second_of_failures = [(9000, 1, Some("refused")); LOAD_PER_SECOND as usize];
        assert_eq!(values("load-write", &second_of_failures).unwrap(), [1, 8000 / 34, 34_000]);
        let leases = [
            (0, 1000, None),
            (20_000, 0, Some("lost")),
            (21_000, 0, Some("lost")),
            (35_000, 0, Some("late")),
        ];
        assert_eq!(values("renewed-leases", &leases).unwrap(), [2]);
    }

    #[test]
    fn only_a_watch_that_requires_a_leader_may_end_without_one() {
        let events = [(0, 0, None), (20_000, 0, Some(NO_LEADER))];
        assert_eq!(values("leader-watch", &events).unwrap(), [34_000, 20_000, 0]);
        assert_eq!(values("quiet-watch", &events).unwrap(), [8000, 1]);
    }

    #[test]
    fn a_read_at_the_only_endpoint_ends_the_silence_of_a_watch() {
        for (client, error, expected) in
            [("one-a", None, 20_000), ("one-a", Some("late"), 34_000), ("all", None, 34_000)]
        {
            let watch = serde_json::json!({"client": client, "kind": "leader-watch"});
            let read = serde_json::json!({"client": client, "kind": "read", "at_ms": 20_000, "error": error});
            let figures = Figures::parse(&format!("{watch}\n{read}"), grid::cells()[0]).unwrap();
            let key = Key { subject: format!("{client} leader-watch"), measure: Measure::Silence };
            assert_eq!(figures.get(&key), expected);
        }
    }

    #[test]
    fn an_abandoned_lease_can_end_early_or_never() {
        assert_eq!(values("abandoned-lease", &[(5000, 3000, Some("deleted"))]).unwrap(), [1, 5000]);
        assert_eq!(values("abandoned-lease", &[(0, 8000, None)]).unwrap(), [0, 34_000]);
    }

    #[test]
    fn a_stalled_or_empty_trial_has_no_figures() {
        assert!(values("machine-stall", &[(0, 1500, None)]).is_err());
        assert!(values("write", &[]).is_err());
    }
}
