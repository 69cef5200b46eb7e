//! Members whose files contradict their cluster, or themselves.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use cluster::http::Request;

use harness::cluster::Cluster;
use harness::server::eventually;
use harness::{balsa, go_etcd_3_5_1, run};

/// Adds a voter as kubeadm does.
pub(super) fn join(cluster: &mut Cluster, binary: &Path, flags: &[&str]) -> usize {
    let at = cluster.add(binary);
    cluster.members[at].flags.extend(flags.iter().map(ToString::to_string));
    let url = format!("--peer-urls={}", cluster.members[at].peer_url());
    cluster.ctl(0, &["member", "add", &cluster.members[at].name, "--learner", &url]);
    let id = cluster.member_id_of_url(at);
    cluster.spawn(at);
    eventually("the promotion", || {
        // A call that has timed out may still take effect.
        cluster.ctl_of(&[0], &["member", "promote", &id]);
        let list = cluster.ctl_of(&[0], &["member", "list"]).out;
        String::from_utf8_lossy(&list).lines().any(|line| line.starts_with(&id) && line.ends_with("false"))
    });
    cluster.wait(at);
    at
}

#[track_caller]
fn assert_ends(cluster: &mut Cluster, at: usize, reason: &str) {
    cluster.spawn(at);
    cluster.wait_log(at, reason);
    assert_eq!(cluster.wait_exit(at), Some(1));
}

#[test]
fn first_member_with_an_empty_disk_yields_only_while_its_cluster_has_a_leader() {
    let mut cluster = Cluster::start_balsa(1, &["--strict-reconfig-check=false"]);
    let alone = format!("--initial-cluster={}", cluster.initial());
    cluster.members[0].flags.push(alone);
    join(&mut cluster, &balsa(), &[]);
    join(&mut cluster, &balsa(), &[]);
    cluster.kill(0);
    std::fs::remove_dir_all(&cluster.members[0].data_dir).unwrap();
    assert_ends(&mut cluster, 0, "has begun a second cluster");
    assert_ends(&mut cluster, 0, "has begun a second cluster");
    cluster.kill(2);
    cluster.spawn(0);
    eventually("it serves", || cluster.ctl_of(&[0], &["put", "key", "value"]).code == Some(0));

    // A person who forces a cluster has chosen its data.
    cluster.stop(0);
    cluster.restart(2);
    cluster.members[0].flags.push("--force-new-cluster".into());
    cluster.spawn(0);
    cluster.wait_log(0, "clients may be split");
    assert_eq!(cluster.ctl(0, &["get", "key"]), "key\nvalue\n");
    let port = cluster.members[0].ports.client;
    let has_conflict =
        || Request::new("GET", "/health").close().send(port, b"").unwrap().text().contains("CONFLICT");
    eventually("the conflict is shown", has_conflict);
    let status = cluster.ctl_of(&[0], &["status", "--command-timeout=20s"]);
    let says = format!("CRITICAL: {} says: ", cluster.members[0].name);
    assert!(String::from_utf8_lossy(&status.out).contains(&says), "{}", String::from_utf8_lossy(&status.out));
    let metrics = Request::new("GET", "/metrics").close().send(port, b"").unwrap().text();
    assert!(metrics.contains("balsa_data_contradicted 1"));
    cluster.kill(2);
    eventually("the conflict has ended", || !has_conflict());
}

#[test]
fn member_with_auto_bootstrap_waits_until_it_is_replaced() {
    let mut cluster = Cluster::start_balsa(3, &["--auto-bootstrap", "--strict-reconfig-check=false"]);
    cluster.ctl(0, &["put", "key", "value"]);
    let id = cluster.member_id_of_url(2);
    cluster.kill(2);
    cluster.members[2].erase().unwrap();
    cluster.spawn(2);
    cluster.wait_log(2, "etcdctl member replace");
    cluster.ctl(0, &["member", "remove", &id]);
    cluster.wait_log(2, "etcdctl member add");
    cluster.ctl(0, &["member", "add", "new", &format!("--peer-urls={}", cluster.members[2].peer_url())]);
    cluster.wait(2);
    assert_eq!(cluster.ctl(2, &["get", "key"]), "key\nvalue\n");
}

