//! A real file system on a drive that can lose power.
//!
//! The file system is on a loop device, whose backing file is provided by `server` through FUSE. The loop device turns
//! each flush into an fsync of that file.
//!
//! The server is a process with a mount namespace of its own. The last process of a namespace unmounts its file systems
//! as it exits, and a server that did so would wait for itself forever.
#[cfg(target_os = "linux")]
mod cache;
#[cfg(target_os = "linux")]
pub mod server;

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Child;

use cluster::process;

use crate::{Result, sandbox};

/// The environment variable that makes this program the server of the image that it names.
pub const IMAGE_VARIABLE: &str = "BALSA_TORTURE_IMAGE";

pub struct FileSystem {
    pub name: &'static str,
    /// The Debian package with its `mkfs`.
    package: &'static str,
    mkfs_flags: &'static str,
}

pub static FILE_SYSTEMS: [FileSystem; 3] = [
    FileSystem { name: "ext4", package: "e2fsprogs", mkfs_flags: "-q -m0 -Elazy_itable_init=0" },
    FileSystem { name: "xfs", package: "xfsprogs", mkfs_flags: "-q" },
    FileSystem { name: "btrfs", package: "btrfs-progs", mkfs_flags: "-q" },
];

impl FileSystem {
    pub fn check_requirements(&self) -> Result {
        for device in ["/dev/fuse", "/dev/loop-control"] {
            open(device).map_err(|error| {
                format!("power cuts need FUSE and loop devices: {error}; --fs tmpfs runs the other faults")
            })?;
        }
        sandbox::require(&format!("mkfs.{}", self.name), self.package)
    }
}

/// A mounted drive. It stays mounted until the round ends, so that the report can copy its files.
pub struct Drive {
    image: String,
    dir: String,
    server: Child,
    control: UnixStream,
}

impl Drive {
    /// Creates an empty file system, and mounts it on `dir`.
    pub fn create(fs: &FileSystem, size_bytes: u64, dir: &Path) -> Result<Drive> {
        let image = format!("/run/{}.image", dir.file_name().unwrap_or_default().display());
        File::create(&image)?.set_len(size_bytes)?;
        sandbox::run(&format!("mkfs.{} {} {image}", fs.name, fs.mkfs_flags))?;
        Drive::mount(image, dir.display().to_string())
    }

    fn mount(image: String, dir: String) -> Result<Drive> {
        let fuse = open("/dev/fuse")?;
        let file = format!("{image}.fuse");
        File::create(&file)?;
        let options = "fd=0,rootmode=100600,user_id=0,group_id=0";
        let args = ["--internal-only", "--no-canonicalize", "-t", "fuse", "-o", options, "drive", &file];
        if !process::command("mount").args(args).stdin(fuse.try_clone()?).status()?.success() {
            return Err("cannot mount FUSE; --fs tmpfs runs all faults but power cuts".into());
        }
        let (control, remote) = UnixStream::pair()?;
        let server = process::command("unshare")
            .args(["--mount", "/proc/1/exe"])
            .env(IMAGE_VARIABLE, &image)
            .stdin(fuse)
            .stdout(OwnedFd::from(remote))
            .spawn()?;
        sandbox::run(&format!("mount -o loop {file} {dir}"))?;
        Ok(Drive { image, dir, server, control })
    }

    /// Lets the power fail within a second. `seed` selects the flush that is interrupted, and the writes that are lost.
    pub fn schedule_cut(&mut self, seed: u64) -> Result {
        Ok(self.control.write_all(&seed.to_le_bytes())?)
    }

    /// Waits until the power has failed, and returns a description of the loss. All I/O hangs from then on.
    pub fn await_cut(&self) -> Result<String> {
        Ok(BufReader::new(&self.control).lines().next().ok_or("the server of a drive has ended")??)
    }

    /// Fails all I/O, so that the processes that wait for it can end.
    pub fn disconnect(&mut self) -> Result {
        self.server.kill()?;
        Ok(self.server.wait().map(drop)?)
    }

    /// Discards the page cache of a disconnected drive, and mounts what has reached the image. No file may be open.
    pub fn remount(&mut self) -> Result {
        sandbox::run(&format!("umount --no-canonicalize {}", self.dir))?;
        // The loop device may release its file a little later.
        sandbox::run(&format!("umount --no-canonicalize --lazy {}.fuse", self.image))?;
        *self = Drive::mount(self.image.clone(), self.dir.clone())?;
        Ok(())
    }
}

fn open(path: &str) -> Result<File> {
    Ok(File::options().read(true).write(true).open(path).map_err(|error| format!("{path}: {error}"))?)
}
