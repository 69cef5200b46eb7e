//! The protobuf messages in log objects and bases.

use bytes::Bytes;
use prost::Message;
use proto::raftpb;
use raft::Entry;

use crate::clock::Clock;
use crate::envelope::hash;
use crate::name::Name;

/// The state that a member had reached at some time.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Mark {
    /// Index of the last applied entry.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Term of that entry.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Revision after that entry.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// Unix time.
    #[prost(uint64, tag = "4")]
    pub time_ms: u64,
}

impl Mark {
    pub(crate) fn has_state_of(self, other: Mark) -> bool {
        Mark { time_ms: other.time_ms, ..self } == other
    }
}

/// The fields of [`store::Options`] on which the result of an entry depends.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct ApplyOptions {
    #[prost(int64, tag = "1")]
    lease_ttl_min: i64,
    #[prost(bool, tag = "2")]
    lease_checkpoint_persist: bool,
    #[prost(uint64, tag = "3")]
    learners_max: u64,
}

impl ApplyOptions {
    /// Takes the fields from the options of a member.
    pub fn new(options: &store::Options) -> ApplyOptions {
        let store::Options { lease_ttl_min, lease_checkpoint_persist, learners_max, .. } = *options;
        ApplyOptions { lease_ttl_min, lease_checkpoint_persist, learners_max: learners_max as u64 }
    }

    pub fn assign_to(self, options: &mut store::Options) {
        options.lease_ttl_min = self.lease_ttl_min;
        options.lease_checkpoint_persist = self.lease_checkpoint_persist;
        options.learners_max = usize::try_from(self.learners_max).unwrap_or(usize::MAX);
    }
}

/// A reference to a log object of the same timeline.
#[derive(Clone, PartialEq, Message)]
pub struct Link {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Index of the last entry of the object.
    #[prost(uint64, tag = "2")]
    pub index: u64,
    /// Hash of the stored bytes.
    #[prost(bytes = "bytes", tag = "3")]
    pub hash: Bytes,
}

/// Identifies a history by its last request and the entries after it. A restored or cloned cluster can repeat cluster
/// id, index and term, but the id of a request contains a time.
#[derive(Clone, PartialEq, Message)]
pub struct Fingerprint {
    /// Index of the request, or 0 if there was none.
    #[prost(uint64, tag = "1")]
    pub first_index: u64,
    #[prost(uint64, tag = "2")]
    pub last_index: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub hash: Bytes,
}

impl Fingerprint {
    /// Returns the fingerprint of the history that continues with `entries`.
    pub fn extended(mut self, mut entries: &[Entry]) -> Fingerprint {
        if let Some(at) = entries.iter().rposition(|entry| !entry.changes_members() && !entry.data.is_empty())
        {
            entries = &entries[at..];
            self = Fingerprint { first_index: entries[0].index.0, ..Fingerprint::default() };
        }
        for entry in entries {
            self.hash = hash(&[&self.hash, &entry.term.0.to_be_bytes(), &[entry.kind as u8], &entry.data]);
            self.last_index = entry.index.0;
        }
        self
    }
}

/// The content of a log object.
#[derive(Clone, PartialEq, Message)]
pub struct Log {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    #[prost(message, required, tag = "2")]
    pub previous: Link,
    #[prost(message, required, tag = "3")]
    pub fingerprint: Fingerprint,
    /// The last mark that the timeline has reached with this object.
    #[prost(message, required, tag = "4")]
    pub reached: Mark,
    #[prost(message, required, tag = "5")]
    pub options: ApplyOptions,
    #[prost(uint64, tag = "6")]
    pub retention_ms: u64,
    /// The marks of the entries, up to the first one that is not before the last entry.
    #[prost(message, repeated, tag = "7")]
    pub marks: Vec<Mark>,
    #[prost(message, repeated, tag = "8")]
    pub entries: Vec<raftpb::Entry>,
    /// Earlier releases do not write this field.
    #[prost(message, optional, tag = "9")]
    pub clock: Option<Clock>,
    /// The [`store::Emulation`] with which the writer has applied the entries. It may have changed since the base.
    #[prost(string, tag = "10")]
    pub emulation: String,
}

