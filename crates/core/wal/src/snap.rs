//! `.snap` files: Raft snapshots that contain the v2 store. etcd 3.6 and older need them to start
//! (docs/formats/wal.md).
//!
//! The file is written first ([`save`]), then its WAL record ([`crate::Wal::save_snapshot`]). Files without a record
//! are ignored.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use disk::{Disk, Open};
use prost::Message;
use proto::{raftpb, snappb};
use raft::{Index, Snapshot, Term};

use crate::{Error, SnapshotRecord, codec};

/// Returns the name of a `.snap` file. The term comes first, so names sort by age.
pub fn file_name(term: Term, index: Index) -> String {
    format!("{:016x}-{:016x}.snap", term.0, index.0)
}

/// Returns the name of a database received from the leader with the snapshot at `index`, before it replaces `db`.
pub fn received_db_name(index: Index) -> String {
    format!("{:016x}.snap.db", index.0)
}

/// Writes and syncs the file of a snapshot. Returns its path.
pub fn save(disk: &dyn Disk, dir: &Path, snapshot: &Snapshot) -> Result<PathBuf, Error> {
    write(disk, dir, snapshot, &encode(snapshot))
}

/// Like [`save`], for a snapshot that is already encoded.
pub fn write(disk: &dyn Disk, dir: &Path, snapshot: &Snapshot, encoded: &[u8]) -> Result<PathBuf, Error> {
    let path = dir.join(file_name(snapshot.term, snapshot.index));
    // The WAL may already refer to a file of this name, so it is replaced atomically. The next start removes files with
    // the prefix `tmp`.
    let temporary = dir.join(format!("tmp{:016x}-{:016x}", snapshot.term.0, snapshot.index.0));

    let file = disk.open(&temporary, Open::truncate(0o666)).map_err(Error::io("create", &temporary))?;
    let written = file.write_at(encoded, 0).map_err(Error::io("write", &temporary));
    let synced = written.and_then(|()| file.sync().map_err(Error::io("sync", &temporary)));
    if let Err(error) = synced {
        let _ = disk.remove(&temporary);
        return Err(error);
    }

    disk.rename(&temporary, &path).map_err(Error::io("rename", &temporary))?;
    disk.sync_dir(dir).map_err(Error::io("sync", dir))?;
    Ok(path)
}

/// Reads one `.snap` file.
pub fn read(disk: &dyn Disk, path: &Path) -> Result<Snapshot, Error> {
    let file = disk.open(path, Open::read()).map_err(Error::io("open", path))?;
    let len = file.len().map_err(Error::io("read", path))?;
    let mut bytes = vec![0; len as usize];
    file.read_exact_at(&mut bytes, 0).map_err(Error::io("read", path))?;
    decode(bytes.into()).map_err(|what| Error::damaged(path, 0, what))
}

/// Removes the oldest `.snap` files until `keep` are left; 0 keeps all. Returns the names of the removed files.
///
/// Keeps all files from index `needed` on, the index returned by [`crate::Wal::release`], because the records of newer
/// snapshots may not be durable yet. Databases received with snapshots are kept too, because the store may still have
/// to install one.
pub fn purge(disk: &dyn Disk, dir: &Path, keep: usize, needed: Index) -> Result<Vec<String>, Error> {
    let index = |name: &str| {
        let (_, digits) = name.strip_suffix(".snap")?.split_once('-')?;
        u64::from_str_radix(digits, 16).ok()
    };
    let mut names = names(disk, dir, ".snap")?;
    names.truncate(if keep == 0 { 0 } else { names.len().saturating_sub(keep) });
    names.retain(|name| index(name).is_none_or(|index| index < needed.0));
    remove_all(disk, dir, &names)?;
    Ok(names)
}

/// Removes databases received with snapshots below `index`, which the store no longer needs. Returns the names of the
/// removed files.
pub fn remove_received_below(disk: &dyn Disk, dir: &Path, index: Index) -> Result<Vec<String>, Error> {
    let below = |name: &String| {
        let digits = name.strip_suffix(".snap.db")?;
        u64::from_str_radix(digits, 16).ok().filter(|found| *found < index.0)
    };
    let mut old = names(disk, dir, ".snap.db")?;
    old.retain(|name| below(name).is_some());
    remove_all(disk, dir, &old)?;
    Ok(old)
}

/// Removes incomplete `.snap` files and received databases (`tmp*`). Called at startup. Returns the names of the
/// removed files.
pub fn remove_leftovers(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>, Error> {
    let mut leftovers = names(disk, dir, "")?;
    leftovers.retain(|name| name.starts_with("tmp"));
    remove_all(disk, dir, &leftovers)?;
    Ok(leftovers)
}

fn remove_all(disk: &dyn Disk, dir: &Path, names: &[String]) -> Result<(), Error> {
    for name in names {
        let path = dir.join(name);
        disk.remove(&path).map_err(Error::io("remove", &path))?;
    }
    Ok(())
}

fn names(disk: &dyn Disk, dir: &Path, suffix: &str) -> Result<Vec<String>, Error> {
    let mut names = disk.list(dir).map_err(Error::io("list", dir))?;
    names.retain(|name| name.ends_with(suffix));
    Ok(names)
}

/// Encodes the content of a `.snap` file (`snappb.Snapshot`).
pub fn encode(snapshot: &Snapshot) -> Vec<u8> {
    let data = codec::snapshot_to_proto(snapshot).encode_to_vec();
    snappb::Snapshot { crc: Some(crc32c::crc32c(&data)), data: Some(data.into()) }.encode_to_vec()
}

/// Decodes the content of a `.snap` file. An error describes the problem.
pub fn decode(bytes: Bytes) -> Result<Snapshot, String> {
    let file = snappb::Snapshot::decode(bytes).map_err(|error| format!("cannot decode snapshot: {error}"))?;
    let crc = file.crc.unwrap_or(0);
    let data = file.data.unwrap_or_default();
    if crc == 0 || data.is_empty() {
        return Err("empty snapshot".into());
    }
    if crc32c::crc32c(&data) != crc {
        return Err("crc mismatch".into());
    }
    let snapshot =
        raftpb::Snapshot::decode(data).map_err(|error| format!("cannot decode snapshot: {error}"))?;
    Ok(codec::snapshot_from_proto(snapshot))
}

/// Reads the file of a recorded snapshot. Returns `None` if it is missing or unreadable, and changes nothing.
pub fn find(disk: &dyn Disk, dir: &Path, record: &SnapshotRecord) -> Option<Snapshot> {
    let snapshot = read(disk, &dir.join(file_name(record.term, record.index))).ok()?;
    ((snapshot.index, snapshot.term) == (record.index, record.term)).then_some(snapshot)
}
