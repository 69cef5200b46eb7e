//! Comparison with Go etcd: the same history must have the same hash at every revision, before and after compactions,
//! and this crate must read the file that Go etcd wrote. Requests go through the JSON gateway, except for HashKV, which
//! the gateway of etcd 3.5 does not offer: `curl` sends it by gRPC.

use std::sync::Arc;

use backend::{Backend, Options};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use cluster::http::Request;
use cluster::reference::Reference;
use cluster::{Process, WAIT_MAX, process};
use fastrand::Rng;
use mvcc::Kv;
use prost::Message;
use proto::etcdserverpb as pb;

use crate::fixture::{RandomKeys, Store};

struct Etcd {
    process: Process,
    port: u16,
    dir: tempfile::TempDir,
    /// Since etcd 3.6 the hash that a compaction computes is stored, and returned for the compacted revision.
    stores_hashes: bool,
}

impl Etcd {
    fn start(go: &Reference) -> Etcd {
        let dir = tempfile::tempdir().unwrap();
        let (process, port) = cluster::start_single(&go.etcd, dir.path(), &["--unsafe-no-fsync"]).unwrap();
        Etcd { process, port, dir, stores_hashes: go.version() != "3.5" }
    }

    fn call(&self, path: &str, body: &str) -> String {
        Request::new("POST", &format!("/v3/{path}")).send(self.port, body.as_bytes()).unwrap().text()
    }

    /// Returns the hash at a revision and its compact revision, or `None` if the request is refused.
    fn hash(&self, revision: i64) -> Option<(u32, i64)> {
        // In gRPC, one byte and the length precede a message. A refusal contains no message.
        const PREFIX_BYTES: usize = 5;
        let message = pb::HashKvRequest { revision }.encode_to_vec();
        let prefix = (message.len() as u64).to_be_bytes();
        let body = self.dir.path().join("request");
        std::fs::write(&body, [&prefix[8 - PREFIX_BYTES..], &message].concat()).unwrap();
        let mut curl = process::command("curl");
        curl.args(["-sS", "--http2-prior-knowledge", "--data-binary", &format!("@{}", body.display())])
            .args(["-H", "content-type: application/grpc", "-H", "te: trailers"])
            .arg(format!("http://127.0.0.1:{}/etcdserverpb.Maintenance/HashKV", self.port));
        let output = process::output(&mut curl, "").unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let hash = pb::HashKvResponse::decode(output.stdout.get(PREFIX_BYTES..)?).unwrap();
        Some((hash.hash, hash.compact_revision))
    }

    fn stop(mut self) -> tempfile::TempDir {
        self.process.stop(WAIT_MAX).unwrap();
        self.dir
    }
}

fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Compares the hashes at every fourth revision, because each request starts a `curl` process. `round` determines the
/// first revision.
fn compare_hashes(etcd: &Etcd, store: &Store, round: i64, reason: &str) {
    let newest = store.kv.current_revision();
    let some = (round % 4..=newest + 1).step_by(4);
    for revision in some.chain([0, store.kv.compact_revision().max(0), newest]) {
        let ours = match revision {
            1.. if !etcd.stores_hashes && revision <= store.kv.compact_revision() => None,
            _ => store.reader().hash_kv(revision).ok().map(|hash| (hash.hash, hash.compact_revision)),
        };
        assert_eq!(ours, etcd.hash(revision), "{reason}, revision {revision}");
    }
}

#[test]
#[ignore = "external: Go etcd, curl"]
fn hashes_of_a_random_history_match_go_etcd() {
    let go = Reference::find(env!("CARGO_TARGET_TMPDIR"));
    let etcd = Etcd::start(go);
    let mut store = Store::new();
    let mut rng = Rng::with_seed(7);
    for round in 0..6 {
        for _ in 0..25 {
            let (key, end) = (rng.key(), rng.end());
            if rng.u64(..4) == 0 {
                let body = format!("{{\"key\":\"{}\",\"range_end\":\"{}\"}}", base64(&key), base64(&end));
                etcd.call("kv/deleterange", &body);
                store.delete_range(&key, &end);
            } else {
                let value = rng.u64(..100).to_string();
                etcd.call(
                    "kv/put",
                    &format!("{{\"key\":\"{}\",\"value\":\"{}\"}}", base64(&key), base64(&value)),
                );
                store.put(&key, &value);
            }
        }
        compare_hashes(&etcd, &store, round, &format!("round {round}, written"));
        let newest = store.kv.current_revision();
        // Not the newest revision, whose hash also depends on the previous compaction until a restart.
        let at = newest - rng.i64(1..15);
        let result = etcd.call("kv/compaction", &format!("{{\"revision\":\"{at}\",\"physical\":true}}"));
        assert!(result.contains("header"), "{result}");
        store.compact(at);
        compare_hashes(&etcd, &store, round + 2, &format!("round {round}, compacted at {at}"));
    }
    let current = store.kv.current_revision();
    let expected = store.hash(current);
    let dir = etcd.stop();
    let path = dir.path().join("member/snap/db");
    let mut backend = Backend::open(Arc::new(disk::OsDisk), &path, Options::default()).unwrap();
    let kv = Kv::open(&mut backend).unwrap();
    let hash = kv.reader(&backend).hash_kv(current).unwrap();
    assert_eq!(
        (kv.current_revision(), (hash.hash, hash.compact_revision)),
        (current, expected),
        "the file written by Go etcd"
    );
}
