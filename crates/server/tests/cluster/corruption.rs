//! Detection of corrupt data: at startup, by periodic checks, and after compactions.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::{Backend, Bucket, Options};
use bytes::Bytes;
use disk::OsDisk;
use harness::cluster::Cluster;
use harness::server::eventually;
use harness::{balsa, servers_3_7};
use prost::Message;
use proto::mvccpb::KeyValue;

const KEY: &str = "altered";

/// Modifies the value of a key in the database of a stopped member. The second call restores the value.
fn alter(data_dir: &Path) {
    let file = data_dir.join("member/snap/db");
    let mut backend = Backend::open(Arc::new(OsDisk), &file, Options::default()).expect("the database file");
    let records: Vec<(Bytes, Bytes)> =
        backend.range(Bucket::Key, b"", None).collect::<Result<_, _>>().expect("the records");
    let of_key = |(revision, record): (Bytes, Bytes)| {
        let kv = KeyValue::decode(record).expect("a record");
        (kv.key == KEY.as_bytes()).then_some((revision, kv))
    };
    let (revision, mut kv) = records.into_iter().find_map(of_key).expect("the key");
    kv.value = kv.value.iter().map(|byte| byte ^ 1).collect();
    backend.put(Bucket::Key, revision, kv.encode_to_vec().into());
    backend.commit().expect("a commit");
}

/// Starts a cluster with the key. Also returns a follower.
fn cluster_with_key(binary: &Path, flags: &[&str]) -> (Cluster, usize) {
    let cluster = Cluster::start(&[binary; 3], flags);
    cluster.ctl(0, &["put", KEY, "value"]);
    cluster.put_many(0, "k", 50);
    cluster.wait_converged();
    let follower = cluster.follower();
    (cluster, follower)
}

/// Modifies the data of a member while it is stopped.
fn alter_stopped(cluster: &mut Cluster, at: usize) {
    cluster.stop(at);
    alter(&cluster.members[at].data_dir);
}

#[test]
#[ignore = "slow: waits for timers"]
fn member_with_corrupt_data_does_not_start() {
    for binary in servers_3_7() {
        let (mut cluster, follower) =
            cluster_with_key(&binary, &["--feature-gates=InitialCorruptCheck=true"]);
        alter_stopped(&mut cluster, follower);
        cluster.spawn(follower);
        assert_eq!(cluster.wait_exit(follower), Some(1), "{}", cluster.log(follower));
        let log = cluster.log(follower);
        for line in [
            "found different hash values from remote peer",
            "checkInitialHashKV failed",
            "found data inconsistency with peers",
        ] {
            assert!(log.contains(line), "{}: no {line:?} in\n{log}", binary.display());
        }
        cluster.put_many(cluster.leader(), "l", 50);
        alter(&cluster.members[follower].data_dir);
        cluster.restart(follower);
        cluster.wait_converged();
    }
}

/// Waits for the alarm of `at`, which prevents all writes. Then restores the data and disarms the alarm.
fn check_alarm(mut cluster: Cluster, at: usize) {
    let id = cluster.member_id(at);
    let id = u64::from_str_radix(&id, 16).expect("an id");
    eventually("the alarm is raised", || {
        let alarms = cluster.ctl(cluster.leader(), &["alarm", "list"]);
        alarms.contains(&format!("memberID:{id} ")) && alarms.contains("alarm:CORRUPT")
    });
    for other in (0..3).filter(|other| *other != at) {
        let refused = cluster.ctl_of(&[other], &[harness::PATIENT, "put", "k", "x"]);
        assert!(refused.err.contains("etcdserver: corrupt cluster"), "{refused:?}");
    }
    alter_stopped(&mut cluster, at);
    cluster.spawn(at);
    cluster.ctl(cluster.leader(), &["alarm", "disarm"]);
    cluster.wait(at);
    // More than two intervals of the periodic check.
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(3) {
        cluster.ctl(at, &["put", "k", "x"]);
    }
    assert_eq!(cluster.ctl(at, &["alarm", "list"]), "");
    cluster.wait_converged();
}

#[test]
fn periodic_check_of_the_leader_detects_corrupt_data() {
    let (mut cluster, follower) = cluster_with_key(&balsa(), &["--corrupt-check-time=1s"]);
    alter_stopped(&mut cluster, follower);
    // The member is unhealthy once the corruption has been detected.
    cluster.spawn(follower);
    check_alarm(cluster, follower);
}

#[test]
fn check_after_a_compaction_detects_corrupt_data() {
    let flags = ["--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=1s"];
    let (mut cluster, follower) = cluster_with_key(&balsa(), &flags);
    let revision = |cluster: &Cluster| cluster.wait_converged().to_string();
    cluster.ctl(0, &["compaction", &revision(&cluster)]);
    let checked = "successfully checked hash on whole cluster";
    eventually("the hashes are compared", || cluster.log(cluster.leader()).contains(checked));
    alter_stopped(&mut cluster, follower);
    // The member is unhealthy once the corruption has been detected.
    cluster.spawn(follower);
    let leader = cluster.leader();
    cluster.put_many(leader, "l", 50);
    let newest = cluster.hash(leader).expect("a response of the leader").0.to_string();
    cluster.ctl(leader, &["compaction", &newest]);
    eventually("the hash mismatch is detected", || {
        cluster.log(leader).contains("Detected compaction hash mismatch")
    });
    check_alarm(cluster, follower);
}
