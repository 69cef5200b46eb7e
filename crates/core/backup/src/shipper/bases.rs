//! Uploads bases, in steps between which entries are shipped.

use prost::Message;
use replica::Mutation;

use super::{Shipper, Source, Warning, conflict, has_passed};
use crate::name::Name;
use crate::record::Base;
use crate::{Archive, Error, Mark};

/// Failed steps without a new part after which an upload is canceled. Its parts may be what fills the store.
const FAILURES_MAX: u32 = 30;
/// Log objects after which a cluster that was idle has had the time for a base.
const GRACE_OBJECTS: u64 = 90;

#[derive(Default)]
pub(super) struct Bases {
    /// The highest number of a base in the timeline.
    last_number: u64,
    /// The base with that number, if it is readable.
    pub newest: Option<Base>,
    /// The base that is being uploaded, with the parts that are complete.
    upload: Option<Base>,
    failures: u32,
    /// When an upload was last canceled, or a broken base replaced.
    paused_ms: Option<u64>,
    /// Whether the timeline needs a base, and no member seems to upload one.
    pub is_abandoned: bool,
    /// The timeline and the number of the last base whose upload has failed.
    failed: Option<(u64, u64)>,
}

impl Bases {
    /// Forgets the bases of the previous timeline.
    pub fn forget(&mut self) {
        self.last_number = 0;
        self.newest = None;
        self.paused_ms = None;
        self.is_abandoned = false;
    }
}

impl Shipper {
    /// Returns whether the next base has failed, or is late by a whole interval. Lateness is derived from the store alone, so
    /// that all members know of it, also after a restart.
    pub(super) fn is_base_overdue(&self) -> bool {
        let is_late = self.end.as_ref().zip(self.bases.newest.as_ref()).is_some_and(|(end, base)| {
            let age_ms = end.clock.elapsed_ms.saturating_sub(base.elapsed_ms.unwrap_or(u64::MAX));
            age_ms / 2 > self.policy.base_interval_ms && end.link.number > base.after.number + GRACE_OBJECTS
        });
        is_late || self.bases.failed == Some((self.status.timeline, self.bases.last_number + 1))
    }

    pub(super) fn incomplete_base(&self) -> Option<&Base> {
        self.bases
            .upload
            .as_ref()
            .filter(|base| base.parts.len() as u64 * (self.policy.object_bytes as u64) < base.size_bytes)
    }

    fn fail_base(&mut self, source: &mut dyn Source) {
        self.bases.failed = self.bases.upload.as_ref().map(|base| (base.timeline, base.number));
        self.cancel_base(source);
    }

    pub(super) fn read_newest_base(
        &mut self,
        archive: Archive<'_>,
        source: &dyn Source,
    ) -> Result<(), Error> {
        let timeline = self.status.timeline;
        let mut defects = Vec::new();
        let name = archive.list(timeline, "bases")?.pop();
        let newest = name.map_or(Ok(None), |name| Error::collect(archive.base(name), &mut defects))?;
        let known = std::mem::replace(&mut self.bases.last_number, name.map_or(0, Name::number));

        if known > self.bases.last_number {
            self.report_loss(Warning::Broken(Error::damaged(
                Name::Base { timeline, number: known },
                "is missing",
            )));
        }

        if newest != self.bases.newest {
            self.check.due_ms = 0;
            self.check.defect = None;
            self.check.stalled = None;
            self.bases.is_abandoned = false;
            if let Some(base) = &newest {
                self.ends.merge(&base.ends, source.steady_ms());
            }
            self.bases.newest = newest;
        }

        for defect in defects {
            self.report_defect(defect);
        }
        Ok(())
    }

    /// Begins, continues or publishes a base. Returns whether there is more to do at once.
    pub(super) fn upload_base(
        &mut self,
        archive: Archive<'_>,
        source: &mut dyn Source,
    ) -> Result<bool, Error> {
        let Some(base) = &mut self.bases.upload else { return self.begin_base(archive, source) };
        let offset = base.parts.len() as u64 * self.policy.object_bytes as u64;
        if !source.may_copy()
            || base.timeline != self.status.timeline
            || base.number <= self.bases.last_number
        {
            self.cancel_base(source);
            return Ok(false);
        }

        if offset >= base.size_bytes {
            source.release_copy();
            // A base with damage would outlive the repair of the member.
            match source.is_copy_compared().filter(|_| source.may_copy()) {
                // The base waits for the comparison.
                Some(false) if !self.mutation.is(Mutation::BaseNotCompared) => {}
                Some(_) => return self.publish_base(archive, source),
                None => self.cancel_base(source),
            }
            return Ok(false);
        }

        let mut part = vec![0; (base.size_bytes - offset).min(self.policy.object_bytes as u64) as usize];
        if let Err(reason) = read_copy(source, &mut part, offset) {
            self.fail_base(source);
            return Err(Error::Failed(format!(
                "the upload of a base was canceled and will be repeated: {reason}"
            )));
        }

        let name = base.part_name(base.parts.len());
        let hash = match archive.create(name, source.random()?, &part) {
            Ok(Some(hash)) => hash,
            // An attempt that seemed to fail has created the part.
            Ok(None) => archive.get(name)?.1,
            Err(_) if self.mutation.is(Mutation::BackupSkipsFailedPart) => Default::default(),
            Err(error) => return Err(error),
        };
        base.parts.push(hash);
        self.bases.failures = 0;
        Ok(true)
    }