#[test]
fn joined_member_without_its_log_keeps_its_database() {
    let mut cluster = Cluster::start_balsa(3, &[]);
    cluster.ctl(2, &["put", "key", "value"]);
    cluster.stop(2);
    let (wal, away) = (cluster.members[2].wal_path(), cluster.dir.path().join("volume"));
    std::fs::rename(&wal, &away).unwrap();
    cluster.members[2].joins = true;
    assert_ends(&mut cluster, 2, "mount its volume");
    std::fs::rename(away, wal).unwrap();
    cluster.restart(2);
    assert!(!cluster.members[2].data_dir.join("member/snap/db.replaced").exists());
}

#[test]
#[ignore = "slow: waits for timers"]
fn member_with_an_older_disk_ends_and_catches_up_under_the_next_leader() {
    let mut cluster = Cluster::start_balsa(3, &["--auto-repair"]);
    cluster.move_leader(0);
    cluster.stop(2);
    let (dir, old) = (cluster.members[2].data_dir.clone(), cluster.dir.path().join("old"));
    assert_eq!(run(Path::new("cp"), &["-a", dir.to_str().unwrap(), old.to_str().unwrap()], "").code, Some(0));
    cluster.restart(2);
    cluster.put_many(0, "key", 20);
    cluster.wait_converged();
    cluster.stop(2);
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(old, dir).unwrap();
    assert_ends(&mut cluster, 2, "has lost log entries that it had acknowledged");
    cluster.move_leader(1 - cluster.leader());
    cluster.restart(2);
    cluster.wait_log(2, "starting with doubtful data");
    cluster.wait_converged();
}

#[test]
#[ignore = "external: Go etcd"]
fn voters_stay_voters_in_a_database_from_etcd_3_5_1() {
    let go = go_etcd_3_5_1();
    let flags = ["--strict-reconfig-check=false", "--snapshot-count=20"];
    let mut cluster = Cluster::start(&[&go.etcd], &flags);
    join(&mut cluster, &go.etcd, &flags);
    cluster.put_many(0, "early", 50);
    // After a restart, the members can only send a snapshot.
    [0, 1].into_iter().for_each(|at| _ = cluster.stop(at));
    [0, 1].into_iter().for_each(|at| cluster.spawn(at));
    [0, 1].into_iter().for_each(|at| cluster.wait(at));
    let new = join(&mut cluster, &balsa(), &["--emulated-version=3.5", flags[1]]);
    cluster.wait_log(new, "received and saved database snapshot");
    for _ in 0..2 {
        cluster.put_many(new, "late", 50);
        assert_eq!(cluster.ctl(new, &["member", "list"]), cluster.ctl(0, &["member", "list"]));
        cluster.stop(new);
        cluster.restart(new);
    }
}

