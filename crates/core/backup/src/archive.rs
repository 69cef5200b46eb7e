//! The object store, and typed access to the objects in it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;
use prost::Message;

use crate::name::{self, Name};
use crate::record::{Base, Link, Log};
use crate::{Error, Keys, Position, envelope};

/// Log objects that a reader fetches at the same time.
const FETCHES_MAX: usize = 32;
/// Number by which the batch of concurrent fetches grows each time.
const FETCHES_STEP: usize = 4;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The full name.
    pub name: String,
    /// A hash of what the listing tells about the content, such as size and time.
    pub stamp: u64,
    /// The stored size.
    pub size_bytes: u64,
}

/// A store of immutable objects. All calls block. A call that fails may still take effect, even later.
pub trait Objects {
    /// Creates an object atomically and durably. Returns false if the name exists or is being created.
    fn create(&self, name: &str, object: Bytes) -> Result<bool, Error>;
    /// Returns an object, or `None` if it does not exist.
    fn get(&self, name: &str) -> Result<Option<Bytes>, Error>;
    /// Returns the result of [`Objects::get`] for each name. The requests may run concurrently.
    fn get_many(&self, names: &[String]) -> Vec<Result<Option<Bytes>, Error>> {
        names.iter().map(|name| self.get(name)).collect()
    }
    /// Returns all objects below `dir` whose names are greater than `after`, in any order.
    fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>, Error>;
    /// Deletes objects, in any order. Ignores those that do not exist.
    fn delete(&self, names: &[String]) -> Result<(), Error>;
}

/// A backup with the keys to read and write it.
#[derive(Clone, Copy)]
pub struct Archive<'a> {
    /// The store.
    pub objects: &'a dyn Objects,
    /// The keys.
    pub keys: &'a Keys,
}

impl Archive<'_> {
    /// Creates an object and returns its hash, or `None` if the name is taken.
    pub(crate) fn create(self, name: Name, salt: [u8; 32], content: &[u8]) -> Result<Option<Bytes>, Error> {
        let object = envelope::seal(self.keys, name, salt, content);
        let hash = envelope::hash(&[&object]);
        Ok(self.objects.create(&name.to_string(), object)?.then_some(hash))
    }

    /// Returns the content and the hash of an object.
    pub(crate) fn get(self, name: Name) -> Result<(Bytes, Bytes), Error> {
        self.open(name, self.objects.get(&name.to_string())?)
    }

    /// Returns the hash of an object, which needs no key.
    pub(crate) fn hash(self, name: Name) -> Result<Option<Bytes>, Error> {
        Ok(self.objects.get(&name.to_string())?.map(|object| envelope::hash(&[&object])))
    }

    /// Returns whether the store has the object at `position`.
    pub fn contains(self, position: &Position) -> Result<bool, Error> {
        Ok(self.hash(position.name())?.as_ref() == Some(&position.link.hash))
    }

    /// Fetches objects concurrently, for [`Archive::open`].
    pub fn fetch(self, names: impl Iterator<Item = Name>) -> Fetched {
        let names = Vec::from_iter(names);
        let objects = self.objects.get_many(&Vec::from_iter(names.iter().map(Name::to_string)));
        names.into_iter().zip(objects).collect()
    }

    /// Checks and decodes a fetched object. Returns its content and its hash.
    pub fn open(self, name: Name, object: Option<Bytes>) -> Result<(Bytes, Bytes), Error> {
        let object = object.ok_or_else(|| Error::damaged(name, "is missing"))?;
        Ok((envelope::open(self.keys, name, &object)?, envelope::hash(&[&object])))
    }

    pub(crate) fn log(self, timeline: u64, number: u64) -> Result<(Log, Link), Error> {
        let name = Name::Log { timeline, number };
        self.open_log(name, self.objects.get(&name.to_string())?)
    }

    pub(crate) fn open_log(self, name: Name, object: Option<Bytes>) -> Result<(Log, Link), Error> {
        let (content, hash) = self.open(name, object)?;
        let log = Log::decode(content).ok().filter(Log::is_consistent);
        let log = log.ok_or_else(|| Error::damaged(name, "is malformed"))?;
        let index = log.fingerprint.last_index;
        Ok((log, Link { number: name.number(), index, hash }))
    }

    pub(crate) fn base(self, name: Name) -> Result<Base, Error> {
        self.find_base(name)?.ok_or_else(|| Error::damaged(name, "is missing"))
    }

    /// Returns a base, or `None` if its object does not exist.
    pub(crate) fn find_base(self, name: Name) -> Result<Option<Base>, Error> {
        let Some(object) = self.objects.get(&name.to_string())? else { return Ok(None) };
        let (content, _) = self.open(name, Some(object))?;

        let is_valid =
            |base: &Base| base.name() == name && base.after.number < u64::MAX && base.size_bytes > 0;
        let base = Base::decode(content).ok().filter(is_valid);
        base.map(Some).ok_or_else(|| Error::damaged(name, "is malformed"))
    }

    /// Returns the names and stamps in a directory, without foreign ones.
    pub(crate) fn stamps(self, dir: &str, after: &str) -> Result<BTreeMap<Name, u64>, Error> {
        let objects = self.objects.list(dir, after)?.into_iter();
        Ok(objects.filter_map(|object| Some((Name::parse(&object.name)?, object.stamp))).collect())
    }

    /// Returns the sorted names in a directory of a timeline.
    pub(crate) fn list(self, timeline: u64, kind: &str) -> Result<Vec<Name>, Error> {
        Ok(self.stamps(&name::dir(timeline, kind), "")?.into_keys().collect())
    }

    /// Returns the stored size of the log objects with these numbers.
    pub fn log_bytes(self, timeline: u64, numbers: RangeInclusive<u64>) -> Result<u64, Error> {
        let objects = self.objects.list(&name::dir(timeline, "log"), "")?.into_iter();
        let is_wanted = |name: Name| numbers.contains(&name.number());
        Ok(objects
            .filter(|log| Name::parse(&log.name).is_some_and(is_wanted))
            .map(|log| log.size_bytes)
            .sum())
    }

    /// Returns the numbers of all timelines.
    pub fn timelines(self) -> Result<Vec<u64>, Error> {
        Ok(self.stamps(name::TIMELINES, "")?.into_keys().map(Name::timeline).collect())
    }

    /// Returns the number of the last timeline. Returns `None` only for a store without one that also accepts writes,
    /// because the mount point of a share that is not mounted looks empty too.
    pub fn last_timeline_or_probe(self) -> Result<Option<u64>, Error> {
        if let Some(last) = self.timelines()?.pop() {
            return Ok(Some(last));
        }

        // A lifecycle rule expires object 0 of a timeline first.
        let last =
            self.stamps("", "")?.into_keys().filter(|name| *name != Name::Probe).map(Name::timeline).max();
        if last.is_none() {
            self.check_conditional_writes()?;
        }
        Ok(last)
    }

    pub(crate) fn logs_after(self, timeline: u64, number: u64) -> Result<BTreeMap<Name, u64>, Error> {
        let after = if number == 0 { String::new() } else { Name::Log { timeline, number }.to_string() };
        self.stamps(&name::dir(timeline, "log"), &after)
    }

    /// Returns the number and the stamp of the last log object. A `known` number shortens the listing.
    pub(crate) fn last_log(self, timeline: u64, known: u64) -> Result<(u64, u64), Error> {
        match self.logs_after(timeline, known.saturating_sub(1))?.pop_last() {
            Some((name, stamp)) => Ok((name.number(), stamp)),
            None if known > 1 => self.last_log(timeline, 0),
            None => Ok((0, 0)),
        }
    }

    /// Checks that the store refuses to overwrite an object. Some servers ignore the condition.
    pub(crate) fn check_conditional_writes(self) -> Result<(), Error> {
        let create = || self.objects.create(&Name::Probe.to_string(), "Balsa backup\n".into());
        let overwrites = create()? && create()?;
        if overwrites {
            let text =
                "the store overwrites existing objects; use one that supports If-None-Match on uploads";
            return Err(Error::Failed(text.into()));
        }
        Ok(())
    }
}

