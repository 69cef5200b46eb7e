//! Exchange of database files with Go etcd and the last release of Balsa, in both directions.
#![allow(clippy::unwrap_used)]

use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Bucket, Options, ReadTx};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use cluster::http::{self, Request};
use cluster::reference::{Reference, Release};
use cluster::{Member, Ports, Process, WAIT_MAX, eventually, process};
use disk::OsDisk;

use crate::layout::{self, record, record_of_size};

/// A running Go etcd; killed when dropped.
struct Etcd {
    _process: Process,
    port: u16,
}

fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

impl Etcd {
    fn start(bin: &Path, data: &Path) -> Etcd {
        let (process, port) = cluster::start_single(&bin.join("etcd"), data, &[]).unwrap();
        Etcd { _process: process, port }
    }

    /// Waits until all previous writes are in the database file.
    fn wait_committed(&self) {
        let commits = || {
            let page = Request::new("GET", "/metrics").send(self.port, b"").unwrap().text();
            let name = "etcd_disk_backend_commit_duration_seconds_count ";
            page.lines().find_map(|line| line.strip_prefix(name)).unwrap().to_owned()
        };
        let before = commits();
        // Without a new write, there may be nothing left to commit.
        self.connect().put("commit", b"x");
        eventually("etcd commits", || commits() != before);
    }

    fn connect(&self) -> Gateway {
        Gateway { socket: http::connect(self.port, WAIT_MAX).unwrap() }
    }
}

/// Connection to the JSON gateway.
struct Gateway {
    socket: TcpStream,
}

impl Gateway {
    fn call(&mut self, path: &str, body: &str) -> String {
        let request = Request::new("POST", &format!("/v3/{path}"));
        let response = request.send_on(&mut self.socket, body.as_bytes()).unwrap();
        assert_eq!(response.status, 200, "{path} {body}: {}", response.text());
        response.text()
    }

    fn put(&mut self, key: &str, value: &[u8]) {
        let (key, value) = (base64(key.as_bytes()), base64(value));
        self.call("kv/put", &format!("{{\"key\":\"{key}\",\"value\":\"{value}\"}}"));
    }
}

/// Returns a number from a flat JSON object, quoted or not.
fn number(json: &str, name: &str) -> u64 {
    let at = json.find(&format!("\"{name}\":")).unwrap_or_else(|| panic!("no {name} in {json}"));
    let rest = json[at + name.len() + 3..].trim_start_matches('"');
    rest[..rest.find(|c: char| !c.is_ascii_digit()).unwrap()].parse().unwrap()
}

/// Returns the output of `etcdutl snapshot status`, which also checks the file with bbolt.
fn status(bin: &Path, file: &Path) -> String {
    let mut command = process::command(bin.join("etcdutl"));
    let out = process::output(command.args(["snapshot", "status", "-w", "json"]).arg(file), "").unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(out.status.success(), "{} {}", text(&out.stdout), text(&out.stderr));
    text(&out.stdout)
}

/// Returns the hash and the number of all records of all buckets.
fn hash(read: &ReadTx) -> (u64, u64) {
    let (mut hash, mut count) = (0, 0);
    for bucket in Bucket::BY_NAME {
        hash = crc32c::crc32c_append(hash, bucket.name().as_bytes());
        for record in read.range(bucket, b"", None) {
            let (key, value) = record.unwrap();
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, &key), &value);
            count += 1;
        }
    }
    (u64::from(hash), count)
}

fn open(file: &Path) -> Backend {
    Backend::open(Arc::new(OsDisk), file, Options::default()).unwrap()
}

fn write_with_etcd(bin: &Path, data: &Path) {
    let etcd = Etcd::start(bin, data);
    let mut gateway = etcd.connect();
    for n in 0..3000_usize {
        gateway.put(&format!("key{:04}", n % 1200), &vec![b'v'; n * 7 % 900]);
        if n % 10 == 0 {
            let key = base64(format!("key{:04}", n * 31 % 1200).as_bytes());
            gateway.call("kv/deleterange", &format!("{{\"key\":\"{key}\"}}"));
        }
        if n == 2000 {
            gateway.call("kv/compaction", "{\"revision\":\"1500\",\"physical\":true}");
        }
    }
    gateway.put("large", &vec![7; 100_000]);
    etcd.wait_committed();
}