impl Log {
    /// Returns whether the entries continue those of the previous object without a gap, and all have a mark.
    pub fn is_consistent(&self) -> bool {
        let previous = self.previous.index;
        let last = self.fingerprint.last_index;
        previous <= last
            && last < u64::MAX
            && self.entries.iter().map(raftpb::Entry::index).eq(previous + 1..=last)
            && self.marks.is_sorted_by_key(|mark| mark.index)
            && self.marks.last().is_some_and(|mark| mark.index >= last)
    }

    /// Returns the time by which an entry of this object was applied.
    pub fn time_ms(&self, index: u64) -> u64 {
        self.marks.get(self.marks.partition_point(|mark| mark.index < index)).map_or(0, |mark| mark.time_ms)
    }
}

/// The description of a copy of the database. The index of the copy is between those of `after` and `mark`.
#[derive(Clone, PartialEq, Message)]
pub struct Base {
    #[prost(uint64, tag = "1")]
    pub timeline: u64,
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The log object after which a replay begins.
    #[prost(message, required, tag = "3")]
    pub after: Link,
    #[prost(message, required, tag = "4")]
    pub mark: Mark,
    /// A random number in the names of the parts.
    #[prost(uint64, tag = "5")]
    pub upload: u64,
    #[prost(uint64, tag = "6")]
    pub size_bytes: u64,
    /// The hash of the stored bytes of each part.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    pub parts: Vec<Bytes>,
    /// The key with which the upload began.
    #[prost(uint64, tag = "8")]
    pub key_id: u64,
    /// The [`Clock::elapsed_ms`] of a log object that is not before `mark`. Earlier releases do not write this field.
    #[prost(uint64, optional, tag = "9")]
    pub elapsed_ms: Option<u64>,
    /// What the writer has observed of all timelines, for members that start later.
    #[prost(message, repeated, tag = "10")]
    pub ends: Vec<End>,
}

/// A log object that a member has seen as the last one of its timeline.
#[derive(Clone, PartialEq, Message)]
pub struct Position {
    #[prost(uint64, tag = "1")]
    pub(crate) timeline: u64,
    #[prost(message, required, tag = "2")]
    pub(crate) link: Link,
}

impl Position {
    pub(crate) fn name(&self) -> Name {
        Name::Log { timeline: self.timeline, number: self.link.number }
    }
}

/// The end of a timeline, and its age.
#[derive(Clone, PartialEq, Message)]
pub struct End {
    #[prost(message, required, tag = "1")]
    pub position: Position,
    /// The object is at least this old.
    #[prost(uint64, tag = "2")]
    pub age_ms: u64,
    /// Whether the object is older than the retention period.
    #[prost(bool, tag = "3")]
    pub is_expired: bool,
}

/// What a member keeps across restarts, so that they neither cost downloads nor leave objects behind.
#[derive(Clone, PartialEq, Message)]
pub struct Carryover {
    #[prost(message, repeated, tag = "1")]
    pub(crate) ends: Vec<End>,
    /// Hashes of the names and stamps of the objects in the newest chain that this member has read.
    #[prost(fixed64, repeated, tag = "2")]
    pub(crate) read: Vec<u64>,
    /// Bytes of the log and of the base that checks have read ahead of their budget.
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) debts: Vec<u64>,
    /// A base that lacks parts, and can thus never be published.
    #[prost(message, optional, tag = "4")]
    pub(crate) upload: Option<Base>,
}

impl Base {
    pub fn name(&self) -> Name {
        Name::Base { timeline: self.timeline, number: self.number }
    }

    pub fn part_name(&self, number: usize) -> Name {
        Name::Part { timeline: self.timeline, base: self.number, upload: self.upload, number: number as u64 }
    }
}
