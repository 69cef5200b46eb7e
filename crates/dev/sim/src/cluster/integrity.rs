//! Runs the [`Schedule`] and the repairs of each member, as `--auto-repair` does, and checks their decisions.
use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};

use lifecycle::{Event, RepairFailure, Step};
use node::Input;
use raft::{Index, Term};
use replica::{
    Comparison, DataStatus, Duty, Finding, PinRequest, Pinned, ReceivedDatabase, Rendezvous, Roster,
    Schedule, Verdict,
};

use super::damage::change_urls;
use super::world::World;
use crate::boot;
use crate::process::Process;

/// Time for which a comparison waits until the members have applied its entry.
const PIN_TIMEOUT_MS: u64 = 500;
/// Repairs are this far apart on the wall clock, so that their limit does not apply.
const REPAIR_INTERVAL_S: u64 = 100_000;

/// The comparisons and repairs of one member.
#[derive(Default)]
pub(super) struct Integrity {
    /// The member begins no comparison before this time.
    pub idle_until_ms: u64,
    /// With the time of the start. `None` while the member is stopped.
    schedule: Option<(Schedule, u64)>,
    round: Option<Round>,
    rendezvous: Rendezvous,
    repairs: u64,
    /// Whether a damaged member has given a copy since the last start.
    had_bad_source: bool,
    /// Whether the member has saved a suspect data status. Only a copy or a comparison may end that.
    must_stay_suspect: bool,
}

/// A running comparison.
struct Round {
    index: Index,
    until_ms: u64,
    roster: Roster,
    /// The data status at the beginning, or `None` if the member is stopped for a repair.
    own: Option<DataStatus>,
    pins: BTreeMap<u64, mpsc::Receiver<Pinned>>,
}

impl Integrity {
    pub fn process_ended(&mut self, id: u64, is_own: bool) {
        if let Some(round) = &mut self.round {
            round.pins.remove(&id);
        }
        if is_own {
            self.schedule = None;
            self.round = None;
        }
    }

    fn wall_clock_s(&self) -> u64 {
        (self.repairs + 1) * REPAIR_INTERVAL_S
    }

    fn request(&mut self) {
        if let Some((schedule, _)) = &mut self.schedule {
            schedule.request();
        }
    }
}

/// Returns whether `disk` has the space for a copy of a database with this size.
fn has_room(disk: &disk::MemDisk, size_bytes: u64) -> bool {
    let copy =
        ReceivedDatabase::create(Arc::new(disk.clone()), boot::SNAP_DIR.into(), Index(0), 0, size_bytes);
    !copy.is_err_and(|error| error.kind() == std::io::ErrorKind::StorageFull)
}

impl World {
    fn integrity(&mut self, id: u64) -> Option<&mut Integrity> {
        Some(self.damage.as_mut()?.members.entry(id).or_default())
    }

    fn powered_process(&self, id: u64) -> Option<&Process> {
        self.members.get(&id).filter(|member| !member.disk.has_lost_power())?.process.as_ref()
    }

    pub fn data_status(&self, id: u64) -> Option<DataStatus> {
        Some(self.powered_process(id)?.applier.database().data_status())
    }

    /// If a repair has installed a copy since the last start, returns whether its source was intact.
    pub fn finish_repair(&mut self, id: u64) -> Option<bool> {
        let last_s = boot::database(&self.members[&id].disk).last_repair_s();
        let integrity = self.integrity(id).filter(|integrity| last_s >= Some(integrity.wall_clock_s()))?;
        integrity.repairs += 1;
        let had_bad_source = std::mem::take(&mut integrity.had_bad_source);
        self.summary.repairs += 1;
        Some(!had_bad_source)
    }

    /// Begins the schedule of a member that has started, and checks that it remembers its verdict.
    pub fn begin_schedule(&mut self, id: u64) -> Result<(), String> {
        let now_ms = self.now_ms();
        let saved = boot::database(&self.members[&id].disk).load_status();
        let delay_ms = self.members[&id].program.as_ref().map(|program| program.table.repair_delay_ms());
        let Some(Integrity { schedule, must_stay_suspect, .. }) = self.integrity(id) else { return Ok(()) };

        let was_suspect = std::mem::take(must_stay_suspect);
        if was_suspect && saved.is_ok_and(|own| !own.is_suspect() && !own.is_copy) {
            return Err(format!("member {id} has forgotten that its data is suspect"));
        }

        *schedule = Some((Schedule::new(id, delay_ms), now_ms));
        Ok(())
    }

