//! The directory of a cluster. Changes are collected first, so that a refused run writes nothing.
use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use disk::{Disk, OsDisk};

use super::Result;

pub struct Folder {
    root: PathBuf,
    /// `root` as the operator has written it.
    given: PathBuf,
    changes: Vec<(String, Vec<u8>)>,
    /// The only keys that may be overwritten.
    replaced_keys: Vec<String>,
    removals: Vec<String>,
}

impl Folder {
    pub fn new(root: &Path) -> Result<Folder> {
        Ok(Folder {
            root: std::path::absolute(root)?,
            given: root.to_owned(),
            changes: Vec::new(),
            replaced_keys: Vec::new(),
            removals: Vec::new(),
        })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    pub fn as_given(&self) -> &Path {
        &self.given
    }

    /// Returns a text file with the changes of this run.
    pub fn read(&self, name: &str) -> Result<Option<String>> {
        let text = self.read_bytes(name)?.map(String::from_utf8).transpose();
        Ok(text.map_err(|_| {
            format!("{} is not in UTF-8; save it in that encoding", self.path(name).display())
        })?)
    }

    /// Returns a file with the changes of this run.
    pub fn read_bytes(&self, name: &str) -> Result<Option<Vec<u8>>> {
        if let Some((_, content)) = self.changes.iter().find(|(changed, _)| changed == name) {
            return Ok(Some(content.clone()));
        }
        match fs::read(self.path(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            result => Ok(Some(result.map_err(|error| self.failed(name, &error))?)),
        }
    }

    /// Returns the paths of the PEM files in `dir`, with those of this run.
    pub fn list(&self, dir: &str) -> Result<BTreeSet<String>> {
        let mut paths = BTreeSet::from_iter(self.changes.iter().map(|(name, _)| name.clone()));
        if self.path(dir).exists() {
            let names = OsDisk.list(&self.path(dir)).map_err(|error| self.failed(dir, &error))?;
            paths.extend(names.iter().map(|name| format!("{dir}/{name}")));
        }
        paths.retain(|path| path.starts_with(&format!("{dir}/")) && path.ends_with(".pem"));
        Ok(paths)
    }

    pub fn require(&self, name: &str) -> Result<String> {
        let missing =
            || format!("{} is missing; put it there, and run the command again", self.path(name).display());
        Ok(self.read(name)?.ok_or_else(missing)?)
    }

    /// Returns a key. Only a new owner gets a new one, and only if it has no certificate of another key.
    pub fn key(
        &mut self,
        name: &str,
        is_new: bool,
        create: impl FnOnce() -> Result<String>,
    ) -> Result<String> {
        match self.read(name)? {
            Some(key) => Ok(key),
            None if is_new && !self.path(name).with_extension("pem").exists() => {
                let key = create()?;
                self.changes.push((name.to_owned(), key.clone().into()));
                Ok(key)
            }
            None => Err(format!(
                "{} is missing, and init replaces no key; put it back{}",
                self.path(name).display(),
                match name {
                    "admin/root.key" => ", or remove root.pem too, and use --forget=root",
                    _ if name.starts_with("ca/") || name == super::BACKUP_KEY => "",
                    _ => ", or remove its folder, and use --forget",
                }
            )
            .into()),
        }
    }

    pub fn set(&mut self, name: &str, content: impl Into<Vec<u8>>) -> Result<()> {
        let content = content.into();
        if let Some((_, pending)) = self.changes.iter_mut().find(|(changed, _)| changed == name) {
            *pending = content;
            return Ok(());
        }
        if self.read_bytes(name)?.as_ref() != Some(&content) {
            self.changes.push((name.to_owned(), content));
        }
        Ok(())
    }

    /// Overwrites the key of a certificate.
    pub fn replace_key(&mut self, name: &str, key: String) -> Result<()> {
        self.replaced_keys.push(name.to_owned());
        self.set(name, key)
    }

    /// Removes a file after all others are written, and its directory if that is empty then.
    pub fn remove(&mut self, name: String) {
        self.removals.push(name);
    }

    /// Writes the changes in order, each file atomically and only for its owner. Returns their names.
    pub fn write(self) -> Result<Vec<String>> {
        for (name, content) in &self.changes {
            write_file(&self.path(name), content, self.replaced_keys.contains(name))
                .map_err(|error| self.failed(name, &error))?;
        }

        for name in self.removals.iter().filter(|name| self.path(name).exists()) {
            let path = self.path(name);
            fs::remove_file(&path).map_err(|error| self.failed(name, &error))?;
            // This fails while the directory has other files.
            let _ = fs::remove_dir(disk::parent(&path));
        }
        Ok(self.changes.into_iter().map(|(name, _)| name).collect())
    }

    fn failed(&self, name: &str, error: &io::Error) -> String {
        format!(
            "{}: {}; correct that, and run the command again",
            self.path(name).display(),
            golang::io_error(error)
        )
    }
}

/// Writes a file atomically and durably. Fails if the file is an existing key, unless `replaces_key`.
fn write_file(path: &Path, content: &[u8], replaces_key: bool) -> io::Result<()> {
    let dir = disk::parent(path);
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;

    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    file.write_all(content)?;
    if path.extension() == Some("sh".as_ref()) {
        file.as_file().set_permissions(fs::Permissions::from_mode(0o700))?;
    }
    file.as_file().sync_all()?;

    if path.extension() == Some("key".as_ref()) && !replaces_key {
        file.persist_noclobber(path)?;
    } else {
        file.persist(path)?;
    }
    OsDisk.sync_dir(dir)
}
