//! Members find damage in their databases by comparing them, and repair it with `--auto-repair`.

use std::io::Read;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use backend::{Backend, Bucket, schema::meta};
use cluster::http::Request;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::Value;

use super::advice::{advice, wait_gone};
use harness::cluster::Cluster;
use harness::load::Load;
use harness::server::eventually;
use harness::{PATIENT, WAIT_MAX, balsa, go_etcd, http_get, long_tests_enabled};

/// With snapshots, a member cannot rebuild its database from the WAL.
const FLAGS: [&str; 2] = ["--auto-repair", "--snapshot-count=50"];

pub(super) fn start(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start_balsa(3, flags);
    cluster.ctl(0, &["put", "fixed", "precious"]);
    cluster.ctl(0, &["lease", "grant", "1000000"]);
    cluster.ctl(0, &["role", "add", "reader"]);
    cluster.ctl(0, &["role", "grant-permission", "reader", "read", "permitted"]);
    cluster.put_many(0, "fixed", 100);
    cluster.wait_converged();
    cluster
}

fn database(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.members[at].data_dir.join("member/snap/db")
}

/// Changes a database in place. Writes only the bytes that differ, because the member may be running.
fn edit(cluster: &Cluster, at: usize, change: impl FnOnce(&mut [u8])) {
    let file = std::fs::File::options().read(true).write(true).open(database(cluster, at)).expect("the file");
    let mut bytes = Vec::new();
    // The file ends with many megabytes of zeros.
    while (&file).take(1 << 16).read_to_end(&mut bytes).expect("a read") > 0
        && !bytes.ends_with(&[0; 1 << 14])
    {}
    let mut changed = bytes.clone();
    change(&mut changed);
    for offset in (0..bytes.len()).filter(|offset| bytes[*offset] != changed[*offset]) {
        file.write_all_at(&[changed[offset]], offset as u64).expect("a write");
    }
}

/// Flips `bits` in the first byte of each occurrence of `text`.
fn flip(bytes: &mut [u8], bits: u8, text: &[u8]) {
    for at in 0..bytes.len() {
        if bytes[at..].starts_with(text) {
            bytes[at] ^= bits;
        }
    }
}

/// Gives a member different data with valid checksums, which only a comparison reveals.
pub(super) fn falsify(cluster: &Cluster, at: usize, bits: u8, text: &[u8]) {
    edit(cluster, at, |bytes| {
        flip(bytes, bits, text);
        backend::bolt::reseal(bytes);
    });
}

fn kept_files(cluster: &Cluster, at: usize) -> Vec<PathBuf> {
    let files = std::fs::read_dir(database(cluster, at).with_file_name("")).expect("the directory").flatten();
    files.map(|file| file.path()).filter(|path| path.to_string_lossy().contains("db.damaged.")).collect()
}

/// Removes the damaged files, which permits further repairs. Returns their number.
fn remove_kept_files(cluster: &Cluster, at: usize) -> usize {
    let files = kept_files(cluster, at);
    files.iter().for_each(|path| std::fs::remove_file(path).expect("a removal"));
    files.len()
}

