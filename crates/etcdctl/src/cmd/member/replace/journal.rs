//! The local record of the replacements in a cluster, one JSON object per line.
//!
//! A cluster forgets the name and the URLs of a removed member. They cannot be kept in a key, because a cluster with an
//! alarm refuses writes.
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::plan::Replacement;

pub struct Journal {
    dir: PathBuf,
    path: PathBuf,
    /// The records in a state directory that is no longer writable.
    earlier: Vec<Replacement>,
}

impl Journal {
    /// Returns the journal of a cluster in `dir`, or in a default directory if `dir` is empty.
    pub fn new(dir: &str, cluster_id: u64) -> Journal {
        if dir.is_empty() {
            return Journal::with_fallback(default_dir(), &std::env::temp_dir(), cluster_id);
        }
        Journal::in_dir(dir.into(), cluster_id)
    }

    fn in_dir(dir: PathBuf, cluster_id: u64) -> Journal {
        Journal { path: dir.join(format!("replacements-{cluster_id:x}.jsonl")), dir, earlier: Vec::new() }
    }

    /// Uses `temp_dir` if `dir` is not writable, as in a container with a read-only root.
    fn with_fallback(dir: PathBuf, temp_dir: &Path, cluster_id: u64) -> Journal {
        let preferred = Journal::in_dir(dir, cluster_id);
        if try_write(&preferred.dir).is_ok() {
            return preferred;
        }
        let Some(dir) = private_dir(temp_dir) else { return preferred };
        Journal { earlier: preferred.read().unwrap_or_default(), ..Journal::in_dir(dir, cluster_id) }
    }

    /// Returns all complete records, oldest first.
    pub fn read(&self) -> Result<Vec<Replacement>, String> {
        let mut records = self.earlier.clone();
        match fs::read(&self.path) {
            Ok(bytes) => records.extend(bytes.split(|byte| *byte == b'\n').filter_map(decode)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(self.describe(&error)),
        }
        Ok(records)
    }

    /// Appends and syncs a record, unless it is the last one already.
    pub fn append(&self, replacement: &Replacement) -> Result<(), String> {
        if self.read()?.last() == Some(replacement) {
            return Ok(());
        }
        let write = || {
            fs::create_dir_all(&self.dir)?;
            let mut file = File::options().create(true).append(true).open(&self.path)?;
            // The leading newline separates the record from an incomplete one.
            file.write_all(format!("\n{}", encode(replacement)).as_bytes())?;
            file.sync_all()?;
            File::open(&self.dir)?.sync_all()
        };
        write().map_err(|error| self.describe(&error))
    }

    fn describe(&self, error: &io::Error) -> String {
        format!(
            "cannot use the journal {}: {error}; set --state-dir to a writable directory",
            self.path.display()
        )
    }
}

fn default_dir() -> PathBuf {
    let below = |variable, path| {
        std::env::var_os(variable).filter(|dir| !dir.is_empty()).map(|dir| Path::new(&dir).join(path))
    };
    below("XDG_STATE_HOME", "etcdctl")
        .or_else(|| below("HOME", ".local/state/etcdctl"))
        .unwrap_or_else(|| ".".into())
}

/// Writes a file in `dir` and removes it. Returns the user id of its owner.
fn try_write(dir: &Path) -> io::Result<u32> {
    fs::create_dir_all(dir)?;
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    let path = dir.join(format!(".etcdctl-{}-{}", std::process::id(), now.as_nanos()));
    let mut file = File::create_new(&path)?;
    fs::remove_file(&path)?;
    file.write_all(b"\n")?;
    Ok(file.metadata()?.uid())
}

/// Returns this user's directory below `temp_dir`. Nobody else may write there, because a forged record would add a
/// member with any URL.
fn private_dir(temp_dir: &Path) -> Option<PathBuf> {
    let user = try_write(temp_dir).ok()?;
    let dir = temp_dir.join(format!("etcdctl-{user}"));
    DirBuilder::new().recursive(true).mode(0o700).create(&dir).ok()?;
    let metadata = fs::symlink_metadata(&dir).ok()?;
    let is_writable_by_others = metadata.mode() & 0o022 != 0;
    let is_private = metadata.is_dir() && metadata.uid() == user && !is_writable_by_others;
    is_private.then_some(dir)
}

fn encode(replacement: &Replacement) -> Value {
    let Replacement { old_id, old_name, name, peer_urls, is_done } = replacement;
    json!({ "old_id": old_id, "old_name": old_name, "name": name, "peer_urls": peer_urls, "done": is_done })
}

fn decode(line: &[u8]) -> Option<Replacement> {
    let record: Value = serde_json::from_slice(line).ok()?;
    let text = |value: &Value| value.as_str().map(str::to_owned);
    Some(Replacement {
        old_id: record["old_id"].as_u64()?,
        old_name: text(&record["old_name"])?,
        name: text(&record["name"])?,
        peer_urls: record["peer_urls"].as_array()?.iter().map(text).collect::<Option<_>>()?,
        is_done: record["done"].as_bool()?,
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn unwritable_home_falls_back_to_a_private_temporary_directory() {
        let temp = tempfile::tempdir().unwrap();
        let home = temp.path().join("file");
        fs::write(&home, "").unwrap();
        let open = || Journal::with_fallback(home.clone(), temp.path(), 1);
        open().append(&Replacement::default()).unwrap();
        assert_eq!(open().read().unwrap(), [Replacement::default()]);

        fs::set_permissions(open().dir, fs::Permissions::from_mode(0o777)).unwrap();
        assert!(open().read().unwrap_err().contains("set --state-dir"));
    }

    #[test]
    fn record_after_an_incomplete_one_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::new(dir.path().to_str().unwrap(), 1);
        fs::write(&journal.path, "{\"old_id\":").unwrap();
        let record = Replacement { old_id: u64::MAX, name: "a\nb".into(), ..Replacement::default() };
        journal.append(&record).unwrap();
        journal.append(&record).unwrap();
        assert_eq!(journal.read().unwrap(), [record]);
    }
}
