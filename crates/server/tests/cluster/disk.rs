//! Full disks.

use harness::balsa;
use harness::cluster::Cluster;
use harness::small_disk::SmallDisk;

/// Puts large values until a put fails. Returns the number of successful puts.
fn put_until_error(cluster: &Cluster) -> i64 {
    let value = "x".repeat(1 << 20);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let endpoint = cluster.members[0].ports.endpoint();
        let mut client = etcd_client::Client::connect([endpoint], None).await.expect("a client");
        let mut acknowledged = 0;
        while client.put(format!("k/{acknowledged}"), value.as_str(), None).await.is_ok() {
            acknowledged += 1;
            assert!(acknowledged < 1000, "the disk did not fill up");
        }
        acknowledged
    })
}

fn assert_exits_with_enospc(cluster: &mut Cluster, text: &str) {
    assert_eq!(cluster.wait_exit(0), Some(1), "{}", cluster.log(0));
    let log = cluster.log(0);
    let last = log.lines().last().unwrap_or_default();
    assert!(last.contains(text) && last.contains("No space left on device"), "{log}");
}

#[test]
#[ignore = "external: user namespaces"]
fn member_with_a_full_wal_disk_exits_and_keeps_acknowledged_writes() {
    let binary = balsa();
    let mut cluster = Cluster::unstarted(&[binary.as_path()], &[]);
    let wal_mount = cluster.dir.path().join("log");
    cluster.attach(SmallDisk::in_memory(&wal_mount));
    cluster.members[0].flags.push(format!("--wal-dir={}/wal", wal_mount.display()));
    cluster.restart(0);
    cluster.disk().fill();
    // The space of the current segment is already allocated, but not that of the next one.
    let acknowledged = put_until_error(&cluster);
    assert_exits_with_enospc(&mut cluster, "failed to save Raft hard state and entries");
    cluster.disk().free_some(2 << 20);
    cluster.restart(0);
    let output = cluster.ctl(0, &["get", "k/", "--prefix", "--count-only", "-w", "fields"]);
    let count = output.lines().find_map(|line| line.strip_prefix("\"Count\" : ")?.parse::<i64>().ok());
    println!("{acknowledged} large values acknowledged before the disk was full, {count:?} found");
    // The last write, which was not acknowledged, may have been applied.
    assert!(count.is_some_and(|count| (acknowledged..=acknowledged + 1).contains(&count)));
    cluster.ctl(0, &["put", "k", "x"]);
}
