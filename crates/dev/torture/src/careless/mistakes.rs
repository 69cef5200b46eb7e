//! What people do to the machines of a cluster.
use cluster::process;
use cluster::reference::Release;

use super::chain::{Chain, SNAPSHOT};
use super::rescue::{self, BestCopy};
use super::{backup, disasters, restore_drill};
use crate::{Result, sandbox};

/// Returns false if it is not possible now.
pub type Mistake = fn(&mut Chain, usize) -> Result<bool>;

pub const MISTAKES: [(&str, Mistake); 16] = [
    ("wipe", wipe),
    ("roll-back", roll_back),
    ("forget", forget),
    ("late-disk", |chain, at| mount_late(chain, at, false)),
    ("late-log", |chain, at| mount_late(chain, at, true)),
    ("restore-only", |chain, at| restore(chain, &[at])),
    ("restore-all-but", |chain, at| restore(chain, &chain.others(at))),
    ("restore-all", |chain, _| restore(chain, &chain.all())),
    ("force", force),
    ("recreate-without", create_anew),
    ("replace", replace),
    ("switch", switch),
    ("late-share", mount_share_late),
    ("drill", drill),
    ("undo-rescue", undo_rescue),
    ("restore-backup", restore_backup),
];

fn wipe(chain: &mut Chain, at: usize) -> Result<bool> {
    chain.cluster.members[at].erase()?;
    chain.machines[at] = None;
    chain.start_members(&[at])?;
    Ok(true)
}

fn roll_back(chain: &mut Chain, at: usize) -> Result<bool> {
    chain.put_back(at, "image")?;
    chain.machines[at] = None;
    chain.start_members(&[at])?;
    Ok(true)
}

/// Switches a machine off, or a forgotten one on.
fn forget(chain: &mut Chain, at: usize) -> Result<bool> {
    match chain.cluster.members[at].is_running() {
        true => chain.cluster.members[at].kill(),
        false => chain.start_members(&[at])?,
    }
    Ok(true)
}

fn mount_late(chain: &mut Chain, at: usize, is_only_log: bool) -> Result<bool> {
    let wal = chain.cluster.members[at].wal_path();
    if !wal.exists() {
        return Ok(false);
    }
    chain.copy_disk(at, "volume")?;
    match is_only_log {
        true => std::fs::remove_dir_all(&wal)?,
        false => chain.cluster.members[at].erase()?,
    }
    chain.start_members(&[at])?;
    // What it has acknowledged meanwhile disappears below the mount.
    if chain.ctl(at, "get /careless/saved").is_ok_and(|found| !found.is_empty()) {
        chain.machines[at] = None;
    }
    chain.put_back(at, "volume")?;
    chain.start_members(&[at])?;
    Ok(true)
}

fn restore(chain: &mut Chain, hosts: &[usize]) -> Result<bool> {
    // Go etcd does not take its members from a restore by 3.4.
    let oldest =
        if chain.cluster.members.iter().all(|member| member.program == chain.site.etcd) { 4 } else { 5 };
    let tool = Release::Go(chain.rng.u32(oldest..=9)).find();
    let tool = tool.map_or(chain.site.etcd.with_file_name("etcdutl"), |release| {
        if release.etcdutl.exists() { release.etcdutl } else { release.etcdctl }
    });

    let history = chain.begin_history(&["/careless/saved"]);
    for &at in hosts {
        chain.cluster.members[at].erase()?;
        let member = &chain.cluster.members[at];
        // Whoever restores one machine takes its own settings.
        let initial =
            member.initial_cluster.clone().filter(|_| hosts.len() == 1).unwrap_or(chain.cluster.initial());
        let mut command = process::command(&tool);
        command.args(["snapshot", "restore", SNAPSHOT]).args(member.restore_flags(&initial));
        let image = chain.image(at, &format!("restore{history}"));
        command.arg(format!("--data-dir={image}")).arg(format!("--wal-dir={image}/member/wal"));
        sandbox::output(&mut command, "")?;

        chain.put_back(at, &format!("restore{history}"))?;
        chain.machines[at] = Some(history);
    }

    chain.start_members(hosts)?;
    Ok(!hosts.is_empty())
}

fn force(chain: &mut Chain, at: usize) -> Result<bool> {
    chain.cluster.members[at].flags.push("--force-new-cluster".into());
    chain.start_members(&[at])?;
    chain.cluster.members[at].flags.pop();
    if chain.machines.len() > 1 {
        chain.machines[at] = None;
    }
    Ok(true)
}

