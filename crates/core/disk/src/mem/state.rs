//! State of the simulated disk: names, files, locks and faults.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use fastrand::Rng;

use super::content::{Content, SECTOR, Versions};
use crate::map::{FileLen, Region};
use crate::{Lock, Map, Open, SpaceReport, StableBorrows, Volume};

/// Id of a file or directory.
pub(super) type Inode = u64;
const ROOT: Inode = 0;
/// The free space that a disk without a capacity reports.
const UNLIMITED_FREE_BYTES: u64 = 1 << 40;

pub(super) struct State {
    nodes: BTreeMap<Inode, Node>,
    next: u64,
    seed: u64,
    pub(super) capacity: Option<u64>,
    pub(super) volume: Volume,
    pub(super) copies_on_write: bool,
    pub(super) report: SpaceReport,
    /// Number of changes so far: writes, syncs and changes of names.
    pub(super) ops: u64,
    pub(super) syncs: u64,
    pub(super) crash_at_op: Option<u64>,
    pub(super) has_lost_power: bool,
}

enum Node {
    Dir(Dir),
    File(Box<MemoryFile>),
}

#[derive(Default)]
struct Dir {
    current: BTreeMap<String, Inode>,
    durable: BTreeMap<String, Inode>,
    /// Unsynced changes. Each step is atomic.
    changes: Vec<Vec<(String, Option<Inode>)>>,
}

#[derive(Default)]
struct MemoryFile {
    versions: Versions,
    /// Memory of the maps of this file.
    regions: Vec<Weak<Region>>,
    known_len: Arc<AtomicU64>,
    handles: BTreeSet<u64>,
    flock: Holders,
    ofd: Holders,
    next_sync_fails: bool,
}

#[derive(Default)]
struct Holders {
    exclusive: Option<u64>,
    shared: BTreeSet<u64>,
}

fn power_lost() -> io::Error {
    io::Error::other("simulated power loss")
}

fn names(path: &Path) -> impl Iterator<Item = String> {
    path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name.to_string_lossy().into_owned()),
        _ => None,
    })
}

impl Dir {
    fn change(&mut self, step: Vec<(String, Option<Inode>)>) {
        put_names(&mut self.current, &step);
        self.changes.push(step);
    }
}

fn put_names(names: &mut BTreeMap<String, Inode>, step: &[(String, Option<Inode>)]) {
    for (name, inode) in step {
        match inode {
            Some(inode) => names.insert(name.clone(), *inode),
            None => names.remove(name),
        };
    }
}

// Faults and their bookkeeping.
impl State {
    pub(super) fn new(seed: u64) -> State {
        State {
            nodes: BTreeMap::from([(ROOT, Node::Dir(Dir::default()))]),
            next: ROOT + 1,
            seed,
            capacity: None,
            volume: Volume::UNKNOWN,
            copies_on_write: false,
            report: SpaceReport::Exact,
            ops: 0,
            syncs: 0,
            crash_at_op: None,
            has_lost_power: false,
        }
    }

    fn check_power(&self) -> io::Result<()> {
        if self.has_lost_power { Err(power_lost()) } else { Ok(()) }
    }

    /// Counts a change. The caller still makes the change if the power loss occurs during it, and then reports the
    /// failure with [`State::check_power`].
    fn count(&mut self) -> io::Result<()> {
        self.check_power()?;
        self.ops += 1;
        self.has_lost_power = self.crash_at_op.is_some_and(|at| self.ops >= at);
        Ok(())
    }

    /// Returns the state after a power loss.
    pub(super) fn after_crash(&self, seed: u64) -> State {
        let mut random = Rng::with_seed(self.seed ^ seed.rotate_left(32));
        let mut restarted = State::new(random.u64(..));
        restarted.next = self.next;
        restarted.capacity = self.capacity;
        restarted.volume = self.volume;
        restarted.copies_on_write = self.copies_on_write;
        restarted.report = self.report;

        for (inode, node) in &self.nodes {
            let node = match node {
                Node::Dir(dir) => Node::Dir(dir.crash(&mut random)),
                Node::File(file) => {
                    Node::File(Box::new(MemoryFile::durable(file.versions.crash(&mut random))))
                }
            };
            restarted.nodes.insert(*inode, node);
        }

        restarted.remove_unreachable();
        restarted
    }

    fn remove_unreachable(&mut self) {
        let mut reached = BTreeSet::from([ROOT]);
        let mut todo = vec![ROOT];
        while let Some(inode) = todo.pop() {
            let Some(Node::Dir(dir)) = self.nodes.get(&inode) else { continue };
            let pending = dir.changes.iter().flatten().filter_map(|(_, inode)| inode.as_ref());
            for inode in dir.current.values().chain(dir.durable.values()).chain(pending) {
                if reached.insert(*inode) {
                    todo.push(*inode);
                }
            }
        }
        self.nodes.retain(|inode, node| {
            reached.contains(inode) || matches!(node, Node::File(file) if !file.handles.is_empty())
        });
    }

