//! Decides when a running member compares its data, and when it tries to stop for a repair.

use crate::{Comparison, DataStatus, Roster};

/// Time from the start to the first comparison, in which clients reconnect. With `--auto-repair` there is no delay.
const START_DELAY_MS: u64 = 10_000;
const INTERVAL_MS: u64 = 3_600_000;
/// The member with the lowest id runs the hourly comparison. Each further one leaves it this long, plus the time to read.
const TURN_MS: u64 = 60_000;
/// The pause after a comparison without a result doubles each time.
const RETRY_MIN_MS: u64 = 250;
/// Limit of that pause while too few members respond, so that nobody hashes.
const RETRY_MAX_MS: u64 = 30_000;
/// Between two comparisons, the member pauses for at least one millisecond for this much data.
const PAUSE_BYTES_PER_MS: u64 = 20 << 10;
/// Intervals at which a suspect member, and one with an unconfirmed copy, look for a change among the others.
const SUSPECT_SURVEY_MS: u64 = 1000;
const COPY_SURVEY_MS: u64 = 10_000;
const REPAIR_RETRY_MS: u64 = 2000;

/// What a member must do next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Duty {
    /// Compare all data, record the result, and call [`Schedule::compared`].
    Compare,
    /// Ask the others for their status, and call [`Schedule::surveyed`].
    Survey,
    /// Stop for a repair if [`crate::Database::check_repair`] and [`Roster::can_spare`] permit it.
    Repair,
}

/// The schedule of one process. Times are milliseconds since its start.
pub struct Schedule {
    id: u64,
    /// When this member needs a comparison of its own.
    compare_ms: u64,
    /// When it compares without a reason, unless another member does so first.
    routine_ms: u64,
    /// Whether the member has not read its whole file since its start, or since the last request.
    needs_reading: bool,
    /// When the member has last read its whole file.
    read_ms: u64,
    rests_until_ms: u64,
    retry_ms: u64,
    survey_ms: u64,
    repair_ms: Option<u64>,
    generation: Option<u64>,
    /// The members after the last comparison.
    roster: Roster,
    /// Whether the last comparison has found a member that can give a copy.
    has_source: bool,
}

impl Schedule {
    /// Creates the schedule of member `id`. `repair_ms` is the earliest time of a repair, or `None` without repairs.
    pub fn new(id: u64, repair_ms: Option<u64>) -> Schedule {
        Schedule {
            id,
            compare_ms: if repair_ms.is_some() { 0 } else { START_DELAY_MS },
            routine_ms: INTERVAL_MS,
            needs_reading: true,
            read_ms: 0,
            rests_until_ms: 0,
            retry_ms: RETRY_MIN_MS,
            survey_ms: 0,
            repair_ms,
            generation: None,
            roster: Roster::default(),
            has_source: false,
        }
    }

    /// Asks for a comparison as soon as possible.
    pub fn request(&mut self) {
        self.compare_ms = 0;
        self.needs_reading = true;
    }

    /// Returns whether the member must check its own file in the next comparison, even if nobody else takes part.
    pub fn must_read(&self, now_ms: u64) -> bool {
        self.roster.is_only_voter(self.id) || self.needs_reading || now_ms >= self.read_ms + INTERVAL_MS
    }

    /// Returns what is due.
    pub fn next(&mut self, now_ms: u64, own: &DataStatus) -> Option<Duty> {
        let generation_before = self.generation.replace(own.generation);
        if generation_before.is_some_and(|before| before != own.generation) {
            self.compare_ms = 0;
            self.retry_ms = RETRY_MIN_MS;
        }

        if own.is_damaged() && self.has_source && self.repair_ms.is_some_and(|due_ms| due_ms <= now_ms) {
            // Members that have given way to each other try again at different times.
            let rank = self.roster.listed.range(..self.id).count() as u64;
            self.repair_ms = Some(now_ms + REPAIR_RETRY_MS * (1 + rank));
            Some(Duty::Repair)
        } else if self.next_comparison_ms() <= now_ms {
            self.compare_ms = u64::MAX;
            self.routine_ms = now_ms + INTERVAL_MS;
            Some(Duty::Compare)
        } else if (own.is_suspect() || own.is_copy) && self.survey_ms <= now_ms {
            self.survey_ms = now_ms + if own.is_suspect() { SUSPECT_SURVEY_MS } else { COPY_SURVEY_MS };
            Some(Duty::Survey)
        } else {
            None
        }
    }

