//! Tests of restarts on a simulated disk, without threads: after crashes, restores and changes by an operator, a member
//! starts, becomes the leader, and has all acknowledged writes.

use std::path::Path;
use std::sync::Arc;

use ::raft::{Index, MemberId, Role, Snapshot};
use disk::{Disk, MemDisk, Open};
use engine::opened_member::OpenedMember;
use engine::peer::rpc_client::Cluster;
use node::{Input, Node, Proposal};
use prost::Message as _;
use proto::{etcdserverpb as pb, raftpb};
use replica::conf_state;
use settings::Config;
use store::Store;
use wal::{SnapshotRecord, Wal, codec};

use crate::tests::{boot, new_member_config};

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

struct Member {
    disk: Arc<dyn Disk>,
    wal: Wal,
    store: Store,
    node: Node,
}

impl Member {
    /// Starts the member and waits until it is the leader.
    fn start(disk: &MemDisk, config: &Config) -> Outcome<Member> {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let OpenedMember { wal, store, restored, member_id, .. } = boot(&disk, config, None)?;
        let mut config = node::Config::new(MemberId(member_id), 1);
        config.snapshot_index = restored.snapshot_index;
        let mut member = Member { disk, wal, store, node: Node::new(config, restored)? };
        for _ in 0..100 {
            member.run()?;
            if member.node.status().role == Role::Leader {
                return Ok(member);
            }
            member.node.step(Input::Tick);
        }
        Err("no leader is elected".into())
    }

    /// Processes all outputs of the node.
    fn run(&mut self) -> Outcome<()> {
        loop {
            let output = self.node.take_output();
            if output.is_empty() {
                return Ok(());
            }
            if let Some(persist) = output.persist {
                self.wal.append(persist.hard_state.as_ref(), &persist.entries)?;
                self.wal.sync()?;
                self.node.step(Input::Persisted { seq: persist.seq });
            }
            for entry in output.apply {
                let (index, term) = (entry.index, entry.term.0);
                if entry.changes_members() {
                    let change = raftpb::ConfChange::decode(entry.data.clone())?;
                    let outcome = self.store.apply_conf_change(index.0, term, &change);
                    let change = codec::decode_conf_change(entry.data)?;
                    let change = outcome.to_raft.then_some(change);
                    self.node.step(Input::ConfChangeApplied { index, change });
                } else {
                    self.store.apply(store::Entry { index: index.0, term, data: &entry.data }, |_| true);
                }
                self.node.step(Input::Applied { index });
            }
        }
    }

    /// Puts `count` new keys, each in a revision of its own.
    fn put(&mut self, count: u64) -> Outcome<()> {
        for id in 1..=count {
            let key = format!("k{}", self.store.revision()).into();
            let put = pb::PutRequest { key, value: "v".into(), ..Default::default() };
            let header = Some(pb::RequestHeader { id, ..Default::default() });
            let request = pb::InternalRaftRequest { header, put: Some(put), ..Default::default() };
            self.node.step(Input::Propose(Proposal { id, data: request.encode_to_vec().into() }));
            self.run()?;
        }
        Ok(())
    }

    /// Writes the `.snap` file of a snapshot at `index` and its record.
    fn save_snapshot(&mut self, index: Index) -> Outcome<()> {
        let (conf_state, data) = (conf_state(&self.store), self.store.snapshot_data());
        let snapshot = Snapshot { index, term: self.node.status().last_term, conf_state, data };
        wal::snap::save(&*self.disk, &new_member_config().snap_path(), &snapshot)?;
        self.wal.save_snapshot(&SnapshotRecord::from_snapshot(&snapshot))?;
        Ok(())
    }

    /// Takes a snapshot and purges old files.
    fn snapshot(&mut self) -> Outcome<()> {
        self.store.commit()?;
        let index = self.node.status().last_index;
        self.save_snapshot(index)?;
        let dir = &new_member_config().snap_path();
        wal::snap::remove_received_below(&*self.disk, dir, index)?;
        if let Some(index) = self.wal.release() {
            Wal::purge(&*self.disk, self.wal.dir(), 1, usize::MAX)?;
            wal::snap::purge(&*self.disk, dir, 1, index)?;
        }
        Ok(())
    }

