//! The losses that end a chain, each with its rescue (docs/recovery.md).
use cluster::lived::Trait;

use super::backup;
use super::chain::{Chain, patiently};
use super::rescue::{self, BestCopy};
use crate::Result;

/// Gets the members of the intact quorum, which are the only ones that run.
pub type Disaster = fn(&mut Chain, &[usize]) -> Result;

pub const DISASTERS: [(&str, Disaster); 4] = [
    ("lose-quorum", lose_quorum),
    ("lose-newest", lose_newest),
    ("lose-all", lose_all),
    ("lose-all-late-share", lose_all_with_late_share),
];

/// A minority survives, and has the best copy.
fn lose_quorum(chain: &mut Chain, hosts: &[usize]) -> Result {
    let best = BestCopy::on_member(chain, hosts[0])?;
    if chain.machines.len() == 1 {
        return damage_only_member(chain, &best);
    }
    chain.keep_running(&hosts[..chain.machines.len() / 2])?;
    rescue::recover(chain, &best).map(drop)
}

/// A member survives that has missed writes. The best copy is the backup, or the second survivor of five.
fn lose_newest(chain: &mut Chain, hosts: &[usize]) -> Result {
    let minority = chain.machines.len() / 2;
    if hosts.len() == minority + 1 {
        // The others cannot write without that member.
        return lose_quorum(chain, hosts);
    }
    chain.cluster.members[hosts[0]].stop()?;
    chain.write(hosts[1])?;
    let best = BestCopy::in_backup(chain, hosts[1])?;
    chain.keep_running(&[])?;
    chain.keep_running(&hosts[..minority])?;
    rescue::recover(chain, &best).map(drop)
}

fn damage_only_member(chain: &mut Chain, best: &BestCopy) -> Result {
    chain.cluster.members[0].kill();
    let dir = chain.cluster.members[0].data_dir.display();
    chain.site.shell(&format!("dd if=/dev/zero of={dir}/member/snap/db bs=4096 count=2 conv=notrunc"))?;

    let command = rescue::logged_command(chain, 0, "etcdutl salvage")?;
    match best.rescue(chain, &command) {
        Err(error) if error.to_string().contains("--accept-loss") => {
            // An aged cluster has a user root, and its operator knows that authentication is off.
            let is_asked = error.to_string().contains("If it was off, add --without-auth");
            let answer = if is_asked { "--without-auth" } else { "--accept-loss" };
            best.rescue(chain, &format!("{command} {answer}"))?
        }
        result => result?,
    };
    chain.cluster.spawn(0)?;
    best.check_kept(chain, &chain.cluster.members[0], "salvage")
}

pub fn lose_all(chain: &mut Chain, hosts: &[usize]) -> Result {
    let best = BestCopy::in_backup(chain, hosts[0])?;
    restore_all(chain, &best)
}

/// All machines are rebuilt, and their members start before the share is mounted.
fn lose_all_with_late_share(chain: &mut Chain, hosts: &[usize]) -> Result {
    let best = BestCopy::in_backup(chain, hosts[0])?;
    rebuild_machines(chain)?;
    let all = chain.all();
    let is_serving = backup::without_share(|| {
        chain.start_members(&all)?;
        Ok(all.iter().any(|at| chain.ctl(*at, "put empty 1").is_ok()))
    })?;

    if is_serving && chain.cluster.members[0].lived.has(Trait::Init) {
        return Err("--auto-bootstrap serves an empty store without having seen the backup".into());
    }
    if is_serving {
        backup::await_upload(chain, &chain.cluster.members[0])?;
        let is_finding =
            |line: &str| line.contains("backup") && (line.contains("history") || line.contains("timeline"));
        patiently(|| match chain.diagnose()?.lines().any(is_finding) {
            true => Ok(()),
            false => Err("diagnostic does not report that the backup has another history".into()),
        })?;
    }
    restore_all(chain, &best)
}

/// Leaves all machines with empty disks and the settings of a new cluster.
fn rebuild_machines(chain: &mut Chain) -> Result {
    for at in chain.all() {
        let member = &mut chain.cluster.members[at];
        member.erase()?;
        member.program.clone_from(&chain.site.etcd);
        member.joins = false;
        member.initial_cluster = None;
        let dir = member.data_dir.display().to_string();
        chain.site.shell(&format!("rm -rf '{dir}'/before-recover-*"))?;
    }
    Ok(())
}

fn restore_all(chain: &mut Chain, best: &BestCopy) -> Result {
    rebuild_machines(chain)?;
    let token = chain.rng.u32(..);
    for at in chain.all() {
        let member = &chain.cluster.members[at];
        // Only a member with --auto-bootstrap waits and prints a command.
        let command = if member.lived.has(Trait::Init) {
            rescue::logged_command(chain, at, "etcdutl backup restore")?
        } else {
            format!("{} --initial-cluster-token=restored-{token}", backup::restore_command(chain, member))
        };
        best.rescue(chain, &command)?;
    }
    chain.keep_running(&chain.all())?;
    chain.cluster.members.iter().try_for_each(|member| best.check_kept(chain, member, "backup restore"))
}
