//! What a start and a salvage make of damage to files with checksums.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use cluster::process;
use disk::Open;
use proto::etcdserverpb::RangeRequest;
use rand::prelude::*;
use salvage::{Evidence, Finding, Input, Verdict};
use serde_json::json;

use super::{Contents, DB, Files, WAL, call, input, record, run, run_on};
use crate::fixture::balsa;

const SECTOR_BYTES: usize = 512;
const PAGE_BYTES: usize = 4096;

fn value(name: &str) -> Vec<u8> {
    let mut value = format!("<{name}>").into_bytes();
    value.resize(1500, b'.');
    value
}

/// Returns the files of a restored member, whose log has only the key `logged`. `older_db` is from before that write.
/// The member has a user root, but no authentication.
fn restored_member() -> Files {
    let root = tempfile::tempdir().unwrap();
    let [before, after] = ["before", "after"].map(|name| root.path().join(name));
    let mut contents = Contents::new();
    let mut put = |port: u16, key: &str, value: Vec<u8>| {
        call(
            port,
            "kv/put",
            json!({"key": BASE64_STANDARD.encode(key), "value": BASE64_STANDARD.encode(&value)}),
        );
        contents.insert(key.into(), value);
    };
    let read = |name: &str| {
        let mut bytes = std::fs::read(after.join(name)).unwrap();
        bytes.truncate(1 << 19);
        bytes
    };

    let (mut member, port) = cluster::start_single(&balsa(), &before, &["--bcrypt-cost=4"]).unwrap();
    call(port, "auth/user/add", json!({"name": "root", "password": "p"}));
    call(port, "auth/user/grant", json!({"user": "root", "role": "root"}));
    put(port, "changed", value("superseded"));
    put(port, "unlogged", value("earlier"));
    put(port, "unlogged", value("unlogged"));
    put(port, "changed", value("changed"));
    put(port, "zeros", vec![0; 1500]);
    member.stop(cluster::WAIT_MAX).unwrap();

    let mut restore = process::command(env!("CARGO_BIN_EXE_etcdutl"));
    restore.args(["snapshot", "restore", "--skip-hash-check", "--bump-revision=0"]).arg(before.join(DB));
    assert!(process::output(restore.arg("--data-dir").arg(&after), "").unwrap().status.success());
    // The first run replaces the last meta page of the old cluster.
    let (mut member, _) = cluster::start_single(&balsa(), &after, &[]).unwrap();
    member.stop(cluster::WAIT_MAX).unwrap();
    let older_db = read(DB);

    let (mut member, port) = cluster::start_single(&balsa(), &after, &[]).unwrap();
    put(port, "logged", value("logged"));
    member.stop(cluster::WAIT_MAX).unwrap();
    Files { db: read(DB), older_db, wal: read(WAL), contents, wal_name: WAL.into() }
}

fn places(file: &[u8], part: &[u8]) -> Vec<usize> {
    Vec::from_iter((0..file.len()).filter(|at| file[*at] == part[0] && file[*at..].starts_with(part)))
}

/// Flips a bit in the first byte of each copy of `text` in the database.
fn flip(files: &mut Files, text: &str) {
    let places = places(&files.db, text.as_bytes());
    assert!(!places.is_empty(), "{text}");
    places.into_iter().for_each(|at| files.db[at] ^= 1);
}

fn with_snapshot(files: &Files) -> Input {
    let input = input(files);
    let path = Path::new("/snapshot");
    input.disk.open(path, Open::truncate(0o600)).unwrap().write_at(&files.older_db, 0).unwrap();
    Input { snapshot: Some(path.into()), ..input }
}

#[track_caller]
fn assert_salvaged(input: Input, verdict: Verdict, key: &'static str, finding: Finding, expected: &Contents) {
    let (report, contents, _) = run_on(input).unwrap();
    assert_eq!(report.verdict, verdict, "{report:?}");
    assert_eq!(report.findings, BTreeMap::from([(bytes::Bytes::from(key), finding)]));
    assert!(contents == *expected, "{report:?}");
}

fn recover(files: &Files) -> salvage::Result<i64> {
    Evidence::read(input(files))?.apply_tail(Path::new("/out"))
}

#[test]
fn checksums_overrule_guesses_but_make_no_result_exact() {
    let files = restored_member();
    let (report, contents, is_auth_enabled) = run(&files).unwrap();
    assert_eq!((report.verdict, report.unchecked_values), (Verdict::Complete, 0), "{report:?}");
    assert!(report.findings.is_empty() && contents == files.contents);
    assert!(!is_auth_enabled);
}