    /// Returns the total size of all files that have a name.
    pub(super) fn used_bytes(&self) -> u64 {
        let named = self.nodes.values().filter_map(|node| match node {
            Node::Dir(dir) => Some(dir.current.values()),
            Node::File(_) => None,
        });
        named.flatten().filter_map(|inode| self.nodes.get(inode)).fold(0, |sum, node| match node {
            Node::File(file) => sum + file.versions.current().len(),
            Node::Dir(_) => sum,
        })
    }

    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        self.check_power()?;
        Ok(match self.report {
            SpaceReport::Exact | SpaceReport::HidesCopies => {
                self.left_bytes().unwrap_or(UNLIMITED_FREE_BYTES)
            }
            SpaceReport::HidesSize | SpaceReport::HidesCause => u64::MAX,
        })
    }

    pub(super) fn left_bytes(&self) -> Option<u64> {
        self.capacity.map(|capacity| capacity.saturating_sub(self.used_bytes()))
    }

    fn full(&self) -> io::Error {
        let kind = if self.report == SpaceReport::HidesCause {
            io::ErrorKind::Other
        } else {
            io::ErrorKind::StorageFull
        };
        io::Error::new(kind, "no storage space")
    }

    /// Takes the space for copies of the bytes that a write replaces. Returns the end of the part for which it suffices.
    fn copy_overwritten(&mut self, inode: Inode, offset: u64, end: u64) -> io::Result<u64> {
        let Some(left) = self.left_bytes().filter(|_| self.copies_on_write) else { return Ok(end) };
        let overwritten = self.file(inode)?.versions.current().len().min(end).saturating_sub(offset);
        self.capacity = self.capacity.map(|capacity| capacity - overwritten.min(left));
        Ok(if overwritten <= left { end } else { (offset + left) / SECTOR * SECTOR })
    }

    /// Returns `len`, or the largest length below it that the free space allows for the file.
    fn max_len(&self, inode: Inode, len: u64) -> io::Result<u64> {
        let current_len = self.file(inode)?.versions.current().len();
        match self.capacity {
            Some(capacity) if len > current_len => {
                Ok(len.min(current_len + capacity.saturating_sub(self.used_bytes())))
            }
            _ => Ok(len),
        }
    }

    pub(super) fn fail_next_sync(&mut self, path: &Path) -> io::Result<()> {
        let inode = self.resolve(path)?;
        self.file_mut(inode)?.next_sync_fails = true;
        Ok(())
    }

    pub(super) fn flip_bit(&mut self, path: &Path, offset: u64, bit: u8) -> io::Result<()> {
        let inode = self.resolve(path)?;
        let file = self.file_mut(inode)?;
        file.versions.flip_bit(offset, bit);
        let mut byte = [0];
        file.versions.current().read(&mut byte, offset);
        file.update_maps(&byte, offset);
        Ok(())
    }
}

impl Dir {
    fn crash(&self, random: &mut Rng) -> Dir {
        let mut restarted = self.durable.clone();
        for step in &self.changes {
            if random.bool() {
                put_names(&mut restarted, step);
            }
        }
        Dir { current: restarted.clone(), durable: restarted, changes: Vec::new() }
    }
}

impl MemoryFile {
    fn durable(content: Content) -> MemoryFile {
        let known_len = Arc::new(AtomicU64::new(content.len()));
        MemoryFile { versions: Versions::durable(content), known_len, ..MemoryFile::default() }
    }

    /// Copies written bytes into the maps of the file.
    fn update_maps(&mut self, data: &[u8], offset: u64) {
        self.regions.retain(|region| match region.upgrade() {
            Some(region) => {
                region.write(data, offset);
                true
            }
            None => false,
        });
        self.known_len.store(self.versions.current().len(), Ordering::Release);
    }

    fn resize(&mut self, len: u64) {
        let removed_bytes = self.versions.current().len().saturating_sub(len);
        self.versions.set_len(len);
        self.known_len.store(len, Ordering::Release);
        if self.regions.iter().any(|region| region.strong_count() > 0) {
            self.update_maps(&vec![0; removed_bytes as usize], len);
        }
    }
}

