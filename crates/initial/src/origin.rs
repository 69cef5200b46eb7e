//! The file in which a restore describes the state that it has given a member.
//!
//! Restored members have equal logs whatever their data, so Raft cannot tell if they differ. Members compare this line
//! instead. It begins with a hash of the state, and continues with a description for people.

use std::io;
use std::path::Path;

use disk::{Disk, Open};

const FILE: &str = "restored";
const BYTES_MAX: usize = 256;

/// Creates the file in the directory `member`, durably.
///
/// # Errors
/// Those of the disk.
pub fn write(disk: &dyn Disk, member_dir: &Path, hash: u64, description: &str) -> io::Result<()> {
    let file = disk.open(&member_dir.join(FILE), Open::truncate(0o600))?;
    file.write_at(format!("{hash:016x} {description}\n").as_bytes(), 0)?;
    file.sync()?;
    disk.sync_dir(member_dir)
}

/// Returns the line, or `None` for a member that Balsa has not restored.
pub fn read(disk: &dyn Disk, member_dir: &Path) -> Option<String> {
    let mut line = [0; BYTES_MAX];
    let len = disk.open(&member_dir.join(FILE), Open::read()).ok()?.read_at(&mut line, 0).ok()?;
    Some(str::from_utf8(&line[..len]).ok()?.trim().to_owned())
}

/// Returns whether two lines describe different states. An empty line describes none.
pub fn differ(one: &str, other: &str) -> bool {
    one.split_once(' ').zip(other.split_once(' ')).is_some_and(|(one, other)| one.0 != other.0)
}