#[test]
fn damaged_value_comes_from_the_log() {
    let mut files = restored_member();
    flip(&mut files, "<logged>");
    assert_salvaged(input(&files), Verdict::Complete, "logged", Finding::Repaired, &files.contents);
    recover(&files).unwrap();
}

#[test]
fn damaged_value_is_left_out_unless_an_older_snapshot_has_it() {
    let mut files = restored_member();
    flip(&mut files, "<unlogged>");
    assert_salvaged(with_snapshot(&files), Verdict::Complete, "unlogged", Finding::Repaired, &files.contents);

    files.contents.remove(&b"unlogged"[..]);
    assert_salvaged(input(&files), Verdict::Lossy, "unlogged", Finding::Damaged, &files.contents);
    assert!(recover(&files).unwrap_err().to_string().contains("the key unlogged is damaged"));
}

#[test]
fn damaged_history_costs_no_key() {
    let mut files = restored_member();
    flip(&mut files, "<superseded>");
    assert_salvaged(input(&files), Verdict::Complete, "changed", Finding::Repaired, &files.contents);
    recover(&files).unwrap();
}

#[test]
fn damaged_key_costs_no_other_record_of_its_leaf() {
    let mut files = restored_member();
    flip(&mut files, "zeros");
    assert_salvaged(with_snapshot(&files), Verdict::Complete, "zeros", Finding::Repaired, &files.contents);

    files.contents.remove(&b"zeros"[..]);
    let (report, contents, _) = run(&files).unwrap();
    assert!(report.verdict == Verdict::Lossy && contents == files.contents, "{report:?}");
}

