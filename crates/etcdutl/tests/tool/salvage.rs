//! Salvages seeded damage to the directories of real members. docs/exercises.md runs the commands.
#![allow(clippy::print_stdout, reason = "the shares are shown with --nocapture")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use cluster::http::Request;
use cluster::process;
use disk::{Disk, MemDisk, Open};
use rand::prelude::*;
use salvage::{Evidence, Input, Report, Verdict};
use serde_json::{Value, json};

use super::fixture::{balsa, go_etcd};

mod checksums;
mod stale;

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

/// The files of a member that was killed, an earlier version of its database, and its keys.
#[derive(Clone)]
struct Files {
    db: Vec<u8>,
    older_db: Vec<u8>,
    wal: Vec<u8>,
    contents: Contents,
    wal_name: String,
}

const WAL: &str = "member/wal/0000000000000000-0000000000000000.wal";
const DB: &str = "member/snap/db";

fn call(port: u16, path: &str, body: Value) -> Value {
    serde_json::from_slice(
        &Request::new("POST", &format!("/v3/{path}")).send(port, body.to_string().as_bytes()).unwrap().body,
    )
    .unwrap()
}

/// Writes as Kubernetes does, with some conflicts, and with plain puts and deletions of ranges.
fn write(port: u16, count: usize, revisions: &mut BTreeMap<String, Value>, rng: &mut StdRng) {
    for _ in 0..count {
        let (number, len) = (rng.random_range(0..150), [40, 300, 900, 6000][rng.random_range(0..4)]);
        let key = BASE64_STANDARD.encode(format!("k/{number:03}"));
        let put = json!({"key": key, "value": BASE64_STANDARD.encode(Vec::from_iter((0..len).map(|_| rng.random::<u8>())))});
        let deletes = rng.random_ratio(1, 6);
        if number < 30 {
            let range = json!({"key": key, "range_end": BASE64_STANDARD.encode(format!("k/{:03}", 30.min(number + 2)))});
            call(port, if deletes { "kv/deleterange" } else { "kv/put" }, if deletes { range } else { put });
            continue;
        }
        let operation =
            if deletes { json!({"request_delete_range": {"key": key}}) } else { json!({"request_put": put}) };
        let known = revisions.get(&key).filter(|_| rng.random_ratio(9, 10)).cloned().unwrap_or(json!(0));
        let response = call(
            port,
            "kv/txn",
            json!({"compare": [{"key": key, "target": "MOD", "mod_revision": known}], "success": [operation]}),
        );
        if response["succeeded"] == true {
            revisions.insert(key, if deletes { json!(0) } else { response["header"]["revision"].clone() });
        }
    }
}

/// Sends requests that are logged, but fail.
fn send_refused(port: u16) {
    let (key, value) = (BASE64_STANDARD.encode("k/100"), BASE64_STANDARD.encode("refused"));
    call(port, "auth/user/add", json!({"name": "root", "password": "p"}));
    call(port, "auth/user/grant", json!({"user": "root", "role": "root"}));
    call(port, "auth/enable", json!({}));
    call(port, "kv/deleterange", json!({"key": "AA==", "range_end": "AA=="}));
    call(port, "kv/put", json!({"key": key, "value": value}));
    let login = call(port, "auth/authenticate", json!({"name": "root", "password": "p"}));
    Request::new("POST", "/v3/auth/disable")
        .headers(&[("Authorization", login["token"].as_str().unwrap())])
        .send(port, b"{}")
        .unwrap();
    call(port, "kv/put", json!({"key": key, "value": value, "lease": 7}));
}

