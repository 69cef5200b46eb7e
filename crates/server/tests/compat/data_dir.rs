//! Moves a data directory from Go etcd to Balsa and back. Each server is killed while it writes, and no data may be
//! lost or changed.
use etcd_client::{
    Client, CompactionOptions, DeleteOptions, GetOptions, LeaseGrantOptions, PutOptions, Txn, TxnOp,
};
use harness::server::eventually_async;
use harness::{Member, Ports, Reference, balsa, go_etcd, go_etcd_3_5_1, run};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// With single puts, the tests would spend most of their time in the unoptimised client.
const PUTS_PER_TXN: usize = 16;
/// Low enough that each server takes a snapshot while it is filled.
const SNAPSHOT_COUNT: &str = "--snapshot-count=5000";

/// What a server reports about a data directory.
#[derive(Debug, PartialEq)]
struct ReportedState {
    revision: i64,
    hash: u32,
    compact_revision: i64,
    keys: i64,
    /// CRC-32C of all keys, values, leases and revisions, in the order of the keys.
    contents: u32,
    leases: Vec<(i64, i64)>,
}

fn keys_written() -> usize {
    if std::env::var_os("BALSA_LONG").is_some() { 300_000 } else { 100_000 }
}

fn key(i: usize) -> String {
    format!("/registry/pods/namespace-{:03}/pod-{i:07}", i % 100)
}

/// Creates the keys with these numbers in one transaction, and then changes and deletes some. Some keys have leases,
/// whose ids start at `first_lease`.
async fn write_keys(client: &mut Client, numbers: &[usize], first_lease: i64) {
    let options = |i: usize| {
        let lease = if i.is_multiple_of(20) { first_lease + (i % 50) as i64 } else { 0 };
        Some(PutOptions::new().with_lease(lease))
    };
    let create = |&i: &usize| TxnOp::put(key(i), vec![b'a' + (i % 26) as u8; 200], options(i));
    client.txn(Txn::new().and_then(numbers.iter().map(create).collect::<Vec<_>>())).await.expect("txn");
    for &i in numbers {
        if i % 7 == 0 {
            // Half of the keys with a lease lose it.
            let options = options(i).filter(|_| i.is_multiple_of(40));
            client.put(key(i), format!("second value of {i}"), options).await.expect("put");
        }
        if i % 11 == 0 {
            client.delete(key(i), None).await.expect("delete");
        }
    }
}

