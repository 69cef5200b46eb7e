//! Exchange of database files with Go etcd in both directions.
#![allow(clippy::unwrap_used)]

use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use backend::{Backend, Bucket, Options, ReadTx};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use cluster::http::{self, Request};
use cluster::reference::Reference;
use cluster::{Process, WAIT_MAX, eventually, process};
use disk::OsDisk;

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

fn varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Returns the key of a revision and its `mvccpb.KeyValue`.
fn record(revision: u64, key: &str, value: &[u8]) -> (Bytes, Bytes) {
    let mut bucket_key = revision.to_be_bytes().to_vec();
    bucket_key.extend_from_slice(b"_\0\0\0\0\0\0\0\0");
    let mut out = vec![0x0a];
    varint(key.len() as u64, &mut out);
    out.extend_from_slice(key.as_bytes());
    for (tag, number) in [(0x10, revision), (0x18, revision), (0x20, 1)] {
        out.push(tag);
        varint(number, &mut out);
    }
    out.push(0x2a);
    varint(value.len() as u64, &mut out);
    out.extend_from_slice(value);
    (Bytes::from(bucket_key), Bytes::from(out))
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