/// Writes new revisions, deletes many of them, defragments the file and writes again.
fn write_with_balsa(file: &Path, first: u64) {
    let mut backend = open(file);
    let put = |backend: &mut Backend, n: u64| {
        let (key, value) = record(first + n, &format!("balsa{n:06}"), &vec![b'w'; (n * 13 % 4200) as usize]);
        backend.put(Bucket::Key, key, value);
    };
    for n in 0..20_000 {
        put(&mut backend, n);
        if n % 5000 == 0 {
            backend.commit().unwrap();
        }
    }
    backend.commit().unwrap();
    for n in (0..20_000).filter(|n| n % 10 != 0) {
        backend.delete(Bucket::Key, &record(first + n, "", b"").0);
    }
    backend.put(
        Bucket::Lease,
        Bytes::from_static(b"\0\0\0\0\0\0\0\x07"),
        Bytes::from_static(b"\x08\x07\x10\xf0\x01"),
    );
    backend.commit().unwrap();
    let before = backend.size();
    backend.defragment().unwrap();
    assert!(backend.size() < before / 3, "{} of {before} left", backend.size());
    assert!(std::fs::metadata(file).unwrap().len() < before / 2);
    (20_000..20_500).for_each(|n| put(&mut backend, n));
    backend.commit().unwrap();
    assert_eq!(backend.check().len(), 0);
}

fn exchange(bin: &Path, data: &Path) {
    write_with_etcd(bin, data);
    let file = data.join("member/snap/db");
    let etcd_status = status(bin, &file);
    let backend = open(&file);
    assert_eq!(backend.check().len(), 0);
    let (found, count) = hash(&backend.read());
    assert_eq!(found, number(&etcd_status, "hash"), "{etcd_status}");
    assert!(count > 1200);
    assert_eq!(backend.size(), number(&etcd_status, "totalSize"));
    drop(backend);

    write_with_balsa(&file, number(&etcd_status, "revision") + 1000);
    let balsa_hash = hash(&open(&file).read());
    assert_eq!(balsa_hash.0, number(&status(bin, &file), "hash"));
    check_copy(bin, &file, data, balsa_hash);

    let etcd = Etcd::start(bin, data);
    let mut gateway = etcd.connect();
    let range = format!(
        "{{\"key\":\"{}\",\"range_end\":\"{}\",\"count_only\":true}}",
        base64(b"balsa"),
        base64(b"balsb")
    );
    assert_eq!(number(&gateway.call("kv/range", &range), "count"), 2500);
    // Makes bbolt split and merge packed leaves.
    let (from, to) = (base64(b"balsa003"), base64(b"balsa017"));
    gateway.call("kv/deleterange", &format!("{{\"key\":\"{from}\",\"range_end\":\"{to}\"}}"));
    (0..3000).step_by(30).for_each(|n| gateway.put(&format!("balsa{n:06}"), b"new"));
    let revision = number(&gateway.call("kv/range", &range), "revision");
    gateway.call("kv/compaction", &format!("{{\"revision\":\"{revision}\",\"physical\":true}}"));
    assert_eq!(number(&gateway.call("kv/range", &range), "count"), 1100);
    etcd.wait_committed();
    drop(etcd);
    let etcd_status = status(bin, &file);
    let backend = open(&file);
    assert_eq!(backend.check().len(), 0);
    assert_eq!(hash(&backend.read()).0, number(&etcd_status, "hash"));
}

/// Checks that a copy of the committed state is a valid file with the same content.
fn check_copy(bin: &Path, file: &Path, dir: &Path, expected: (u64, u64)) {
    let backend = open(file);
    let source = backend.read().snapshot_source();
    let mut copy = vec![0; source.len() as usize];
    for (at, chunk) in copy.chunks_mut(32768).enumerate() {
        assert_eq!(source.read_at(chunk, at as u64 * 32768).unwrap(), chunk.len());
    }
    let path = dir.join("copy.db");
    std::fs::write(&path, &copy).unwrap();
    assert_eq!(number(&status(bin, &path), "hash"), expected.0);
    assert_eq!(hash(&open(&path).read()), expected);
}

#[test]
#[ignore = "external: Go etcd"]
fn file_is_compatible_with_go_etcd() {
    let go = Reference::find(env!("CARGO_TARGET_TMPDIR"));
    let data = std::env::temp_dir().join(format!("balsa-backend-{}", std::process::id()));
    exchange(go.etcd.parent().unwrap(), &data);
    std::fs::remove_dir_all(&data).unwrap();
}

type Records = Vec<(Bytes, Bytes)>;

fn records(backend: &Backend, bucket: Bucket) -> Records {
    backend.range(bucket, b"", None).map(Result::unwrap).collect()
}

