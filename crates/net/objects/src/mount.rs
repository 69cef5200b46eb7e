//! Finds out whether the file system of a directory is mounted.

use std::path::{Path, PathBuf};
use std::{fs, io};

const NETWORK_TYPES: &[&str] =
    &["nfs", "nfs4", "cifs", "smb3", "ceph", "glusterfs", "lustre", "9p", "virtiofs", "davfs", "fuse.sshfs"];
const LOCAL_TYPES: &[&str] =
    &["ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "tmpfs", "ramfs", "overlay"];
/// Links without a target that are followed in one path.
const DANGLING_LINKS_MAX: usize = 8;

/// A line of `/proc/self/mountinfo`.
struct Mounted {
    id: String,
    parent_id: String,
    device: String,
    /// The directory of the file system that appears at `point`.
    root: PathBuf,
    point: PathBuf,
    fs_type: String,
}

impl Mounted {
    /// Returns whether a directory is mounted on itself, as by systemd's `ReadWritePaths=` and `StateDirectory=`.
    fn is_self_bind(&self, table: &[Mounted]) -> bool {
        let parent = table.iter().find(|other| other.id == self.parent_id && other.id != self.id);
        let Some(parent) = parent.filter(|parent| parent.device == self.device) else { return false };
        self.point.strip_prefix(&parent.point).is_ok_and(|below| parent.root.join(below) == self.root)
    }
}

fn read_mountinfo() -> Vec<Mounted> {
    parse_mountinfo(&read_text(Path::new("/proc/self/mountinfo")))
}

fn parse_mountinfo(text: &str) -> Vec<Mounted> {
    let parse = |line: &str| {
        let mut fields = line.split(' ');
        Some(Mounted {
            id: fields.next()?.into(),
            parent_id: fields.next()?.into(),
            device: fields.next()?.into(),
            root: unescape(fields.next()?).into(),
            point: unescape(fields.next()?).into(),
            fs_type: fields.skip_while(|field| *field != "-").nth(1)?.into(),
        })
    };
    text.lines().filter_map(parse).collect()
}

fn unescape(field: &str) -> String {
    field.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\")
}

/// Returns the mount point of the file system that has, or would have, `dir`. It is only known on Linux.
pub fn mount_point(dir: &Path) -> Option<PathBuf> {
    let dir = dir.ancestors().find_map(|dir| dir.canonicalize().ok())?;
    read_mountinfo().into_iter().map(|mount| mount.point).filter(|point| dir.starts_with(point)).max()
}

/// Returns the nearest ancestor of a missing `root`, if that is empty and has no file system mounted on it.
pub fn bare_mount_point(root: &Path) -> io::Result<Option<PathBuf>> {
    let Some(ancestor) = root.ancestors().find(|dir| dir.exists()).filter(|dir| *dir != root) else {
        return Ok(None);
    };
    let ancestor = ancestor.canonicalize()?;
    let is_empty = fs::read_dir(&ancestor)?.next().is_none();
    let is_mounted = mount_point(&ancestor).as_ref() == Some(&ancestor);
    Ok((is_empty && !is_mounted).then_some(ancestor))
}

/// A line of `/etc/fstab`, or a mount unit.
struct Configured {
    source: String,
    point: PathBuf,
    fs_type: String,
    options: String,
}

impl Configured {
    fn has_any_option(&self, names: &[&str]) -> bool {
        self.options
            .split(',')
            .filter_map(|option| option.split('=').next())
            .any(|name| names.contains(&name))
    }

    /// Returns whether the mount puts other files in a directory below `/`.
    fn covers_directory(&self) -> bool {
        let is_below_root = self.point.is_absolute() && self.point.parent().is_some();
        let is_self_bind = Path::new(&self.source) == self.point;
        is_below_root && !is_self_bind && !matches!(self.fs_type.as_str(), "swap" | "ignore")
    }

    fn is_automatic(&self) -> bool {
        !self.has_any_option(&["noauto"])
            || self.has_any_option(&["x-systemd.automount", "x-systemd.wanted-by", "x-systemd.required-by"])
    }

    fn is_share(&self) -> bool {
        let names_server = self.source.contains(":/") || self.source.starts_with("//");
        let is_local =
            LOCAL_TYPES.contains(&self.fs_type.as_str()) || self.has_any_option(&["bind", "rbind"]);
        !is_local && (names_server || NETWORK_TYPES.contains(&self.fs_type.as_str()))
    }

    /// Returns whether `table` lacks this mount. `point` is its resolved mount point, which contains `dir`.
    fn is_missing(&self, point: &Path, dir: &Path, table: &[Mounted]) -> bool {
        // A nested subvolume or export looks like a directory that is mounted on itself.
        let is_subvolume = self.has_any_option(&["subvol", "subvolid"]);
        let is_real = |mount: &&Mounted| {
            is_subvolume || NETWORK_TYPES.contains(&mount.fs_type.as_str()) || !mount.is_self_bind(table)
        };
        let path = if self.is_share() { point } else { dir };
        let containing = table.iter().filter(|mount| path.starts_with(&mount.point)).filter(is_real);
        // Of several mounts on one point, the last is on top.
        let Some(mounted) = containing.max_by_key(|mount| &mount.point) else { return false };

        // Equal types cannot be demanded: `nfs` appears as `nfs4`, or as `autofs` before the first access.
        let is_local = LOCAL_TYPES.contains(&mounted.fs_type.as_str());
        !mounted.point.starts_with(point) || (self.is_share() && is_local)
    }
}

/// Returns a mount point of `/etc/fstab` or systemd that should contain `dir`, but lacks its file system. Ignores those
/// that the system does not mount by itself (`noauto`). `dir` may be relative, and need not exist. Works only on Linux.
///
/// Blocks while the server of a share that contains `dir` hangs.
pub fn missing_mount(dir: &Path) -> Option<PathBuf> {
    let mut mounts = read_configured();
    mounts.retain(Configured::is_automatic);
    find_missing(&mounts, dir, &read_mountinfo())
}

/// Like [`missing_mount`], but includes `noauto`, because scripts often mount the store of a backup.
pub fn missing_backup_mount(root: &Path) -> Option<PathBuf> {
    find_missing(&read_configured(), root, &read_mountinfo())
}

fn read_configured() -> Vec<Configured> {
    let mut mounts = parse_fstab(&read_text(Path::new("/etc/fstab")));
    for entry in fs::read_dir("/etc/systemd/system").into_iter().flatten().flatten() {
        if entry.path().extension().is_some_and(|extension| extension == "mount") {
            mounts.extend(parse_unit(&read_text(&entry.path())));
        }
    }
    mounts
}

/// A file that cannot be read counts as empty.
fn read_text(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

fn parse_fstab(fstab: &str) -> Vec<Configured> {
    let entries = fstab.lines().filter(|line| !line.trim_start().starts_with('#')).map(str::split_whitespace);
    entries
        .filter_map(|mut fields| {
            Some(Configured {
                source: unescape(fields.next()?),
                point: unescape(fields.next()?).into(),
                fs_type: fields.next().unwrap_or_default().into(),
                options: fields.next().unwrap_or_default().into(),
            })
        })
        .collect()
}

fn parse_unit(unit: &str) -> Option<Configured> {
    let value = |name: &str| {
        let mut settings = unit.lines().filter_map(|line| line.split_once('='));
        settings.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim())
    };
    Some(Configured {
        source: value("What").unwrap_or_default().into(),
        point: value("Where")?.into(),
        fs_type: value("Type").unwrap_or_default().into(),
        options: value("Options").unwrap_or_default().into(),
    })
}

/// Returns the point of one of `mounts` that should contain `dir`, and that `table` lacks.
fn find_missing(mounts: &[Configured], dir: &Path, table: &[Mounted]) -> Option<PathBuf> {
    let given = std::path::absolute(dir).ok()?;
    let dir = resolve(&given)?;
    // Other mount points are not touched, because their servers may hang.
    let related =
        mounts.iter().filter(|mount| dir.starts_with(&mount.point) || given.starts_with(&mount.point));
    related.filter(|mount| mount.covers_directory()).find_map(|mount| {
        let point = resolve(&mount.point).filter(|point| dir.starts_with(point))?;
        mount.is_missing(&point, &dir, table).then_some(point)
    })
}

/// Follows the links in an absolute path. Its end, or the target of a link, may be missing until a volume is mounted.
fn resolve(path: &Path) -> Option<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..DANGLING_LINKS_MAX {
        let existing = path.ancestors().find(|ancestor| ancestor.symlink_metadata().is_ok())?;
        let rest = path.strip_prefix(existing).ok()?;
        if let Ok(resolved) = existing.canonicalize() {
            return Some(resolved.iter().chain(rest).collect());
        }
        let target = existing.parent()?.join(existing.read_link().ok()?);
        path = target.iter().chain(rest).collect();
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYSTEM: &str =
        "1 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n2 1 8:2 / /site rw - xfs /dev/sda2 rw\n";

    fn find(fstab: &str, mountinfo: &str, dir: &Path) -> Option<PathBuf> {
        find_missing(&parse_fstab(fstab), dir, &parse_mountinfo(&format!("{SYSTEM}{mountinfo}")))
    }

    #[test]
    fn file_system_in_fstab_must_be_mounted_even_behind_a_link() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().canonicalize().unwrap();
        let point = dir.join("var");
        let mounted = format!("3 1 8:16 / {} rw - xfs /dev/sdb rw", point.display());
        fs::create_dir(&point).unwrap();
        std::os::unix::fs::symlink(&point, dir.join("link")).unwrap();
        for name in ["var", "link"] {
            let fstab = format!(
                "/dev/sda1 / ext4 rw\n#nas:/old {0} nfs rw\n/dev/sdb\t{0}/{name} xfs nofail\n",
                dir.display()
            );
            assert_eq!(find(&fstab, "", &dir.join(name)).as_ref(), Some(&point));
            assert_eq!(find(&fstab, "", &dir.join("link/etcd")).as_ref(), Some(&point));
            assert_eq!(find(&fstab, &mounted, &dir.join("link/etcd")), None);
            assert_eq!(find(&fstab, "", &dir.join("etcd")), None);
        }

        std::os::unix::fs::symlink("/site/vol/etcd", dir.join("dangling")).unwrap();
        assert_eq!(find("/dev/sdb /site/vol xfs", "", &dir.join("dangling")), Some("/site/vol".into()));
    }

    #[test]
    fn only_the_configured_file_system_counts_as_mounted() {
        let share = "nas:/etcd /site/vol nfs nofail";
        let volume = "/dev/sdb /site/vol xfs nofail";
        let bind = "/site/disk /site/vol none bind";
        let on_itself = "3 2 8:2 /vol /site/vol rw - xfs";
        let child_on_itself = "3 2 8:2 /vol/etcd /site/vol/etcd rw - xfs";
        for (fstab, mountinfo, is_missing) in [
            (share, "", true),
            (share, on_itself, true),
            (share, child_on_itself, true),
            (share, "3 2 0:9 / /site/vol rw - tmpfs", true),
            (share, "3 2 0:9 / /site/vol rw - nfs4", false),
            (share, "3 2 0:9 / /site/vol rw - autofs", false),
            (share, "3 2 8:2 /vol /site/vol rw - xfs\n4 3 0:9 / /site/vol rw - nfs4", false),
            (share, "3 2 0:9 / /site/vol rw - nfs4\n4 3 8:16 / /site/vol/etcd rw - xfs", false),
            ("bucket /site/vol fuse.s3fs", on_itself, true),
            (volume, on_itself, true),
            (volume, child_on_itself, true),
            (volume, "3 2 8:16 / /site/vol rw - xfs\n4 3 8:16 / /site/vol rw - xfs", false),
            (bind, on_itself, true),
            (bind, "3 2 8:2 /disk /site/vol rw - xfs", false),
            ("/site/vol /site/vol none bind,noexec", on_itself, false),
            ("/dev/sda2 /site/vol btrfs subvol=vol", on_itself, false),
            ("/dev/sdb /site/vol swap sw\n/dev/sdc none swap sw\nnas:/root / nfs", "", false),
        ] {
            let found = find(fstab, mountinfo, Path::new("/site/vol/etcd"));
            assert_eq!(found, is_missing.then(|| "/site/vol".into()), "{fstab} with {mountinfo}");
        }
    }

    #[test]
    fn noauto_is_not_automatic_unless_systemd_mounts_it() {
        let mounts = parse_fstab("a /a xfs nofail\nb /b xfs rw,noauto\nc /c xfs noauto,x-systemd.automount");
        assert_eq!(Vec::from_iter(mounts.iter().map(Configured::is_automatic)), [true, false, true]);
    }

    #[test]
    fn missing_directory_below_an_empty_one_may_be_unmounted() {
        let mount = tempfile::tempdir().unwrap();
        let root = mount.path().join("etcd");
        assert_eq!(bare_mount_point(&root).unwrap(), Some(mount.path().canonicalize().unwrap()));
        fs::create_dir(&root).unwrap();
        assert_eq!(bare_mount_point(&root).unwrap(), None);
        assert_eq!(bare_mount_point(&mount.path().join("second")).unwrap(), None);
    }

    #[test]
    fn mount_unit_names_its_point() {
        let unit = "[Mount]\nWhat=nas:/etcd\n#Where=/old\nWhere = /mnt/backup\n";
        let mount = parse_unit(unit).unwrap();
        assert_eq!(mount.point, Path::new("/mnt/backup"));
        assert!(mount.is_share());
    }
}
