//! Content of a simulated file, and its possible states after a power loss.

use std::collections::BTreeMap;
use std::sync::Arc;

use fastrand::Rng;

use crate::is_zeros;

const PAGE: usize = 4096;
pub(super) const SECTOR: u64 = 512;

/// Content of a file. Pages that contain only zeros use no memory, and clones share pages.
#[derive(Clone, Default)]
pub(super) struct Content {
    len: u64,
    pages: BTreeMap<u64, Arc<[u8; PAGE]>>,
}

impl Content {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn read(&self, buf: &mut [u8], offset: u64) -> usize {
        let n = (self.len.saturating_sub(offset)).min(buf.len() as u64) as usize;
        for (page, within, part) in split(offset, n) {
            match self.pages.get(&page) {
                Some(bytes) => buf[part.clone()].copy_from_slice(&bytes[within..within + part.len()]),
                None => buf[part].fill(0),
            }
        }
        n
    }

    pub(super) fn write(&mut self, data: &[u8], offset: u64) {
        if data.is_empty() {
            return;
        }
        for (page, within, part) in split(offset, data.len()) {
            let data = &data[part];
            if is_zeros(data) && !self.pages.contains_key(&page) {
                continue;
            }
            let bytes = self.pages.entry(page).or_insert_with(|| Arc::new([0; PAGE]));
            Arc::make_mut(bytes)[within..within + data.len()].copy_from_slice(data);
        }
        self.len = self.len.max(offset + data.len() as u64);
    }

    pub(super) fn set_len(&mut self, len: u64) {
        if len < self.len {
            let page = len / PAGE as u64;
            let within = (len % PAGE as u64) as usize;
            self.pages.split_off(&(page + u64::from(within > 0)));
            if let Some(bytes) = self.pages.get_mut(&page) {
                Arc::make_mut(bytes)[within..].fill(0);
            }
        }
        self.len = len;
    }

    /// Returns all pages that may contain other bytes than zeros, with their offsets.
    pub(super) fn pages(&self) -> impl Iterator<Item = (u64, &[u8; PAGE])> {
        self.pages.iter().map(|(page, bytes)| (page * PAGE as u64, &**bytes))
    }

    fn apply(&mut self, change: &Change) {
        match change {
            Change::Write { data, offset } => self.write(data, *offset),
            Change::Zeros { len, offset } => self.write_zeros(*len, *offset, 0),
            Change::Len(len) => self.set_len(*len),
        }
    }

    fn write_zeros(&mut self, len: u64, offset: u64, first: u64) {
        const CHUNK: u64 = 65536;
        let mut at = first;
        while at < len {
            let n = CHUNK.min(len - at);
            self.write(&[0; CHUNK as usize][..n as usize], offset + at);
            at += n;
        }
    }
}

/// Splits `[offset, offset + len)` at page boundaries. Returns the page number, the offset in the page and the range in
/// the buffer.
fn split(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        if at == len {
            return None;
        }
        let position = offset + at as u64;
        let within = (position % PAGE as u64) as usize;
        let n = (PAGE - within).min(len - at);
        let part = at..at + n;
        at += n;
        Some((position / PAGE as u64, within, part))
    })
}

enum Change {
    Write {
        data: Vec<u8>,
        offset: u64,
    },
    /// A write of zeros, without storing them.
    Zeros {
        len: u64,
        offset: u64,
    },
    Len(u64),
}

#[derive(PartialEq)]
enum SyncState {
    /// Written since the last sync.
    Unsynced,
    /// Part of a failed sync.
    Uncertain,
    /// Durable, but must be applied after an earlier uncertain change.
    Synced,
}

/// Current and durable content of a file, with the changes in between.
#[derive(Default)]
pub(super) struct Versions {
    current: Content,
    durable: Content,
    changes: Vec<(Change, SyncState)>,
}

impl Versions {
    /// Creates the state of a file with only durable content.
    pub(super) fn durable(content: Content) -> Versions {
        Versions { current: content.clone(), durable: content, changes: Vec::new() }
    }

    pub(super) fn current(&self) -> &Content {
        &self.current
    }

    pub(super) fn write(&mut self, data: &[u8], offset: u64) {
        self.current.write(data, offset);
        let change = if data.len() > PAGE && is_zeros(data) {
            Change::Zeros { len: data.len() as u64, offset }
        } else {
            Change::Write { data: data.to_vec(), offset }
        };
        self.changes.push((change, SyncState::Unsynced));
    }

    pub(super) fn set_len(&mut self, len: u64) {
        self.current.set_len(len);
        self.changes.push((Change::Len(len), SyncState::Unsynced));
    }

    pub(super) fn sync(&mut self) {
        if self.changes.iter().any(|(_, state)| *state == SyncState::Uncertain) {
            for (_, state) in &mut self.changes {
                if *state == SyncState::Unsynced {
                    *state = SyncState::Synced;
                }
            }
            return;
        }
        for (change, _) in self.changes.drain(..) {
            self.durable.apply(&change);
        }
    }

    pub(super) fn sync_failed(&mut self) {
        for (_, state) in &mut self.changes {
            if *state == SyncState::Unsynced {
                *state = SyncState::Uncertain;
            }
        }
    }

    /// Flips a bit in the current and the durable content.
    pub(super) fn flip_bit(&mut self, offset: u64, bit: u8) {
        for content in [&mut self.current, &mut self.durable] {
            let mut byte = [0];
            if content.read(&mut byte, offset) == 1 {
                content.write(&[byte[0] ^ (1 << bit)], offset);
            }
        }
    }

    /// Returns the content after a power loss.
    pub(super) fn crash(&self, random: &mut Rng) -> Content {
        let mut content = self.durable.clone();
        // In half of the cases, the changes are applied in order up to a random one. Otherwise each change is kept or
        // lost independently.
        let in_order = random.bool();
        let reached = random.usize(..=self.changes.len());

        for (at, (change, state)) in self.changes.iter().enumerate() {
            let outcome = match state {
                SyncState::Synced => Outcome::Kept,
                _ if in_order && at < reached => Outcome::Kept,
                _ if in_order && at > reached => Outcome::Lost,
                _ => [Outcome::Lost, Outcome::Kept, Outcome::Torn][random.usize(..3)],
            };
            match outcome {
                Outcome::Kept => content.apply(change),
                Outcome::Torn => tear(&mut content, change, random),
                Outcome::Lost => {}
            }
        }
        content
    }
}

#[derive(Clone, Copy)]
enum Outcome {
    Lost,
    Kept,
    Torn,
}

/// Applies some sectors of a write, and possibly its extension of the file.
fn tear(content: &mut Content, change: &Change, random: &mut Rng) {
    let (data, offset, len) = match change {
        Change::Write { data, offset } => (Some(data), *offset, data.len() as u64),
        Change::Zeros { len, offset } => (None, *offset, *len),
        Change::Len(len) => {
            if random.bool() {
                content.set_len(*len);
            }
            return;
        }
    };

    if random.bool() && content.len() < offset + len {
        content.set_len(offset + len);
    }
    let mut at = 0;
    while at < len {
        let n = (SECTOR - (offset + at) % SECTOR).min(len - at);
        if random.bool() {
            match data {
                Some(data) => content.write(&data[at as usize..(at + n) as usize], offset + at),
                None => content.write(&[0; SECTOR as usize][..n as usize], offset + at),
            }
        }
        at += n;
    }
}