/// Creates keys, deletions, leases and compactions like those of Kubernetes.
async fn fill(endpoint: &str, from: usize, count: usize) {
    let client = Client::connect([endpoint], None).await.expect("connect");
    let mut leases = client.clone();
    let base = 1_000_000 + from as i64;
    for lease in 0..50 {
        let options = LeaseGrantOptions::new().with_id(base + lease);
        leases.lease_grant(100_000, Some(options)).await.expect("grant");
    }
    let writers = 64;
    let tasks: Vec<_> = (0..writers)
        .map(|writer| {
            let mut client = client.clone();
            tokio::spawn(async move {
                let numbers: Vec<usize> = (from + writer..from + count).step_by(writers).collect();
                for part in numbers.chunks(PUTS_PER_TXN) {
                    write_keys(&mut client, part, base).await;
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("writer");
    }
    let mut client = client;
    let prefix = format!("{}{}", key(from).rsplit_once('/').expect("a path").0, "/pod-00000");
    client.delete(prefix, Some(DeleteOptions::new().with_prefix())).await.expect("delete range");
    let now = client.get("x", None).await.expect("get").header().expect("header").revision();
    client.compact(now - 250, Some(CompactionOptions::new().with_physical())).await.expect("compact");
    client.lease_revoke(base).await.expect("revoke");
}

/// Kills the member during concurrent writes. Returns the highest acknowledged revision.
async fn kill_while_writing(member: Member) -> i64 {
    let acknowledged = Arc::new(AtomicI64::new(0));
    let client = Client::connect([member.ports.endpoint()], None).await.expect("connect");
    let writers: Vec<_> = (0..32)
        .map(|writer| {
            let (mut client, acknowledged) = (client.clone(), acknowledged.clone());
            tokio::spawn(async move {
                for i in 0.. {
                    let put = client.put(format!("/registry/last/{writer:02}"), format!("{i}"), None).await;
                    let Ok(response) = put else { return };
                    acknowledged.fetch_max(response.header().expect("header").revision(), Ordering::SeqCst);
                }
            })
        })
        .collect();
    eventually_async("a write is acknowledged", async || acknowledged.load(Ordering::SeqCst) > 0).await;
    // The load lasts for several commits of the database.
    tokio::time::sleep(Duration::from_millis(500)).await;
    member.kill();
    for writer in writers {
        writer.abort();
    }
    acknowledged.load(Ordering::SeqCst)
}

/// Starts `server` on a copy of the directory, and queries the data.
async fn query_state(server: &Path, dir: &Path, ports: Ports, more: &[String]) -> ReportedState {
    let copy = dir.with_extension("copy");
    let _ = std::fs::remove_dir_all(&copy);
    let copied = run(
        Path::new("cp"),
        &["-a", "--sparse=always", &dir.display().to_string(), &copy.display().to_string()],
        "",
    );
    assert_eq!(copied.code, Some(0), "{}", copied.err);
    let member = Member::start(server, &copy, ports, more);
    let mut client = Client::connect([ports.endpoint()], None).await.expect("connect");
    let (mut contents, mut keys, mut next, mut revision) = (0, 0, b"/".to_vec(), 0);
    loop {
        let options = GetOptions::new().with_range("0").with_limit(5000).with_revision(revision);
        let page = client.get(next.clone(), Some(options)).await.expect("get");
        revision = if revision == 0 { page.header().expect("header").revision() } else { revision };
        for kv in page.kvs() {
            let numbers = [kv.create_revision(), kv.mod_revision(), kv.version(), kv.lease()];
            contents = crc32c::crc32c_append(contents, kv.key());
            contents = crc32c::crc32c_append(contents, kv.value());
            contents = numbers.iter().fold(contents, |crc, n| crc32c::crc32c_append(crc, &n.to_be_bytes()));
            keys += 1;
            next = [kv.key(), b"\0"].concat();
        }
        if !page.more() {
            break;
        }
    }
    let hash = client.hash_kv(revision).await.expect("hash");
    let mut leases = Vec::new();
    for lease in client.leases().await.expect("leases").leases() {
        let time_to_live = client.lease_time_to_live(lease.id(), None).await.expect("time to live");
        leases.push((lease.id(), time_to_live.granted_ttl()));
    }
    leases.sort_unstable();
    member.kill();
    ReportedState {
        revision,
        hash: hash.hash(),
        compact_revision: hash.compact_version(),
        keys,
        contents,
        leases,
    }
}

/// Checks that the server `to` finds the same data in the directory as `from`.
async fn assert_same_data(
    from: (&Path, &[String]),
    to: (&Path, &[String]),
    dir: &Path,
    ports: Ports,
    acknowledged: i64,
) {
    let written = query_state(from.0, dir, ports, from.1).await;
    // A single member of Go etcd 3.5.1 may respond before it has written the WAL (etcd issue 14370).
    assert!(written.revision >= acknowledged || from.0 != balsa(), "Balsa lost acknowledged writes");
    let found = query_state(to.0, dir, ports, to.1).await;
    assert_eq!(found, written, "{} finds different data than {} wrote", to.0.display(), from.0.display());
}

/// Runs `snapshot status` of Go's etcdutl on the database of the stopped member, which also checks all pages.
fn check_with_etcdutl(tools: &Reference, dir: &Path) {
    let db = dir.join("member/snap/db");
    let printed = run(&tools.etcdutl, &["snapshot", "status", &db.display().to_string(), "-w", "json"], "");
    assert_eq!(printed.code, Some(0), "{}", printed.err);
    assert!(String::from_utf8_lossy(&printed.out).contains("\"hash\""));
}

struct Directory {
    _dir: tempfile::TempDir,
    data: PathBuf,
    ports: Ports,
}

fn new_directory() -> Directory {
    let dir = tempfile::tempdir().expect("temporary directory");
    Directory { data: dir.path().join("data"), _dir: dir, ports: Ports::free() }
}

fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Runtime::new().expect("runtime").block_on(future)
}

#[test]
#[ignore = "external: Go etcd"]
fn data_directory_is_moved_from_go_etcd_to_balsa_and_back() {
    let go = go_etcd();
    let flags = go.emulation_flags();
    let directory = new_directory();
    let (dir, ports, ours) = (directory.data.as_path(), directory.ports, balsa());
    block_on(async {
        let member = Member::start(&go.etcd, dir, ports, &[SNAPSHOT_COUNT]);
        fill(&ports.endpoint(), 0, keys_written()).await;
        let acknowledged = kill_while_writing(member).await;
        assert_same_data((&go.etcd, &[]), (&ours, &flags), dir, ports, acknowledged).await;

        let member = Member::start(&ours, dir, ports, &[&flags[..], &[SNAPSHOT_COUNT.into()]].concat());
        fill(&ports.endpoint(), 1_000_000, keys_written() / 4).await;
        let acknowledged = kill_while_writing(member).await;
        assert_same_data((&ours, &flags), (&go.etcd, &[]), dir, ports, acknowledged).await;
        check_with_etcdutl(go, dir);

        let member = Member::start(&go.etcd, dir, ports, &[] as &[&str]);
        fill(&ports.endpoint(), 2_000_000, 1000).await;
        let acknowledged = kill_while_writing(member).await;
        assert_same_data((&go.etcd, &[]), (&ours, &flags), dir, ports, acknowledged).await;
    });
}

/// Go etcd does not support a direct upgrade from 3.5 to 3.7 while the log contains requests of 3.5.
#[test]
#[ignore = "external: Go etcd"]
fn data_directory_is_moved_from_go_3_5_through_balsa_to_the_newest_go() {
    let old = go_etcd_3_5_1();
    let new = go_etcd();
    let directory = new_directory();
    let (dir, ports, ours) = (directory.data.as_path(), directory.ports, balsa());
    block_on(async {
        let member = Member::start(&old.etcd, dir, ports, &[] as &[&str]);
        fill(&ports.endpoint(), 0, 3000).await;
        let acknowledged = kill_while_writing(member).await;
        assert_same_data((&old.etcd, &[]), (&ours, &[]), dir, ports, acknowledged).await;

        let member = Member::start(&ours, dir, ports, &new.emulation_flags());
        wait_for_storage_version(&ports.endpoint(), &new.version()).await;
        fill(&ports.endpoint(), 1_000_000, 3000).await;
        let acknowledged = kill_while_writing(member).await;
        assert_same_data((&ours, &new.emulation_flags()), (&new.etcd, &[]), dir, ports, acknowledged).await;
        check_with_etcdutl(new, dir);
    });
}

/// The cluster version increases a few seconds after the start, and then the storage version.
async fn wait_for_storage_version(endpoint: &str, version: &str) {
    let mut client = Client::connect([endpoint], None).await.expect("connect");
    let expected = if version == "3.5" { String::new() } else { format!("{version}.0") };
    eventually_async(&format!("the storage version becomes {version}"), async || {
        let status = client.status().await.expect("status");
        let storage = status.storage_version();
        storage == expected || (version == "3.5" && storage == "3.5.0")
    })
    .await;
}

#[test]
#[ignore = "external: Go etcd"]
fn snapshot_of_balsa_is_verified_and_restored_by_go_etcdutl() {
    let go = go_etcd();
    let directory = new_directory();
    let (dir, ports) = (directory.data.as_path(), directory.ports);
    let member = Member::start(&balsa(), dir, ports, &go.emulation_flags());
    block_on(fill(&ports.endpoint(), 0, 2000));
    let saved = dir.with_extension("snapshot");
    let path = saved.display().to_string();
    let endpoint = format!("--endpoints={}", ports.endpoint());
    let printed = run(&go.etcdctl, &[&endpoint, "snapshot", "save", &path], "");
    assert_eq!(printed.code, Some(0), "{}", printed.err);
    drop(member);
    let status = |file: &str| {
        let printed = run(&go.etcdutl, &["snapshot", "status", file, "-w", "json"], "");
        assert_eq!(printed.code, Some(0), "{}", printed.err);
        String::from_utf8_lossy(&printed.out).into_owned()
    };
    let restored = dir.with_extension("restored");
    let target = restored.display().to_string();
    let printed = run(&go.etcdutl, &["snapshot", "restore", &path, "--data-dir", &target], "");
    assert_eq!(printed.code, Some(0), "{}", printed.err);
    let ours = status(&path);
    assert!(ours.contains("\"hash\":") && ours.contains("\"revision\":"), "{ours}");
    let member = Member::start(&balsa(), &restored, ports, &go.emulation_flags());
    let count = block_on(async {
        let mut client = Client::connect([ports.endpoint()], None).await.expect("connect");
        let all = GetOptions::new().with_all_keys().with_count_only();
        client.get("", Some(all)).await.expect("get").count()
    });
    assert!(count > 1000, "{count} keys in the restored member");
    drop(member);
}

#[test]
#[ignore = "external: Go etcd"]
fn large_database_starts_from_its_outline_unless_go_etcd_has_run() {
    use std::os::unix::fs::PermissionsExt;

    let go = go_etcd();
    let directory = new_directory();
    let (dir, ports) = (directory.data.as_path(), directory.ports);
    // Also returns whether the log mentions the outline. Snapshots keep the replay short.
    let start = async |server: &Path| {
        let _ = std::fs::remove_file(dir.with_extension("log"));
        let mut flags = if server == go.etcd { Vec::new() } else { go.emulation_flags() };
        flags.push("--snapshot-count=50".into());
        let member = Member::start(server, dir, ports, &flags);
        let log = || std::fs::read_to_string(&member.log).expect("log");
        eventually_async("the start is logged", async || log().contains("ready to serve client requests"))
            .await;
        let log = log();
        assert!(!log.contains("instead of its outline"), "{log}");
        (member, Client::connect([ports.endpoint()], None).await.expect("connect"), log.contains("outline"))
    };
    let count = async |client: &mut Client| {
        let options = GetOptions::new().with_prefix().with_count_only();
        client.get("/registry/pods/", Some(options)).await.expect("get").count()
    };
    block_on(async {
        let (member, mut client, _) = start(&balsa()).await;
        let lease = client.lease_grant(100_000, None).await.expect("grant").id();
        for i in 0..135 {
            let options = (i < 10).then(|| PutOptions::new().with_lease(lease));
            client.put(key(i), vec![7; 1 << 20], options).await.expect("put");
        }
        member.stop();
        // The start completes the outline.
        start(&balsa()).await.0.stop();
        let (member, _, is_used) = start(&balsa()).await;
        assert!(is_used);
        let file = std::fs::metadata(dir.join("member/outline.0")).expect("outline");
        assert_eq!(file.permissions().mode() & 0o777, 0o600);
        member.kill();

        let (member, mut client, is_noticed) = start(&go.etcd).await;
        assert!(!is_noticed);
        client.delete(key(20), None).await.expect("delete");
        member.stop();

        let (member, mut client, is_used) = start(&balsa()).await;
        assert_eq!((is_used, count(&mut client).await), (false, 134));
        // The response follows a commit.
        client.compact(2, Some(CompactionOptions::new().with_physical())).await.expect("compact");
        let acknowledged = kill_while_writing(member).await;

        let (member, mut client, is_used) = start(&balsa()).await;
        let revoked = client.lease_revoke(lease).await.expect("revoke");
        assert!(revoked.header().expect("header").revision() > acknowledged);
        assert_eq!((is_used, count(&mut client).await), (true, 124));
        member.stop();

        let (database, copy) = (dir.join("member/snap/db"), dir.join("copy"));
        std::fs::copy(&database, &copy).and_then(|_| std::fs::rename(copy, database)).expect("copy");
        assert!(!start(&balsa()).await.2, "a copy is read in full");
    });
}