    /// Stores the database received from a leader, and stops the member before its own database is replaced.
    fn receive(mut self, index: Index, database: &[u8]) -> Outcome<()> {
        let dir = &new_member_config().snap_path();
        let (temporary, received) = (dir.join("tmp1"), dir.join(wal::snap::received_db_name(index)));
        let file = self.disk.open(&temporary, Open::create_new(0o600))?;
        file.write_at(database, 0)?;
        file.sync()?;
        self.disk.rename(&temporary, &received)?;
        self.disk.sync_dir(dir)?;
        self.save_snapshot(index)
    }

    fn stop(mut self) -> Outcome<()> {
        self.store.commit()?;
        Ok(self.wal.close()?)
    }
}

/// Returns the database of a leader, and the index of its last entry.
fn leaders_database() -> (Index, Vec<u8>) {
    let mut leader = Member::start(&MemDisk::new(0), &new_member_config()).unwrap();
    leader.put(30).unwrap();
    leader.store.commit().unwrap();
    let copy = leader.store.backend().read().snapshot_source();
    let mut bytes = vec![0; copy.len() as usize];
    copy.read_at(&mut bytes, 0).unwrap();
    (leader.node.status().last_index, bytes)
}

/// Runs a member through every kind of change to its files. Sets `acknowledged` to the last acknowledged revision after
/// each step.
fn run_all_steps(
    disk: &MemDisk,
    (index, database): &(Index, Vec<u8>),
    acknowledged: &mut i64,
) -> Outcome<()> {
    let config = &new_member_config();
    let mut member = Member::start(disk, config)?;
    for step in 0..9 {
        match step {
            1 | 3 | 6 => member.snapshot()?,
            4 => {
                member.receive(*index, database)?;
                member = Member::start(disk, config)?;
            }
            7 => {
                let Member { wal, store, .. } = member;
                store.into_backend().defragment()?;
                wal.close()?;
                member = Member::start(disk, config)?;
            }
            _ => member.put(2)?,
        }
        *acknowledged = member.store.revision();
    }
    member.stop()
}

#[test]
fn member_restarts_after_a_crash_at_any_disk_operation() {
    let database = leaders_database();
    let (no_crash, mut last) = (MemDisk::new(0), 0);
    run_all_steps(&no_crash, &database, &mut last).unwrap();
    assert!(no_crash.ops() > 100 && last > 30, "{} operations, revision {last}", no_crash.ops());
    let step = if std::env::var_os("BALSA_LONG").is_some() { 1 } else { 9 };
    for op in (1..=no_crash.ops()).step_by(step) {
        let (disk, mut acknowledged) = (MemDisk::new(op), 1);
        disk.crash_at_op(op);
        let _ = run_all_steps(&disk, &database, &mut acknowledged);
        let mut member = Member::start(&disk.crash(op), &new_member_config())
            .unwrap_or_else(|error| panic!("crash at operation {op}: {error}"));
        let revision = member.store.revision();
        assert!(
            revision >= acknowledged,
            "crash at operation {op}: revision {revision} instead of {acknowledged}"
        );
        member.put(1).unwrap();
        member.snapshot().unwrap();
    }
}