    /// Handles a start or a step that has failed because of damage.
    pub fn met_damage(&mut self, id: u64, finding: Finding, reason: &str) -> Result<(), String> {
        self.notice_adopted_damage(id);
        if !self.is_damaged(id) || self.finish_repair(id).is_some() {
            return Err(format!("the intact member {id} is accused: {reason}"));
        }

        self.trace(id, || format!("--- needs a repair: {reason}"));
        self.summary.found_by_error += 1;
        if let Some(process) = &self.members[&id].process {
            let _ = process.applier.database().mark_unreadable();
        }
        self.handle_damage(id, self.failure_of(id, finding))
    }

    /// Takes the next step of the member's lifecycle. A member may give up only after a repair, and may not exit once it
    /// has served.
    fn handle_damage(&mut self, id: u64, event: Event) -> Result<(), String> {
        let has_served =
            self.members[&id].program.as_ref().is_some_and(|program| program.started_ms.is_some());
        match self.follow_table(id, event)? {
            Some(Step::Exit | Step::Wait(_)) if !matches!(event, Event::Repaired(_)) => {
                Err(format!("damage ends member {id}, which has tried no repair"))
            }
            Some(Step::Exit) if has_served && !self.fleet.is_used() => {
                Err(format!("damage ends member {id}, which was serving"))
            }
            _ => Ok(()),
        }
    }

    /// Lets a random member do what is due.
    pub fn step_integrity(&mut self) -> Result<(), String> {
        let ids = Vec::from_iter(self.members.keys().copied());
        let id = *self.rng.pick(&ids);
        let now_ms = self.now_ms();
        if self.members[&id].departure.is_some() || self.members[&id].paused_until_ms > now_ms {
            return Ok(());
        }

        let own = self.data_status(id);
        // A random request stands for the hourly comparison, and for compactions whose hash is not confirmed.
        let is_requested = self.rng.once_in(if self.faults_enabled { 1500 } else { 100 });
        let step = self.members[&id].program.as_ref().map(|program| program.step);
        let Some(integrity) = self.integrity(id) else { return Ok(()) };
        if is_requested {
            integrity.request();
        }

        if integrity.round.is_some() {
            let round = integrity.round.take_if(|round| round.until_ms <= now_ms);
            return round.map_or(Ok(()), |round| self.finish_comparison(id, round));
        }

        let duty = match (&mut integrity.schedule, &own, step) {
            (Some((schedule, started_ms)), Some(own), _) if integrity.idle_until_ms <= now_ms => {
                schedule.next(now_ms - *started_ms, own)
            }
            (None, _, Some(Step::Repair(at_ms))) if at_ms <= now_ms => Some(Duty::Compare),
            _ => None,
        };

        match duty {
            Some(Duty::Compare) if self.members[&id].fault.is_some() => {
                self.handle_damage(id, Event::Repaired(Err(RepairFailure::Local)))?;
            }
            Some(Duty::Compare) => self.begin_comparison(id, own)?,
            Some(Duty::Repair) => self.stop_for_repair(id)?,
            Some(Duty::Survey) => {
                let _ = self.powered_process(id).map(|process| process.applier.database().load_status());
                let roster = self.survey(id, Roster::default());
                if let Some(Integrity { schedule: Some((schedule, _)), .. }) = self.integrity(id) {
                    schedule.surveyed(&roster);
                }
            }
            None => {}
        }
        Ok(())
    }

    /// Returns the members that respond to `id`, including itself.
    fn responding(&self, id: u64) -> impl Iterator<Item = (u64, &Process)> {
        let is_member = |id| self.ledger.latest_model().members.contains_key(&id);
        let is_linked = move |other| {
            is_member(id)
                && is_member(other)
                && !self.network.is_cut(id, other)
                && !self.network.is_cut(other, id)
        };
        let reached = self.members.keys().filter(move |other| **other == id || is_linked(**other));
        reached.filter_map(|other| Some((*other, self.powered_process(*other)?)))
    }