/// Creates the cluster anew with the same names, while one old machine is off. That one then comes back.
fn create_anew(chain: &mut Chain, forgotten: usize) -> Result<bool> {
    chain.cluster.members[forgotten].kill();
    let hosts = chain.others(forgotten);
    for &at in &hosts {
        let member = &mut chain.cluster.members[at];
        member.erase()?;
        (member.joins, member.initial_cluster) = (false, None);
    }
    chain.start_members(&hosts)?;
    let history = chain.begin_history(&[]);
    for &at in &hosts {
        chain.machines[at] = chain.ctl(at, "get /").is_ok().then_some(history);
    }
    chain.check_one_history()?;
    chain.start_members(&[forgotten])?;
    Ok(!hosts.is_empty())
}

fn replace(chain: &mut Chain, at: usize) -> Result<bool> {
    let others = chain.others(at);
    let Some(&helper) = others.first() else { return Ok(false) };
    let history = chain.machines[helper];
    if history.is_none()
        || others.iter().any(|other| chain.machines[*other] != history || chain.ctl(*other, "get /").is_err())
    {
        return Ok(false);
    }
    let name = chain.cluster.members[at].name.clone();
    let url = chain.cluster.members[at].peer_url();
    chain.cluster.members[at].erase()?;
    let list = chain.until(helper, "member list")?;
    if let Some((id, _)) = list.lines().find(|line| line.contains(&url)).and_then(|line| line.split_once(','))
    {
        chain.until(helper, &format!("member remove {id}"))?;
    }
    chain.until(helper, &format!("member add {name} --peer-urls={url}"))?;
    let member = &mut chain.cluster.members[at];
    (member.joins, member.initial_cluster) = (true, None);
    chain.start_members(&[at])?;
    chain.until(at, "get /")?;
    chain.machines[at] = history;
    Ok(true)
}

fn switch(chain: &mut Chain, at: usize) -> Result<bool> {
    let Ok(go) = Release::Go(7).find() else { return Ok(false) };
    if chain.ctl(at, "get /").is_err() {
        return Ok(false);
    }
    let member = &mut chain.cluster.members[at];
    member.stop()?;
    member.program = if member.program == chain.site.etcd { go.etcd } else { chain.site.etcd.clone() };
    chain.start_members(&[at])?;
    Ok(true)
}

/// Reboots the intact machines. Their members have data, so they must serve before the share is mounted.
fn mount_share_late(chain: &mut Chain, at: usize) -> Result<bool> {
    let Some(hosts) = chain.serving_quorum_with(at) else { return Ok(false) };
    chain.with_only(&hosts, |chain| {
        chain.keep_running(&[])?;
        backup::without_share(|| {
            chain.keep_running(&hosts)?;
            hosts.iter().try_for_each(|host| chain.write(*host))
        })?;
        backup::await_upload(chain, &chain.cluster.members[at]).map(drop)
    })?;
    Ok(true)
}

fn drill(chain: &mut Chain, at: usize) -> Result<bool> {
    if chain.serving_quorum_with(at).is_none() {
        return Ok(false);
    }
    restore_drill::run(chain, at)?;
    Ok(true)
}

/// Recovers one member, because the others seem lost. They turn up again, and the operator goes back.
fn undo_rescue(chain: &mut Chain, at: usize) -> Result<bool> {
    let Some(hosts) = chain.serving_quorum_with(at).filter(|hosts| hosts.len() > 1) else { return Ok(false) };
    let best = BestCopy::on_member(chain, at)?;
    chain.with_only(&[at], |chain| {
        let output = rescue::recover(chain, &best)?;
        backup::await_upload(chain, &chain.cluster.members[at])?;
        chain.cluster.members[at].stop()?;
        rescue::undo(chain, &output)?;
        chain.keep_running(&hosts)?;
        best.check_kept(chain, &chain.cluster.members[at], "going back from recover")
    })?;
    Ok(true)
}

fn restore_backup(chain: &mut Chain, at: usize) -> Result<bool> {
    if chain.serving_quorum_with(at).is_none() {
        return Ok(false);
    }
    disasters::lose_all(chain, &[at])?;
    let history = chain.machines[at];
    chain.machines.fill(history);
    Ok(true)
}
