//! Finds out regularly whether the backup can be restored. Each member does that, also in an idle cluster.

use replica::Mutation;

use super::chain::Chain;
use super::{STANDBY_INTERVALS, Shipper, Source, Warning, has_passed};
use crate::{Archive, Error, Mark, Position, Problem};

#[derive(Default)]
pub(super) struct Check {
    /// Steady time of the next check.
    pub due_ms: u64,
    pub chain: Chain,
    has_failed: bool,
    /// Whether a loss was found, and no whole chain since.
    pub is_broken: bool,
    /// The defect of the newest chain.
    pub defect: Option<Error>,
    /// While the timeline lacks a whole chain: its number of parts, and since when it has that many.
    pub stalled: Option<(usize, u64)>,
    /// Since when another member has reported objects that this one does not see.
    unshared_ms: Option<u64>,
    is_unshared: bool,
    /// Whether this member has ever seen the objects that the others have reported.
    was_shared: bool,
    /// See [`crate::clock::Clock::outlived`].
    pub outlived: u64,
}

impl Check {
    pub fn problem(&self) -> Option<Problem> {
        let problems = [
            (self.is_broken, Problem::Broken),
            (self.has_failed, Problem::Failing),
            (self.is_unshared, Problem::Unshared),
        ];
        problems.into_iter().find_map(|(holds, problem)| holds.then_some(problem))
    }
}

impl Shipper {
    /// Runs a check if one is due.
    pub(super) fn check(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<(), Error> {
        if source.steady_ms() < self.check.due_ms {
            return Ok(());
        }
        let result = self.check_restorable(archive, source).and_then(|()| self.check_peers(archive, source));
        let retry_ms =
            if result.is_ok() { u64::MAX } else { self.policy.interval_ms.saturating_mul(STANDBY_INTERVALS) };
        self.check.due_ms = source.steady_ms() + self.policy.check_interval_ms().min(retry_ms);
        self.check.has_failed = result.is_err();
        result
    }

    /// Reads an object of the chain for the first time, if this member ships. Returns whether there may be more.
    pub(super) fn read_back(&mut self, archive: Archive<'_>, source: &dyn Source) -> Result<bool, Error> {
        let is_checked = self.status.restorable.is_some() && !self.check.has_failed && self.check.due_ms > 0;
        let base = self.bases.newest.as_ref().filter(|_| is_checked && self.is_responsible(source));
        match base.map_or(Ok(false), |base| self.check.chain.read_next(archive, base)) {
            Err(error) if error.is_of_one_object() => {
                self.check.due_ms = 0;
                Ok(true)
            }
            result => result,
        }
    }

    /// Records that this cluster has outlived the start of a newer timeline, which is then not taken for its
    /// successor.
    fn outlive(
        &mut self,
        archive: Archive<'_>,
        source: &mut dyn Source,
        (timeline, last): (u64, Mark),
    ) -> Result<(), Error> {
        let head =
            self.head.clone().filter(|head| head.clock.outlived < timeline && self.is_responsible(source));
        let Some(head) = head else { return Ok(()) };

        if self.check.outlived != timeline {
            self.check.outlived = timeline;
            self.warnings.push(Warning::OtherHistory { timeline, revision: last.revision });
        }
        // A busy cluster records it with its next entries.
        if let Some(now) = current_state(source, head.link.index) {
            self.head = None;
            self.append(archive, source, head.link.number + 1, head, &[], now)?;
        }
        Ok(())
    }

    fn check_restorable(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<(), Error> {
        let mut suspected = None;
        let defect = loop {
            if let Some(newer) = self.find_timeline(archive, source)?.newer {
                self.outlive(archive, source, newer)?;
            }
            let Some(end) = self.end.clone() else { return Ok(()) };
            let Some(base) = &self.bases.newest else { break None };
            match self.check.chain.check(archive, base, &end.link, self.policy.sample_bytes) {
                Err(error) if !error.is_of_one_object() => return Err(error),
                // Another member may have written or deleted objects meanwhile, so a defect must show twice.
                Err(_) if suspected != Some(base.upload) => suspected = Some(base.upload),
                Err(error) if !self.mutation.is(Mutation::BackupIgnoresLostObject) => break Some(error),
                _ => {
                    let last = if end.reached.index > base.mark.index { end.reached } else { base.mark };
                    self.status.base_ms = Some(base.mark.time_ms);
                    self.status.restorable = Some(current_state(source, last.index).unwrap_or(last));
                    self.check.is_broken = false;
                    self.check.defect = None;
                    self.check.stalled = None;
                    return Ok(());
                }
            }
        };

        self.status.base_ms = None;
        self.status.restorable = None;
        if let Some(defect) = defect {
            self.report_defect(defect);
        }

        // The upload of a base counts as abandoned if the number of parts has not changed for a whole check interval.
        let parts = archive.list(self.status.timeline, "parts")?.len();
        self.check.stalled.take_if(|(before, _)| *before != parts);
        let (_, since_ms) = *self.check.stalled.get_or_insert((parts, source.steady_ms()));
        self.bases.is_abandoned =
            has_passed(Some(since_ms), self.policy.check_interval_ms(), source.steady_ms());
        Ok(())
    }

    pub(super) fn report_defect(&mut self, defect: Error) {
        if self.check.defect.as_ref() != Some(&defect) {
            self.check.defect = Some(defect.clone());
            self.report_loss(Warning::Broken(defect));
        }
    }

    /// Warns, and withdraws the claim that the backup can be restored.
    pub(super) fn report_loss(&mut self, warning: Warning) {
        self.status.base_ms = None;
        self.status.restorable = None;
        self.check.is_broken = true;
        self.check.due_ms = 0;
        self.warnings.push(warning);
    }

    /// Checks that this member sees the last objects that the others have seen.
    fn check_peers(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<(), Error> {
        let positions = source.peer_positions();
        let has_peers = !positions.is_empty();
        for (member, position) in positions {
            if self.position.as_ref() != Some(&position) && !has_reached(archive, &position)? {
                // A new member that writes to a bare mount point must not pass for healthy meanwhile.
                self.check.is_unshared |= !self.check.was_shared;
                // After a loss, the other member reports the lost object until its next check.
                let since_ms = *self.check.unshared_ms.get_or_insert(source.steady_ms());
                if has_passed(Some(since_ms), self.policy.check_interval_ms(), source.steady_ms()) {
                    self.check.is_unshared = true;
                    self.warnings.push(Warning::Unshared(member));
                }
                return Ok(());
            }
        }

        self.check.unshared_ms = None;
        self.check.is_unshared = false;
        self.check.was_shared |= has_peers;
        Ok(())
    }
}

/// Returns the state at `index` with the current time, if the cluster has no later one.
fn current_state(source: &mut dyn Source, index: u64) -> Option<Mark> {
    let now = source.mark().ok().filter(|now| now.index == index)?;
    source.linearize().ok()?;
    (source.mark().ok()?.index == index).then_some(now)
}

/// Returns whether the store has the object at `position`, or retention may have deleted it.
fn has_reached(archive: Archive<'_>, position: &Position) -> Result<bool, Error> {
    let Position { timeline, link } = position;
    match archive.hash(position.name()) {
        Ok(Some(hash)) => Ok(hash == link.hash),
        Ok(None) => Ok(!archive.logs_after(*timeline, link.number)?.is_empty()),
        Err(error) if error.is_of_one_object() => Ok(true),
        Err(error) => Err(error),
    }
}