#[test]
fn damaged_password_is_not_kept() {
    let mut files = restored_member();
    flip(&mut files, "$04$");
    let input = Input { drops_lost_auth: true, ..input(&files) };
    let (report, contents, _) = run_on(input.clone()).unwrap();
    assert!(report.verdict == Verdict::Lossy && contents == files.contents, "{report:?}");
    let result = backend::ReadTx::open(&*input.disk, Path::new("/out")).unwrap();
    assert_eq!(result.get(backend::Bucket::AuthUsers, b"root").unwrap(), None);
    assert!(recover(&files).is_err());
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Damage {
    FlippedBit,
    /// A flipped bit near the start of a page, where a node has its elements and checksums.
    FlippedHeader,
    BlankSector,
    RandomSector,
    BlankPage,
    Truncation,
    /// A page has its earlier contents, which may have a valid checksum.
    StalePage,
}

impl Damage {
    const ALL: [Damage; 7] = [
        Damage::FlippedBit,
        Damage::FlippedHeader,
        Damage::BlankSector,
        Damage::RandomSector,
        Damage::BlankPage,
        Damage::Truncation,
        Damage::StalePage,
    ];

    fn apply(self, Files { db, older_db, .. }: &mut Files, rng: &mut StdRng) {
        let at = rng.random_range(0..db.len());
        let unit = |bytes: usize| at / bytes * bytes..(at / bytes + 1) * bytes;
        let bit = 1_u8 << rng.random_range(0..8_u32);
        match self {
            Damage::FlippedBit => db[at] ^= bit,
            Damage::FlippedHeader => db[unit(PAGE_BYTES).start + at % 128] ^= bit,
            Damage::BlankSector => db[unit(SECTOR_BYTES)].fill(0),
            Damage::RandomSector => rng.fill(&mut db[unit(SECTOR_BYTES)]),
            Damage::BlankPage => db[unit(PAGE_BYTES)].fill(0),
            Damage::Truncation => db.truncate(unit(PAGE_BYTES).start),
            Damage::StalePage => {
                let pages = db
                    .as_chunks_mut::<PAGE_BYTES>()
                    .0
                    .iter_mut()
                    .zip(older_db.as_chunks::<PAGE_BYTES>().0.iter());
                let (page, old) = pages.filter(|(page, old)| page[..] != old[..]).choose(rng).unwrap();
                page.copy_from_slice(old);
            }
        }
    }
}

/// Opens the database and applies the rest of the log, as a start does. Returns `None` if that fails.
fn start(files: &Files, log: &wal::LogScan) -> Option<store::Store> {
    let Input { disk, database, .. } = input(files);
    let options = backend::Options { map_min_bytes: 0, growth_bytes: 1 << 20, ..Default::default() };
    let mut store = replica::replay::open(backend::Backend::open(disk, &database, options).ok()?).ok()?;
    let applied = store.consistent_index();
    if log.reach(applied) < log.last().0.0 {
        return None;
    }
    for entry in log.entries_after(applied) {
        replica::replay::apply(&mut store, &entry).ok()?;
    }
    replica::replay::finish(&mut store).ok()?;
    Some(store)
}

#[derive(Debug, Default)]
struct Answers {
    refused_starts: usize,
    right: usize,
    failed: usize,
    wrong: usize,
}

impl Answers {
    /// Starts a store, and reads each key that may ever have been written.
    fn add(&mut self, files: &Files, log: &wal::LogScan) {
        let Some(store) = start(files, log) else {
            self.refused_starts += 1;
            return;
        };
        let reader = store.reader();
        for key in (0..150).map(|number| format!("k/{number:03}")) {
            let expected = files.contents.get(key.as_bytes()).map(Vec::as_slice);
            let get = RangeRequest { key: key.into(), ..Default::default() };
            let response = reader
                .kv()
                .range(&store::range::query(&get))
                .ok()
                .and_then(|found| store::range::response(found).ok());
            match response {
                Some(response) if response.kvs.first().map(|kv| &kv.value[..]) == expected => self.right += 1,
                Some(_) => self.wrong += 1,
                None => self.failed += 1,
            }
        }
    }
}

#[test]
fn random_damage_to_aged_files_gives_no_wrong_answer() {
    let [_, original] = record(&balsa());
    let intact = input(&original);
    let log = wal::LogScan::read(&*intact.disk, intact.wal_dir.as_deref().unwrap()).unwrap();
    let mut undamaged = Answers::default();
    undamaged.add(&original, &log);
    assert_eq!(undamaged.right, 150, "{undamaged:?}");

    let mut answers = BTreeMap::<Damage, Answers>::new();
    let mut verdicts = BTreeMap::<(Damage, Option<Verdict>), (usize, usize)>::new();
    let mut other_values = BTreeSet::new();
    let mut wrong_verdicts = Vec::new();
    let count = if std::env::var_os("BALSA_LONG").is_some() { 2000 } else { 70 };
    for (seed, damage) in (0..count).zip(Damage::ALL.into_iter().cycle()) {
        let mut files = original.clone();
        damage.apply(&mut files, &mut StdRng::seed_from_u64(seed));
        answers.entry(damage).or_default().add(&files, &log);

        let (verdict, contents) =
            run(&files).map(|(report, contents, _)| (Some(report.verdict), contents)).unwrap_or_default();
        let is_right = contents == files.contents;
        let (results, right) = verdicts.entry((damage, verdict)).or_default();
        *results += 1;
        *right += usize::from(is_right);
        let is_justified = match verdict {
            // The log lacks the first writes.
            Some(Verdict::Exact) => false,
            Some(Verdict::Complete) => is_right || damage == Damage::StalePage,
            Some(Verdict::Lossy) | None => true,
        };
        if !is_justified {
            wrong_verdicts.push((seed, damage, verdict));
        }
        if damage != Damage::StalePage {
            other_values
                .extend(contents.into_iter().filter(|(key, value)| files.contents.get(key) != Some(value)));
        }
    }

    for (damage, answers) in &answers {
        println!("{damage:?}: {answers:?}");
    }
    for ((damage, verdict), (results, right)) in &verdicts {
        println!("{damage:?}: salvage says {verdict:?} {results} times, {right} with all keys right");
    }
    assert!(answers.iter().all(|(damage, answers)| answers.wrong == 0 || *damage == Damage::StalePage));
    assert!(wrong_verdicts.is_empty(), "{wrong_verdicts:?}");
    // A lossy result may have outdated values, but none that the damage has made.
    for (key, value) in other_values {
        let was_written = [&original.db, &original.wal].iter().any(|file| !places(file, &value).is_empty());
        assert!(was_written, "{}", String::from_utf8_lossy(&key));
    }
}

#[test]
fn check_names_the_keys_of_damaged_values() {
    let mut files = restored_member();
    flip(&mut files, "<superseded>");
    flip(&mut files, "<unlogged>");
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("db"), &files.db).unwrap();

    let (report, _, code) = crate::fixture::try_run(crate::fixture::etcdutl(), &["check", "db"], dir.path());
    assert_ne!(code, 0);
    assert!(report.contains("\"changed\" at revision 2: the key has changed since"), "{report}");
    assert!(report.contains("\"unlogged\" at revision 4: overwrite or delete"), "{report}");
}