type Fetched = VecDeque<(Name, Result<Option<Bytes>, Error>)>;

/// Reads consecutive log objects, and fetches ahead in growing batches.
pub struct Logs<'a> {
    archive: Archive<'a>,
    timeline: u64,
    numbers: RangeInclusive<u64>,
    fetched: Fetched,
    batch: usize,
}

impl<'a> Logs<'a> {
    pub fn new(archive: Archive<'a>, timeline: u64, numbers: RangeInclusive<u64>) -> Logs<'a> {
        Logs { archive, timeline, numbers, fetched: Fetched::new(), batch: 0 }
    }
}

impl Iterator for Logs<'_> {
    type Item = Result<(Log, Link), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.fetched.is_empty() {
            // A burst of new connections would overflow the listen queue of a small server.
            self.batch = (self.batch + FETCHES_STEP).min(FETCHES_MAX);
            let timeline = self.timeline;
            let numbers = self.numbers.by_ref().take(self.batch);
            self.fetched = self.archive.fetch(numbers.map(|number| Name::Log { timeline, number }));
        }
        let (name, object) = self.fetched.pop_front()?;
        Some(object.and_then(|object| self.archive.open_log(name, object)))
    }
}

/// Passes `input` to all decoders, including those that a checksum shields.
pub fn fuzz(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let _ = (Name::parse(&text), Keys::parse(&text), Base::decode(input));
    let _ = Log::decode(input).map(|log| (log.is_consistent(), log.time_ms(1)));
    let _ = input.split_first().map(|(len, block)| envelope::decompress(block, u64::from(*len)));
    for keys in [Keys::default(), Keys::parse(&Keys::format([0; 32]).1).unwrap_or_default()] {
        let _ = envelope::open(&keys, Name::Probe, input);
        let object = envelope::seal(&keys, Name::Probe, [0; 32], input);
        assert_eq!(envelope::open(&keys, Name::Probe, &object).as_deref(), Ok(input));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Overwriting;

    impl Objects for Overwriting {
        fn create(&self, _: &str, _: Bytes) -> Result<bool, Error> {
            Ok(true)
        }
        fn get(&self, _: &str) -> Result<Option<Bytes>, Error> {
            Ok(None)
        }
        fn list(&self, _: &str, _: &str) -> Result<Vec<Listed>, Error> {
            Ok(Vec::new())
        }
        fn delete(&self, _: &[String]) -> Result<(), Error> {
            Ok(())
        }
    }

    #[test]
    fn store_that_ignores_conditions_is_refused() {
        assert!(
            Archive { objects: &Overwriting, keys: &Keys::default() }.check_conditional_writes().is_err()
        );
    }
}
