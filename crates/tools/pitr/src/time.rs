//! Finds the state at a time, if a clock has jumped near it.

use backup::format::{Logs, SKEW_MAX_MS, step_back};
use backup::{Archive, Error, Mark, Span};

use crate::Event;

/// If the recorded times pass a point in time in several steps, one is chosen only if the others are this much longer.
const JUMP_FACTOR: u64 = 10;

/// Returns the index of the last state up to a time, or `None` if the marks are in order, so that a replay finds it.
pub fn locate(
    archive: Archive<'_>,
    span: &Span,
    time_ms: u64,
    observer: &mut dyn FnMut(Event<'_>),
) -> Result<Option<u64>, Error> {
    let after = span.bases[0].after.number;
    if !span.may_have_jump_near(time_ms) {
        return Ok(None);
    }

    observer(Event::Scanning(span.last_log - after));
    let mut search = Search::new(time_ms, span.first);
    for log in Logs::new(archive, span.timeline, after + 1..=span.last_log) {
        // An unusable object is skipped here. The replay reports it if it needs that object.
        if let Some((log, link)) = Error::collect(log, &mut Vec::new())? {
            let indexes = span.first.index + 1..=link.index;
            for mark in log.marks.iter().filter(|mark| indexes.contains(&mark.index)) {
                search.add(*mark);
            }
        } else {
            search.skip();
        }
        observer(Event::Advanced(1));
    }

    if !search.is_set_back && !span.has_jump_near(time_ms) {
        return Ok(None);
    }
    observer(Event::ClockJumped);
    search.finish().map(Some)
}

/// Finds the places where a sequence of marks passes a time.
struct Search {
    time_ms: u64,
    last: Mark,
    /// The last mark before each place, and the time to the next mark.
    candidates: Vec<(Mark, u64)>,
    /// Whether the time was passed, and the clock has not been set back since.
    has_passed: bool,
    /// Whether marks are missing after `last`.
    has_skipped: bool,
    is_uncertain: bool,
    is_set_back: bool,
}

impl Search {
    fn new(time_ms: u64, last: Mark) -> Search {
        Search {
            time_ms,
            last,
            candidates: Vec::new(),
            has_passed: false,
            has_skipped: false,
            is_uncertain: false,
            is_set_back: false,
        }
    }

    fn skip(&mut self) {
        self.has_skipped = true;
    }

    fn add(&mut self, mark: Mark) {
        if step_back(self.last, mark).is_some() {
            self.is_set_back = true;
            self.has_passed = false;
        } else if (self.last.time_ms..mark.time_ms).contains(&self.time_ms) && !self.has_passed {
            self.candidates.push((self.last, mark.time_ms - self.last.time_ms));
            self.has_passed = true;
            self.is_uncertain |= self.has_skipped;
        }
        self.last = mark;
        self.has_skipped = false;
    }

    fn finish(mut self) -> Result<u64, Error> {
        if self.last.time_ms <= self.time_ms && !self.has_passed {
            self.candidates.push((self.last, self.time_ms - self.last.time_ms));
        }
        self.candidates.sort_by_key(|(_, step_ms)| *step_ms);
        match self.candidates[..] {
            _ if self.is_uncertain => {}
            // A time after the last mark is not covered.
            [(best, 1..), ..] if best == self.last => {}
            [(only, _)] => return Ok(only.index),
            [(best, step_ms), (_, next_ms), ..] if next_ms / JUMP_FACTOR > step_ms.max(SKEW_MAX_MS) => {
                return Ok(best.index);
            }
            _ => {}
        }
        let text = "a clock was wrong, so this time does not identify a state; see 'etcdutl backup log', and choose one";
        let candidates = self
            .candidates
            .iter()
            .map(|(mark, _)| format!("\nCandidate: --at-index={} (revision {})", mark.index, mark.revision));
        Err(Error::NotCovered(format!("{text}{}", String::from_iter(candidates))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(time_s: u64, seconds: &[u64]) -> Result<u64, Error> {
        let mut marks =
            seconds.iter().zip(0..).map(|(s, index)| Mark { index, time_ms: s * 1000, ..Mark::default() });
        let mut search = Search::new(time_s * 1000, marks.next().unwrap());
        marks.for_each(|mark| search.add(mark));
        search.finish()
    }

    #[test]
    fn short_jumps_are_passed_over_and_repeated_times_are_refused() {
        assert_eq!(find(104, &[100, 101, 9002, 103, 104, 105]), Ok(4));
        assert_eq!(find(105, &[100, 101, 9002, 103, 104, 105]), Ok(5));
        assert_eq!(find(101, &[100, 101, 102, 3, 104, 105]), Ok(1));
        assert_eq!(find(101, &[9000, 101, 102]), Ok(1));
        assert_eq!(find(101, &[100, 101, 102, 3]), Ok(1));
        assert!(find(50, &[100, 101, 102, 3]).is_err());
        let error = find(101, &[100, 101, 102, 103, 100, 101, 102]).unwrap_err().to_string();
        assert!(error.contains("--at-index=1 ") && error.contains("--at-index=5 "), "{error}");
    }
}