fn change_page_size(file: &Path, page_size: usize) {
    let old = open(file);
    std::fs::remove_file(file).unwrap();
    let options = Options { page_size: page_size as u32, ..Options::default() };
    let mut new = Backend::open(Arc::new(OsDisk), file, options).unwrap();
    for bucket in Bucket::ALL {
        records(&old, bucket).into_iter().for_each(|(key, value)| new.put(bucket, key, value));
    }
    new.commit().unwrap();
}

/// Appends records whose leaves have just enough room for their checksums, or just too little.
fn append_around_page_boundaries(backend: &mut Backend, page_size: usize) -> Records {
    let last = records(backend, Bucket::Key).pop();
    let first = last.map_or(2, |(key, _)| revision_of(&key) + 1);
    let around = |pages: usize| [0, 1, 2, 7, 8, 11, 12, 13].map(|less| pages * page_size + 1 - 16 - less);
    let sizes = [1, 2, 8].into_iter().flat_map(around).chain(80..180);
    let added = Vec::from_iter((first..).zip(sizes).map(|(revision, size)| record_of_size(revision, size)));
    added.iter().cloned().for_each(|(key, value)| backend.put(Bucket::Key, key, value));
    backend.commit().unwrap();
    added
}

fn revision_of(key: &[u8]) -> u64 {
    u64::from_be_bytes(*key.first_chunk().unwrap())
}

/// Runs the member, which deletes and compacts these records of [`record_of_size`].
fn delete_and_compact(member: &mut Member, records: &Records) {
    member.start().unwrap();
    let mut gateway = Gateway { socket: http::connect(member.ports.client, WAIT_MAX).unwrap() };
    let name = |revision: u64| base64(format!("{revision:06}").as_bytes());
    for revision in records.iter().map(|(key, _)| revision_of(key)) {
        let range = format!(r#"{{"key":"{}","range_end":"{}"}}"#, name(revision), name(revision + 1));
        assert_eq!(number(&gateway.call("kv/deleterange", &range), "deleted"), 1);
    }
    let put = gateway.call("kv/put", &format!(r#"{{"key":"{}"}}"#, base64(b"last")));
    gateway
        .call("kv/compaction", &format!(r#"{{"revision":"{}","physical":true}}"#, number(&put, "revision")));
    drop(gateway);
    member.stop().unwrap();
}

fn alternate(release: &Reference, page_size: usize) {
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::new(&release.etcd, &dir.path().join("data"), Ports::free());
    let file = member.data_dir.join("member/snap/db");
    let snapshot = dir.path().join("snapshot.db");
    delete_and_compact(&mut member, &Vec::new());
    change_page_size(&file, page_size);

    let mut live = Records::new();
    for restores in [false, true] {
        let mut backend = open(&file);
        let added = append_around_page_boundaries(&mut backend, page_size);
        backend.defragment().unwrap();
        let image = layout::copy(&backend.read()).unwrap();
        assert_eq!(layout::page_size(&image), page_size);
        std::fs::write(&snapshot, image).unwrap();
        assert_eq!(
            number(&status(release.etcd.parent().unwrap(), &snapshot), "hash"),
            hash(&backend.read()).0
        );
        drop(backend);

        if restores {
            std::fs::remove_dir_all(&member.data_dir).unwrap();
            let mut command = process::command(&release.etcdutl);
            command.args(["snapshot", "restore", "--skip-hash-check"]).arg(&snapshot);
            process::run(command.args(member.restore_flags(&member.entry()))).unwrap();
        }
        // The release rewrites the leaf of each size in one of the two rounds.
        let mut deleted = std::mem::take(&mut live);
        deleted.extend(added.iter().step_by(2).cloned());
        live.extend(added.into_iter().skip(1).step_by(2));
        delete_and_compact(&mut member, &deleted);

        let backend = open(&file);
        assert_eq!(backend.check().len(), 0);
        let mut found = records(&backend, Bucket::Key);
        found.pop().expect("the key `last`");
        assert!(found == live, "{} records instead of {}", found.len(), live.len());
    }
}

#[test]
#[ignore = "external: Go etcd, and the releases in ETCD_RELEASES"]
fn releases_change_compact_and_restore_files_with_checksums() {
    let others = [Release::Go(5), Release::Go(6), Release::Go(7), Release::Balsa];
    let installed = others.into_iter().filter_map(|release| release.find().ok());
    let mut releases = Vec::from_iter(installed.filter(|release| release.etcd.exists()));
    let reference = Reference::find(env!("CARGO_TARGET_TMPDIR"));
    releases.retain(|release| release.etcd != reference.etcd);
    for release in releases.iter().chain([reference]) {
        for page_size in [4096, 16_384, 65_536] {
            println!("{} with pages of {page_size} bytes", release.etcd.display());
            alternate(release, page_size);
        }
    }
}
