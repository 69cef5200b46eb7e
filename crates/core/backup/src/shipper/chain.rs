//! Checks a *chain*: a base with its parts, and the log objects after it.
//!
//! Listings show that all objects exist and have not changed. Reading all of them would cost as much as a restore, so each
//! check reads a sample: first those that it has never read, then the others in turn. Only the member that ships reads all of
//! them once, between the checks.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use crate::name::{self, Name};
use crate::record::{Base, Link, Log};
use crate::{Archive, Error};

/// Limit on the objects of each kind that a sample reads for the first time.
const NEW_READS_MAX: usize = 64;
/// Number of further objects of each kind that a sample may read.
const REPEATED_READS_MAX: usize = 8;

/// What is known about the objects of the newest chain.
#[derive(Default)]
pub(super) struct Chain {
    objects: BTreeMap<Name, Seen>,
    checks: u64,
    /// See [`crate::Carryover`].
    pub read_earlier: BTreeSet<u64>,
    pub debts: [u64; 2],
}

fn hash(name: Name, stamp: Option<u64>) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((name.to_string(), stamp))
}

#[derive(Default)]
struct Seen {
    /// `None` if the object must be read, because it was not listed or not usable.
    stamp: Option<u64>,
    /// The check that has last read the object, or 0.
    check: u64,
    /// For a log object that was read: the link to its predecessor, and its own.
    links: Option<(Link, Link)>,
}

impl Chain {
    /// Forgets the objects of the previous timeline.
    pub fn forget(&mut self) {
        self.objects.clear();
    }

    /// Returns the value of [`Chain::read_earlier`] for the next start.
    pub fn read_so_far(&self) -> Vec<u64> {
        let read = self.objects.iter().filter(|(_, seen)| seen.check > 0);
        read.map(|(name, seen)| hash(*name, seen.stamp)).chain(self.read_earlier.iter().copied()).collect()
    }

    /// Checks the chain from `base` to `end`. The samples of each kind of objects have `sample_bytes` on average.
    pub fn check(
        &mut self,
        archive: Archive<'_>,
        base: &Base,
        end: &Link,
        sample_bytes: usize,
    ) -> Result<(), Error> {
        let log = |number| Name::Log { timeline: base.timeline, number };
        if end.index < base.mark.index || end.number < base.after.number {
            return Err(Error::damaged(log(end.number + 1), "is missing"));
        }

        let logs = Vec::from_iter((base.after.number + 1..=end.number).map(log));
        let parts = Vec::from_iter((0..base.parts.len()).map(|number| base.part_name(number)));
        let dir = name::dir(base.timeline, "parts");
        let mut stamps = archive.stamps(&dir, &format!("{dir}/{:08}", base.number))?;
        stamps.append(&mut archive.logs_after(base.timeline, base.after.number)?);

        self.objects.retain(|name, _| logs.binary_search(name).or(parts.binary_search(name)).is_ok());
        self.checks += 1;
        let read_earlier = std::mem::take(&mut self.read_earlier);

        for (kind, mut names) in [logs.clone(), parts].into_iter().enumerate() {
            for name in &names {
                let stamp = stamps.get(name).copied();
                let seen = self.objects.entry(*name).or_insert_with(|| Seen {
                    stamp,
                    check: read_earlier.contains(&hash(*name, stamp)).into(),
                    links: None,
                });
                if stamp.is_none() || seen.stamp != stamp {
                    self.read(archive, base, *name, stamp)?;
                }
            }

            names.sort_by_key(|name| self.objects[name].check);
            let new = names.partition_point(|name| self.objects[name].check == 0);
            self.debts[kind] = self.debts[kind].saturating_sub(sample_bytes as u64);
            for name in names.iter().take(new.min(NEW_READS_MAX) + REPEATED_READS_MAX) {
                if self.debts[kind] < sample_bytes as u64 {
                    self.debts[kind] += self.read(archive, base, *name, stamps.get(name).copied())? as u64;
                }
            }
        }

        let foreign =
            |name| Err(Error::damaged(name, "is foreign: it does not continue the object before it"));
        let mut before = Some(&base.after);
        for name in logs {
            let links = self.objects[&name].links.as_ref();
            if before.zip(links).is_some_and(|(before, (previous, _))| before != previous) {
                return foreign(name);
            }
            before = links.map(|(_, own)| own);
        }
        if before.is_some_and(|last| last != end) { foreign(log(end.number)) } else { Ok(()) }
    }

    /// Reads one object of the last check that was never read. Returns whether there was one.
    pub fn read_next(&mut self, archive: Archive<'_>, base: &Base) -> Result<bool, Error> {
        let unread = self.objects.iter().rfind(|(_, seen)| seen.check == 0 && seen.stamp.is_some());
        let Some((name, seen)) = unread else { return Ok(false) };
        self.read(archive, base, *name, seen.stamp).map(|_| true)
    }

    /// Reads and checks an object. Returns its size.
    fn read(
        &mut self,
        archive: Archive<'_>,
        base: &Base,
        name: Name,
        stamp: Option<u64>,
    ) -> Result<usize, Error> {
        self.objects.insert(name, Seen::default());
        let object = archive.objects.get(&name.to_string())?;
        let bytes = object.as_ref().map_or(0, |object| object.len());
        let mut links = None;

        if let Name::Log { .. } = name {
            let (Log { previous, .. }, own) = archive.open_log(name, object)?;
            // The hash shares the buffer of the whole object.
            links = Some((Link { hash: previous.hash.to_vec().into(), ..previous }, own));
        } else {
            let (_, hash) = archive.open(name, object)?;
            if hash != base.parts.get(name.number() as usize).cloned().unwrap_or_default() {
                return Err(Error::damaged(name, "is foreign: its base has another hash for it"));
            }
        }

        self.objects.insert(name, Seen { stamp, check: self.checks, links });
        Ok(bytes)
    }
}
