//! Test support: a store on a simulated disk with its log, and random requests.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

pub mod generate;

use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use bytes::Bytes;
use disk::MemDisk;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::raftpb;
use store::{ConfChangeOutcome, Entry, Options, Outcome, Store};

/// A committed normal entry or conf change.
#[derive(Clone, Debug)]
pub enum LogEntry {
    Normal(Bytes),
    Conf(raftpb::ConfChange),
}

/// Opens the store on `disk`.
pub fn open(disk: &MemDisk, options: &Options) -> Result<Store, store::Error> {
    let small = backend::Options { growth_bytes: 64 << 10, map_min_bytes: 1 << 20, ..Default::default() };
    let path = Path::new("/data/db");
    let disk: Arc<dyn disk::Disk> = Arc::new(disk.clone());
    disk.create_dir_all(Path::new("/data"), 0o700)
        .map_err(|e| store::Error::Damaged { bucket: "(disk)", what: e.to_string() })?;
    Store::open(Backend::open(disk, path, small)?, options.clone())
}

/// Copies the committed database of `store` to another disk, where it replaces the existing one.
pub fn copy(store: &Store, disk: &MemDisk) -> Backend {
    use disk::Disk;
    let source = store.backend().read().snapshot_source();
    let mut bytes = vec![0; source.len() as usize];
    assert_eq!(source.read_at(&mut bytes, 0).unwrap(), bytes.len());
    let (received, path) = (Path::new("/data/received"), Path::new("/data/db"));
    let file = disk.open(received, disk::Open::create_new(0o600)).unwrap();
    file.write_at(&bytes, 0).unwrap();
    file.sync().unwrap();
    disk.rename(received, path).unwrap();
    disk.sync_dir(Path::new("/data")).unwrap();
    let small = backend::Options { growth_bytes: 64 << 10, map_min_bytes: 1 << 20, ..Default::default() };
    Backend::open(Arc::new(disk.clone()), path, small).unwrap()
}

/// A store with its disk and its log.
pub struct Machine {
    pub disk: MemDisk,
    pub options: Options,
    pub store: Option<Store>,
    pub log: Vec<LogEntry>,
    pub term: u64,
}

impl Machine {
    pub fn new(options: Options) -> Self {
        let disk = MemDisk::new(1);
        let store = Some(open(&disk, &options).unwrap());
        Self { disk, options, store, log: Vec::new(), term: 2 }
    }

    pub fn store(&mut self) -> &mut Store {
        self.store.as_mut().unwrap()
    }

    /// Appends an entry to the log and applies it.
    pub fn apply(&mut self, data: Bytes, needs_response: bool) -> Outcome {
        self.log.push(LogEntry::Normal(data.clone()));
        let (index, term) = (self.log.len() as u64, self.term);
        let outcome = self.store().apply(Entry { index, term, data: &data }, |_| needs_response);
        self.store().assert_invariants();
        outcome
    }

    pub fn request(&mut self, request: &pb::InternalRaftRequest) -> Outcome {
        self.apply(request.encode_to_vec().into(), true)
    }

    pub fn conf_change(&mut self, change: &raftpb::ConfChange) -> ConfChangeOutcome {
        self.log.push(LogEntry::Conf(change.clone()));
        let (index, term) = (self.log.len() as u64, self.term);
        self.store().apply_conf_change(index, term, change)
    }

    /// Closes the store without committing, opens it again from the disk and replays the whole log.
    pub fn reopen(&mut self) {
        drop(self.store.take());
        let mut store = open(&self.disk, &self.options).unwrap();
        replay(&mut store, &self.log, self.term);
        self.store = Some(store);
    }
}

/// Replays the whole log, as at startup.
pub fn replay(store: &mut Store, log: &[LogEntry], term: u64) {
    for (i, logged) in log.iter().enumerate() {
        let index = i as u64 + 1;
        match logged {
            LogEntry::Normal(data) => {
                store.apply(Entry { index, term, data }, |_| false);
            }
            LogEntry::Conf(change) => {
                store.apply_conf_change(index, term, change);
            }
        }
    }
}

/// Returns all records of all buckets as text, except the consistent index and term.
pub fn contents(store: &Store) -> Vec<String> {
    const POSITION: [&[u8]; 2] = [b"consistent_index", b"term"];
    let mut all = Vec::new();
    for bucket in backend::Bucket::ALL {
        for record in store.backend().range(bucket, b"", None) {
            let (key, value) = record.unwrap();
            if !POSITION.contains(&&key[..]) {
                all.push(format!("{}/{} = {}", bucket.name(), key.escape_ascii(), value.escape_ascii()));
            }
        }
    }
    all
}

/// Formats the state that readers see.
pub fn visible_state(store: &Store) -> String {
    let reader = store.reader();
    let leases: Vec<_> = reader.leases().into_iter().map(|l| (l, reader.lease_keys(l.id))).collect();
    // The hash at the compact revision is skipped, because it is lost by a restart, as in etcd.
    let is_above_compaction = reader.revision() != reader.compact_revision();
    let hash = is_above_compaction.then(|| reader.kv().hash_kv(reader.revision()).unwrap().hash);
    format!(
        "{:?}\n{:?}\n{:?}\n{:?}\n{} {} {:?}",
        {
            // The shape of a map depends on the order of its changes.
            let auth = reader.auth();
            let (users, roles) = (Vec::from_iter(&auth.users), Vec::from_iter(&auth.roles));
            // The `Debug` of a user omits the password.
            let passwords = Vec::from_iter(users.iter().map(|(_, user)| &user.record.password));
            format!("{} {} {users:?} {passwords:?} {roles:?}", auth.enabled, auth.revision)
        },
        reader.members(),
        reader.alarms(),
        leases,
        reader.revision(),
        reader.compact_revision(),
        hash,
    )
}

/// Returns the number of cases of a randomized test: 20 times as many if `BALSA_LONG` is set.
pub fn cases(usual: u64) -> u64 {
    if std::env::var_os("BALSA_LONG").is_some() { usual * 20 } else { usual }
}
