//! `Kv::follow_prefix` of the crate `client`. It is tested here, because `etcdctl` saves and restores the snapshots.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::path::Path;

use client::{Client, Kv, Options, Update, Updates};
use cluster::reference::{Reference, balsa};
use cluster::{Cluster, Setup, WAIT_MAX, process};
use futures_util::StreamExt;
use proto::etcdserverpb::CompactionRequest;
use tempfile::TempDir;

const ETCDCTL: &str = env!("CARGO_BIN_EXE_etcdctl");

struct Site {
    cluster: Cluster,
    dir: TempDir,
}

impl Site {
    fn start(etcd: &Path) -> Site {
        let dir = tempfile::tempdir().unwrap();
        Site { cluster: Cluster::start(Setup::new(etcd, 1, dir.path())).unwrap(), dir }
    }

    async fn client(&self, max_recv_bytes: usize) -> Client {
        let options = Options { max_recv_bytes, ..Options::new([self.cluster.endpoints()]) };
        Client::connect(options).await.unwrap().with_timeout(Some(WAIT_MAX))
    }

    /// Returns a client with a new connection, because a write over one from before a restart may fail.
    async fn kv(&self) -> Kv {
        self.client(1 << 30).await.kv()
    }

    fn ctl(&self, line: &str) {
        let mut command = process::command(ETCDCTL);
        command.current_dir(&self.dir).env("ETCDCTL_ENDPOINTS", self.cluster.endpoints());
        process::run(command.args(line.split(' '))).unwrap();
    }

    /// With `--bump-revision=0`, the cluster keeps its ID.
    fn restore(&mut self, arguments: &str) {
        let initial = self.cluster.initial();
        let member = &mut self.cluster.members[0];
        member.kill();
        std::fs::remove_dir_all(&member.data_dir).unwrap();
        let flags = member.restore_flags(&initial).join(" ");
        self.ctl(&format!("snapshot restore {arguments} {flags}"));
        self.cluster.start_all().unwrap();
    }
}

async fn next(updates: &mut Updates) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match tokio::time::timeout(WAIT_MAX, updates.next()).await.unwrap().unwrap().unwrap() {
        Update::Put(kv) => format!("{}={}", text(&kv.key), text(&kv.value)),
        Update::Delete(kv) => format!("-{}", text(&kv.key)),
        other => format!("{other:?}"),
    }
}

async fn expect(updates: &mut Updates, expected: &str) {
    for word in expected.split(' ') {
        assert_eq!(next(updates).await, word, "in {expected}");
    }
}

async fn follow_across_restarts_and_restores(etcd: &Path) {
    let mut site = Site::start(etcd);
    let kv = site.kv().await;
    for (key, value) in [("a/1", "x"), ("a/2", "x"), ("b", "x")] {
        kv.put(key, value).await.unwrap();
    }
    site.ctl("snapshot save early.db");
    let mut updates = kv.follow_prefix("a/").await.unwrap();
    kv.put("a/1", "y").await.unwrap();
    kv.delete("a/2").await.unwrap();
    expect(&mut updates, "Reset a/1=x a/2=x Synced a/1=y -a/2").await;

    // A restart loses no change, and needs no reset.
    site.cluster.members[0].kill();
    site.cluster.start_all().unwrap();
    site.kv().await.put("a/3", "x").await.unwrap();
    expect(&mut updates, "a/3=x").await;
    site.ctl("snapshot save late.db");

    // The revision goes backwards.
    site.restore("early.db --bump-revision=0");
    expect(&mut updates, "Reset a/1=x a/2=x Synced").await;
    site.kv().await.put("a/1", "other").await.unwrap();
    expect(&mut updates, "a/1=other").await;

    // The revision goes forwards. Only a value tells the two histories apart.
    site.restore("late.db --bump-revision=0");
    expect(&mut updates, "Reset a/1=y a/3=x Synced").await;

    site.restore("early.db");
    expect(&mut updates, "Reset a/1=x a/2=x Synced").await;
    site.kv().await.delete("a/1").await.unwrap();
    expect(&mut updates, "-a/1").await;
}

#[tokio::test]
async fn prefix_is_followed_across_restarts_and_restores() {
    follow_across_restarts_and_restores(&balsa(Path::new(ETCDCTL))).await;
}

#[tokio::test]
#[ignore = "external: Go etcd"]
async fn prefix_is_followed_across_restarts_and_restores_with_go_etcd() {
    follow_across_restarts_and_restores(&Reference::find(env!("CARGO_TARGET_TMPDIR")).etcd).await;
}

#[tokio::test]
async fn pages_fit_the_size_limit_and_a_compaction_between_them_resets() {
    let site = Site::start(&balsa(Path::new(ETCDCTL)));
    let client = site.client(10_000).await;
    let (kv, value) = (client.kv(), "v".repeat(1000));
    let keys = Vec::from_iter((10..40).map(|number| format!("a/{number}")));
    for key in &keys {
        kv.put(key, &value).await.unwrap();
    }
    let mut updates = kv.follow_prefix("a/").await.unwrap();
    expect(&mut updates, &format!("Reset a/10={value}")).await;

    let revision = kv.put("b", "").await.unwrap();
    client.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    while next(&mut updates).await != "Reset" {}
    let all = Vec::from_iter(keys.iter().map(|key| format!("{key}={value}"))).join(" ");
    expect(&mut updates, &format!("{all} Synced")).await;

    // The previous values of this revision exceed the limit.
    kv.delete_prefix("a/").await.unwrap();
    expect(&mut updates, "Reset Synced").await;

    kv.put("a/large", "v".repeat(20_000)).await.unwrap();
    expect(&mut updates, "Reset").await;
    assert_eq!(updates.next().await.unwrap().unwrap_err().kind(), client::ErrorKind::MessageTooLarge);
    assert!(updates.next().await.is_none());
}

#[tokio::test]
async fn compaction_before_the_first_page_resets() {
    let site = Site::start(&balsa(Path::new(ETCDCTL)));
    let client = site.client(1 << 30).await;
    let kv = client.kv();
    kv.put("a/1", "x").await.unwrap();
    let mut updates = kv.follow_prefix("").await.unwrap();
    kv.delete("a/1").await.unwrap();
    let revision = kv.put("a/2", "x").await.unwrap();
    client.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    expect(&mut updates, "Reset Reset a/2=x Synced").await;
}
