//! Real members that follow a `--members-file`. deploy/helm/events has the same events under Kubernetes.

mod moved;
mod unusable;

use std::fs;
use std::path::PathBuf;

use cluster::http::Request;

use harness::balsa;
use harness::cluster::Cluster;
use harness::server::eventually;

/// Precedes the code of a rescue in a log.
const OFFER: &str = "'rescue'): ";

fn file(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.dir.path().join(name)
}

/// Starts three members, of which the file lists the first `listed`.
fn start(listed: usize, has_backup: bool) -> Cluster {
    let binary = balsa();
    assert!(::cluster::reference::etcdutl(&binary).exists(), "a rescue needs it");
    let mut cluster = Cluster::unstarted(&[binary.as_path(); 3], &[]);
    let flag = |name: &str| format!("--{name}-file={}", file(&cluster, name).display());
    let mut flags = vec![flag("members"), flag("rescue")];
    if has_backup {
        fs::create_dir(file(&cluster, "backup")).expect("a directory");
        flags.push(format!("--backup-url=file://{}", file(&cluster, "backup").display()));
        flags.extend(["--backup-unencrypted".into(), "--backup-interval=1s".into()]);
    }
    list(&cluster, listed);
    for at in 0..3 {
        // A founder refuses to start beside the data of a member that is not listed.
        cluster.members[at].data_dir = file(&cluster, &format!("volume{at}/data"));
        cluster.members[at].flags.extend(flags.clone());
        cluster.spawn(at);
    }
    wait_voters(&cluster, listed);
    for at in 0..listed {
        assert!(!cluster.log(at).contains(OFFER), "a new cluster offers a rescue:\n{}", cluster.log(at));
    }
    cluster.ctl(0, &["put", "key", "value"]);
    cluster
}

fn list(cluster: &Cluster, count: usize) {
    let lines = cluster.members[..count].iter().map(|member| member.entry() + "\r\n");
    fs::write(file(cluster, "members"), String::from_iter(lines)).expect("the list");
}

#[test]
fn empty_member_bootstraps_only_until_the_date_in_its_file() {
    let mut cluster = Cluster::unstarted(&[&balsa()], &[]);
    let path = file(&cluster, "members");
    let entry = cluster.members[0].entry();
    fs::write(&path, format!("{entry}\n# bootstrap-until: 2020-01-01\n")).expect("the list");
    cluster.members[0].flags.push(format!("--members-file={}", path.display()));
    cluster.spawn(0);

    let log = cluster.wait_log(0, "the permission to bootstrap a cluster has ended");
    let advised =
        log.split('\'').find(|part| part.starts_with("# bootstrap-until")).expect("a line to write");
    fs::write(&path, format!("{entry}\n{advised}\n")).expect("the list");
    cluster.wait(0);
}

fn wait_voters(cluster: &Cluster, count: usize) {
    for at in 0..count {
        eventually("all listed members vote", || {
            let list = String::from_utf8(cluster.ctl_of(&[at], &["member", "list"]).out).expect("text");
            list.lines().count() == count && list.lines().all(|line| line.ends_with("false"))
        });
    }
}

fn lose_volumes(cluster: &mut Cluster, members: &[usize]) {
    members.iter().for_each(|at| cluster.kill(*at));
    for at in members {
        cluster.members[*at].erase().expect("an empty volume");
        cluster.spawn(*at);
    }
}

/// Writes the key `marker`, and waits until the backup has it.
fn back_up(cluster: &Cluster, marker: &str) {
    let url = format!("file://{}", file(cluster, "backup").display());
    let etcdutl = ::cluster::reference::etcdutl(&balsa());
    eventually("the backup has all writes", || {
        cluster.ctl(0, &["put", marker, "x"]);
        let log = harness::run(&etcdutl, &["backup", "log", &url, "--since=5s"], "");
        String::from_utf8_lossy(&log.out).contains(marker)
    });
}

/// Waits until member `at` offers a rescue that the file does not order yet, and orders it.
fn accept_offer(cluster: &Cluster, at: usize) {
    let old = fs::read_to_string(file(cluster, "rescue")).unwrap_or_default();
    let offered = || {
        let log = cluster.log(at);
        let code = log.rsplit_once(OFFER)?.1.split_once('"')?.0;
        (code != old).then(|| code.to_owned())
    };
    eventually("a new offer", || offered().is_some());
    fs::write(file(cluster, "rescue"), offered().expect("a code")).expect("the order");
    wait_voters(cluster, 3);
    assert_eq!(cluster.ctl(2, &["get", "key"]), "key\nvalue\n");
}

