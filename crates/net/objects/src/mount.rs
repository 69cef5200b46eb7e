//! Finds out whether the file system of a directory is mounted.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Returns the mount point of the file system that has, or would have, `dir`. Only Linux tells.
pub fn mount_point(dir: &Path) -> Option<PathBuf> {
    let dir = dir.ancestors().find_map(|dir| dir.canonicalize().ok())?;
    let table = String::from_utf8_lossy(&fs::read("/proc/self/mountinfo").ok()?).into_owned();
    let points = table.lines().filter_map(|line| line.split(' ').nth(4));
    points
        .map(|point| PathBuf::from(point.replace("\\040", " ")))
        .filter(|point| dir.starts_with(point))
        .max()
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
#[derive(Debug, PartialEq)]
struct Configured {
    source: String,
    point: PathBuf,
}

/// Returns a mount point of `/etc/fstab` or systemd that should contain `root`, but has nothing mounted on it.
pub fn missing_mount(root: &Path) -> Option<PathBuf> {
    let mut mounts = parse_fstab(&read_text(Path::new("/etc/fstab")));
    for entry in fs::read_dir("/etc/systemd/system").into_iter().flatten().flatten() {
        if entry.path().extension().is_some_and(|extension| extension == "mount") {
            mounts.extend(parse_unit(&read_text(&entry.path())));
        }
    }
    find_missing(mounts, root, &mount_point(root)?)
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
                source: fields.next()?.into(),
                point: fields.next()?.replace("\\040", " ").into(),
            })
        })
        .collect()
}

fn parse_unit(unit: &str) -> Option<Configured> {
    let value = |name: &str| {
        let mut settings = unit.lines().filter_map(|line| line.split_once('='));
        settings.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim())
    };
    Some(Configured { source: value("What").unwrap_or_default().into(), point: value("Where")?.into() })
}

/// Returns the point of one of `mounts` that should contain `root`, which is now on the mount point `mounted`.
fn find_missing(mounts: Vec<Configured>, root: &Path, mounted: &Path) -> Option<PathBuf> {
    let dir = root.ancestors().find_map(|dir| dir.canonicalize().ok())?;
    let device = |path: &Path| fs::metadata(path).map(|file| file.dev()).ok();
    // Other mount points are not touched, because their servers may hang.
    let mut related =
        mounts.into_iter().filter(|mount| dir.starts_with(&mount.point) || root.starts_with(&mount.point));
    related.find_map(|Configured { source, point }| {
        let point =
            point.canonicalize().ok().filter(|point| dir.starts_with(point) && point.parent().is_some())?;
        // systemd's `ReadWritePaths=` mounts a bare mount point on itself.
        let is_share = source.contains(":/") || source.starts_with("//");
        let is_bare = is_share && device(&point) == device(Path::new("/"));
        (is_bare || !mounted.starts_with(&point)).then_some(point)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_in_fstab_must_be_mounted_even_behind_a_link() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = scratch.path().canonicalize().unwrap();
        let (point, top) = (dir.join("var"), Path::new("/"));
        fs::create_dir(&point).unwrap();
        std::os::unix::fs::symlink(&point, dir.join("link")).unwrap();
        for name in ["var", "link"] {
            let fstab = format!(
                "/dev/sda1 / ext4 rw\n#nas:/old {0} nfs rw\n/dev/sdb\t{0}/{name} xfs nofail\n",
                dir.display()
            );
            let find =
                |root: &str, mounted: &Path| find_missing(parse_fstab(&fstab), &dir.join(root), mounted);
            assert_eq!(find(name, top).as_ref(), Some(&point));
            assert_eq!(find("link/etcd", top).as_ref(), Some(&point));
            assert_eq!(find("link/etcd", &point), None);
            assert_eq!(find("etcd", top), None);
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn part_of_the_root_file_system_does_not_pass_for_a_share() {
        let find =
            |fstab: &str, point: &str| find_missing(parse_fstab(fstab), point.as_ref(), point.as_ref());
        assert_eq!(find("nas:/etcd /etc nfs", "/etc"), Some("/etc".into()));
        assert_eq!(find("/srv /etc none bind", "/etc"), None);
        assert_eq!(find("nas:/etcd /proc nfs\nnas:/root / nfs", "/proc"), None);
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
        assert_eq!(
            parse_unit(unit),
            Some(Configured { source: "nas:/etcd".into(), point: "/mnt/backup".into() })
        );
    }
}
