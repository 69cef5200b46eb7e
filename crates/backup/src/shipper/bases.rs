//! Uploads bases and deletes expired objects, in steps between which entries are shipped.

use std::collections::VecDeque;

use prost::Message;
use replica::Mutation;

use super::{RECHECK_INTERVALS, Shipper, Source, has_passed};
use crate::name::Name;
use crate::record::Base;
use crate::{Archive, Error, retention};

/// Objects that one step deletes, which is S3's limit for one request.
const DELETES_MAX: usize = 1000;
/// Failed steps without a new part after which an upload is canceled. Its parts may be what fills the store.
const FAILURES_MAX: u32 = 30;
/// Retention runs after each base, and this often in a base interval.
const PRUNES_PER_BASE: u64 = 4;

#[derive(Default)]
pub(super) struct Bases {
    /// The highest number of a base in the timeline.
    last_number: u64,
    /// The base with that number, if it is readable.
    newest: Option<Base>,
    /// The base that is being uploaded, with the parts that are complete.
    upload: Option<Base>,
    failures: u32,
    canceled_ms: Option<u64>,
    pruned_ms: Option<u64>,
    /// Timelines that the current run of retention has not examined yet.
    unpruned: Vec<u64>,
    expired: VecDeque<Name>,
}

impl Bases {
    /// Forgets the bases of the previous timeline.
    pub fn forget(&mut self) {
        (self.last_number, self.newest, self.canceled_ms) = (0, None, None);
    }
}

impl Shipper {
    pub(super) fn read_newest_base(&mut self, archive: Archive<'_>) -> Result<(), Error> {
        let name = archive.list(self.status.timeline, "bases")?.pop();
        self.bases.newest = match name.map(|name| archive.base(name)) {
            Some(Err(error)) if error.is_of_one_object() => None,
            base => base.transpose()?,
        };
        self.bases.last_number = name.map_or(0, Name::number);
        self.status.base_ms = self.bases.newest.as_ref().map(|base| base.mark.time_ms);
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
        if source.differs() || base.timeline != self.status.timeline || base.number <= self.bases.last_number
        {
            self.cancel_base(source);
            return Ok(false);
        }
        if offset >= base.size_bytes {
            source.release_copy();
            // A base with damage would outlive the repair of the member.
            match source.is_copy_compared().filter(|_| !source.differs()) {
                Some(false) if !self.mutation.is(Mutation::BaseNotCompared) => {}
                Some(_) => return self.publish_base(archive, source),
                None => self.cancel_base(source),
            }
            return Ok(false);
        }
        let mut part = vec![0; (base.size_bytes - offset).min(self.policy.object_bytes as u64) as usize];
        if let Err(reason) = read_copy(source, &mut part, offset) {
            self.cancel_base(source);
            return Err(Error::Failed(format!(
                "the upload of a base was canceled and will be repeated: {reason}"
            )));
        }
        let name = base.part_name(base.parts.len());
        base.parts.push(match archive.create(name, source.random(), &part) {
            Ok(Some(hash)) => hash,
            // An attempt that seemed to fail has created the part.
            Ok(None) => archive.get(name)?.1,
            Err(_) if self.mutation.is(Mutation::BackupSkipsFailedPart) => Default::default(),
            Err(error) => return Err(error),
        });
        self.bases.failures = 0;
        Ok(true)
    }

    fn begin_base(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<bool, Error> {
        let Some(head) = self.head.as_ref().filter(|_| self.is_responsible(source)) else { return Ok(false) };
        let (now_ms, key_id) = (source.now_ms(), archive.keys.current_id());
        let is_due = self.bases.newest.as_ref().is_none_or(|newest| {
            let is_old = has_passed(Some(newest.mark.time_ms), self.policy.base_interval_ms, now_ms);
            // Retention relies on bases being in the order of the log.
            let follows = head.link.number >= newest.after.number && head.link.index > newest.mark.index;
            follows && (is_old || newest.key_id != key_id)
        });
        let pause_ms = self.policy.interval_ms.saturating_mul(RECHECK_INTERVALS);
        if !is_due || !has_passed(self.bases.canceled_ms, pause_ms, now_ms) {
            return Ok(false);
        }
        source.pin_copy()?;
        let Some(size_bytes) = source.copy().map(|copy| copy.len()) else { return Ok(false) };
        let random = source.random();
        self.bases.failures = 0;
        self.bases.upload = Some(Base {
            timeline: head.timeline,
            number: self.bases.last_number + 1,
            after: head.link.clone(),
            mark: source.mark()?,
            upload: u64::from_be_bytes(std::array::from_fn(|at| random[at])),
            size_bytes,
            parts: Vec::new(),
            key_id,
        });
        Ok(true)
    }

    /// Publishes the base once the timeline contains its entries. Until then, a clone could append other ones.
    fn publish_base(&mut self, archive: Archive<'_>, source: &mut dyn Source) -> Result<bool, Error> {
        let index = self.head.as_ref().map_or(0, |head| head.link.index);
        if self.bases.upload.as_ref().is_some_and(|base| base.mark.index > index) {
            return Ok(false);
        }
        self.read_newest_base(archive)?;
        // The upload ends here even after an error. Its parts must stay, because the base may still appear.
        if let Some(base) = self.bases.upload.take().filter(|base| base.number > self.bases.last_number) {
            archive.create(base.name(), source.random(), &base.encode_to_vec())?;
            self.bases.pruned_ms = None;
            self.read_newest_base(archive)?;
        }
        Ok(true)
    }

    pub(super) fn count_failure(&mut self, source: &mut dyn Source) {
        if self.bases.upload.is_some() {
            self.bases.failures += 1;
            if self.bases.failures >= FAILURES_MAX {
                self.cancel_base(source);
            }
        }
    }

    fn cancel_base(&mut self, source: &mut dyn Source) {
        source.release_copy();
        self.bases.canceled_ms = Some(source.now_ms());
        if let Some(base) = self.bases.upload.take().filter(|_| self.policy.retention_ms > 0) {
            self.bases.expired.extend((0..=base.parts.len()).map(|number| base.part_name(number)));
        }
    }

    /// Does one step of retention. Returns whether there is more to do.
    pub(super) fn prune(&mut self, archive: Archive<'_>, now_ms: u64) -> Result<bool, Error> {
        let Bases { expired, unpruned, pruned_ms, .. } = &mut self.bases;
        let is_due = has_passed(*pruned_ms, self.policy.base_interval_ms / PRUNES_PER_BASE, now_ms);
        if let Some(first) = expired.front() {
            let count = if matches!(first, Name::Base { .. }) { 1 } else { expired.len().min(DELETES_MAX) };
            let names = Vec::from_iter(expired.drain(..count).map(|name| name.to_string()));
            // A base that may still exist needs its parts and its log. The next run finds all of them again.
            archive.objects.delete(&names).inspect_err(|_| expired.clear())?;
        } else if let Some(timeline) = unpruned.pop() {
            match retention::expired(archive, timeline, now_ms, self.mutation) {
                Err(error) if error.is_of_one_object() && timeline != self.status.timeline => {}
                names => expired.extend(names?),
            }
        } else if is_due && self.policy.retention_ms > 0 && self.status.timeline != 0 {
            *pruned_ms = Some(now_ms);
            *unpruned = archive.timelines()?;
        }
        Ok(!expired.is_empty() || !unpruned.is_empty())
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
