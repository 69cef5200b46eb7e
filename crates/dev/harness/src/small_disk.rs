//! A small file system for a member, which can be filled or frozen. It is mounted in a separate namespace.
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use super::namespace::Namespace;

/// Size of the file system. It has space for a few log segments, a database, and a received database.
const SIZE_MIB: u64 = 320;

/// A directory with a small file system. It is unmounted when this is dropped.
pub struct SmallDisk {
    /// Keeps the file system mounted while no member is running.
    pub namespace: Namespace,
    dir: PathBuf,
}

impl SmallDisk {
    /// Mounts a `tmpfs` in `dir`. This needs user namespaces, but no privileges.
    pub fn in_memory(dir: &Path) -> SmallDisk {
        SmallDisk::of_size(dir, SIZE_MIB)
    }

    /// Like [`SmallDisk::in_memory`], with another size.
    pub fn of_size(dir: &Path, mib: u64) -> SmallDisk {
        fs::create_dir_all(dir).expect("a writable directory");
        let mount = format!("mount -t tmpfs -o size={mib}m,mode=0700 none \"$1\"");
        SmallDisk { namespace: Namespace::unprivileged(&mount, dir), dir: dir.to_owned() }
    }

    /// Changes the size of a `tmpfs`.
    pub fn resize(&self, mib: u64) {
        let mut remount = self.namespace.enter("mount");
        remount.args(["--options-mode=ignore", "-o", &format!("remount,size={mib}m")]).arg(&self.dir);
        cluster::process::run(&mut remount).expect("a resized file system");
    }

    /// Mounts a file system that can be frozen. This needs root privileges and loop devices.
    pub fn freezable(dir: &Path) -> SmallDisk {
        fs::create_dir_all(dir).expect("a writable directory");
        let image = File::create(dir.with_extension("image")).expect("a writable directory");
        image.set_len(SIZE_MIB << 20).expect("a writable directory");
        let mount = "mkfs.ext4 -q \"$1.image\" && mount -o loop \"$1.image\" \"$1\" && chmod 0700 \"$1\"";
        SmallDisk { namespace: Namespace::privileged(mount, dir), dir: dir.to_owned() }
    }

    /// Returns the path of the file that fills the disk.
    fn ballast(&self) -> PathBuf {
        self.namespace.host_path(&self.dir).join("ballast")
    }

    /// Fills the disk.
    pub fn fill(&self) {
        let mut file = File::create(self.ballast()).expect("a file on the small disk");
        for piece in [1 << 20, 4096] {
            while file.write_all(&vec![1; piece]).is_ok() {}
        }
    }

    /// Frees the space again.
    pub fn free(&self) {
        fs::remove_file(self.ballast()).expect("a deleted file");
    }

    /// Frees `bytes` of a disk that was filled.
    pub fn free_some(&self, bytes: u64) {
        let file = File::options().write(true).open(self.ballast()).expect("a filled disk");
        file.set_len(file.metadata().expect("a length").len() - bytes).expect("a shorter file");
    }

    /// Blocks all writes and syncs.
    pub fn freeze(&self) {
        assert!(self.fsfreeze("--freeze"), "fsfreeze failed");
    }

    /// Resumes writes and syncs.
    pub fn thaw(&self) {
        assert!(self.fsfreeze("--unfreeze"), "fsfreeze failed");
    }

    fn fsfreeze(&self, flag: &str) -> bool {
        let done = self.namespace.enter("fsfreeze").arg(flag).arg(&self.dir).stderr(Stdio::null()).status();
        done.is_ok_and(|status| status.success())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Processes that wait for a frozen file system cannot be killed.
        self.fsfreeze("--unfreeze");
    }
}
