//! Reads the memory limit of the control group of this process, in version 1 or 2.

use std::fs::read_to_string;
use std::path::Path;

/// Version 1 reports "no limit" as a number just below 2^63.
const UNLIMITED_BYTES: i64 = 1 << 62;

/// Returns the lowest limit of the group and its ancestors. `root` contains `proc` and `sys`.
pub fn memory_limit_bytes(root: &Path) -> Option<i64> {
    let groups = read_to_string(root.join("proc/self/cgroup")).ok()?;
    groups.lines().filter_map(|line| limit_in_hierarchy(&root.join("sys/fs/cgroup"), line)).min()
}

/// Returns the limit for one line of `/proc/self/cgroup`, which has the form `id:controllers:path`.
fn limit_in_hierarchy(mounts: &Path, line: &str) -> Option<i64> {
    let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
    let (mount, files): (_, &[&str]) = match controllers {
        // Above `memory.high`, the kernel slows the process down until it is of no use.
        "" => (mounts.to_owned(), &["memory.max", "memory.high"]),
        _ if controllers.split(',').any(|name| name == "memory") => {
            (mounts.join("memory"), &["memory.limit_in_bytes"])
        }
        _ => return None,
    };

    // A container may see its group's path on the host, while that group is mounted as the root. The last ancestor is
    // the root, so both views are covered.
    let dirs = Path::new(group.trim_start_matches('/')).ancestors().map(|group| mount.join(group));
    dirs.flat_map(|dir| files.iter().map(move |file| dir.join(file)))
        .filter_map(|file| read_to_string(file).ok()?.trim().parse().ok())
        .filter(|bytes| (1..UNLIMITED_BYTES).contains(bytes))
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<i64> {
        let root = tempfile::tempdir().unwrap();
        let files = files.iter().map(|(path, text)| (format!("sys/fs/cgroup/{path}"), *text));
        for (path, text) in files.chain([("proc/self/cgroup".into(), groups)]) {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("{text}\n")).unwrap();
        }
        memory_limit_bytes(root.path())
    }

    #[test]
    fn lowest_limit_of_the_group_and_its_ancestors_counts() {
        let own = ("pod/a:b/memory.max", "max");
        assert_eq!(limit("0::/pod/a:b", &[own]), None);
        assert_eq!(
            limit("0::/pod/a:b", &[own, ("pod/memory.max", "900"), ("other/memory.max", "1")]),
            Some(900)
        );
        assert_eq!(
            limit("0::/pod/a:b", &[("pod/a:b/memory.high", "800"), ("pod/memory.max", "900")]),
            Some(800)
        );
        assert_eq!(limit("0::/", &[("memory.max", "700")]), Some(700));
    }

    #[test]
    fn version_1_is_read_on_a_host_and_in_a_container() {
        let groups = "5:cpu,cpuacct:/other\n4:memory:/docker/1\n0::/";
        let unlimited = ("memory/memory.limit_in_bytes", "9223372036854771712");
        assert_eq!(limit(groups, &[unlimited, ("memory/other/memory.limit_in_bytes", "1")]), None);
        assert_eq!(limit(groups, &[unlimited, ("memory/docker/1/memory.limit_in_bytes", "600")]), Some(600));
        assert_eq!(limit(groups, &[("memory/memory.limit_in_bytes", "500")]), Some(500));
    }

    #[test]
    fn system_without_control_groups_has_no_limit() {
        assert_eq!(memory_limit_bytes(tempfile::tempdir().unwrap().path()), None);
    }
}
