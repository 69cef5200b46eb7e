//! What people do to the machines of a cluster.
use cluster::process;
use cluster::reference::Release;

use super::rescue::{self, BestCopy};
use super::site::{SNAPSHOT, Site};
use super::{backup, disasters, restore_drill};
use crate::{Result, sandbox};

/// Returns false if it is not possible now.
pub type Mistake = fn(&mut Site, usize) -> Result<bool>;

pub const MISTAKES: [(&str, Mistake); 16] = [
    ("wipe", wipe),
    ("roll-back", roll_back),
    ("forget", forget),
    ("late-disk", |site, at| mount_late(site, at, false)),
    ("late-log", |site, at| mount_late(site, at, true)),
    ("restore-only", |site, at| restore(site, &[at])),
    ("restore-all-but", |site, at| restore(site, &site.others(at))),
    ("restore-all", |site, _| restore(site, &site.all())),
    ("force", force),
    ("recreate-without", create_anew),
    ("replace", replace),
    ("switch", switch),
    ("late-share", mount_share_late),
    ("drill", drill),
    ("undo-rescue", undo_rescue),
    ("restore-backup", restore_backup),
];

fn wipe(site: &mut Site, at: usize) -> Result<bool> {
    site.cluster.members[at].erase()?;
    site.machines[at] = None;
    site.start_members(&[at])?;
    Ok(true)
}

fn roll_back(site: &mut Site, at: usize) -> Result<bool> {
    site.put_back(at, "image")?;
    site.machines[at] = None;
    site.start_members(&[at])?;
    Ok(true)
}

/// Switches a machine off, or a forgotten one on.
fn forget(site: &mut Site, at: usize) -> Result<bool> {
    match site.cluster.members[at].is_running() {
        true => site.cluster.members[at].kill(),
        false => site.start_members(&[at])?,
    }
    Ok(true)
}

fn mount_late(site: &mut Site, at: usize, is_only_log: bool) -> Result<bool> {
    let wal = site.cluster.members[at].wal_path();
    if !wal.exists() {
        return Ok(false);
    }
    site.copy_disk(at, "volume")?;
    match is_only_log {
        true => std::fs::remove_dir_all(&wal)?,
        false => site.cluster.members[at].erase()?,
    }
    site.start_members(&[at])?;
    // What it has acknowledged meanwhile disappears below the mount.
    if site.ctl(at, "get /careless/saved").is_ok_and(|found| !found.is_empty()) {
        site.machines[at] = None;
    }
    site.put_back(at, "volume")?;
    site.start_members(&[at])?;
    Ok(true)
}

fn restore(site: &mut Site, hosts: &[usize]) -> Result<bool> {
    // Go etcd does not take its members from a restore by 3.4.
    let oldest = if site.cluster.members.iter().all(|member| member.program == site.balsa) { 4 } else { 5 };
    let tool = Release::Go(site.rng.u32(oldest..=9)).find();
    let tool = tool.map_or(site.balsa.with_file_name("etcdutl"), |release| {
        if release.etcdutl.exists() { release.etcdutl } else { release.etcdctl }
    });
    let history = site.begin_history(&["/careless/saved"]);
    for &at in hosts {
        site.cluster.members[at].erase()?;
        let member = &site.cluster.members[at];
        // Whoever restores one machine takes its own settings.
        let initial =
            member.initial_cluster.clone().filter(|_| hosts.len() == 1).unwrap_or(site.cluster.initial());
        let mut command = process::command(&tool);
        command.args(["snapshot", "restore", SNAPSHOT]).args(member.restore_flags(&initial));
        let image = site.image(at, &format!("restore{history}"));
        command.arg(format!("--data-dir={image}")).arg(format!("--wal-dir={image}/member/wal"));
        sandbox::output(&mut command, "")?;
        site.put_back(at, &format!("restore{history}"))?;
        site.machines[at] = Some(history);
    }
    site.start_members(hosts)?;
    Ok(!hosts.is_empty())
}

fn force(site: &mut Site, at: usize) -> Result<bool> {
    site.cluster.members[at].flags.push("--force-new-cluster".into());
    site.start_members(&[at])?;
    site.cluster.members[at].flags.pop();
    if site.machines.len() > 1 {
        site.machines[at] = None;
    }
    Ok(true)
}

