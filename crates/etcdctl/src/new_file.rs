//! Files that are renamed to their final name when they are complete.
use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use cli::failure::{Failure, code};

/// The file `<path>.part`, which becomes `path`. Dropping the value without saving it removes the file.
pub struct NewFile {
    path: String,
    part: String,
    file: File,
    is_complete: bool,
}

impl NewFile {
    /// Creates the file. Only its owner can read it.
    pub fn create(path: &str) -> Result<NewFile, Failure> {
        let refused = |text| Failure::new(code::GENERAL, text);
        check_target(path).map_err(refused)?;
        let part = format!("{path}.part");
        let failed = |error| {
            let text = format!("could not open {part} (open {part}: {})", golang::io_error(&error));
            Failure { text: Some(text), ..Failure::from(error) }
        };

        // Truncated only under the lock, because another process may be writing the file.
        let opened = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&part);
        let file = opened.map_err(failed)?;
        if !offline::try_lock(&file, Path::new(&part)) {
            return Err(refused(format!("could not open {part}: another process is writing this file")));
        }
        file.set_len(0).map_err(failed)?;
        Ok(NewFile { path: path.to_owned(), part, file, is_complete: false })
    }

    pub fn file(&mut self) -> &mut File {
        &mut self.file
    }

    /// Returns the temporary name.
    pub fn part(&self) -> &str {
        &self.part
    }

    pub fn sync(&self) -> Result<(), String> {
        let synced = self.file.sync_all();
        synced.map_err(|error| format!("could not sync {} ({})", self.part, golang::io_error(&error)))
    }

    /// Renames the file to `path`. If that fails, the temporary file remains, because its contents are complete.
    pub fn save(mut self) -> Result<(), String> {
        self.is_complete = true;
        let part = &self.part;
        let path = &self.path;
        fs::rename(part, path).and_then(|()| sync_parent(path)).map_err(|error| {
            format!("could not rename {part} to {path} (rename {part} {path}: {})", golang::io_error(&error))
        })
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if !self.is_complete {
            // The error that led here is reported, not this one.
            let _ = fs::remove_file(&self.part);
        }
    }
}

/// Returns an error if `path` is empty, a device, a pipe or a directory. As root, the rename would replace `/dev/null`
/// by a file.
fn check_target(path: &str) -> Result<(), String> {
    if path.is_empty() {
        // The error of Go's etcdctl, which only reports it after the download.
        return Err("could not rename .part to  (rename .part : no such file or directory)".to_owned());
    }
    match fs::metadata(path) {
        Ok(target) if !target.is_file() => {
            Err(format!("could not save to {path} (not a regular file): choose the name of a new file"))
        }
        _ => Ok(()),
    }
}

/// Makes the rename itself durable.
fn sync_parent(path: &str) -> std::io::Result<()> {
    let parent = Path::new(path).parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_and_directories_are_not_replaced() {
        assert!(["", "/", "/dev/null"].into_iter().all(|path| check_target(path).is_err()));
        assert_eq!((check_target("/proc/self/exe"), check_target("/proc/nonexistent")), (Ok(()), Ok(())));
    }

    #[test]
    fn file_appears_only_when_it_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a").display().to_string();
        drop(NewFile::create(&path).unwrap());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
        let new = NewFile::create(&path).unwrap();
        fs::write(new.part(), "content").unwrap();
        assert!(NewFile::create(&path).is_err_and(|error| error.text.unwrap().contains("another process")));
        assert!(!Path::new(&path).exists());
        new.save().unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "content");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