#[test]
fn created_but_unwritten_files_are_ignored() {
    let config = &new_member_config();
    let (wal, snap) = (config.wal_path(), config.snap_path());
    let leftovers = [
        wal.join("0000000000000001-0000000000000099.wal"),
        wal.join("0.tmp"),
        wal.join("1.tmp"),
        wal.with_file_name("wal.tmp"),
        snap.join("0000000000000002-0000000000000003.snap"),
        snap.join("0000000000000009.snap.db"),
        snap.join("tmp123"),
        snap.join("db.tmp.123"),
        snap.join("db.new"),
    ];
    // An empty database is restored from the log. One that contains only zeros is corrupt, so it is not tested.
    for (files, len) in [(&leftovers[..], 0), (&leftovers[..], 4096), (&[config.db_path()][..], 0)] {
        let disk = disk_with_keys(config);
        for path in files {
            disk.open(path, Open::truncate(0o600)).unwrap().set_len(len).unwrap();
        }
        let mut member = Member::start(&disk, config).unwrap();
        member.put(1).unwrap();
        member.snapshot().unwrap();
        drop(member);
        assert_eq!(Member::start(&disk, config).unwrap().store.revision(), 5);
    }
}

/// Returns the disk of a stopped member that has three keys.
fn disk_with_keys(config: &Config) -> MemDisk {
    let disk = MemDisk::new(0);
    let mut member = Member::start(&disk, config).unwrap();
    member.put(3).unwrap();
    member.stop().unwrap();
    disk
}

fn move_log(disk: &MemDisk, config: &Config) {
    disk.rename(&config.wal_path(), Path::new("/elsewhere")).unwrap();
}

#[test]
fn database_without_its_log_is_refused_and_not_changed() {
    let config = &new_member_config();
    let disk = disk_with_keys(config);
    move_log(&disk, config);
    for _ in 0..2 {
        let error = Member::start(&disk, config).err().unwrap().to_string();
        assert!(error.contains("there is no log in /var/lib/etcd/member/wal"), "{error}");
    }
    disk.rename(Path::new("/elsewhere"), &config.wal_path()).unwrap();
    assert_eq!(Member::start(&disk, config).unwrap().store.revision(), 4);
}

#[test]
fn joining_member_starts_without_the_data_of_an_earlier_member() {
    let config = &new_member_config();
    let disk = disk_with_keys(config);
    move_log(&disk, config);
    let member =
        store::Member { id: 7, peer_urls: vec!["http://localhost:2380".into()], ..Default::default() };
    let cluster = Cluster { id: 9, members: vec![member] };
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let booted = boot(&shared, config, Some(cluster)).unwrap();
    assert_eq!((booted.member_id, booted.store.revision(), booted.store.consistent_index()), (7, 1, 0));
    assert!(disk.exists(&config.db_path().with_file_name("db.replaced")));
}

#[test]
fn force_new_cluster_promotes_a_learner_and_refuses_a_removed_member() {
    let config = &new_member_config();
    for was_removed in [false, true] {
        let disk = disk_with_keys(config);
        let mut member = Member::start(&disk, config).unwrap();
        let mut members = member.store.members().clone();
        let (id, own) = members.list.pop_first().unwrap();
        if was_removed {
            members.removed.insert(id);
        } else {
            members.list.insert(id, store::Member { is_learner: true, ..own.clone() });
        }
        members.list.insert(
            7,
            store::Member { id: 7, peer_urls: vec!["http://other:2380".into()], ..Default::default() },
        );
        member.store.correct_members(members);
        member.snapshot().unwrap();
        member.stop().unwrap();
        assert!(Member::start(&disk, config).is_err(), "the member cannot elect a leader alone");
        if was_removed {
            let forced = Member::start(&disk, &Config { force_new_cluster: true, ..config.clone() });
            let error = forced.err().unwrap().to_string();
            assert!(error.contains("it was removed from its cluster"), "{error}");
            assert!(error.contains("etcdutl salvage /var/lib/etcd --dry-run"), "{error}");
            continue;
        }
        for force_new_cluster in [true, false] {
            let member = Member::start(&disk, &Config { force_new_cluster, ..config.clone() }).unwrap();
            let members = member.store.members();
            let voters: Vec<_> = members.list.values().map(|m| (m.id, m.is_learner)).collect();
            assert_eq!((voters, member.store.revision()), (vec![(own.id, false)], 4));
            member.stop().unwrap();
        }
    }
}