/// Creates the cluster anew with the same names, while one old machine is off. That one then comes back.
fn create_anew(site: &mut Site, forgotten: usize) -> Result<bool> {
    site.cluster.members[forgotten].kill();
    let hosts = site.others(forgotten);
    for &at in &hosts {
        let member = &mut site.cluster.members[at];
        member.erase()?;
        (member.joins, member.initial_cluster) = (false, None);
    }
    site.start_members(&hosts)?;
    let history = site.begin_history(&[]);
    for &at in &hosts {
        site.machines[at] = site.ctl(at, "get /").is_ok().then_some(history);
    }
    site.check_one_history()?;
    site.start_members(&[forgotten])?;
    Ok(!hosts.is_empty())
}

fn replace(site: &mut Site, at: usize) -> Result<bool> {
    let others = site.others(at);
    let Some(&helper) = others.first() else { return Ok(false) };
    let history = site.machines[helper];
    if history.is_none()
        || others.iter().any(|other| site.machines[*other] != history || site.ctl(*other, "get /").is_err())
    {
        return Ok(false);
    }
    let (name, url) = (site.cluster.members[at].name.clone(), site.cluster.members[at].peer_url());
    site.cluster.members[at].erase()?;
    let list = site.until(helper, "member list")?;
    if let Some((id, _)) = list.lines().find(|line| line.contains(&url)).and_then(|line| line.split_once(','))
    {
        site.until(helper, &format!("member remove {id}"))?;
    }
    site.until(helper, &format!("member add {name} --peer-urls={url}"))?;
    let member = &mut site.cluster.members[at];
    (member.joins, member.initial_cluster) = (true, None);
    site.start_members(&[at])?;
    site.until(at, "get /")?;
    site.machines[at] = history;
    Ok(true)
}

fn switch(site: &mut Site, at: usize) -> Result<bool> {
    let Ok(go) = Release::Go(7).find() else { return Ok(false) };
    if site.ctl(at, "get /").is_err() {
        return Ok(false);
    }
    let member = &mut site.cluster.members[at];
    member.stop()?;
    member.program = if member.program == site.balsa { go.etcd } else { site.balsa.clone() };
    site.start_members(&[at])?;
    Ok(true)
}

/// Reboots the intact machines. Their members have data, so they must serve before the share is mounted.
fn mount_share_late(site: &mut Site, at: usize) -> Result<bool> {
    let Some(hosts) = site.serving_quorum_with(at) else { return Ok(false) };
    site.with_only(&hosts, |site| {
        site.keep_running(&[])?;
        backup::without_share(|| {
            site.keep_running(&hosts)?;
            hosts.iter().try_for_each(|host| site.write(*host))
        })?;
        backup::await_upload(site, &site.cluster.members[at]).map(drop)
    })?;
    Ok(true)
}

fn drill(site: &mut Site, at: usize) -> Result<bool> {
    if site.serving_quorum_with(at).is_none() {
        return Ok(false);
    }
    restore_drill::run(site, at)?;
    Ok(true)
}

/// Recovers one member, because the others seem lost. They turn up again, and the operator goes back.
fn undo_rescue(site: &mut Site, at: usize) -> Result<bool> {
    let Some(hosts) = site.serving_quorum_with(at).filter(|hosts| hosts.len() > 1) else { return Ok(false) };
    let best = BestCopy::on_member(site, at)?;
    site.with_only(&[at], |site| {
        let output = rescue::recover(site, &best)?;
        backup::await_upload(site, &site.cluster.members[at])?;
        site.cluster.members[at].stop()?;
        rescue::undo(site, &output)?;
        site.keep_running(&hosts)?;
        best.check_kept(site, &site.cluster.members[at], "going back from recover")
    })?;
    Ok(true)
}

fn restore_backup(site: &mut Site, at: usize) -> Result<bool> {
    if site.serving_quorum_with(at).is_none() {
        return Ok(false);
    }
    disasters::lose_all(site, &[at])?;
    let history = site.machines[at];
    site.machines.fill(history);
    Ok(true)
}
