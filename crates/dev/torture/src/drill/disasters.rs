//! The incidents after which the cluster does not start again (docs/recovery.md).
use cluster::lived::Trait;

use super::kubernetes::Shell;
use crate::Result;

fn restart(shell: &Shell<'_>, members: std::ops::Range<usize>) -> Result {
    let mut cluster = shell.kubernetes.cluster.lock();
    cluster.members.iter_mut().for_each(cluster::Member::kill);
    members.into_iter().try_for_each(|at| start(&mut cluster, at))
}

/// Starts a member again. Without a supervisor, a careful operator does that.
pub fn start(cluster: &mut cluster::Cluster, at: usize) -> Result {
    let member = &mut cluster.members[at];
    member.joins |= !member.lived.has(Trait::Supervised);
    Ok(cluster.spawn(at)?)
}

/// Returns the line of `diagnostic` that has `cause`.
fn diagnose(shell: &Shell<'_>, cause: &str) -> Result<String> {
    shell.until(&format!("etcdctl diagnostic | grep -F '{cause}'"))
}

pub fn expired_certificates(shell: &Shell<'_>) -> Result {
    shell.run("expire_peer_certificates")?;
    restart(shell, 0..3)?;
    let found = diagnose(shell, "peer certificates are expired");
    shell.run("renew_peer_certificates")?;
    found.and(shell.kubernetes.restart_control_plane())
}

pub fn new_addresses(shell: &Shell<'_>) -> Result {
    for member in &mut shell.kubernetes.cluster.lock().members {
        member.ports.peer = cluster::free_port();
        member.peer_port = member.ports.peer;
        member.initial_cluster = None;
    }
    restart(shell, 0..3)?;
    diagnose(shell, "restart all members with --update-peer-urls. No data")?;
    shell
        .kubernetes
        .cluster
        .lock()
        .members
        .iter_mut()
        .for_each(|member| member.flags.push("--update-peer-urls".into()));
    restart(shell, 0..3)?;
    for at in 0..3 {
        let url = shell.kubernetes.cluster.lock().members[at].peer_url();
        shell.until(&format!("etcdctl member list | grep -F {url}"))?;
    }
    shell.kubernetes.cluster.lock().members.iter_mut().for_each(|member| drop(member.flags.pop()));
    restart(shell, 0..3)?;
    shell.kubernetes.restart_control_plane()
}

pub fn lost_quorum(shell: &Shell<'_>) -> Result {
    shell.run("deploy Delete; inventory > $ns.before")?;
    restart(shell, 0..1)?;
    let advice = diagnose(shell, "the backup has index")?;
    restart(shell, 0..0)?;
    shell.run(&format!("echo y | ({})", advice.split('`').nth(1).ok_or("no command was printed")?))?;
    // The old members return too.
    restart(shell, 0..3)?;
    shell.until("etcdctl member list | wc -l | grep -x 1")?;
    grow(shell)
}

pub fn damaged_last_member(shell: &Shell<'_>) -> Result {
    shell.run("deploy Delete; inventory > $ns.before")?;
    restart(shell, 0..0)?;
    shell.run("dd if=/dev/zero of=m1/member/snap/db bs=4096 count=2 conv=notrunc")?;
    // A mount point cannot be moved, but its contents can.
    shell
        .run("mkdir $ns.old; find m1 -mindepth 1 -maxdepth 1 ! -name lost+found -exec mv -t $ns.old {} +")?;
    let mut salvage = String::from("etcdutl salvage $ns.old --data-dir m1");
    let wal_dir = shell.kubernetes.cluster.lock().members[0].wal_dir.clone();
    if let Some(dir) = wal_dir {
        shell.run(&format!("mv {} $ns.old/member/wal", dir.display()))?;
        salvage += &format!(" --wal-dir {}", dir.display());
    }
    shell.run(&format!("{salvage} > $ns.out 2>&1 || true; cat $ns.out; grep -qe --accept-loss $ns.out; {salvage} --accept-loss"))?;
    grow(shell)
}

/// Starts the first member and adds the others, as `etcdutl recover` says.
fn grow(shell: &Shell<'_>) -> Result {
    restart(shell, 0..1)?;
    for at in 1..3 {
        let name = format!("m{}", at + 1);
        let url = shell.kubernetes.cluster.lock().members[at].peer_url();
        shell.kubernetes.cluster.lock().members[at].erase()?;
        let added = shell.until(&format!("etcdctl member add {name} --learner --peer-urls={url}"))?;
        let initial = added
            .lines()
            .find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="))
            .ok_or("no settings were printed")?;
        let mut cluster = shell.kubernetes.cluster.lock();
        cluster.members[at].initial_cluster = Some(initial.trim_matches('"').into());
        cluster.members[at].joins = true;
        cluster.spawn(at)?;
        drop(cluster);
        shell.until(&format!(
            "etcdctl member promote {}",
            added.split_whitespace().nth(1).unwrap_or_default()
        ))?;
    }
    shell.kubernetes.restart_control_plane()?;
    shell.until("is_whole").map(drop)
}
