//! The continuous backup of a chain, and the share that holds it.
use std::path::Path;
use std::time::Instant;

use cluster::Member;
use cluster::lived::Trait;
use serde_json::Value;

use super::chain::{Chain, patiently};
use crate::{Result, sandbox};

/// The directory on the file server.
const EXPORT: &str = "/run/export";
/// A read-only file system, so that not even root can write to the bare mount point.
const MOUNTS: &str = "/run/mnt";
const SHARE: &str = "/run/mnt/share";
const KEY_FILE: &str = "/run/backup.key";

/// Turns the backup on. The settings are variables, because Go etcd would refuse the flags.
pub fn configure(chain: &mut Chain) -> Result {
    chain.site.shell(&format!("mkdir {EXPORT} {MOUNTS} && mount -t tmpfs mounts {MOUNTS}"))?;
    chain.site.shell(&format!("mkdir {SHARE} && mount -o remount,ro {MOUNTS}"))?;
    mount_share()?;

    chain.site.shell(&format!("etcdutl backup keygen {KEY_FILE}"))?;
    for path in [SHARE, KEY_FILE] {
        chain.cluster.give_to_members(Path::new(path))?;
    }
    for member in &mut chain.cluster.members {
        member.variables.extend([
            ("ETCD_BACKUP_URL".into(), format!("file://{SHARE}")),
            ("ETCD_BACKUP_KEY_FILE".into(), KEY_FILE.into()),
            ("ETCD_BACKUP_INTERVAL".into(), "1s".into()),
        ]);
    }
    Ok(())
}

/// Runs `action` while the members see only the empty mount point.
pub fn without_share<T>(action: impl FnOnce() -> Result<T>) -> Result<T> {
    sandbox::run(&format!("umount --lazy {SHARE}"))?;
    let result = action();
    mount_share()?;
    result
}

fn mount_share() -> Result {
    sandbox::run(&format!("mount --bind {EXPORT} {SHARE}"))
}

/// Waits until the backup has all that a member has acknowledged, and returns the timeline.
pub fn await_upload(chain: &Chain, member: &Member) -> Result<u64> {
    let start = Instant::now();
    let marker = format!("marker/{:016x}", fastrand::u64(..));
    patiently(|| {
        // Each attempt writes, because the log does not show a write that is part of a base.
        chain.ctl_on(member, &format!("put {marker} 1"))?;
        let seconds = start.elapsed().as_secs() + 2;
        let changes = chain.site.shell(&format!(
            "etcdutl backup log {} --prefix={marker} --since={seconds}s -w json",
            access()
        ))?;
        let last = changes.lines().rev().find_map(|line| serde_json::from_str::<Value>(line).ok());
        let timeline = last.and_then(|change| change["timeline"].as_u64());
        timeline.ok_or_else(|| format!("the writes of {} do not reach the backup", member.name).into())
    })
}

/// Returns the command of docs/backup.md that restores the latest state for a member, without a new token.
pub fn restore_command(chain: &Chain, member: &Member) -> String {
    if member.lived.has(Trait::Init) {
        return format!("etcdutl backup restore --config-file={}/etcd.conf.yml", member.config_dir.display());
    }
    format!(
        "etcdutl backup restore {} {}",
        access(),
        member.restore_flags(&chain.cluster.initial()).join(" ")
    )
}

fn access() -> String {
    format!("file://{SHARE} --key-file={KEY_FILE}")
}
