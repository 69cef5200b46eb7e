//! Restores a state: downloads a base and applies the entries after it, as a member would, but without a clock.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use backend::{Backend, Bucket};
use backup::format::{Base, Link, Log, Logs, Name};
use backup::{Archive, Error, Mark, Span, Target};
use disk::{Disk, Open};
use mvcc::EventBatch;
use raft::Entry;
use replica::replay;
use store::{Digest, Store};

use crate::{cross_check, time};

/// Parts of a base that are fetched at the same time.
const PARTS_MAX: usize = 4;

/// The file in which a replay builds its database. The caller syncs or removes it.
#[derive(Clone)]
pub struct Scratch {
    /// The file system.
    pub disk: Arc<dyn Disk>,
    /// The file, which is overwritten.
    pub path: PathBuf,
    /// Options of the database.
    pub options: backend::Options,
}

/// Progress of a replay.
pub enum Event<'a> {
    /// The download of a base of this many bytes begins.
    Downloading(u64),
    /// The replay of at most this many entries begins.
    Replaying(u64),
    /// The search for a time in this many log objects begins.
    Scanning(u64),
    /// A clock has jumped near the requested time.
    ClockJumped,
    /// The replay has reached a mark with this other revision. Only the first such mark is reported.
    Diverged(Mark, i64),
    /// This many more bytes, entries or objects are done.
    Advanced(u64),
    /// A base is not usable, and another one is tried.
    SkippedBase(&'a Error),
    /// The base with this number is about to be compared with the replay of an older one.
    Comparing(u64),
    /// The local disk has this problem, usually no free space, so the base with this number is not compared.
    SkippedComparison(&'a Error, u64),
    /// A base has this problem, so the older base with this number and its log take its place.
    ReplacedBase(&'a Error, u64),
    /// A base has this problem, but no older one can take its place.
    KeptBase(&'a Error),
    /// An entry has changed keys. The store still has their earlier values.
    Changed(Mark, &'a EventBatch, &'a Store),
}

/// A database that moves forward through a span.
pub struct Replay<'a> {
    logs: Logs<'a>,
    span: &'a Span,
    scratch: Scratch,
    store: Store,
    /// The last log object that was read.
    log: Log,
    link: Link,
    time_ms: u64,
    missed_mark: Option<Mark>,
}

/// Restores the state at the mark of a base.
type OpenBase<'a> =
    fn(Archive<'a>, &'a Span, &Base, &Scratch, &mut dyn FnMut(Event<'_>)) -> Result<Replay<'a>, Error>;

impl Scratch {
    fn error(&self, error: impl Display) -> Error {
        Error::Scratch(format!(
            "cannot build {}: {error}; check the free space of its disk",
            self.path.display()
        ))
    }
}

impl<'a> Replay<'a> {
    /// Restores `target` from the newest usable base before it. If that base has damage of the member that wrote it, takes
    /// an older base and its log.
    pub fn to(
        archive: Archive<'a>,
        span: &'a Span,
        target: Target,
        scratch: &Scratch,
        observer: &mut dyn FnMut(Event<'_>),
    ) -> Result<Replay<'a>, Error> {
        Replay::restore(cross_check::open, archive, span, target, scratch, observer)
    }

    /// Like [`Replay::to`], but trusts each base that can be opened.
    pub fn without_cross_check(
        archive: Archive<'a>,
        span: &'a Span,
        target: Target,
        scratch: &Scratch,
        observer: &mut dyn FnMut(Event<'_>),
    ) -> Result<Replay<'a>, Error> {
        Replay::restore(Replay::open, archive, span, target, scratch, observer)
    }

    fn restore(
        open: OpenBase<'a>,
        archive: Archive<'a>,
        span: &'a Span,
        target: Target,
        scratch: &Scratch,
        observer: &mut dyn FnMut(Event<'_>),
    ) -> Result<Replay<'a>, Error> {
        let target = match target {
            Target::TimeMs(time_ms) => {
                time::locate(archive, span, time_ms, observer)?.map_or(target, Target::Index)
            }
            _ => target,
        };

        let precedes = |base: &Base| match target {
            Target::Latest => true,
            // A base with the same revision may contain later changes of leases and users.
            Target::Revision(revision) => base.mark.revision < revision,
            Target::Index(index) => base.mark.index <= index,
            Target::TimeMs(time_ms) => base.mark.time_ms <= time_ms,
        };

        let (before, after) = span.bases.split_at(span.bases.iter().rposition(precedes).unwrap_or(0) + 1);
        let mut before = before.iter().rev().filter(|base| precedes(base) || base.mark == span.first);
        let mut equal = after.iter().rev().filter(|base| target == Target::Revision(base.mark.revision));
        let mut base = before.next().unwrap_or(&span.bases[0]);

        loop {
            let (error, is_of_base) = match open(archive, span, base, scratch, observer) {
                Err(error) => (error, true),
                Ok(mut replay) => match replay.advance(target, observer) {
                    Ok(()) => return replay.check_reached(target).map(|()| replay),
                    // If the end of the log was lost and written again, it does not continue this base.
                    Err(error) => (error, replay.link == base.after),
                },
            };
            let older = if is_of_base { before.next() } else { None };
            let next = older.or_else(|| equal.next());
            let Some(next) = next.filter(|_| error.is_of_one_object()) else { return Err(error) };
            observer(Event::SkippedBase(&error));
            base = next;
        }
    }

    /// The revisions in marks are not verified: a member whose damage is not yet known can have recorded a wrong one.
    fn check_reached(&self, target: Target) -> Result<(), Error> {
        let Mark { index, revision, .. } = self.mark();
        match target {
            Target::Revision(wanted) if wanted != revision => Err(Error::Failed(format!(
                "the backup lists revision {wanted}, but its entries lead to revision {revision}; use --at-index={index} for that state"
            ))),
            _ => Ok(()),
        }
    }

    /// Restores the state at the mark of a base.
    pub(crate) fn open(
        archive: Archive<'a>,
        span: &'a Span,
        base: &Base,
        scratch: &Scratch,
        observer: &mut dyn FnMut(Event<'_>),
    ) -> Result<Replay<'a>, Error> {
        download(archive, base, scratch, observer)?;
        let store = Backend::open(scratch.disk.clone(), &scratch.path, scratch.options.clone())
            .map_err(store::Error::from)
            .and_then(replay::open)
            .map_err(|error| Error::damaged(base.name(), format!("has an unusable database: {error}")))?;
        if !(base.after.index..=base.mark.index).contains(&store.consistent_index()) {
            return Err(Error::damaged(base.name(), "has a database of another index"));
        }

        let scratch = scratch.clone();
        let link = base.after.clone();
        let time_ms = base.mark.time_ms;
        let logs = Logs::new(archive, span.timeline, link.number + 1..=span.last_log);
        let mut replay =
            Replay { logs, span, scratch, store, log: Log::default(), link, time_ms, missed_mark: None };
        replay.advance(Target::Index(base.mark.index), observer)?;
        replay.compare_with_mark(base.mark, observer);
        Ok(replay)
    }

    /// Returns the store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the state that is reached.
    pub fn mark(&self) -> Mark {
        let index = self.store.consistent_index();
        let term = self.store.consistent_term();
        Mark { index, term, revision: self.store.revision(), time_ms: self.time_ms }
    }

    /// Returns the first mark at which the replay had another revision than the member that recorded it.
    pub fn missed_mark(&self) -> Option<Mark> {
        self.missed_mark
    }

    /// Applies entries up to `target`, or to the end of the span.
    pub fn advance(&mut self, target: Target, observer: &mut dyn FnMut(Event<'_>)) -> Result<(), Error> {
        let last = match target {
            Target::Index(index) => index.min(self.span.last.index),
            _ => self.span.last.index,
        };

        observer(Event::Replaying(last.saturating_sub(self.mark().index)));
        for index in self.mark().index + 1..=last {
            if matches!(target, Target::Revision(revision) if self.store.revision() >= revision) {
                break;
            }
            while self.link.index < index {
                observer(Event::Advanced(self.log.entries.len() as u64));
                self.read_next_log().map_err(|error| self.with_alternative(error))?;
            }

            let time_ms = self.log.time_ms(index);
            if matches!(target, Target::TimeMs(limit_ms) if time_ms > limit_ms) {
                break;
            }
            self.time_ms = time_ms;
            let entry = self.log.entries[(index - self.log.previous.index - 1) as usize].clone();
            if let Some(events) = self.apply(&wal::codec::entry_from_proto(entry))? {
                observer(Event::Changed(self.mark(), &events, &self.store));
            }

            if let Ok(at) = self.log.marks.binary_search_by_key(&index, |mark| mark.index) {
                self.compare_with_mark(self.log.marks[at], observer);
            }
        }
        Ok(())
    }

    /// A difference is no error, because the mark may be the one that is wrong.
    fn compare_with_mark(&mut self, mark: Mark, observer: &mut dyn FnMut(Event<'_>)) {
        if mark.revision != self.store.revision() && self.missed_mark.is_none() {
            self.missed_mark = Some(mark);
            observer(Event::Diverged(mark, self.store.revision()));
        }
    }

    fn read_next_log(&mut self) -> Result<(), Error> {
        let name = Name::Log { timeline: self.span.timeline, number: self.link.number + 1 };
        let (log, link) = self.logs.next().ok_or_else(|| Error::damaged(name, "is missing"))??;
        if log.previous != self.link {
            return Err(Error::damaged(name, "is foreign: it does not continue the object before it"));
        }

        let emulation = store::Emulation::parse(log.emulation.as_bytes());
        self.store.set_emulation(emulation.ok_or_else(|| Error::damaged(name, "names an invalid release"))?);
        log.options.assign_to(self.store.options_mut());
        self.log = log;
        self.link = link;
        Ok(())
    }

    fn with_alternative(&self, error: Error) -> Error {
        let Error::Damaged { name, what } = error else { return error };
        let Mark { index, revision, .. } = self.mark();
        Error::damaged(
            name,
            format!("{what}; the last state before it is --at-index={index} (revision {revision})"),
        )
    }

    fn apply(&mut self, entry: &Entry) -> Result<Option<Arc<EventBatch>>, Error> {
        replay::apply(&mut self.store, entry).map_err(|error| match error {
            replay::Error::Entry(..) => Error::Failed(format!("{error}; choose an earlier moment")),
            replay::Error::Store(error) => self.scratch.error(error),
        })
    }

    fn commit(&mut self) -> Result<(), Error> {
        replay::finish(&mut self.store).map_err(|error| self.scratch.error(error))
    }

    /// Checks and hashes the database, which began as `base`.
    pub(crate) fn digest(&mut self, base: &Base) -> Result<Digest, Error> {
        self.commit()?;
        let digest = self.store.pin().digest(&|| false);
        let digest = digest
            .map_err(|error| Error::damaged(base.name(), format!("has a damaged database: {error}")))?;
        // Members salt the plain passwords of old entries differently.
        Ok(Digest { passwords: None, ..digest.unwrap_or_default() })
    }

    /// Removes the alarms, which concern the old members, and closes the file. Returns the length of its used part.
    pub fn finish(mut self) -> Result<u64, Error> {
        self.commit()?;
        let mut backend = self.store.into_backend();
        let failed = |error| self.scratch.error(error);
        for record in backend.range(Bucket::Alarm, &[], None) {
            backend.delete(Bucket::Alarm, &record.map_err(failed)?.0);
        }
        backend.commit().map_err(failed)?;
        Ok(backend.read().snapshot_source().len())
    }
}

fn download(
    archive: Archive<'_>,
    base: &Base,
    scratch: &Scratch,
    observer: &mut dyn FnMut(Event<'_>),
) -> Result<(), Error> {
    let file =
        scratch.disk.open(&scratch.path, Open::truncate(0o600)).map_err(|error| scratch.error(error))?;
    observer(Event::Downloading(base.size_bytes));

    let mut offset = 0;
    let names = Vec::from_iter((0..base.parts.len()).map(|number| base.part_name(number)));
    let objects = names.chunks(PARTS_MAX).flat_map(|names| archive.fetch(names.iter().copied()));
    for ((name, object), expected) in objects.zip(&base.parts) {
        let (part, hash) = archive.open(name, object?)?;
        if hash != expected {
            return Err(Error::damaged(name, "is foreign: its base has another hash for it"));
        }
        file.write_at(&part, offset).map_err(|error| scratch.error(error))?;
        offset += part.len() as u64;
        observer(Event::Advanced(part.len() as u64));
    }
    if offset == base.size_bytes { Ok(()) } else { Err(Error::damaged(base.name(), "lacks parts")) }
}
