//! Opens a snapshot read-only.
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use backend::{ReadTx, Reader};
use disk::OsDisk;
use mvcc::KvReader;

use super::{Origin, State, blocking};
use crate::{Error, Result};

const EXPECTED: &str = "--snapshot needs an uncompressed file from `etcdctl snapshot save` or `etcdutl backup export`, \
                        or the data directory of a stopped member";

/// An open snapshot, or the database of a stopped member.
#[derive(Clone)]
pub struct SnapshotFile {
    /// Name of the file.
    pub path: PathBuf,
    /// Whether the checksum at the end of the file is right. The database of a member has none.
    pub is_intact: Option<bool>,
    /// The buckets.
    pub tx: ReadTx,
    /// The index of the keys.
    pub kv: KvReader,
}

impl SnapshotFile {
    /// Reads the whole file, and builds the index of its keys. `path` may also be a data directory.
    pub async fn open(path: &Path) -> Result<SnapshotFile> {
        let path = if path.is_dir() { restore::snap_dir(path).join("db") } else { path.to_owned() };
        blocking(move || {
            let explain = |error: restore::Error| {
                let advice = match &error {
                    restore::Error::File { source, .. } if source.kind() == ErrorKind::PermissionDenied => {
                        "This user may not read it; use sudo, or ask its owner for a copy."
                    }
                    restore::Error::Database { source: backend::Error::Locked(_), .. } => {
                        "Stop the member, or wait for the other tool that uses the file."
                    }
                    _ => EXPECTED,
                };
                Error::Failed(format!("{error}\n{advice}"))
            };

            let file = restore::source::Source::open(&OsDisk, &path).map_err(explain)?;
            let reader = Reader::open_checked(&OsDisk, &path)
                .map_err(|error| explain(restore::Error::database(&path, error)))?;
            let hash = file.has_hash.then(|| file.read(|_| Ok(()))).transpose().map_err(explain)?;
            let is_intact = hash.map(|hash| file.check(hash).is_ok());

            let tx = reader.read();
            Ok(SnapshotFile {
                path: path.clone(),
                is_intact,
                tx,
                kv: KvReader::open(reader).map_err(Error::damaged)?,
            })
        })
        .await
    }

    /// Returns the latest state in the file.
    pub fn state(&self) -> State {
        let mut members = Vec::new();
        // Without its members, the file is taken for that of another cluster.
        let _: Result<()> = self.tx.for_each(backend::Bucket::Members, &[], None, |id, _| {
            members.extend(u64::from_str_radix(&String::from_utf8_lossy(id), 16));
            Ok(())
        });
        State { origin: Origin::File(self.kv.clone(), members), revision: 0 }
    }
}