    fn survey(&self, id: u64, mut roster: Roster) -> Roster {
        if self.members[&id].process.is_none() {
            roster.add(id, DataStatus { condition: replica::Condition::Wrong, ..DataStatus::default() }, []);
        }

        for (other, process) in self.responding(id) {
            roster.add_removed(process.store().members().removed.iter().copied());
            roster.add(
                other,
                process.applier.database().data_status(),
                process.store().members().list.values(),
            );
        }
        roster
    }

    fn stop_for_repair(&mut self, id: u64) -> Result<(), String> {
        let now_s = self.integrity(id).map_or(0, |integrity| integrity.wall_clock_s());
        let Some(process) = self.powered_process(id) else { return Ok(()) };
        let size_bytes = process.store().backend().size();
        let disk = self.members[&id].disk.clone();
        let may_repair = process.applier.database().check_repair(now_s, size_bytes).is_ok();
        if !may_repair || !self.survey(id, Roster::default()).can_spare(id) {
            return Ok(());
        }

        if !has_room(&disk, size_bytes) {
            return Err(format!("member {id} stops for a repair without room for the copy"));
        }

        if self.faults_enabled && self.rng.once_in(2) {
            self.cramp_disk(id);
        }
        self.handle_damage(id, Event::StoppedForRepair)
    }

    fn begin_comparison(&mut self, id: u64, own: Option<DataStatus>) -> Result<(), String> {
        let (ids, applied): (Vec<_>, Vec<_>) =
            self.responding(id).map(|(id, process)| (id, process.applier.index().0)).unzip();
        let roster = self.survey(id, Roster::default());
        let until_ms = self.now_ms() + self.rng.below(PIN_TIMEOUT_MS);

        let Some(integrity) = self.integrity(id) else { return Ok(()) };
        let index = integrity.rendezvous.next_index(applied.into_iter().max().unwrap_or(0));
        // A member that has stopped for a repair needs a copy of another database.
        let with_copy = own.is_none();
        let (senders, receivers): (Vec<_>, Vec<_>) = ids.iter().map(|_| mpsc::channel()).unzip();
        let pins = ids.iter().copied().zip(receivers).collect();
        integrity.round = Some(Round { index, until_ms, roster, own, pins });

        for (other, sender) in ids.into_iter().zip(senders) {
            let deliver = Box::new(move |pinned| drop(sender.send(pinned)));
            let Some(process) = self.members.get_mut(&other).and_then(|m| m.process.as_mut()) else {
                continue;
            };
            if let Err(halt) = process.pin(PinRequest { member: id, index, with_copy, deliver }) {
                self.handle_exit(other, halt)?;
            }
        }
        Ok(())
    }

    fn finish_comparison(&mut self, id: u64, round: Round) -> Result<(), String> {
        let Round { index, roster, own, pins: receivers, .. } = round;
        let pins: BTreeMap<u64, Pinned> = self
            .responding(id)
            .filter_map(|(id, _)| Some((id, receivers.get(&id)?.try_recv().ok()?)))
            .collect();
        drop(receivers);

        let may_lag = own.is_none() || roster.needs_digests(id);
        let has_enough_pins = pins.len() >= roster.quorum().max(2) && (may_lag || pins.contains_key(&id));
        // A real member tries several indexes in each attempt to repair.
        if !has_enough_pins && own.is_none() && !self.faults_enabled && !self.rng.once_in(8) {
            return Ok(());
        }

        let digest_of =
            |pinned: &Pinned| pinned.state.digest(&|| false).map_err(|error| error.to_string()).transpose();
        let mut comparison = Comparison::new(index, self.survey(id, roster));
        if !has_enough_pins && let Some(digest) = pins.get(&id).and_then(digest_of) {
            comparison = Comparison::alone(comparison.roster().clone(), id, digest);
        }
        comparison.inject(self.mutation);
        if has_enough_pins {
            for (other, pinned) in &pins {
                if let Some(digest) = digest_of(pinned) {
                    comparison.add(*other, digest);
                }
            }
        }

        for other in pins.keys().filter(|other| !self.is_damaged(**other)) {
            if let Verdict::Damaged(reason) = comparison.verdict(*other) {
                return Err(format!("the intact member {other} is accused: {reason}"));
            }
        }

        for other in comparison.unaware_members().filter(|other| *other != id) {
            if let Some(integrity) = self.integrity(other) {
                integrity.request();
            }
        }

        let Some(before) = own else { return self.attempt_repair(id, &comparison, &pins) };
        let now_ms = self.now_ms();
        for other in comparison.confirmed_members() {
            if let Some(Integrity { schedule: Some((schedule, started_ms)), .. }) = self.integrity(other) {
                schedule.confirmed(now_ms - *started_ms, 0);
            }
        }
        drop(pins);
        self.record_verdict(id, &before, &comparison)
    }

