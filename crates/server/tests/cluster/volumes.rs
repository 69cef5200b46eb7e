//! Members on small volumes of their own, which their files must not fill.

use etcd_client::{Client, DeleteOptions, Txn, TxnOp};

use harness::cluster::Cluster;
use harness::server::eventually;
use harness::small_disk::SmallDisk;
use harness::{PATIENT, balsa};

const LOWERED: &str = "lowered the quota";
const TOO_SMALL: &str = "the volume of this member cannot hold the quota";

/// Starts a member for each size in MiB.
fn start(sizes: &[u64]) -> (Cluster, Vec<SmallDisk>) {
    start_with(sizes, &[])
}

fn start_with(sizes: &[u64], flags: &[&str]) -> (Cluster, Vec<SmallDisk>) {
    let binary = balsa();
    let mut cluster = Cluster::unstarted(&vec![binary.as_path(); sizes.len()], flags);
    let mut disks = Vec::new();
    for (at, mib) in sizes.iter().enumerate() {
        disks.push(SmallDisk::of_size(&cluster.members[at].data_dir, *mib));
        cluster.members[at].wrapper = disks[at].namespace.wrapper();
        cluster.spawn(at);
    }
    (0..sizes.len()).for_each(|at| cluster.wait(at));
    (cluster, disks)
}

fn with_client<T>(cluster: &Cluster, work: impl AsyncFnOnce(Client) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime
        .block_on(async { work(Client::connect(cluster.endpoints(), None).await.expect("a client")).await })
}

/// Sends transactions from 24 clients until each meets NOSPACE. The keys begin with a digit.
fn fill(cluster: &Cluster, puts: usize, key_bytes: usize, value_bytes: usize) {
    with_client(cluster, async |client| {
        let mut writers = tokio::task::JoinSet::new();
        for writer in 0..24 {
            let mut client = client.clone();
            writers.spawn(async move {
                for round in 0.. {
                    let key =
                        |put: usize| format!("{}/{writer}/{round}/{put:0key_bytes$}", (round + put) % 10);
                    let puts =
                        Vec::from_iter((0..puts).map(|put| TxnOp::put(key(put), vec![1; value_bytes], None)));
                    if let Err(error) = client.txn(Txn::new().and_then(puts)).await {
                        return assert!(error.to_string().contains("database space exceeded"), "{error}");
                    }
                }
            });
        }
        writers.join_all().await;
    });
}

fn quota(cluster: &Cluster, at: usize) -> u64 {
    let status = cluster.ctl(at, &["endpoint", "status", "-w", "json"]);
    let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
    status[0]["Status"]["dbSizeQuota"].as_u64().expect("a quota")
}

fn accepts_writes(cluster: &Cluster, at: usize) -> bool {
    cluster.ctl_of(&[at], &["put", "after", "x"]).code == Some(0)
}

fn diagnostic(cluster: &Cluster) -> String {
    String::from_utf8(cluster.ctl_of(&[0], &["diagnostic", PATIENT]).out).expect("text")
}

#[test]
#[ignore = "external: user namespaces"]
fn full_volumes_refuse_puts_until_they_have_grown() {
    let (cluster, disks) = start(&[64, 64, 64]);
    (0..3).for_each(|at| drop(cluster.wait_log(at, LOWERED)));
    assert_eq!(quota(&cluster, 0), 32 << 20);
    fill(&cluster, 1, 10, 200_000);
    cluster.wait_converged();
    let report = diagnostic(&cluster);
    assert!(report.contains("the volumes of a quorum hold no more"), "{report}");
    assert!(!report.contains("raise --quota-backend-bytes"), "{report}");

    disks.iter().for_each(|disk| disk.resize(256));
    eventually("all members accept writes", || (0..3).all(|at| accepts_writes(&cluster, at)));
}

#[test]
#[ignore = "external: user namespaces"]
fn one_small_volume_does_not_lower_the_quota_of_the_others() {
    let (cluster, _disks) = start(&[4096, 4096, 64]);
    cluster.wait_log(2, TOO_SMALL);
    assert_eq!([0, 1, 2].map(|at| quota(&cluster, at)), [2 << 30; 3]);
    assert!(!cluster.logs().contains(LOWERED) && !cluster.log(0).contains(TOO_SMALL));
    eventually("diagnostic names the member", || {
        diagnostic(&cluster).contains("hold only a part of the quota")
    });
}