#[test]
fn unreadable_page_of_the_only_member_fails_health_and_the_requests_that_need_it() {
    let mut cluster = Cluster::start_balsa(1, &[]);
    cluster.ctl(0, &["put", "lost", &"precious".repeat(100)]);
    cluster.put_long(0, "filler", 20, 1000);
    cluster.ctl(0, &["put", "last", "the last value"]);
    let (path, port) = (cluster.members[0].data_dir.join("member/snap/db"), cluster.members[0].ports.client);
    cluster.stop(0);
    cluster.restart(0);
    // Free pages have old copies of the value. A commit must not reuse one between the search and the damage.
    cluster.signal(0, "STOP");
    let (bytes, file) =
        (std::fs::read(&path).unwrap(), std::fs::File::options().write(true).open(&path).unwrap());
    let pages = (0..).step_by(4096).zip(bytes.chunks(4096).take(200));
    let hit = Vec::from_iter(pages.filter(|(_, page)| page.windows(8).any(|text| text == b"precious")));
    hit.iter().for_each(|(at, _)| file.write_all_at(&[0; 4096], *at).unwrap());
    cluster.signal(0, "CONT");

    let refused = cluster.ctl_of(&[0], &["get", "lost"]);
    assert!(refused.err.contains("damaged"), "{}\n{}", refused.err, cluster.logs());
    let page = |path| Request::new("GET", path).close().send(port, b"").unwrap().text();
    eventually("the member is not healthy", || page("/health").contains("restore a backup"));
    assert_eq!(page("/readyz"), "ok\n", "clients have no other member");
    assert!(page("/health").contains("DAMAGED"));
    assert!(cluster.ctl_of(&[0], &["watch", "lost", "--rev=2"]).err.contains("damaged"));
    assert_eq!(page("/livez"), "ok\n");
    assert_eq!(cluster.ctl(0, &["get", "last"]), "last\nthe last value\n");
    cluster.ctl(0, &["put", "new", "value"]);
    cluster.stop(0);
    assert_ends(&mut cluster, 0, "discovery failed");
}

#[test]
fn member_that_was_left_out_of_a_restore_does_no_harm() {
    let mut cluster = Cluster::start_balsa(3, &[]);
    let snapshot = cluster.dir.path().join("snapshot").display().to_string();
    cluster.ctl(0, &["put", "key", "saved"]);
    cluster.ctl(0, &["snapshot", "save", &snapshot]);
    cluster.ctl(2, &["put", "key", "accident"]);
    for at in [0, 1] {
        cluster.kill(at);
        let node = &cluster.members[at];
        std::fs::remove_dir_all(&node.data_dir).unwrap();
        let flags = node.restore_flags(&cluster.initial());
        let args = ["snapshot", "restore", &snapshot].into_iter().chain(flags.iter().map(String::as_str));
        cluster.ctl(2, &Vec::from_iter(args));
    }
    cluster.spawn(0);
    cluster.wait_log(0, "cluster ID mismatch");
    cluster.restart(1);
    assert_eq!(cluster.ctl(0, &["get", "key"]), "key\nsaved\n");
}

#[test]
fn member_that_is_restored_again_remembers_its_loss_until_a_quorum_is_restored() {
    let mut cluster = Cluster::start_balsa(3, &[]);
    let snapshot = cluster.dir.path().join("snapshot").display().to_string();
    cluster.ctl(0, &["put", "key", "saved"]);
    cluster.ctl(0, &["snapshot", "save", &snapshot]);
    let restore = |cluster: &mut Cluster, at: usize| {
        cluster.kill(at);
        let node = &cluster.members[at];
        std::fs::remove_dir_all(&node.data_dir).unwrap();
        let flags = node.restore_flags(&cluster.initial());
        let args = ["snapshot", "restore", &snapshot].into_iter().chain(flags.iter().map(String::as_str));
        cluster.ctl(at, &Vec::from_iter(args));
    };
    (0..3).for_each(|at| restore(&mut cluster, at));
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    cluster.move_leader(0);
    cluster.ctl(2, &["put", "key", "later"]);
    // Without the third member, a write needs the acknowledgement of this one.
    cluster.stop(1);
    cluster.ctl(0, &["put", "key", "acknowledged"]);
    cluster.restart(1);
    restore(&mut cluster, 2);
    assert_ends(&mut cluster, 2, "the old cluster with the same ids still runs");

    cluster.kill(0);
    restore(&mut cluster, 1);
    cluster.spawn(2);
    cluster.wait_log(2, "starting with doubtful data");
    cluster.restart(1);
    assert_eq!(cluster.ctl(2, &["get", "key"]), "key\nsaved\n");
}

