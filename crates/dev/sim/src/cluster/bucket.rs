//! A simulated object store. Requests fail before or after they take effect, or take effect much later. The store
//! can also lose and change objects, go back in time, and be exchanged.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use backup::{Error, Listed, Objects};
use bytes::Bytes;

use crate::rng::Rng;

pub(super) struct Bucket {
    /// One of this many requests fails. With 0, none does.
    pub failure_interval: Cell<u64>,
    pub deleted: Cell<u64>,
    objects: RefCell<BTreeMap<String, Bytes>>,
    /// An earlier state, or another store.
    other: RefCell<BTreeMap<String, Bytes>>,
    /// Uploads whose clients have given up.
    delayed: RefCell<Vec<(String, Bytes)>>,
    rng: RefCell<Rng>,
}

impl Bucket {
    pub fn new(seed: u64) -> Bucket {
        let (failure_interval, deleted, objects, other, delayed) = Default::default();
        Bucket { failure_interval, deleted, objects, other, delayed, rng: Rng::new(seed).into() }
    }

    pub fn stop_faults(&self) {
        self.failure_interval.set(0);
        self.delayed.take();
    }

    /// Returns the current objects in a store that does not fail.
    pub fn frozen(&self) -> Bucket {
        Bucket { objects: self.objects.clone(), ..Bucket::new(0) }
    }

    /// Injects a loss, and describes it.
    pub fn forget(&self) -> String {
        let mut rng = self.rng.borrow_mut();
        let mut objects = self.objects.borrow_mut();
        let mut other = self.other.borrow_mut();

        let kind = *rng.pick(&["/log/", "/log/", "/parts/", "/bases/", "timelines/"]);
        let recent = Vec::from_iter(objects.keys().rev().filter(|name| name.contains(kind)).take(4).cloned());
        let name = if recent.is_empty() { String::new() } else { rng.pick(&recent).clone() };

        match rng.below(8) {
            0 => {
                *other = std::mem::take(&mut objects);
                "is exchanged for an empty one".into()
            }
            1 | 2 => {
                std::mem::swap(&mut *objects, &mut other);
                "goes back to its other state".into()
            }
            3 | 4 => {
                other.clone_from(&objects);
                "is copied".into()
            }
            5 => {
                objects.entry(name.clone()).and_modify(|object| object.truncate(object.len() / 2));
                format!("truncates {name}")
            }
            _ => {
                objects.remove(&name);
                format!("loses {name}")
            }
        }
    }

    fn transmit(&self) -> Result<(), Error> {
        let mut rng = self.rng.borrow_mut();
        let interval = self.failure_interval.get();
        if interval == 0 {
            return Ok(());
        }
        if let Some((name, object)) = self.delayed.borrow_mut().pop_if(|_| rng.once_in(20)) {
            self.objects.borrow_mut().entry(name).or_insert(object);
        }
        if rng.once_in(interval) { Err(Error::Failed("timeout".into())) } else { Ok(()) }
    }
}

impl Objects for Bucket {
    fn create(&self, name: &str, object: Bytes) -> Result<bool, Error> {
        self.transmit()?;
        self.transmit().inspect_err(|_| self.delayed.borrow_mut().push((name.into(), object.clone())))?;
        let is_new = !self.objects.borrow().contains_key(name);
        self.objects.borrow_mut().entry(name.into()).or_insert(object);
        self.transmit().map(|()| is_new)
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        self.transmit().map(|()| self.objects.borrow().get(name).cloned())
    }

    fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>, Error> {
        self.transmit()?;
        let objects = self.objects.borrow();
        let listed = objects.iter().rev().filter(|(name, _)| name.starts_with(dir) && name.as_str() > after);
        // An object ends with its checksum.
        let stamp = |object: &Bytes| object.last_chunk().copied().map_or(0, u64::from_le_bytes);
        Ok(listed
            .map(|(name, object)| Listed {
                name: name.clone(),
                stamp: stamp(object),
                size_bytes: object.len() as u64,
            })
            .collect())
    }

    fn delete(&self, names: &[String]) -> Result<(), Error> {
        for name in names.iter().rev() {
            self.transmit()?;
            self.objects.borrow_mut().remove(name);
            self.deleted.update(|count| count + 1);
        }
        self.transmit()
    }
}
