//! What a member remembers about its store across restarts, so that it notices another one in its place.

use std::io;
use std::path::{Path, PathBuf};

use backup::{Archive, Error, Position};
use disk::{Disk, Open, OsDisk};
use objects::Remote;
use prost::Message;
use settings::Config;

/// Limit on the bytes that are read from the file.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The content of the file `member/backup`.
#[derive(Clone, PartialEq, Message)]
pub struct Note {
    #[prost(string, tag = "1")]
    url: String,
    #[prost(message, optional, tag = "2")]
    pub position: Option<Position>,
    /// The mount point of a directory.
    #[prost(string, tag = "3")]
    mount_point: String,
    #[prost(message, required, tag = "4")]
    pub carryover: backup::Carryover,
}

fn path(config: &Config) -> PathBuf {
    config.member_dir().join("backup")
}

impl Note {
    /// Returns the note for the configured URL, or an empty one.
    pub fn load(config: &Config) -> Note {
        let read = || {
            let file = OsDisk.open(&path(config), Open::read()).ok()?;
            let mut bytes = vec![0; file.len().ok()?.min(FILE_BYTES_MAX) as usize];
            let len = file.read_at(&mut bytes, 0).ok()?;
            Note::decode(&bytes[..len]).ok()
        };
        let url = config.backup.url.clone();
        read().filter(|note| note.url == url).unwrap_or(Note { url, ..Note::default() })
    }

    pub fn save(&self, disk: &dyn Disk, config: &Config) -> io::Result<()> {
        let temporary = path(config).with_extension("tmp");
        let file = disk.open(&temporary, Open::truncate(0o600))?;
        file.write_at(&self.encode_to_vec(), 0)?;
        file.sync()?;
        disk.rename(&temporary, &path(config))?;
        disk.sync_dir(&config.member_dir())
    }

    /// Fails if the file system of a backup directory is not mounted. The backup must not go to the disk below it.
    pub fn check_mount(
        &mut self,
        config: &Config,
        remote: &Remote,
        archive: Archive<'_>,
    ) -> Result<(), Error> {
        let Some(current) = remote.mount_point()? else { return Ok(()) };
        if self.position.is_none() {
            let advise = |error| {
                Error::Failed(format!("{error}; mount it, or remove it there to write to the disk below it"))
            };
            remote.check_configured_mount().map_err(advise)?;
        }

        let known = Path::new(&self.mount_point);
        if known != current
            && known.starts_with(&current)
            && !self.position.as_ref().map_or(Ok(false), |position| archive.contains(position))?
        {
            return Err(Error::Failed(format!(
                "{} is not mounted; mount it, or stop the member and delete {} to write to the disk below it",
                known.display(),
                path(config).display()
            )));
        }
        self.mount_point = current.display().to_string();
        Ok(())
    }
}
