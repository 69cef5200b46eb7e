//! Brings the reads of a watched prefix to its watchers, which then get a progress notification.
//!
//! A client with several endpoints reads on one member and watches on another. Members therefore tell each other which
//! prefixes are watched, and when one is read. Such a hint may be lost: the client then asks for progress itself, which
//! also announces its prefix again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use raft::{Entry, Index, Message, MessageKind};

use super::Peers;

/// The type of a hint. Raft only uses it within a member, so all other versions drop it.
const HINT: MessageKind = MessageKind::Beat;
const PREFIXES_MAX: usize = 4096;
const PREFIX_BYTES_MAX: usize = 512;
/// The revision in the hint that a prefix is watched.
const NOT_READ: i64 = 0;

/// The watched prefixes without their last slash, each with the revision of its latest read.
pub(super) type WatchedPrefixes = RwLock<BTreeMap<Vec<u8>, AtomicI64>>;

impl Peers {
    /// Tells all members that a watcher of `prefix` wants progress notifications. Returns false if it is no prefix.
    pub fn announce_watched(&self, prefix: &[u8]) -> bool {
        let name = prefix.strip_suffix(b"/").filter(|name| self.note_watched(name));
        name.inspect(|name| self.send_hint(name, NOT_READ)).is_some()
    }

    /// Tells all members of a linearizable read of `key`, if that is a watched prefix, with or without its last slash.
    pub fn announce_read(&self, key: &[u8], revision: i64) {
        let name = key.strip_suffix(b"/").unwrap_or(key);
        if self.note_read(name, revision) {
            self.send_hint(name, revision);
        }
    }

    /// Processes a message if it is a hint.
    pub(super) fn take_hint(&self, message: &Message) {
        if message.kind == HINT
            && let [Entry { data: name, .. }] = &message.entries[..]
        {
            match message.index.0.cast_signed() {
                NOT_READ => self.note_watched(name),
                revision => self.note_read(name, revision),
            };
        }
    }

    fn note_watched(&self, name: &[u8]) -> bool {
        if name.len() > PREFIX_BYTES_MAX {
            return false;
        }
        let mut watched = self.0.watched.write();
        if watched.len() >= PREFIXES_MAX {
            watched.clear();
        }
        watched.insert(name.to_vec(), AtomicI64::new(NOT_READ));
        true
    }

    /// Returns whether this is the first read of a watched prefix at this revision.
    fn note_read(&self, name: &[u8], revision: i64) -> bool {
        let advances = |latest: &AtomicI64| latest.fetch_max(revision, Ordering::Relaxed) < revision;
        let is_new = self.0.watched.read().get(name).is_some_and(advances);
        if is_new {
            self.0.deps.hub.progress_after_read([name, b"/"].concat().into(), revision);
        }
        is_new
    }

    fn send_hint(&self, name: &[u8], revision: i64) {
        let hint = Message {
            kind: HINT,
            from: self.identity().id,
            index: Index(revision.cast_unsigned()),
            entries: vec![Entry { data: Bytes::copy_from_slice(name), ..Entry::default() }],
            ..Message::default()
        };
        for peer in self.0.table.read().values() {
            peer.link.lock().send_hint(Message { to: peer.id, ..hint.clone() });
            peer.flush();
        }
    }
}