    /// Returns the time of the next comparison.
    pub fn next_comparison_ms(&self) -> u64 {
        self.compare_ms.min(self.routine_ms).max(self.rests_until_ms)
    }

    /// Records that a comparison has [confirmed](Comparison::confirmed_members) this member, whoever has run it.
    pub fn confirmed(&mut self, now_ms: u64, size_bytes: u64) {
        let rank = self.roster.statuses.range(..self.id).count() as u64;
        self.routine_ms = now_ms + INTERVAL_MS + rank * (TURN_MS + size_bytes / PAUSE_BYTES_PER_MS);
        self.read_ms = now_ms;
    }

    /// Schedules a comparison if a member has come, gone or changed its data status since the last one.
    pub fn surveyed(&mut self, roster: &Roster) {
        if *roster != self.roster {
            self.compare_ms = 0;
        }
    }

    /// Schedules the next comparison. `size_bytes` is the size of the data.
    pub fn compared(&mut self, now_ms: u64, comparison: &Comparison, size_bytes: u64) {
        let agreement = comparison.agreement();
        let own = comparison.status_after(self.id);
        self.roster = comparison.roster().clone();
        let has_hashed = self.roster.statuses.keys().any(|id| comparison.has_digest(*id));
        let is_judged = comparison.has_digest(self.id);
        let has_missed_one = !self.roster.statuses.keys().all(|id| comparison.has_digest(*id));
        let is_final = is_judged && agreement.is_some() && !(own.is_copy && has_missed_one);

        self.has_source = agreement.is_some_and(|agreed| !agreed.sources.is_empty());
        self.roster.statuses.insert(self.id, own);
        if comparison.has_read(self.id) {
            self.needs_reading = false;
            self.read_ms = now_ms;
        }

        self.rests_until_ms =
            now_ms + RETRY_MIN_MS + if has_hashed { size_bytes / PAUSE_BYTES_PER_MS } else { 0 };
        if is_final {
            self.confirmed(now_ms, size_bytes);
            self.retry_ms = RETRY_MIN_MS;
        } else {
            self.retry_ms = (2 * self.retry_ms).min(if has_hashed { INTERVAL_MS } else { RETRY_MAX_MS });
            self.compare_ms = self.compare_ms.min(now_ms + self.retry_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_comparison_an_hour_serves_all_and_another_member_takes_over() {
        let own = DataStatus::default();
        let mut members = [1, 2, 3].map(|id| Schedule::new(id, None));
        for member in &mut members {
            member.next(START_DELAY_MS, &own);
            (1..=3).for_each(|id| member.roster.add(id, own.clone(), []));
            member.confirmed(0, 0);
        }
        let mut rounds = Vec::new();
        for minute in 1..250 {
            let (now_ms, running) = (minute * 60_000, &mut members[usize::from(minute > 150)..]);
            let due = Vec::from_iter(
                running.iter_mut().filter_map(|member| member.next(now_ms, &own).map(|_| member.id)),
            );
            running.iter_mut().filter(|_| !due.is_empty()).for_each(|member| member.confirmed(now_ms, 0));
            rounds.extend(due.into_iter().map(|id| (minute, id)));
        }
        assert_eq!(rounds, [(60, 1), (120, 1), (181, 2), (242, 2)]);

        members[2].request();
        members[2].confirmed(0, 0);
        assert_eq!(
            members[2].next(0, &own),
            Some(Duty::Compare),
            "a doubt needs a comparison that begins after it"
        );
    }
}
