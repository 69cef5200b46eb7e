//! The field of the metadata record in which a restore describes the state that it has given a member.
//!
//! Restored members have equal logs whatever their data, so Raft cannot tell if they differ. Members compare this text
//! instead. It begins with a hash of the state, and continues with a description for people. Go etcd ignores the field,
//! and copies it to new segments.

use std::path::Path;

use disk::Disk;
use prost::Message;

/// The origin of the first members of a cluster that has begun without data.
pub const EMPTY: &str = "0 never: the member has begun its cluster without data";

/// The origin of a member that a tool of Go etcd has restored. It has no hash, so it differs only from [`EMPTY`].
pub const UNRECORDED: &str = "by-another-tool";

#[derive(Message)]
struct Metadata {
    #[prost(string, optional, tag = "1000")]
    origin: Option<String>,
}

/// Returns the bytes to append to the metadata.
pub fn encode(hash: u64, description: &str) -> Vec<u8> {
    Metadata { origin: Some(format!("{hash:016x} {description}")) }.encode_to_vec()
}

/// Returns the origin in the WAL in `dir`, or `None` for a member that Balsa has not restored.
pub fn read(disk: &dyn Disk, dir: &Path) -> Option<String> {
    Metadata::decode(crate::metadata(disk, dir).ok()?).ok()?.origin
}