/// Returns the files of a member with its whole log, and of an aged one, whose first segment is purged.
fn record(etcd: &Path) -> [Files; 2] {
    let (root, mut rng, mut revisions) =
        (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(1), BTreeMap::new());
    let dirs = ["first", "second", "third"].map(|name| root.path().join(name));
    [0, 1].map(|at| {
        let ((member, port), read) =
            (cluster::start_single(etcd, &dirs[at], &["--bcrypt-cost=4"]).unwrap(), |name: &str| {
                std::fs::read(dirs[at].join(name)).unwrap()
            });
        let all = || call(port, "kv/range", json!({"key": "AA==", "range_end": "AA=="}));
        let mut older_db = Vec::new();
        let mut segments = Vec::new();
        for round in 0..3 {
            let filler =
                json!({"failure": [{"request_put": {"key": "AA==", "value": "A".repeat(1_400_000)}}]});
            while segments.len() <= at && round == 1 {
                if at == 1 {
                    call(port, "kv/txn", filler.clone());
                }
                segments = disk::OsDisk.list(&dirs[at].join("member/wal")).unwrap();
                segments.retain(|name| name.ends_with(".wal"));
            }
            if (at, round) == (1, 2) {
                send_refused(port);
            }
            let revision = all()["header"]["revision"].clone();
            write(port, 100, &mut revisions, &mut rng);
            older_db = read(DB);
            call(port, "kv/compaction", json!({"revision": revision, "physical": true}));
        }
        write(port, 10, &mut revisions, &mut rng);
        let bytes = |text: &Value| BASE64_STANDARD.decode(text.as_str().unwrap()).unwrap();
        let contents = all()["kvs"]
            .as_array()
            .unwrap()
            .iter()
            .map(|kv| (bytes(&kv["key"]), bytes(&kv["value"])))
            .collect();
        drop(member);
        let output = process::output(
            process::command(env!("CARGO_BIN_EXE_etcdutl"))
                .arg("salvage")
                .arg(&dirs[at])
                .arg("--data-dir")
                .arg(&dirs[at + 1]),
            "",
        )
        .unwrap();
        assert!(output.status.success(), "{output:?}");
        let trim = |mut bytes: Vec<u8>| {
            bytes.truncate(4 << 20);
            bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).unwrap().next_multiple_of(4096) + 4096);
            bytes
        };
        let wal_name = format!("member/wal/{}", segments[at]);
        Files { db: trim(read(DB)), older_db: trim(older_db), wal: trim(read(&wal_name)), contents, wal_name }
    })
}

/// Returns whether a value in the database may have changed without a trace.
fn damage(Files { db, older_db, wal, .. }: &mut Files, rng: &mut StdRng) -> bool {
    let kind = rng.random_range(0..15);
    if kind >= 12 {
        // A page keeps a node that it had before. Branches have most to lose.
        let pages = |flags: &[u8]| {
            Vec::from_iter((8192..db.len()).step_by(4096).filter(|at| flags.contains(&db[at + 8])))
        };
        let (targets, nodes) = (pages(if kind == 12 { &[2] } else { &[1] }), pages(&[1, 2]));
        if let (Some(&to), Some(&from)) = (targets.choose(rng), nodes.choose(rng)) {
            db.copy_within(from + 8..from + 4096, to + 8);
        }
        return false;
    }
    let (file, unit) = if kind < 8 { (db, 4096) } else { (wal, 512) };
    let at = rng.random_range(0..=file.len()) / unit * unit;
    let part = at..file.len().min(at + unit * rng.random_range(1..4));
    match kind {
        0 | 8 => file[part].fill(0),
        1 | 9 => rng.fill(&mut file[part]),
        2 | 10 => {
            file[part].choose_mut(rng).into_iter().for_each(|byte| *byte ^= 1 << rng.random_range(0..8))
        }
        3 | 11 => file.truncate(at),
        4 => file.iter_mut().take(rng.random_range(1..3) * unit).for_each(|byte| *byte = 0),
        5 => file.clone_from(older_db),
        // A disk that ignores flushes loses a share of the recent writes.
        _ => file
            .chunks_exact_mut(unit)
            .zip(older_db.chunks_exact(unit))
            .filter(|_| rng.random_ratio(1, 2 + 20 * (kind - 6)))
            .for_each(|(page, old)| page.copy_from_slice(old)),
    }
    [1, 2, 6, 7].contains(&kind)
}

/// Puts the files on a disk in memory.
fn input(files: &Files) -> Input {
    let disk = Arc::new(MemDisk::new(0));
    for (path, bytes) in [(DB, &files.db), (&files.wal_name, &files.wal)]
        .map(|(name, bytes)| (PathBuf::from("/d").join(name), bytes))
    {
        disk::create_dir_synced(&*disk, path.parent().unwrap(), 0o700).unwrap();
        disk.open(&path, Open::truncate(0o600)).unwrap().write_at(bytes, 0).unwrap();
    }
    Input::of_dir(disk, Path::new("/d"))
}

