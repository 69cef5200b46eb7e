//! Members whose files contradict their cluster, or themselves.

use std::os::unix::fs::FileExt as _;
use std::path::Path;

use cluster::http::Request;

use crate::harness::cluster::Cluster;
use crate::harness::server::eventually;
use crate::harness::{balsa, run, wheel_or_skip};

/// Adds a voter as kubeadm does.
fn join(cluster: &mut Cluster, binary: &Path, flags: &[&str]) -> usize {
    let at = cluster.add_node(binary);
    cluster.nodes[at].flags.extend(flags.iter().map(ToString::to_string));
    let url = format!("--peer-urls=http://127.0.0.1:{}", cluster.nodes[at].peer_port);
    cluster.ctl(0, &["member", "add", &cluster.nodes[at].name, "--learner", &url]);
    let id = cluster.member_id_of_url(at);
    cluster.spawn(at);
    eventually("the promotion", || cluster.ctl_of(&[0], &["member", "promote", &id]).code == Some(0));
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
fn first_member_with_an_empty_disk_ends_unless_a_new_cluster_is_forced() {
    let mut cluster = Cluster::start_balsa(1, &["--strict-reconfig-check=false"]);
    let alone = format!("--initial-cluster={}", cluster.initial());
    cluster.nodes[0].flags.push(alone);
    join(&mut cluster, &balsa(), &[]);
    cluster.kill(0);
    std::fs::remove_dir_all(&cluster.nodes[0].data_dir).unwrap();
    assert_ends(&mut cluster, 0, "has begun a second cluster");
    cluster.signal(1, "STOP");
    assert_ends(&mut cluster, 0, "discovery failed");
    cluster.signal(1, "CONT");

    cluster.nodes[0].flags.push("--force-new-cluster".into());
    cluster.restart(0);
    let calls = |cluster: &Cluster| cluster.log(0).matches("failed to find remote peer").count();
    let before = calls(&cluster);
    eventually("the old member calls", || calls(&cluster) > before + 10);
    cluster.ctl(0, &["put", "key", "value"]);
}

#[test]
fn member_with_an_older_disk_ends_also_under_the_next_leader() {
    let mut cluster = Cluster::start_balsa(3, &["--auto-repair"]);
    cluster.move_leader(0);
    cluster.stop(2);
    let (dir, old) = (cluster.nodes[2].data_dir.clone(), cluster.dir.path().join("old"));
    assert_eq!(run(Path::new("cp"), &["-a", dir.to_str().unwrap(), old.to_str().unwrap()], "").code, Some(0));
    cluster.restart(2);
    cluster.put_many(0, "key", 20);
    cluster.wait_converged();
    cluster.stop(2);
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::rename(old, dir).unwrap();
    assert_ends(&mut cluster, 2, "has lost log entries that it had acknowledged");
    cluster.move_leader(1);
    assert_ends(&mut cluster, 2, "discovery failed");
}

#[test]
fn voters_stay_voters_in_a_database_from_etcd_3_5_1() {
    let Some(go) = wheel_or_skip() else { return };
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
fn unreadable_page_of_the_only_member_fails_readiness_and_the_requests_that_need_it() {
    let mut cluster = Cluster::start_balsa(1, &[]);
    cluster.ctl(0, &["put", "lost", &"precious".repeat(100)]);
    cluster.put_long(0, "filler", 20, 1000);
    cluster.ctl(0, &["put", "last", "the last value"]);
    let (path, port) = (cluster.nodes[0].data_dir.join("member/snap/db"), cluster.nodes[0].ports.client);
    cluster.stop(0);
    cluster.restart(0);
    let (bytes, file) =
        (std::fs::read(&path).unwrap(), std::fs::File::options().write(true).open(&path).unwrap());
    let pages = (0..).step_by(4096).zip(bytes.chunks(4096).take(200));
    let hit = Vec::from_iter(pages.filter(|(_, page)| page.windows(8).any(|text| text == b"precious")));
    hit.iter().for_each(|(at, _)| file.write_all_at(&[0; 4096], *at).unwrap());

    assert!(cluster.ctl_of(&[0], &["get", "lost"]).err.contains("damaged"));
    let page = |path| Request::new("GET", path).close().send(port, b"").unwrap().text();
    eventually("the member is not ready", || page("/readyz").contains("restore a backup"));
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
        let node = &cluster.nodes[at];
        std::fs::remove_dir_all(&node.data_dir).unwrap();
        let dir = format!("--data-dir={}", node.data_dir.display());
        let url = format!("--initial-advertise-peer-urls=http://127.0.0.1:{}", node.peer_port);
        cluster.ctl(
            2,
            &[
                "snapshot",
                "restore",
                &snapshot,
                &dir,
                &url,
                "--name",
                &node.name,
                "--initial-cluster",
                &cluster.initial(),
            ],
        );
    }
    cluster.spawn(0);
    cluster.wait_log(0, "restored to a different state");
    cluster.restart(1);
    assert_eq!(cluster.ctl(0, &["get", "key"]), "key\nsaved\n");
}
