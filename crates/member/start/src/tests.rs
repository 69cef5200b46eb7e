//! Tests of the start of a member, and helpers for other tests.

use std::path::Path;
use std::sync::Arc;

use ::raft::{ConfState, Entry, EntryKind, HardState, Index, MemberId, Term};
use backend::{Bucket, schema};
use bytes::Bytes;
use disk::{Disk, Open};
use engine::opened_member::OpenedMember;
use engine::peer::client::Dialer;
use engine::peer::rpc_client::Cluster;
use prost::Message as _;
use proto::raftpb;
use settings::Config;
use store::Store;
use wal::Wal;

use super::*;
use crate::files::prepare_dirs;
use crate::open::Opener;

/// Opens or creates the files, without asking other members.
pub fn boot(disk: &Arc<dyn Disk>, config: &Config, joined: Option<Cluster>) -> Result<OpenedMember, Error> {
    let files = Opener::new(disk, config, false);
    prepare_dirs(disk, config)?;
    if !files.has_log() {
        return files.create(config, joined);
    }
    futures_util::FutureExt::now_or_never(files.open(config, &Dialer::new(config).unwrap()))
        .expect("no request")
}

fn config(cluster: &str, token: &str) -> Config {
    Config { initial_cluster: cluster.into(), initial_cluster_token: token.into(), ..Config::default() }
}

pub fn new_member_config() -> Config {
    Config {
        data_dir: "/var/lib/etcd".into(),
        advertise_peer_urls: vec![golang::Url::http("localhost", 2380)],
        ..config("default=http://localhost:2380", "etcd-cluster")
    }
}

pub fn start(disk: &disk::MemDisk) -> OpenedMember {
    boot(&(Arc::new(disk.clone()) as Arc<dyn Disk>), &new_member_config(), None).unwrap()
}

#[test]
fn advertised_url_may_have_the_ip_address_of_the_configured_host_name() {
    let boot_at = |host: &str| {
        let advertise_peer_urls = vec![golang::Url::http(host, 2380)];
        let disk = Arc::new(disk::MemDisk::new(0)) as Arc<dyn Disk>;
        boot(&disk, &Config { advertise_peer_urls, ..new_member_config() }, None)
    };
    boot_at("127.0.0.1").unwrap();
    let error = boot_at("127.0.0.2").err().unwrap().to_string();
    assert!(error.contains("missing from --initial-advertise-peer-urls=http://127.0.0.2:2380"), "{error}");
}

#[test]
fn new_log_and_its_parent_directories_survive_a_crash() {
    for seed in 0..50 {
        let disk = disk::MemDisk::new(seed);
        drop(start(&disk));
        assert!(Wal::exists(&disk.crash(seed), &new_member_config().wal_path()), "seed {seed}");
    }
}

#[test]
fn interrupted_first_start_can_be_repeated() {
    interrupt_first_start("");
    interrupt_first_start("/mnt/wal");
}

/// Crashes at each operation of a first start. `wal_dir` is empty, or an existing directory like a mount point.
fn interrupt_first_start(wal_dir: &str) {
    let lost_and_found = Path::new("/mnt/wal/lost+found");
    let others: String = (1..=4).map(|n| format!(",m{n}=http://10.0.0.{n}:2380")).collect();
    // With five members, the first entries are longer than a sector of the disk.
    let config = Config {
        initial_cluster: new_member_config().initial_cluster + &others,
        wal_dir: wal_dir.into(),
        ..new_member_config()
    };
    let boot_from = |disk: &disk::MemDisk| boot(&(Arc::new(disk.clone()) as _), &config, None);
    for op in 1.. {
        // The seed determines how much of the last write survives the crash.
        for seed in 0..20 {
            let disk = disk::MemDisk::new(seed);
            disk::create_dir_synced(&disk, lost_and_found, 0o700).unwrap();
            disk.crash_at_op(disk.ops() + op);
            if boot_from(&disk).is_ok() {
                return assert!(op > 10, "only {op} operations");
            }
            let disk = disk.crash(seed);
            let OpenedMember { restored, .. } = boot_from(&disk).unwrap();
            assert!(disk.exists(lost_and_found));
            let commit_and_len = (restored.hard_state.commit, restored.entries.len());
            assert_eq!(
                commit_and_len,
                (Index(5), 5),
                "crash at operation {op}, seed {seed}: no leader can be elected"
            );
        }
    }
}

fn file_bytes(disk: &dyn Disk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, Open::read()).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn put_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) {
    disk.open(path, Open::truncate(0o600)).unwrap().write_at(bytes, 0).unwrap();
}

#[test]
fn database_older_than_the_snapshot_is_replaced_by_the_received_one() {
    let disk = disk::MemDisk::new(0);
    let (config, OpenedMember { mut wal, mut store, restored, member_id, .. }) =
        (new_member_config(), start(&disk));
    let change = raftpb::ConfChange::decode(restored.entries[0].data.clone()).unwrap();
    store.apply_conf_change(1, 1, &change);
    let mut apply = |index: u64| {
        store.apply(store::Entry { index, term: 1, data: &Bytes::new() }, |_| true);
        store.commit().unwrap();
        file_bytes(&disk, &config.db_path())
    };
    let (old, new) = (apply(2), apply(5));
    drop(store);
    let entry = |index| Entry {
        term: Term(1),
        index: Index(index),
        kind: EntryKind::Normal,
        data: bytes::Bytes::new(),
    };
    let state = HardState { term: Term(1), vote: MemberId::NONE, commit: Index(5) };
    wal.append(Some(&state), &(2..=5).map(entry).collect::<Vec<_>>()).unwrap();
    let conf_state = Some(ConfState { voters: vec![MemberId(member_id)], ..ConfState::default() });
    let snapshot = wal::SnapshotRecord { index: Index(5), term: Term(1), conf_state };
    wal.save_snapshot(&snapshot).unwrap();
    wal.close().unwrap();

    let received = config.snap_path().join(wal::snap::received_db_name(Index(5)));
    put_file(&disk, &config.db_path(), &old);
    let error = boot(&(Arc::new(disk.clone()) as Arc<dyn Disk>), &config, None).err().unwrap().to_string();
    assert!(error.contains("failed to find database snapshot file"), "{error}");
    for _ in 0..2 {
        put_file(&disk, &received, &new);
        assert_eq!(start(&disk).store.consistent_index(), 5);
        assert!(!disk.exists(&received));
        // In the second round, the old database has a version that the store does not accept.
        put_file(&disk, &config.db_path(), &old);
        let shared = Arc::new(disk.clone()) as Arc<dyn Disk>;
        let mut backend = database(&shared, &config).open().unwrap();
        let version = Bytes::from_static(b"9.9.0");
        backend.put(Bucket::Meta, Bytes::from_static(schema::meta::STORAGE_VERSION), version);
        backend.commit().unwrap();
        Store::open(backend, store::Options::default()).err().unwrap();
    }
}