#[test]
#[ignore = "external: user namespaces"]
fn follower_without_room_for_a_snapshot_catches_up_from_restarted_members() {
    let (mut cluster, _disks) = start(&[128, 128, 128]);
    cluster.put_long(0, "first", 300, 200_000);
    cluster.wait_converged();
    cluster.stop(2);
    cluster.put_long(0, "missed", 40, 200_000);
    (0..2).for_each(|at| cluster.kill(at));
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    cluster.wait_converged();
    assert!(cluster.logs().contains("sending entries from the WAL"));
}

#[test]
#[ignore = "external: user namespaces"]
fn full_database_fits_into_the_emptied_volume_of_a_new_member() {
    let (mut cluster, mut disks) = start(&[50, 50, 50]);
    fill(&cluster, 1, 10, 200_000);
    // Restarted members lack the beginning of the log, and have to send a snapshot.
    for at in 0..2 {
        cluster.stop(at);
        cluster.spawn(at);
        eventually("the member serves reads", || cluster.ctl_of(&[at], &["get", "a"]).code == Some(0));
    }
    cluster.stop(2);
    cluster.ctl(0, &["member", "remove", &cluster.member_id_of_url(2)]);
    let url = format!("--peer-urls={}", cluster.members[2].peer_url());
    let add = ["member", "add", &cluster.members[2].name.clone(), &url];
    eventually("the member is added", || cluster.ctl_of(&[0], &add).code == Some(0));
    disks[2] = SmallDisk::of_size(&cluster.members[2].data_dir, 50);
    cluster.members[2].wrapper = disks[2].namespace.wrapper();
    cluster.members[2].flags.push("--initial-cluster-state=existing".into());
    cluster.spawn(2);
    eventually("the new member has the keys", || {
        cluster.hash(2).is_some_and(|hash| Some(hash) == cluster.hash(0))
    });
}

#[test]
#[ignore = "external: user namespaces"]
fn delete_that_cannot_fit_is_refused_and_its_parts_are_not() {
    let (cluster, _disks) = start(&[64]);
    fill(&cluster, 100, 200, 0);
    with_client(&cluster, async |mut client| {
        let all = || Some(DeleteOptions::new().with_from_key());
        let nested = TxnOp::txn(Txn::new().and_then([TxnOp::delete("0", all())]));
        let errors =
            [client.delete("0", all()).await.err(), client.txn(Txn::new().and_then([nested])).await.err()];
        for error in errors {
            assert!(
                error.expect("a refusal").to_string().contains("delete a part of them, compact, and repeat")
            );
        }
        for digit in 0..10 {
            let part = Some(DeleteOptions::new().with_prefix());
            let deleted = client.delete(digit.to_string(), part).await.expect("a delete");
            let physical = Some(etcd_client::CompactionOptions::new().with_physical());
            client
                .compact(deleted.header().expect("a header").revision(), physical)
                .await
                .expect("a compaction");
        }
    });
    eventually("writes succeed again", || accepts_writes(&cluster, 0));
}

#[test]
#[ignore = "external: user namespaces"]
fn writes_wait_for_a_failed_backup_and_then_leave_it_a_gap() {
    let store = tempfile::tempdir().expect("a directory");
    let backup = store.path().join("backup");
    std::fs::create_dir(&backup).expect("a directory");
    let url = format!("--backup-url=file://{}", backup.display());
    let (cluster, _disks) =
        start_with(&[64, 64, 64], &[&url, "--backup-unencrypted", "--backup-interval=1s"]);
    let leader = cluster.leader();
    cluster.wait_log(leader, "the backup has a base");

    std::fs::rename(&backup, store.path().join("moved")).expect("a move");
    std::fs::write(&backup, "no directory").expect("a file");
    // The requests fail their comparison, so that only the log grows, by more than the size of the volume.
    with_client(&cluster, async |mut client| {
        let compare = etcd_client::Compare::value("absent", etcd_client::CompareOp::Equal, vec![1; 500_000]);
        let txn = Txn::new().when([compare]).and_then([TxnOp::put("absent", "", None)]);
        for _ in 0..150 {
            client.txn(txn.clone()).await.expect("a write");
        }
    });

    let is_logged = |text| (0..3).any(|at| cluster.log(at).contains(text));
    assert!(is_logged("writes wait for the backup"));
    eventually("the gap is reported", || is_logged("so the backup gets a gap"));
    assert_eq!(cluster.ctl(leader, &["alarm", "list"]).trim(), "");
}