fn run(files: &Files) -> salvage::Result<(Report, Contents, bool)> {
    run_on(input(files))
}

fn run_on(input: Input) -> salvage::Result<(Report, Contents, bool)> {
    let disk = input.disk.clone();
    let out = Path::new("/out");
    let report = Evidence::read(input)?.salvage(out)?;
    let options = backend::Options { map_min_bytes: 0, ..Default::default() };
    let store = store::Store::open(backend::Backend::open(disk, out, options).unwrap(), Default::default())
        .unwrap()
        .reader();
    let all =
        proto::etcdserverpb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let kvs = store::range::response(store.kv().range(&store::range::query(&all)).unwrap()).unwrap().kvs;
    Ok((
        report,
        kvs.into_iter().map(|kv| (kv.key.into(), kv.value.into())).collect(),
        store.is_auth_enabled(),
    ))
}

#[test]
#[ignore = "external: Go etcd"]
fn no_damage_passes_for_exact() {
    let programs = [balsa(), go_etcd().etcd.clone()].into_iter();
    let (originals, mut shares) =
        (Vec::from_iter(programs.flat_map(|etcd| record(&etcd))), BTreeMap::<_, [usize; 4]>::new());
    for (files, verdict) in originals.iter().zip([Verdict::Exact, Verdict::Complete].repeat(2)) {
        let (report, contents, _) = run(files).unwrap();
        assert!(report.verdict == verdict && contents == files.contents, "{report:?}");
    }
    // The end of a value is lost with its sector, and is too short to fill a sector of the copy.
    let mut files = originals[1].clone();
    let mut lost = Vec::new();
    for (key, value) in &files.contents {
        let tail = &value[value.len().saturating_sub(8)..];
        let places = |file: &[u8]| {
            Vec::from_iter((0..file.len()).filter(|at| file[*at] == tail[0] && file[*at..].starts_with(tail)))
        };
        if value.len() == 6000 && places(&files.wal).is_empty() {
            let sectors = places(&files.db).into_iter().map(|at| (at + 8, (at + 7) / 512 * 512));
            let unshared = Vec::from_iter(
                sectors.filter(|(end, at)| files.db[*end..at + 512].iter().all(|byte| *byte == 0)),
            );
            unshared.into_iter().for_each(|(end, at)| files.db[at..end].fill(0));
            lost.push(key.clone());
        }
    }
    let (report, contents, _) = run(&files).unwrap();
    assert!(!lost.is_empty());
    for key in lost {
        assert!(contents.get(&key) == files.contents.get(&key) || report.findings.contains_key(&key[..]));
    }

    for seed in 0..if std::env::var_os("BALSA_LONG").is_some() { 2000 } else { 200 } {
        let (mut files, mut rng) =
            (originals[seed % originals.len()].clone(), StdRng::seed_from_u64(seed as u64));
        let hidden = (0..rng.random_range(1..4)).filter(|_| damage(&mut files, &mut rng)).count();
        let (verdict, contents) =
            run(&files).map(|(report, contents, _)| (Some(report.verdict), contents)).unwrap_or_default();
        let is_right = contents == files.contents;
        assert!(
            is_right || verdict != Some(Verdict::Exact) && (hidden > 0 || verdict != Some(Verdict::Complete)),
            "seed {seed}: {verdict:?}"
        );
        assert!(contents.values().all(|value| value != b"refused"), "seed {seed}");
        let kept = files.contents.iter().filter(|(key, value)| contents.get(*key) == Some(value)).count();
        shares
            .entry((
                if seed % originals.len() < 2 { "Balsa" } else { "Go" },
                if seed % 2 == 1 { "aged" } else { "young" },
                verdict,
            ))
            .or_default()
            .iter_mut()
            .zip([1, is_right.into(), files.contents.len(), kept])
            .for_each(|(sum, count)| *sum += count);
    }
    println!("results, right ones, keys and right keys: {shares:?}");
    let [keys, kept] = [2, 3].map(|at| {
        let lossy = shares.iter().filter(|((.., verdict), _)| *verdict == Some(Verdict::Lossy));
        lossy.map(|(_, sums)| sums[at]).sum::<usize>()
    });
    assert!(kept > keys / 10 * 8, "{shares:?}");
    originals.iter().flat_map(|files| [&files.db, &files.wal]).for_each(|bytes| salvage::fuzz(bytes));
}