#[test]
#[ignore = "slow: waits for timers"]
fn forgotten_machine_that_remembers_a_removal_does_not_end_a_new_cluster() {
    let mut cluster = Cluster::start_balsa(3, &["--strict-reconfig-check=false"]);
    let id = cluster.member_id_of_url(1);
    cluster.move_leader(0);
    cluster.kill(1);
    cluster.ctl(2, &["member", "remove", &id]);
    cluster.stop(2);
    cluster.kill(0);
    for at in [0, 1] {
        cluster.members[at].erase().unwrap();
        cluster.spawn(at);
    }
    [0, 1].into_iter().for_each(|at| cluster.wait(at));
    cluster.spawn(2);
    // A member that believes the first refusal causes no more than one for each kind of stream.
    eventually("the member asks again", || cluster.log(2).matches("because it was removed").count() > 2);
    cluster.ctl(1, &["put", "key", "value"]);
}

#[test]
fn emptied_founder_keeps_waiting_after_its_removal() {
    let mut cluster = Cluster::start_balsa(1, &["--strict-reconfig-check=false", "--auto-bootstrap"]);
    let alone = format!("--initial-cluster={}", cluster.initial());
    cluster.members[0].flags.push(alone);
    join(&mut cluster, &balsa(), &["--strict-reconfig-check=false"]);
    join(&mut cluster, &balsa(), &[]);
    cluster.ctl(1, &["put", "key", "value"]);
    let id = cluster.member_id_of_url(0);
    cluster.move_leader(1);
    cluster.kill(0);
    cluster.members[0].erase().unwrap();
    // Until it is called, the member ends because of the data directories beside its own.
    eventually("its cluster has called", || {
        if !cluster.is_running(0) {
            cluster.spawn(0);
        }
        cluster.log(0).contains("etcdctl member replace")
    });
    cluster.ctl(1, &["member", "remove", &id]);
    // Nobody calls it for several rounds.
    std::thread::sleep(std::time::Duration::from_secs(2));
    cluster.ctl(1, &["member", "add", "new", &format!("--peer-urls={}", cluster.members[0].peer_url())]);
    cluster.wait(0);
    assert_eq!(cluster.ctl(0, &["get", "key"]), "key\nvalue\n");
}

#[test]
fn emptied_founder_of_a_grown_cluster_waits_while_the_others_are_down() {
    let mut cluster = Cluster::start_balsa(1, &["--strict-reconfig-check=false", "--auto-bootstrap"]);
    let alone = format!("--initial-cluster={}", cluster.initial());
    cluster.members[0].flags.extend([alone, "--initial-cluster-state=existing".into()]);
    join(&mut cluster, &balsa(), &[]);
    cluster.stop(1);
    cluster.kill(0);
    cluster.members[0].erase().unwrap();
    cluster.spawn(0);
    cluster.wait_log(0, "no cluster answers");
    cluster.spawn(1);
    cluster.wait_log(0, "this member has run before");
}

#[test]
#[ignore = "slow: waits for timers"]
fn snapshot_of_a_cluster_with_the_same_ids_does_not_replace_the_only_copy() {
    let mut cluster = Cluster::start_balsa(3, &["--snapshot-count=10", "--snapshot-catchup-entries=10"]);
    cluster.ctl(2, &["put", "key", "only copy"]);
    cluster.stop(2);
    for at in [0, 1] {
        cluster.kill(at);
        cluster.members[at].erase().unwrap();
    }
    // The restarts leave them a higher term, and nothing but a snapshot to send.
    for _ in 0..3 {
        [0, 1].into_iter().for_each(|at| cluster.spawn(at));
        [0, 1].into_iter().for_each(|at| cluster.wait(at));
        cluster.put_many(0, "new", 100);
        [0, 1].into_iter().for_each(|at| _ = cluster.stop(at));
    }
    (0..3).for_each(|at| cluster.spawn(at));
    cluster.wait_log(2, "refused a member of another history");
    cluster.wait(0);
    assert_eq!(cluster.ctl(0, &["get", "key"]), "");

    (0..3).for_each(|at| cluster.kill(at));
    cluster.members[2].flags.push("--force-new-cluster".into());
    cluster.restart(2);
    assert_eq!(cluster.ctl(2, &["get", "key"]), "key\nonly copy\n");
}