    fn begin_base(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<bool, Error> {
        let takes_over = self.bases.is_abandoned && self.status.base_ms.is_none();
        let is_in_charge = source.may_copy() && (self.is_responsible(source) || takes_over);
        let Some(head) = self.head.as_ref().filter(|_| is_in_charge) else {
            return Ok(false);
        };

        let now_ms = source.now_ms();
        let key_id = archive.keys.current_id();
        let is_due = self.bases.newest.as_ref().is_none_or(|newest| {
            let is_old = has_passed(Some(newest.mark.time_ms), self.policy.base_interval_ms, now_ms);
            // Retention relies on bases being in the order of the log.
            let follows = head.link.number >= newest.after.number && head.link.index > newest.mark.index;
            self.check.defect.is_some() || (follows && (is_old || newest.key_id != key_id))
        });
        let is_paused =
            !has_passed(self.bases.paused_ms, self.policy.check_interval_ms(), source.steady_ms());
        if !is_due || is_paused {
            return Ok(false);
        }

        source.pin_copy()?;
        let Some(size_bytes) = source.copy().map(|copy| copy.len()) else { return Ok(false) };
        let random = source.random()?;
        let mark = source.mark()?;
        // If the clock was just set back, a restore to an earlier time must not begin with this base.
        let changed = source.marks_after(head.link.index).pop().unwrap_or(head.reached);
        let mark = Mark { time_ms: mark.time_ms.max(changed.time_ms), ..mark };

        self.bases.failures = 0;
        self.bases.upload = Some(Base {
            timeline: head.timeline,
            number: self.bases.last_number + 1,
            after: head.link.clone(),
            mark,
            upload: u64::from_be_bytes(std::array::from_fn(|at| random[at])),
            size_bytes,
            key_id,
            ..Base::default()
        });
        Ok(true)
    }

    /// Publishes the base once the timeline contains its entries. Until then, a clone could append other ones.
    fn publish_base(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<bool, Error> {
        let Some((head, base)) = self.head.as_ref().zip(self.bases.upload.as_mut()) else { return Ok(false) };
        if base.mark.index > head.link.index {
            return Ok(false);
        }

        base.elapsed_ms = Some(head.clock.elapsed_ms);
        base.ends = self.ends.to_vec();
        self.read_newest_base(archive, source)?;
        // The upload ends here even after an error. Its parts must stay, because the base may still appear.
        if let Some(base) = self.bases.upload.take().filter(|base| base.number > self.bases.last_number) {
            // A store that loses or refuses each base must not get one after the other.
            let paused_ms = self.bases.paused_ms.replace(source.steady_ms());
            archive.create(base.name(), source.random()?, &base.encode_to_vec())?;
            self.retention.begun_ms = None;
            self.read_newest_base(archive, source)?;
            if self.bases.last_number < base.number {
                return Err(conflict(base.name()));
            }
            if !self.check.is_broken {
                self.bases.paused_ms = paused_ms;
            }
        }
        Ok(true)
    }

    pub(super) fn count_failure(&mut self, source: &mut dyn Source) {
        if self.bases.upload.is_some() {
            self.bases.failures += 1;
            if self.bases.failures >= FAILURES_MAX {
                self.fail_base(source);
            }
        }
    }

    pub(super) fn cancel_base(&mut self, source: &mut dyn Source) {
        source.release_copy();
        self.bases.paused_ms = Some(source.steady_ms());
        if let Some(base) = self.bases.upload.take().filter(|_| self.policy.retention_ms > 0) {
            self.retention.expired.extend((0..=base.parts.len()).map(|number| base.part_name(number)));
        }
    }
}

/// Fills `part` from the pinned copy. Holds the copy only while reading, not during an upload.
fn read_copy(source: &dyn Source, part: &mut [u8], offset: u64) -> Result<(), String> {
    let copy =
        source.copy().ok_or("it stalled, or the database grew too much; check the speed of the store")?;
    let mut done = 0;
    while done < part.len() {
        match copy.read_at(&mut part[done..], offset + done as u64) {
            Ok(0) => return Err("the database ends early; check the disk".into()),
            Ok(bytes) => done += bytes,
            Err(error) => return Err(format!("{error}; check the disk")),
        }
    }
    Ok(())
}