pub(super) fn wait_state(cluster: &Cluster, at: usize, wanted: &str) {
    let page = || http_get(cluster.members[at].ports.client, "/health?detailed=true&serializable=true");
    let has_state =
        |page: String| serde_json::from_str(&page).is_ok_and(|page: Value| page["data"]["state"] == wanted);
    let begun = Instant::now();
    while !page().is_some_and(has_state) {
        assert!(begun.elapsed() < WAIT_MAX, "member {at} is not {wanted}\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(30));
    }
}

pub(super) fn restart_falsified(cluster: &mut Cluster, at: usize, bits: u8, text: &[u8]) {
    cluster.stop(at);
    falsify(cluster, at, bits, text);
    cluster.spawn(at);
}

fn compact(cluster: &Cluster, at: usize) {
    let revision = cluster.hash(at).expect("a response").0.to_string();
    cluster.ctl(at, &["compaction", &revision]);
}

#[test]
#[ignore = "slow: waits for timers"]
fn member_that_fails_the_initial_check_of_kubeadm_is_repaired() {
    let mut cluster = start(&[FLAGS[0], FLAGS[1], "--feature-gates=InitialCorruptCheck=true"]);
    restart_falsified(&mut cluster, 2, 1, b"precious");
    cluster.wait_log(2, "found different hash values");
    cluster.wait_log(2, "repaired the database");
    cluster.wait(2);
    assert_eq!(cluster.ctl(2, &["get", "fixed", "--consistency=s"]), "fixed\nprecious\n");
}

#[test]
fn initial_check_ignores_a_peer_only_if_that_knows_its_data_to_be_wrong() {
    let mut cluster = start(&[]);
    restart_falsified(&mut cluster, 2, 1, b"precious");
    wait_state(&cluster, 2, "damaged");
    cluster.stop(0);
    cluster.members[0].flags.push("--feature-gates=InitialCorruptCheck=true".into());
    cluster.restart(0);
    cluster.wait_log(0, "ignored the hash of a peer");

    // Two members that differ cannot tell who is right.
    cluster.stop(2);
    restart_falsified(&mut cluster, 0, 2, b"precious");
    assert_eq!(cluster.wait_exit(0), Some(1));
    cluster.wait_log(0, "found data inconsistency with peers");
}

#[test]
fn damage_is_reported_by_default_and_nothing_is_changed() {
    let mut cluster = start(&[]);
    restart_falsified(&mut cluster, 2, 1, b"precious");
    cluster.wait(2);
    compact(&cluster, 0);
    wait_state(&cluster, 2, "damaged");
    cluster.wait_log(2, "in: keys");
    assert_eq!(cluster.ctl(0, &["alarm", "list"]), "");
    for _ in 0..2 {
        let refused = cluster.ctl_of(&[2], &["get", "fixed", "--consistency=s", "--command-timeout=2s"]);
        assert!(refused.out.is_empty() && refused.err.contains("its data is damaged"), "{}", refused.err);
        let refused = cluster.ctl_of(&[2], &["put", "fixed", "new", "--command-timeout=2s"]);
        assert!(refused.out.is_empty() && refused.err.contains("its data is damaged"), "{}", refused.err);
        assert_eq!(cluster.ctl_of(&[2, 0], &[harness::PATIENT, "get", "fixed"]).out, b"fixed\nprecious\n");
        cluster.stop(2);
        cluster.spawn(2);
        wait_state(&cluster, 2, "damaged");
    }
    let explained = cluster.ctl_of(&[0], &["endpoint", "hashkv", "--cluster", "--explain", PATIENT]);
    assert!(String::from_utf8_lossy(&explained.out).contains("fixed"), "{}", explained.err);
    let printed = cluster.ctl_of(&[0], &["diagnostic", PATIENT]);
    let report = String::from_utf8_lossy(&printed.out);
    assert!(report.contains("m3 has found that its data is damaged"), "{report}{}", printed.err);
    assert_eq!(report.matches("has found that").count(), 1);

    cluster.stop(2);
    std::fs::write(database(&cluster, 2), [1; 10_000]).unwrap();
    cluster.spawn(2);
    assert_eq!(cluster.wait_exit(2), Some(1));
    cluster.wait_log(2, "start this one with --auto-repair");
    cluster.members[2].flags.push("--auto-repair".into());
    cluster.restart(2);
    cluster.wait_converged();
    assert_eq!(std::fs::read(&kept_files(&cluster, 2)[0]).unwrap(), [1; 10_000]);
}

#[test]
fn leases_and_auth_are_repaired_but_only_twice_a_day() {
    let mut cluster = start(&FLAGS);
    // The first text is the TTL of the lease as a varint.
    for (text, part) in [(&b"\xc0\x84\x3d"[..], "in: leases"), (b"permitted", "in: auth")] {
        restart_falsified(&mut cluster, 2, 1, text);
        wait_state(&cluster, 2, "intact");
        cluster.wait_log(2, part);
    }
    restart_falsified(&mut cluster, 2, 1, b"precious");
    cluster.wait_log(2, "repaired 2 times within a day");
    wait_state(&cluster, 2, "damaged");
    assert_eq!(kept_files(&cluster, 2).len(), 2);
}

#[test]
fn wrong_consistent_index_and_compact_revision_are_repaired() {
    let mut cluster = start(&["--auto-repair"]);
    // With the lower index, entries are applied twice, and the revision drifts.
    let (index, revision) =
        (50_u64.to_be_bytes().to_vec(), [&20_u64.to_be_bytes()[..], b"_", &[0; 8]].concat());
    for (key, value) in [(meta::CONSISTENT_INDEX, index), (meta::FINISHED_COMPACT, revision)] {
        cluster.stop(2);
        let mut backend =
            Backend::open(std::sync::Arc::new(disk::OsDisk), &database(&cluster, 2), Default::default())
                .unwrap();
        backend.put(Bucket::Meta, key.into(), value.into());
        backend.commit().unwrap();
        drop(backend);
        cluster.spawn(2);
        wait_state(&cluster, 2, "intact");
        assert_eq!(remove_kept_files(&cluster, 2), 1);
        cluster.wait_converged();
    }
}

#[test]
fn running_leader_repairs_a_changed_value_and_an_unreadable_record() {
    // The second text begins with the separator in the revision of a record. The compaction fails on it.
    for text in [&b"precious"[..], b"_\0\0\0\0\0\0\0\0\x0a\x05fixed"] {
        let cluster = start(&FLAGS);
        let leader = cluster.leader();
        wait_state(&cluster, leader, "intact");
        // Commits the write buffer.
        cluster.ctl(leader, &["compaction", "--physical", "1"]);
        falsify(&cluster, leader, 1, text);
        compact(&cluster, (leader + 1) % 3);
        cluster.wait_log(leader, "repaired the database");
        wait_state(&cluster, leader, "intact");
        assert_eq!(cluster.ctl(leader, &["get", "fixed"]), "fixed\nprecious\n");
    }
}

#[test]
fn flipped_value_is_repaired_and_never_served() {
    let cluster = start(&FLAGS);
    (0..3).for_each(|at| wait_state(&cluster, at, "intact"));
    // Commits the write buffer.
    cluster.ctl(2, &["defrag"]);
    assert_eq!(cluster.ctl(2, &["get", "fixed"]), "fixed\nprecious\n");
    edit(&cluster, 2, |bytes| flip(bytes, 1, b"precious"));

    eventually("the member serves the key again", || {
        let printed = cluster.ctl_of(&[2], &["get", "fixed", "--consistency=s", "--command-timeout=2s"]);
        let is_served = printed.code == Some(0);
        assert_eq!(String::from_utf8_lossy(&printed.out), if is_served { "fixed\nprecious\n" } else { "" });
        is_served
    });
    cluster.wait_log(2, "does not match its checksum");
    wait_repaired(&cluster, 2);
    assert_eq!([0, 1, 2].map(|at| kept_files(&cluster, at).len()), [0, 0, 1]);
}

/// Flips a bit in a value of a running member, and lets a read find it.
pub(super) fn damage_value(cluster: &Cluster, at: usize, key: &str, value: &str) {
    // Commits the write buffer.
    cluster.ctl(at, &["defrag"]);
    edit(cluster, at, |bytes| flip(bytes, 1, value.as_bytes()));
    assert_ne!(cluster.ctl_of(&[at], &["get", key, "--consistency=s"]).code, Some(0));
    wait_state(cluster, at, "damaged");
}

#[test]
fn members_with_damaged_values_refer_reads_and_are_ready_once_none_is_intact() {
    let cluster = start(&[]);
    let pairs = [("a", "the first value"), ("b", "the second value"), ("c", "the third value")];
    for (key, value) in pairs {
        cluster.ctl(0, &["put", key, value]);
    }
    cluster.wait_converged();
    let is_ready = |at: usize| {
        let response = Request::new("GET", "/readyz").close().send(cluster.members[at].ports.client, b"");
        response.unwrap().text() == "ok\n"
    };

    for (at, (key, value)) in pairs.into_iter().enumerate() {
        damage_value(&cluster, at, key, value);
        let read = cluster.ctl_of(&[at, (at + 1) % 3], &[harness::PATIENT, "get", key]);
        assert_eq!(String::from_utf8_lossy(&read.out), format!("{key}\n{value}\n"), "{}", read.err);
        if at < 2 {
            eventually("the member yields to an intact one", || !is_ready(at));
        }
    }
    eventually("all members are ready", || (0..3).all(is_ready));

    let printed = cluster.ctl_of(&[0], &[harness::PATIENT, "diagnostic"]);
    let report = String::from_utf8_lossy(&printed.out);
    assert!(report.contains("m2 has a damaged value of the key \"b\""), "{report}");
    assert!(!report.contains("Restart it with --auto-repair"), "{report}");

    for (key, value) in pairs {
        cluster.ctl(0, &["put", key, value]);
    }
    let response: Value = serde_json::from_str(&cluster.ctl(0, &["get", "a", "-w", "json"])).unwrap();
    cluster.ctl(0, &["compaction", &response["header"]["revision"].to_string()]);
    (0..3).for_each(|at| wait_state(&cluster, at, "intact"));
}

#[test]
fn without_an_agreeing_quorum_nothing_is_repaired() {
    let mut cluster = start(&FLAGS);
    for at in [1, 2] {
        cluster.stop(at);
        falsify(&cluster, at, at as u8, b"precious");
    }
    [1, 2].into_iter().for_each(|at| cluster.spawn(at));
    [1, 2].into_iter().for_each(|at| wait_state(&cluster, at, "disputed"));
    cluster.ctl(1, &["put", "key", "value"]);
    assert!((0..3).all(|at| kept_files(&cluster, at).is_empty()));
}

/// Ends a dispute against a member, as `etcdctl diagnostic` advises.
pub(super) fn mark_as_wrong(cluster: &Cluster, at: usize) {
    std::fs::write(database(cluster, at).with_extension("needs-repair"), "").expect("the marker");
}

pub(super) fn wait_repaired(cluster: &Cluster, at: usize) {
    cluster.wait_log(at, "repaired the database");
    wait_state(cluster, at, "intact");
    assert_eq!(cluster.ctl(at, &["get", "fixed"]), "fixed\nprecious\n");
}

/// Returns a cluster in which member 0 leads, and member 2 is stopped and will need a snapshot.
pub(super) fn with_lagging_member() -> Cluster {
    let mut cluster = start(&[FLAGS[0], FLAGS[1], "--snapshot-catchup-entries=5"]);
    (0..3).for_each(|at| wait_state(&cluster, at, "intact"));
    cluster.move_leader(0);
    cluster.stop(2);
    cluster.put_many(0, "later", 120);
    cluster.ctl(0, &["defrag"]);
    cluster
}

#[test]
fn copy_of_unnoticed_damage_causes_a_dispute_that_the_operator_settles() {
    let mut cluster = with_lagging_member();
    falsify(&cluster, 0, 1, b"precious");
    // Member 0 is the only one that can lead, and has nobody to compare with.
    cluster.stop(1);
    cluster.restart(2);
    assert_eq!(cluster.ctl(2, &["get", "fixed"]), "fixed\nqrecious\n");
    cluster.restart(1);
    (0..3).for_each(|at| wait_state(&cluster, at, "disputed"));

    // Neither a restart nor the absence of the other side ends the dispute.
    cluster.stop(1);
    cluster.kill(0);
    cluster.restart(0);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file").display().to_string();
    let refused = cluster.ctl_of(&[0], &["snapshot", "save", &path]).err;
    assert!(refused.contains("damaged or disputed"), "{refused}");
    let replace = ["member", "replace", "m2", "--no-wait", "--command-timeout=1s", "--state-dir", &path];
    eventually("the refusal", || cluster.ctl_of(&[0], &replace).err.contains("db.needs-repair"));

    cluster.restart(1);
    assert!(
        advice(&cluster, 0, "has other data than another member").contains("member/snap/db.needs-repair")
    );
    [0, 2].into_iter().for_each(|at| mark_as_wrong(&cluster, at));
    [0, 2].into_iter().for_each(|at| wait_repaired(&cluster, at));
    wait_gone(&cluster, 0, "has other data than another member");
    assert!(!cluster.log(1).contains("this member is damaged"));
}

#[test]
fn disputed_leader_sends_a_snapshot_if_the_quorum_needs_it() {
    let mut cluster = with_lagging_member();
    restart_falsified(&mut cluster, 1, 1, b"precious");
    (0..2).for_each(|at| wait_state(&cluster, at, "disputed"));

    cluster.kill(1);
    cluster.spawn(2);
    eventually("a write", || cluster.ctl_of(&[0], &["put", "new", "value"]).code == Some(0));
    assert_eq!(cluster.ctl(2, &["get", "fixed"]), "fixed\nprecious\n");
}

/// Lets member 2 return too far behind for the log, in a dispute with the leader that nobody else knows of.
fn return_with_dispute(damaged: usize) -> Cluster {
    let mut cluster = with_lagging_member();
    falsify(&cluster, damaged, 1, b"precious");
    let dispute = format!("member/data.disputed.{}.0", cluster.member_id(0));
    std::fs::write(cluster.members[2].data_dir.join(dispute), "").expect("the file");
    cluster.spawn(2);
    cluster
}

#[test]
fn lagging_member_in_a_dispute_takes_the_snapshot_of_members_that_agree() {
    let cluster = return_with_dispute(2);
    wait_state(&cluster, 2, "intact");
    assert_eq!(cluster.ctl(2, &["get", "fixed"]), "fixed\nprecious\n");
}

#[test]
fn lagging_member_in_a_dispute_keeps_its_data_from_a_leader_that_has_not_noticed() {
    let cluster = return_with_dispute(0);
    (0..2).for_each(|at| wait_state(&cluster, at, "disputed"));
    assert!(!cluster.log(2).contains("receiving database snapshot"));
    mark_as_wrong(&cluster, 0);
    wait_repaired(&cluster, 0);
    assert_eq!(cluster.ctl(2, &["get", "fixed"]), "fixed\nprecious\n");
}

#[test]
fn two_members_that_started_empty_do_not_outvote_the_one_with_the_data() {
    let term = |cluster: &Cluster, at| {
        let response: Value =
            serde_json::from_str(&cluster.ctl(at, &["put", "key", "", "-w", "json"])).unwrap();
        response["header"]["raft_term"].as_u64().unwrap()
    };
    // Raft joins the two logs only if they have the same term at each index, so both need that of the first election.
    let old_term = 2;
    let mut cluster = (0..8)
        .map(|_| start(&["--auto-repair"]))
        .find(|cluster| {
            // This commits the database, so that the next start does not see the first request again.
            cluster.ctl(0, &["defrag"]);
            term(cluster, 0) == old_term
        })
        .expect("a cluster in its first term");
    cluster.kill(0);
    eventually("a new cluster in the old term", || {
        for at in [1, 2] {
            cluster.kill(at);
            std::fs::remove_dir_all(&cluster.members[at].data_dir).unwrap();
        }
        [1, 2].into_iter().for_each(|at| cluster.spawn(at));
        [1, 2].into_iter().for_each(|at| cluster.wait(at));
        cluster.put_many(1, "other", 150);
        term(&cluster, 1) == old_term
    });
    // A member that came from Go etcd does not know how its cluster began, and so cannot refuse the others.
    for file in std::fs::read_dir(cluster.members[0].data_dir.join("member")).unwrap().flatten() {
        if file.file_name().to_string_lossy().starts_with("data.history.") {
            std::fs::remove_file(file.path()).unwrap();
        }
    }
    cluster.spawn(0);
    (0..3).for_each(|at| wait_state(&cluster, at, "disputed"));
    assert_eq!(cluster.ctl(0, &["get", "fixed"]), "fixed\nprecious\n");
}

#[test]
fn damaged_member_votes_until_a_quorum_can_give_a_copy() {
    let mut cluster = start(&FLAGS);
    cluster.stop(1);
    cluster.stop(2);
    mark_as_wrong(&cluster, 2);
    falsify(&cluster, 2, 1, b"precious");
    cluster.spawn(2);
    wait_state(&cluster, 2, "damaged");
    cluster.put_many(0, "key", 1);
    cluster.restart(1);
    wait_repaired(&cluster, 2);
}

#[test]
#[ignore = "external: Go etcd"]
fn missing_database_is_repaired_and_go_etcd_starts_on_the_result() {
    let reference = go_etcd();
    let mut cluster = start(&[FLAGS[0], FLAGS[1], &format!("--emulated-version={}", reference.version())]);
    cluster.stop(2);
    std::fs::remove_file(database(&cluster, 2)).unwrap();
    cluster.restart(2);
    cluster.wait_log(2, "repaired the database");
    cluster.stop(2);
    (cluster.members[2].program, cluster.members[2].flags) = (reference.etcd.clone(), Vec::new());
    cluster.restart(2);
    cluster.stop(1);
    cluster.restart(1);
    wait_state(&cluster, 1, "intact");
    let metrics = http_get(cluster.members[2].ports.client, "/metrics").unwrap();
    assert!(metrics.contains("\netcd_mvcc_hash_rev_duration_seconds_count 0\n"));

    cluster.put_many(2, "go", 10);
    cluster.stop(2);
    (cluster.members[2].program, cluster.members[2].flags) = (balsa(), cluster.members[0].flags.clone());
    cluster.spawn(2);
    wait_state(&cluster, 2, "intact");
    assert_eq!(kept_files(&cluster, 2).len(), 0, "the file that Go etcd has written needs no repair");
}

#[test]
fn only_members_of_the_cluster_get_a_copy() {
    let cluster = Cluster::start_balsa(2, &[]);
    let response: Value = serde_json::from_str(&cluster.ctl(0, &["get", "key", "-w", "json"])).unwrap();
    let (id, member) = (response["header"]["cluster_id"].as_u64().unwrap(), cluster.member_id(1));
    for (id, from, status) in [(id ^ 1, &*member, 412), (id, "abc", 403), (id, &member, 409)] {
        let request = Request::new("POST", "/balsa/data/1/copy/1").peer(&format!("{id:x}"), from);
        let response = request.send(cluster.members[0].ports.peer, b"").unwrap();
        assert_eq!(response.status, status, "{}", response.text());
    }
}

/// Returns the offset of a random byte that is not padding.
fn random_offset(bytes: &[u8], random: &mut StdRng) -> usize {
    let offsets = std::iter::repeat_with(|| random.random_range(0..bytes.len()));
    let before = |at: usize, len: usize| &bytes[at.saturating_sub(len)..=at];
    let follows = |at, text: &[u8]| before(at, 24).windows(text.len()).any(|window| window == text);
    // With a changed URL, the member would connect to an address outside of the test.
    let mut permitted = offsets.filter(|at| !follows(*at, b"http"));
    permitted.find(|at| before(*at, 7).iter().any(|byte| *byte != 0)).expect("an endless iterator")
}

#[test]
fn random_flips_under_load_are_repaired_or_harmless() {
    let rounds = if long_tests_enabled() { 200 } else { 5 };
    let mut cluster = start(&FLAGS);
    // The damaged member may fail requests until it is repaired, so the checked clients use the others.
    let load = Load::paced(&cluster.endpoints()[..2], Duration::from_millis(50));
    let mut repairs = 0;
    for seed in 0..rounds {
        let mut random = StdRng::seed_from_u64(seed);
        if random.random() {
            cluster.kill(2)
        } else {
            _ = cluster.stop(2)
        }
        let bit = 1 << random.random_range(0..8_u8);
        edit(&cluster, 2, |bytes| {
            let offset = random_offset(bytes, &mut random);
            bytes[offset] ^= bit;
        });
        cluster.spawn(2);
        wait_state(&cluster, 2, "intact");
        repairs += remove_kept_files(&cluster, 2);
        let (revision, hash) = cluster.hash(2).unwrap();
        for query in [
            &["get", "fixed", "--prefix"][..],
            &["lease", "list"],
            &["role", "get", "reader"],
            &["member", "list"],
        ] {
            assert_eq!(cluster.ctl(2, query), cluster.ctl(0, query), "seed {seed}");
        }
        assert_eq!(cluster.hash_at(0, revision).unwrap().1, hash, "seed {seed}");
    }
    load.wait_for_writes(&cluster);
    let writes = load.finish().acknowledged;
    cluster.wait_converged();
    assert!((0..2).all(|at| !cluster.log(at).contains("is damaged")), "{}", cluster.logs());
    println!("{rounds} flips, {repairs} repairs, {writes} acknowledged writes");
}