#[test]
fn lost_users_never_turn_authentication_off() {
    let dir = tempfile::tempdir().unwrap();
    let (member, port) = cluster::start_single(&balsa(), dir.path(), &["--bcrypt-cost=4"]).unwrap();
    call(port, "auth/user/add", json!({"name": "root", "password": "p"}));
    call(port, "auth/user/grant", json!({"user": "root", "role": "root"}));
    write(port, 20, &mut BTreeMap::new(), &mut StdRng::seed_from_u64(1));
    call(port, "auth/enable", json!({}));
    drop(member);
    let wal = std::fs::read(dir.path().join(WAL)).unwrap()[..1 << 20].to_vec();
    let mut files =
        Files { db: Vec::new(), older_db: Vec::new(), wal, contents: Contents::new(), wal_name: WAL.into() };
    assert!(run(&files).unwrap().2);
    files.wal.truncate(8192);
    assert!(run(&files).unwrap().2, "the entry that enables it is lost");
    files.wal[..1024].fill(0);
    assert!(run(&files).unwrap_err().to_string().contains("--without-auth"));
}

#[test]
fn root_from_before_a_restore_is_no_trace_of_later_writes() {
    let root = tempfile::tempdir().unwrap();
    let [before, after] = ["before", "after"].map(|name| root.path().join(name));
    let fill = |dir: &Path, count: usize| {
        let (_member, port) = cluster::start_single(&balsa(), dir, &[]).unwrap();
        write(port, count, &mut BTreeMap::new(), &mut StdRng::seed_from_u64(1));
        call(port, "maintenance/defragment", json!({}));
        let status = call(port, "maintenance/status", json!({}));
        status["raftIndex"].as_str().unwrap().parse::<u64>().unwrap()
    };
    let old_index = fill(&before, 60);
    let mut restore = process::command(env!("CARGO_BIN_EXE_etcdutl"));
    restore.args(["snapshot", "restore", "--skip-hash-check"]).arg(before.join(DB));
    assert!(process::output(restore.arg("--data-dir").arg(&after), "").unwrap().status.success());
    let index = fill(&after, 2);

    // Free pages keep the nodes of the old cluster until they are reused.
    let used = |dir: &Path| {
        let mut bytes = std::fs::read(dir.join(DB)).unwrap();
        bytes.truncate(1 << 20);
        bytes
    };
    let mut db = used(&after);
    for page in used(&before).as_chunks::<4096>().0.iter().skip(2) {
        db.extend((db.len() as u64 / 4096).to_le_bytes());
        db.extend(&page[8..]);
    }
    for lost_meta_bytes in [0, 8192] {
        db[..lost_meta_bytes].fill(0);
        std::fs::write(after.join(DB), &db).unwrap();
        let evidence = Evidence::read(Input::of_dir(Arc::new(disk::OsDisk), &after)).unwrap();
        // The member may have set the cluster's version after the last write.
        assert!((index..=index + 1).contains(&evidence.end().index), "{}, old: {old_index}", evidence.end());
        assert!(evidence.survivor().is_ok());
    }
}

#[test]
#[ignore = "external: user namespaces"]
fn snapshot_counts_only_if_the_log_leads_to_it() {
    let script = r#"```sh
start() { etcd --data-dir=$1 2> log & until etcdctl get x 2> /dev/null; do :; done; }
fill() { for n in $(seq $2); do etcdctl put $1$n x > /dev/null; done; }
start a; fill old 5; etcdctl snapshot save before.db >&2; kill $!; wait
etcdutl snapshot restore before.db --data-dir=b
etcdutl salvage b --dry-run | grep -q 'is complete'
start b; fill new 20; etcdctl snapshot save after.db >&2; fill last 2; kill $!; wait
rm b/member/snap/db
for file in before.db after.db; do etcdutl salvage b --snapshot=$file --dry-run | grep '^The result'; done
```
```text
The result may lack writes. It has 27 keys…
The result is exact: 27 keys…
```"#;
    super::guide::check(script);
}