// Names.
impl State {
    fn dir(&self, inode: Inode) -> io::Result<&Dir> {
        match self.nodes.get(&inode) {
            Some(Node::Dir(dir)) => Ok(dir),
            Some(Node::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn dir_mut(&mut self, inode: Inode) -> io::Result<&mut Dir> {
        match self.nodes.get_mut(&inode) {
            Some(Node::Dir(dir)) => Ok(dir),
            Some(Node::File(_)) => Err(io::ErrorKind::NotADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn file(&self, inode: Inode) -> io::Result<&MemoryFile> {
        match self.nodes.get(&inode) {
            Some(Node::File(file)) => Ok(file),
            Some(Node::Dir(_)) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn file_mut(&mut self, inode: Inode) -> io::Result<&mut MemoryFile> {
        match self.nodes.get_mut(&inode) {
            Some(Node::File(file)) => Ok(file),
            Some(Node::Dir(_)) => Err(io::ErrorKind::IsADirectory.into()),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn lookup(&self, dir: Inode, name: &str) -> io::Result<Option<Inode>> {
        Ok(self.dir(dir)?.current.get(name).copied())
    }

    fn resolve(&self, path: &Path) -> io::Result<Inode> {
        names(path).try_fold(ROOT, |dir, name| {
            self.lookup(dir, &name)?.ok_or_else(|| io::ErrorKind::NotFound.into())
        })
    }

    /// Returns the directory and the last name of a path.
    fn parent_and_name(&self, path: &Path) -> io::Result<(Inode, String)> {
        let name = names(path).last().ok_or(io::ErrorKind::InvalidInput)?;
        Ok((self.resolve(path.parent().unwrap_or(Path::new("")))?, name))
    }

    fn add(&mut self, dir: Inode, name: String, node: Node) -> io::Result<Inode> {
        let inode = self.next;
        self.next += 1;
        self.dir_mut(dir)?.change(vec![(name, Some(inode))]);
        self.nodes.insert(inode, node);
        Ok(inode)
    }

    pub(super) fn open(&mut self, path: &Path, options: Open) -> io::Result<(Inode, u64)> {
        self.check_power()?;
        let (dir, name) = self.parent_and_name(path)?;
        let inode = match self.lookup(dir, &name)? {
            Some(_) if options.create_new => return Err(io::ErrorKind::AlreadyExists.into()),
            Some(inode) => {
                self.file(inode)?;
                if options.truncate {
                    self.set_len(inode, 0)?;
                }
                inode
            }
            None if options.create || options.create_new => {
                self.count()?;
                let inode = self.add(dir, name, Node::File(Box::default()))?;
                self.check_power()?;
                inode
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };

        let handle = self.next;
        self.next += 1;
        self.file_mut(inode)?.handles.insert(handle);
        Ok((inode, handle))
    }

    pub(super) fn create_dir_all(&mut self, path: &Path) -> io::Result<()> {
        self.check_power()?;
        let mut dir = ROOT;
        for name in names(path) {
            dir = match self.lookup(dir, &name)? {
                Some(inode) => {
                    self.dir(inode)?;
                    inode
                }
                None => {
                    self.count()?;
                    let inode = self.add(dir, name, Node::Dir(Dir::default()))?;
                    self.check_power()?;
                    inode
                }
            };
        }
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        self.count()?;
        let (from_dir, from) = self.parent_and_name(from)?;
        let (to_dir, to) = self.parent_and_name(to)?;
        let inode = self.lookup(from_dir, &from)?.ok_or(io::ErrorKind::NotFound)?;
        if let Some(replaced) = self.lookup(to_dir, &to)? {
            match self.nodes.get(&replaced) {
                Some(Node::Dir(dir)) if !dir.current.is_empty() => {
                    return Err(io::ErrorKind::DirectoryNotEmpty.into());
                }
                _ if replaced == inode => return self.check_power(),
                _ => {}
            }
        }

        if from_dir == to_dir {
            self.dir_mut(from_dir)?.change(vec![(from, None), (to, Some(inode))]);
        } else {
            for (dir, name, inode) in [(to_dir, to, Some(inode)), (from_dir, from, None)] {
                let dir = self.dir_mut(dir)?;
                for step in &mut dir.changes {
                    step.retain(|(changed, _)| *changed != name);
                }
                put_names(&mut dir.current, &[(name.clone(), inode)]);
                put_names(&mut dir.durable, &[(name, inode)]);
            }
        }
        self.check_power()
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        self.count()?;
        let (dir, name) = self.parent_and_name(path)?;
        let inode = self.lookup(dir, &name)?.ok_or(io::ErrorKind::NotFound)?;
        self.file(inode)?;
        self.dir_mut(dir)?.change(vec![(name, None)]);
        self.check_power()
    }

    pub(super) fn remove_dir_all(&mut self, path: &Path) -> io::Result<()> {
        let inode = self.resolve(path)?;
        for name in self.dir(inode)?.current.keys().cloned().collect::<Vec<_>>() {
            let child = path.join(&name);
            match self.lookup(inode, &name)?.and_then(|inode| self.nodes.get(&inode)) {
                Some(Node::Dir(_)) => self.remove_dir_all(&child)?,
                _ => self.remove(&child)?,
            }
        }

        self.count()?;
        let (parent, name) = self.parent_and_name(path)?;
        self.dir_mut(parent)?.change(vec![(name, None)]);
        self.check_power()
    }

    pub(super) fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.check_power()?;
        Ok(self.dir(self.resolve(dir)?)?.current.keys().cloned().collect())
    }

    pub(super) fn exists(&self, path: &Path) -> bool {
        !self.has_lost_power && self.resolve(path).is_ok()
    }

    pub(super) fn sync_dir(&mut self, dir: &Path) -> io::Result<()> {
        self.count()?;
        self.check_power()?;
        self.syncs += 1;
        let inode = self.resolve(dir)?;
        let dir = self.dir_mut(inode)?;
        dir.durable = dir.current.clone();
        dir.changes.clear();
        self.remove_unreachable();
        Ok(())
    }
}

// Contents.
impl State {
    pub(super) fn read_at(&self, inode: Inode, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.check_power()?;
        Ok(self.file(inode)?.versions.current().read(buf, offset))
    }

    pub(super) fn write_at(&mut self, inode: Inode, data: &[u8], offset: u64) -> io::Result<()> {
        self.count()?;
        let end = self.copy_overwritten(inode, offset, offset + data.len() as u64)?;
        let written = (self.max_len(inode, end)?.saturating_sub(offset)).min(data.len() as u64) as usize;
        let file = self.file_mut(inode)?;
        if written > 0 {
            file.versions.write(&data[..written], offset);
            file.update_maps(&data[..written], offset);
        }
        self.check_power()?;
        if written < data.len() { Err(self.full()) } else { Ok(()) }
    }

    pub(super) fn sync(&mut self, inode: Inode) -> io::Result<()> {
        self.count()?;
        self.check_power()?;
        self.syncs += 1;
        let file = self.file_mut(inode)?;
        if std::mem::take(&mut file.next_sync_fails) {
            file.versions.sync_failed();
            return Err(io::Error::other("simulated sync failure"));
        }
        file.versions.sync();
        Ok(())
    }

    pub(super) fn len(&self, inode: Inode) -> io::Result<u64> {
        self.check_power()?;
        Ok(self.file(inode)?.versions.current().len())
    }

    pub(super) fn set_len(&mut self, inode: Inode, len: u64) -> io::Result<()> {
        self.count()?;
        if self.max_len(inode, len)? < len {
            return Err(self.full());
        }
        self.file_mut(inode)?.resize(len);
        self.check_power()
    }

    pub(super) fn allocate(&mut self, inode: Inode, len: u64) -> io::Result<()> {
        if self.len(inode)? < len { self.set_len(inode, len) } else { Ok(()) }
    }

    pub(super) fn lock(&mut self, inode: Inode, handle: u64, kind: Lock) -> io::Result<bool> {
        self.check_power()?;
        let file = self.file_mut(inode)?;
        let holders = if kind == Lock::Ofd { &mut file.ofd } else { &mut file.flock };
        let held_exclusively = holders.exclusive.is_some_and(|holder| holder != handle);
        let held_by_others = held_exclusively || holders.shared.iter().any(|holder| *holder != handle);

        if kind == Lock::FlockShared {
            if !held_exclusively {
                holders.exclusive = None;
                holders.shared.insert(handle);
            }
            return Ok(!held_exclusively);
        }
        if !held_by_others {
            holders.shared.remove(&handle);
            holders.exclusive = Some(handle);
        }
        Ok(!held_by_others)
    }

    pub(super) fn map(&mut self, inode: Inode, len: u64, promise: StableBorrows) -> io::Result<Map> {
        self.check_power()?;
        let len = usize::try_from(len).map_err(|_| io::ErrorKind::OutOfMemory)?;
        let file = self.file_mut(inode)?;

        let region = match file.regions.iter().filter_map(Weak::upgrade).find(|region| region.len() >= len) {
            Some(region) => region,
            None => {
                let region = Arc::new(Region::new(len)?);
                for (offset, page) in file.versions.current().pages() {
                    region.write(page, offset);
                }
                file.regions.push(Arc::downgrade(&region));
                region
            }
        };

        let file_len = FileLen { cached: file.known_len.clone(), file: Weak::new() };
        Ok(Map::from_region(region, len, file_len, promise))
    }

    pub(super) fn close(&mut self, inode: Inode, handle: u64) {
        let Some(Node::File(file)) = self.nodes.get_mut(&inode) else { return };
        file.handles.remove(&handle);
        for holders in [&mut file.flock, &mut file.ofd] {
            holders.shared.remove(&handle);
            if holders.exclusive == Some(handle) {
                holders.exclusive = None;
            }
        }
    }
}