    fn record_verdict(
        &mut self,
        id: u64,
        before: &DataStatus,
        comparison: &Comparison,
    ) -> Result<(), String> {
        let verdict = comparison.verdict(id);
        let now_ms = self.now_ms();

        let Some(process) = self.members.get_mut(&id).and_then(|m| m.process.as_mut()) else { return Ok(()) };
        let database = process.applier.database().clone();
        let is_saved = database.record_status(before, comparison.status_after(id)).is_ok();
        let own = database.data_status();
        process.input(Input::Suspect { is_suspect: own.is_suspect() });

        if let Some(Integrity { schedule: Some((schedule, started_ms)), must_stay_suspect, .. }) =
            self.integrity(id)
        {
            schedule.compared(now_ms - *started_ms, comparison, 0);
            *must_stay_suspect = is_saved && own.is_suspect();
        }

        self.trace(id, || format!("is compared at {}: {verdict:?}, {own:?}", comparison.index()));
        match (verdict, self.powered_process(id)) {
            (Verdict::Intact, Some(process)) if process.is_damaged && self.flips_bits() => {
                self.ledger.check_harmless(process.store())?;
                // The database is replaced all the same, because the final checks also compare bytes without a meaning.
                let _ = database.mark_damaged();
                self.cut_power(id);
            }
            (Verdict::Intact, _) => self.summary.confirmations += 1,
            (Verdict::Damaged(_), _) => self.summary.found_by_comparison += 1,
            (Verdict::Split(_), _) if self.summary.damaged_databases == 0 => {
                return Err(format!("member {id} is disputed without damage"));
            }
            (Verdict::Split(_), _) => self.summary.disputes += 1,
            (Verdict::Undecided, _) => {}
        }
        Ok(())
    }

    fn attempt_repair(
        &mut self,
        id: u64,
        comparison: &Comparison,
        pins: &BTreeMap<u64, Pinned>,
    ) -> Result<(), String> {
        let Some(agreed) = comparison.agreement().filter(|agreed| !agreed.sources.is_empty()) else {
            return self.handle_damage(id, Event::Repaired(Err(RepairFailure::NoCopy)));
        };

        let source = *self.rng.pick(&agreed.sources);
        let copy = pins[&source].copy.as_ref().ok_or("no copy was pinned")?;
        let mut bytes = vec![0; copy.len() as usize];
        copy.read_at(&mut bytes, 0).map_err(|error| error.to_string())?;
        if self.faults_enabled && self.rng.once_in(5) {
            change_urls(&mut bytes);
        }

        let is_bad = self.is_damaged(source);
        let integrity = self.integrity(id).ok_or("no such member")?;
        integrity.had_bad_source |= is_bad;
        let now_s = integrity.wall_clock_s();

        let member = self.members.get_mut(&id).ok_or("no such member")?;
        let has_room = has_room(&member.disk, copy.len());
        if self.faults_enabled && has_room && self.rng.once_in(2) {
            member.disk.crash_at_op(member.disk.ops() + 1 + self.rng.below(30));
        }

        member.log_model.repair_begun(Index(agreed.digest.index), Term(agreed.digest.term));
        let result = boot::repair(&member.disk, now_s, &bytes, &agreed.digest, self.mutation);
        let has_crashed = member.disk.has_lost_power();
        let cuts_power = has_crashed || member.has_disk_fault || (has_room && self.rng.once_in(4));
        self.summary.interrupted_repairs += u64::from(has_crashed);
        self.trace(id, || format!("repair at {} from m{source}: {result:?}", agreed.digest.index));

        if cuts_power {
            self.cut_power(id);
        }
        if self.faults_enabled && has_crashed && self.rng.once_in(2) {
            self.crash_soon(id);
        }
        self.handle_damage(id, Event::Repaired(result.map_err(|_| RepairFailure::NoCopy)))
    }
}