#[test]
#[ignore = "slow: waits for timers"]
fn cluster_grows_and_shrinks_and_takes_a_removed_member_back() {
    let cluster = start(1, false);
    cluster.wait_log(2, "does not list");
    list(&cluster, 3);
    wait_voters(&cluster, 3);
    let old_id = cluster.member_id_of_url(2);

    list(&cluster, 2);
    let expected = format!("{} is not listed", cluster.members[2].name);
    eventually("the diagnostic says why", || {
        String::from_utf8_lossy(&cluster.ctl_of(&[0], &["diagnostic"]).out).contains(&expected)
    });
    cluster.wait_log(2, "was removed, and waits");
    list(&cluster, 3);
    wait_voters(&cluster, 3);
    assert_eq!(cluster.ctl(2, &["get", "key"]), "key\nvalue\n");
    assert!(cluster.members[2].data_dir.join(format!("removed-{old_id}/member/snap/db")).exists());
}

#[test]
#[ignore = "slow: waits for timers"]
fn lost_volume_is_replaced_and_each_lost_quorum_needs_its_own_order() {
    let mut cluster = start(3, false);
    for _ in 0..2 {
        lose_volumes(&mut cluster, &[1, 2]);
        accept_offer(&cluster, 0);
    }
    let old_id = cluster.member_id_of_url(2);
    lose_volumes(&mut cluster, &[2]);
    wait_voters(&cluster, 3);
    assert_ne!(cluster.member_id_of_url(2), old_id);
    assert_eq!(cluster.ctl(2, &["get", "key"]), "key\nvalue\n");
}

#[test]
fn each_loss_of_all_volumes_needs_its_own_order() {
    let mut cluster = start(3, true);
    for marker in ["first-marker", "second-marker"] {
        back_up(&cluster, marker);
        lose_volumes(&mut cluster, &[0, 1, 2]);
        accept_offer(&cluster, 0);
        assert_eq!(cluster.ctl(1, &["get", marker, "--print-value-only"]), "x\n");
    }
}

#[test]
fn leftover_code_does_not_restore_again_before_the_next_timeline() {
    const REFUSAL: &str = "may be left from an earlier restore";
    let mut cluster = start(3, true);
    back_up(&cluster, "first-marker");
    lose_volumes(&mut cluster, &[0, 1, 2]);
    accept_offer(&cluster, 0);
    back_up(&cluster, "second-marker");

    // The backup is left as if it had refused all writes of the restored cluster.
    (0..3).for_each(|at| cluster.kill(at));
    fs::remove_file(file(&cluster, "backup/timelines/000002")).unwrap();
    fs::remove_dir_all(file(&cluster, "backup/000002")).unwrap();
    for at in 0..3 {
        cluster.members[at].erase().unwrap();
        cluster.spawn(at);
    }
    cluster.wait_log(0, REFUSAL);
    assert!(!cluster.members[0].data_dir.join("member/snap/db").exists());

    fs::write(file(&cluster, "rescue"), "").unwrap();
    eventually("the code is offered again", || {
        cluster.log(0).rsplit_once(REFUSAL).is_some_and(|(_, later)| later.contains("put this code"))
    });
    accept_offer(&cluster, 0);
}

#[test]
#[ignore = "slow: waits for timers"]
fn backup_that_disappears_while_a_member_waits_is_not_empty() {
    let mut cluster = start(1, true);
    back_up(&cluster, "marker");
    lose_volumes(&mut cluster, &[0]);
    cluster.wait_log(0, "put this code");

    fs::rename(file(&cluster, "backup"), file(&cluster, "unmounted")).unwrap();
    fs::create_dir_all(file(&cluster, "backup")).unwrap();
    cluster.wait_log(0, "its history has disappeared");
    assert!(!cluster.members[0].data_dir.join("member/snap/db").exists());

    cluster.kill(0);
    cluster.spawn(0);
    wait_voters(&cluster, 1);
    assert_eq!(cluster.ctl(0, &["get", "key"]), "");
}

#[test]
fn founder_beside_the_rest_of_its_old_cluster_is_not_ready() {
    let mut cluster = start(1, false);
    list(&cluster, 2);
    wait_voters(&cluster, 2);
    cluster.stop(1);
    list(&cluster, 1);
    lose_volumes(&mut cluster, &[0]);
    wait_voters(&cluster, 1);
    cluster.ctl(0, &["put", "other", "history"]);
    cluster.spawn(1);
    eventually("the founder is not ready", || {
        let ready =
            Request::new("GET", "/readyz").close().send(cluster.members[0].ports.client, b"").unwrap();
        ready.status == 503 && ready.text().contains("CONFLICT")
    });
}

#[test]
fn member_that_only_awaits_the_bootstrap_passes_the_probe_for_that() {
    let mut cluster = start(3, false);
    let port = cluster.members[0].ports.client;
    let status =
        |path| Request::new("GET", path).close().send(port, b"").map_or(0, |response| response.status);
    eventually("a running member passes", || status("/readyz?bootstrap") == 200);

    cluster.kill(2);
    lose_volumes(&mut cluster, &[0]);
    cluster.wait_log(0, "the cluster has no quorum");
    eventually("a member of an existing cluster fails", || status("/readyz?bootstrap") == 503);

    lose_volumes(&mut cluster, &[0, 1]);
    eventually("a first member passes", || status("/readyz?bootstrap") == 200);
    assert_eq!(status("/readyz"), 503);
}
