//! The losses that end a chain, each with its rescue (docs/recovery.md).
use cluster::lived::Trait;

use super::backup;
use super::rescue::{self, BestCopy};
use super::site::{Site, patiently};
use crate::Result;

/// Gets the members of the intact quorum, which are the only ones that run.
pub type Disaster = fn(&mut Site, &[usize]) -> Result;

pub const DISASTERS: [(&str, Disaster); 4] = [
    ("lose-quorum", lose_quorum),
    ("lose-newest", lose_newest),
    ("lose-all", lose_all),
    ("lose-all-late-share", lose_all_with_late_share),
];

/// A minority survives, and has the best copy.
fn lose_quorum(site: &mut Site, hosts: &[usize]) -> Result {
    let best = BestCopy::on_member(site, hosts[0])?;
    if site.machines.len() == 1 {
        return damage_only_member(site, &best);
    }
    site.keep_running(&hosts[..site.machines.len() / 2])?;
    rescue::recover(site, &best).map(drop)
}

/// A member survives that has missed writes. The best copy is the backup, or the second survivor of five.
fn lose_newest(site: &mut Site, hosts: &[usize]) -> Result {
    let minority = site.machines.len() / 2;
    if hosts.len() == minority + 1 {
        // The others cannot write without that member.
        return lose_quorum(site, hosts);
    }
    site.cluster.members[hosts[0]].stop()?;
    site.write(hosts[1])?;
    let best = BestCopy::in_backup(site, hosts[1])?;
    site.keep_running(&[])?;
    site.keep_running(&hosts[..minority])?;
    rescue::recover(site, &best).map(drop)
}

fn damage_only_member(site: &mut Site, best: &BestCopy) -> Result {
    site.cluster.members[0].kill();
    let dir = site.cluster.members[0].data_dir.display();
    site.shell(&format!("dd if=/dev/zero of={dir}/member/snap/db bs=4096 count=2 conv=notrunc"))?;

    let command = rescue::logged_command(site, 0, "etcdutl salvage")?;
    match best.rescue(site, &command) {
        Err(error) if error.to_string().contains("--accept-loss") => {
            // An aged cluster has a user root, and its operator knows that authentication is off.
            let is_asked = error.to_string().contains("If it was off, add --without-auth");
            let answer = if is_asked { "--without-auth" } else { "--accept-loss" };
            best.rescue(site, &format!("{command} {answer}"))?
        }
        result => result?,
    };
    site.cluster.spawn(0)?;
    best.check_kept(site, &site.cluster.members[0], "salvage")
}

pub fn lose_all(site: &mut Site, hosts: &[usize]) -> Result {
    let best = BestCopy::in_backup(site, hosts[0])?;
    restore_all(site, &best)
}

/// All machines are rebuilt, and their members start before the share is mounted.
fn lose_all_with_late_share(site: &mut Site, hosts: &[usize]) -> Result {
    let best = BestCopy::in_backup(site, hosts[0])?;
    rebuild_machines(site)?;
    let all = site.all();
    let is_serving = backup::without_share(|| {
        site.start_members(&all)?;
        Ok(all.iter().any(|at| site.ctl(*at, "put empty 1").is_ok()))
    })?;

    if is_serving && site.cluster.members[0].lived.has(Trait::Init) {
        return Err("--auto-bootstrap serves an empty store without having seen the backup".into());
    }
    if is_serving {
        backup::await_upload(site, &site.cluster.members[0])?;
        let is_finding =
            |line: &str| line.contains("backup") && (line.contains("history") || line.contains("timeline"));
        patiently(|| match site.diagnose()?.lines().any(is_finding) {
            true => Ok(()),
            false => Err("diagnostic does not report that the backup has another history".into()),
        })?;
    }
    restore_all(site, &best)
}

/// Leaves all machines with empty disks and the settings of a new cluster.
fn rebuild_machines(site: &mut Site) -> Result {
    for at in site.all() {
        let member = &mut site.cluster.members[at];
        member.erase()?;
        member.program.clone_from(&site.balsa);
        member.joins = false;
        member.initial_cluster = None;
        let dir = member.data_dir.display().to_string();
        site.shell(&format!("rm -rf '{dir}'/before-recover-*"))?;
    }
    Ok(())
}

fn restore_all(site: &mut Site, best: &BestCopy) -> Result {
    rebuild_machines(site)?;
    let token = site.rng.u32(..);
    for at in site.all() {
        let member = &site.cluster.members[at];
        // Only a member with --auto-bootstrap waits and prints a command.
        let command = if member.lived.has(Trait::Init) {
            rescue::logged_command(site, at, "etcdutl backup restore")?
        } else {
            format!("{} --initial-cluster-token=restored-{token}", backup::restore_command(site, member))
        };
        best.rescue(site, &command)?;
    }
    site.keep_running(&site.all())?;
    site.cluster.members.iter().try_for_each(|member| best.check_kept(site, member, "backup restore"))
}
