//! The incidents after which the cluster does not start again (docs/recovery.md).
use super::site::Shell;
use crate::Result;

fn restart(shell: &Shell<'_>, members: std::ops::Range<usize>) -> Result {
    let mut cluster = shell.site.cluster.lock();
    cluster.members.iter_mut().for_each(cluster::Member::kill);
    Ok(members.into_iter().try_for_each(|at| cluster.spawn(at, "existing"))?)
}

/// Returns the line of `diagnostic` that has `cause`.
fn diagnose(shell: &Shell<'_>, cause: &str) -> Result<String> {
    shell.until(&format!("etcdctl diagnostic | grep -F '{cause}'"))
}

pub fn expired_certificates(shell: &Shell<'_>) -> Result {
    shell.run("cp expired.pem peer.pem")?;
    restart(shell, 0..3)?;
    let found = diagnose(shell, "peer certificates are expired");
    shell.run("cp cert.pem peer.pem")?;
    found.and(shell.site.restart_control_plane())
}

pub fn new_addresses(shell: &Shell<'_>) -> Result {
    (0..3).for_each(|at| shell.site.cluster.lock().change_peer_port(at));
    restart(shell, 0..3)?;
    diagnose(shell, "restart all members with --update-peer-urls. No data")?;
    shell.site.cluster.lock().variables.push(("ETCD_UPDATE_PEER_URLS".into(), "true".into()));
    restart(shell, 0..3)?;
    for at in 0..3 {
        let url = shell.site.cluster.lock().members[at].peer_url.clone();
        shell.until(&format!("etcdctl member list | grep -F {url}"))?;
    }
    shell.site.cluster.lock().variables.clear();
    restart(shell, 0..3)?;
    shell.site.restart_control_plane()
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
    shell.run("dd if=/dev/zero of=m1/member/snap/db bs=4096 count=2 conv=notrunc; mv m1 $ns.old")?;
    shell.run("etcdutl salvage $ns.old --data-dir m1 2>&1 | grep -e --accept-loss; etcdutl salvage $ns.old --data-dir m1 --accept-loss")?;
    grow(shell)
}

/// Starts the first member and adds the others, as `etcdutl recover` says.
fn grow(shell: &Shell<'_>) -> Result {
    restart(shell, 0..1)?;
    for at in 1..3 {
        let (name, url) = (format!("m{}", at + 1), shell.site.cluster.lock().members[at].peer_url.clone());
        let added =
            shell.until(&format!("rm -rf {name}; etcdctl member add {name} --learner --peer-urls={url}"))?;
        let initial = added
            .lines()
            .find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER="))
            .ok_or("no settings were printed")?;
        shell.site.cluster.lock().initial = initial.trim_matches('"').into();
        shell.site.cluster.lock().spawn(at, "existing")?;
        shell.until(&format!(
            "etcdctl member promote {}",
            added.split_whitespace().nth(1).unwrap_or_default()
        ))?;
    }
    shell.site.restart_control_plane()?;
    shell.until("is_whole").map(drop)
}
