//! Checks that all members reach the same state from the same entries, also after restarts and crashes, and that
//! malformed entries do not cause a panic.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::support;

use bytes::Bytes;
use fastrand::Rng;
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use store::{ApplyError, Options, Response};
use support::{LogEntry, Machine, cases, contents, generate, open, replay, visible_state};

fn options() -> Options {
    // Without `lease_checkpoint_persist` a restart loses lease checkpoints, as in etcd.
    Options { member_id: 1, quota_bytes: -1, lease_checkpoint_persist: true, ..Options::default() }
}

fn random_log(random: &mut Rng, len: u64) -> Vec<LogEntry> {
    let mut log = generate::initial_members();
    log.extend((0..len).map(|_| generate::entry(random)));
    log
}

/// Applies an entry and formats the outcome for comparison.
fn apply(machine: &mut Machine, entry: &LogEntry, needs_response: bool) -> String {
    match entry {
        LogEntry::Normal(data) => {
            let outcome = machine.apply(data.clone(), needs_response);
            assert!(!outcome.result.as_ref().is_err_and(ApplyError::is_fatal), "{:?}", outcome.result);
            format!("{:?} {:?}", outcome.result, outcome.events)
        }
        LogEntry::Conf(change) => {
            let outcome = machine.conf_change(change);
            format!("{:?} {outcome:?}", outcome.result)
        }
    }
}

fn finish_compactions(machine: &mut Machine) {
    while machine.store().maintain(1000).unwrap() {}
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn state_does_not_depend_on_commits_restarts_or_skipped_reads() {
    let mut rejected = 0;
    let mut accepted = 0;
    for seed in 0..cases(40) {
        let mut random = Rng::with_seed(seed);
        let log = random_log(&mut random, 150);
        let (mut reference, mut restarting) = (Machine::new(options()), Machine::new(options()));
        for entry in &log {
            let expected = apply(&mut reference, entry, true);
            if expected.starts_with("Err") {
                rejected += 1
            } else {
                accepted += 1
            }
            let needs_response = random.bool();
            let actual = apply(&mut restarting, entry, needs_response);
            assert!(!needs_response || expected == actual, "seed {seed}:\n{expected}\n{actual}");
            match random.u64(..12) {
                0 => restarting.store().commit().unwrap(),
                1 => drop(restarting.store().seal()),
                2 => restarting.reopen(),
                3 => drop(restarting.store().maintain(3).unwrap()),
                _ => {}
            }
        }
        finish_compactions(&mut reference);
        finish_compactions(&mut restarting);
        reference.store().commit().unwrap();
        restarting.store().commit().unwrap();
        assert_eq!(contents(reference.store()), contents(restarting.store()), "seed {seed}");
        assert_eq!(visible_state(reference.store()), visible_state(restarting.store()), "seed {seed}");
        let hash = |m: &mut Machine| m.store().reader().kv().hash().unwrap();
        assert_eq!(hash(&mut reference), hash(&mut restarting), "seed {seed}");
        let before = visible_state(restarting.store());
        restarting.reopen();
        assert_eq!(before, visible_state(restarting.store()), "seed {seed}, after a clean restart");
    }
    // The test is only useful if the log contains many accepted and many rejected requests.
    assert!(accepted > rejected / 2 && rejected > accepted / 10, "{accepted} accepted, {rejected} rejected");
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn replay_after_a_crash_restores_the_state() {
    let mut crashes = 0;
    for seed in 0..cases(25) {
        let mut random = Rng::with_seed(1000 + seed);
        let log = random_log(&mut random, 60);
        let mut reference = Machine::new(options());
        for entry in &log {
            apply(&mut reference, entry, false);
        }
        finish_compactions(&mut reference);

        let mut machine = Machine::new(options());
        machine.disk.crash_at_op(1 + random.u64(..60));
        for entry in &log {
            apply(&mut machine, entry, false);
            if random.u64(..4) == 0 && machine.store().commit().is_err() {
                crashes += 1;
                break;
            }
        }
        drop(machine.store.take());
        let disk = machine.disk.crash(seed);
        let mut store = open(&disk, &options()).unwrap();
        assert!(store.consistent_index() <= machine.log.len() as u64);
        replay(&mut store, &log, machine.term);
        while store.maintain(1000).unwrap() {}
        assert_eq!(contents(reference.store()), contents(&store), "seed {seed}");
        assert_eq!(visible_state(reference.store()), visible_state(&store), "seed {seed}");
    }
    assert!(crashes > 0, "no run crashed");
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn restore_replaces_the_state_for_existing_readers() {
    for seed in 0..cases(25) {
        let mut random = Rng::with_seed(2000 + seed);
        let log = random_log(&mut random, 120);
        let (follower_len, snapshot_len) = (random.usize(..100), 100);
        let (mut leader, mut follower) = (Machine::new(options()), Machine::new(options()));
        log[..snapshot_len].iter().for_each(|entry| drop(apply(&mut leader, entry, false)));
        log[..follower_len].iter().for_each(|entry| drop(apply(&mut follower, entry, false)));
        follower.store().seal();
        let (reader, committer) = (follower.store().reader(), follower.store().committer());

        leader.store().commit().unwrap();
        let index = leader.store().consistent_index();
        let backend = support::copy(leader.store(), &follower.disk);
        let term = leader.term;
        follower.store().restore(backend, index, term).unwrap();
        assert_eq!(contents(leader.store()), contents(follower.store()), "seed {seed}");
        assert_eq!(visible_state(leader.store()), visible_state(follower.store()), "seed {seed}");
        assert_eq!(reader.applied_index(), index);
        assert!(
            !committer.commit_sealed().unwrap(),
            "seed {seed}: no buffer of the old state is left to commit"
        );

        follower.log = leader.log.clone();
        for entry in &log[snapshot_len..] {
            apply(&mut leader, entry, false);
            apply(&mut follower, entry, false);
        }
        finish_compactions(&mut leader);
        finish_compactions(&mut follower);
        assert_eq!(reader.revision(), leader.store().revision());
        assert_eq!(contents(leader.store()), contents(follower.store()), "seed {seed}");
        leader.store().commit().unwrap();
        follower.store().commit().unwrap();
        // The reader and the committer keep the database file locked.
        drop((reader, committer));
        follower.reopen();
        finish_compactions(&mut follower);
        assert_eq!(contents(leader.store()), contents(follower.store()), "seed {seed}, after a restart");
        assert_eq!(
            visible_state(leader.store()),
            visible_state(follower.store()),
            "seed {seed}, after a restart"
        );
    }
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn consistent_index_is_committed_with_its_data() {
    let mut machine = Machine::new(options());
    let mut random = Rng::with_seed(7);
    let log = random_log(&mut random, 150);
    let mut next = 0;
    while next < log.len() {
        for entry in &log[next..(next + 1 + random.usize(..20)).min(log.len())] {
            apply(&mut machine, entry, false);
            match random.u64(..6) {
                0 => machine.store().commit().unwrap(),
                1 => drop(machine.store().seal()),
                _ => {}
            }
        }
        drop(machine.store.take());
        machine.disk = machine.disk.crash(random.u64(..));
        let store = open(&machine.disk, &machine.options).unwrap();
        next = store.consistent_index() as usize;
        let mut reference = Machine::new(options());
        log[..next].iter().for_each(|entry| drop(apply(&mut reference, entry, false)));
        assert_eq!(contents(&store), contents(reference.store()), "at index {next}");
        machine.store = Some(store);
        machine.log.truncate(next);
        // Commit one more entry, so that the loop advances even if every crash loses the whole batch.
        if let Some(entry) = log.get(next) {
            apply(&mut machine, entry, false);
            machine.store().commit().unwrap();
            next += 1;
        }
    }
}

/// Returns a log that adds the initial members and continues with random entries, each mutated up to three times.
fn mutated_log(random: &mut Rng, len: u64) -> Vec<LogEntry> {
    let mut log = generate::initial_members();
    while log.len() < len as usize {
        let encoded = match generate::entry(random) {
            LogEntry::Normal(data) => data,
            LogEntry::Conf(change) => change.encode_to_vec().into(),
        };
        let count = random.u64(..4);
        let data = fixtures::mutate::mutate_message(
            &mut || random.u64(..),
            &encoded,
            count,
            fixtures::mutate::Change::Encoding,
        )
        .into();
        log.push(match proto::lenient::decode(Bytes::clone(&data)) {
            Ok(change) if random.u64(..20) == 0 => LogEntry::Conf(change),
            _ => LogEntry::Normal(data),
        });
    }
    log
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn malformed_entries_have_the_same_result_on_all_members() {
    let (mut accepted, mut invalid) = (0, 0);
    for seed in 0..cases(4) {
        let mut random = Rng::with_seed(3000 + seed);
        let log = mutated_log(&mut random, 120);
        let (mut reference, mut restarting) = (Machine::new(options()), Machine::new(options()));
        for entry in &log {
            let expected = apply(&mut reference, entry, true);
            if expected.contains("InvalidEntry") {
                invalid += 1
            } else {
                accepted += 1
            }
            let actual = apply(&mut restarting, entry, true);
            assert_eq!(expected, actual, "seed {seed}: {entry:?}");
            match random.u64(..12) {
                0 => restarting.store().commit().unwrap(),
                1 => drop(restarting.store().seal()),
                2 => restarting.reopen(),
                3 => drop(restarting.store().maintain(3).unwrap()),
                _ => {}
            }
        }
        finish_compactions(&mut reference);
        finish_compactions(&mut restarting);
        reference.store().commit().unwrap();
        restarting.store().commit().unwrap();
        restarting.reopen();
        finish_compactions(&mut restarting);
        assert_eq!(contents(reference.store()), contents(restarting.store()), "seed {seed}");
        assert_eq!(visible_state(reference.store()), visible_state(restarting.store()), "seed {seed}");
    }
    assert!(invalid > 20 && accepted > invalid, "{accepted} accepted, {invalid} invalid");
}

/// Returns an entry with a txn nested `levels` deep.
fn nested_txn_entry(levels: usize) -> Bytes {
    let put = pb::PutRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
    let header = pb::RequestHeader { id: 7, ..Default::default() }.encode_to_vec();
    let mut entry = Vec::new();
    // In `InternalRaftRequest`, field 6 is `txn` and field 100 is `header`.
    fixtures::mutate::put_bytes(&mut entry, 6, &fixtures::mutate::nested_txn(levels, &put));
    fixtures::mutate::put_bytes(&mut entry, 100, &header);
    entry.into()
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn nested_txns_are_applied_up_to_etcds_limit() {
    let mut machine = Machine::new(options());
    for levels in [1, 48, 49, 128, 256, 257, 4999] {
        let outcome = machine.apply(nested_txn_entry(levels), true);
        // Clients of this server cannot send more than 256 levels. The response of a deeper txn is omitted, because
        // dropping it recursively needs a large stack.
        let is_omitted = outcome.result == Ok(Response::Nothing);
        assert_eq!((outcome.result.is_ok(), is_omitted), (true, levels > 256), "{levels}");
        assert_eq!(outcome.events.map(|events| events.len()), Some(1), "{levels}");
    }
    let revision = machine.store().revision();
    let outcome = machine.apply(nested_txn_entry(5000), true);
    assert!(matches!(outcome.result, Err(ApplyError::InvalidEntry(_))), "{:?}", outcome.result);
    assert_eq!(machine.store().revision(), revision);
}

#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn names_too_long_for_a_database_key_are_rejected() {
    let mut machine = Machine::new(options());
    let request =
        |r| pb::InternalRaftRequest { header: Some(pb::RequestHeader { id: 1, ..Default::default() }), ..r };
    for (length, fits) in [(32_768, true), (32_769, false)] {
        let name = "n".repeat(length);
        let options = Some(proto::authpb::UserAddOptions { no_password: true });
        let user = pb::AuthUserAddRequest { name: name.clone(), options, ..Default::default() };
        let user = request(pb::InternalRaftRequest { auth_user_add: Some(user), ..Default::default() });
        let role = pb::AuthRoleAddRequest { name };
        let role = request(pb::InternalRaftRequest { auth_role_add: Some(role), ..Default::default() });
        assert_eq!(machine.request(&user).result.is_ok(), fits);
        assert_eq!(machine.request(&role).result.is_ok(), fits);
    }
    machine.store().commit().unwrap();
    machine.reopen();
    assert_eq!(machine.store().reader().auth().users.size(), 1);
}

#[test]
fn compaction_at_revision_0_survives_a_restart() {
    let mut machine = Machine::new(options());
    let mut request = |r: pb::InternalRaftRequest| {
        let header = Some(pb::RequestHeader { id: 1, ..Default::default() });
        let outcome = machine.request(&pb::InternalRaftRequest { header, ..r });
        machine.store().commit().unwrap();
        // Reopen before the compaction deletes any record.
        machine.reopen();
        outcome.result
    };
    let compaction = pb::CompactionRequest { revision: 0, physical: false };
    let compact = pb::InternalRaftRequest { compaction: Some(compaction), ..Default::default() };
    assert!(request(compact.clone()).is_ok());
    assert_eq!(request(compact), Err(ApplyError::Compacted));
    let op = |op| pb::RequestOp { request: Some(op) };
    let range = pb::RangeRequest { key: "a".into(), revision: -1, ..Default::default() };
    let put = pb::PutRequest { key: "a".into(), ..Default::default() };
    let success = vec![op(Op::RequestRange(range)), op(Op::RequestPut(put))];
    let txn = pb::TxnRequest { success, ..Default::default() };
    let txn = pb::InternalRaftRequest { txn: Some(txn), ..Default::default() };
    assert_eq!(request(txn), Err(ApplyError::Compacted));
}

/// A put with a lease requires write permission on all keys attached to the lease. The check must not be quadratic.
/// Its time depends on the machine, and is only checked with `BALSA_LONG=1`.
#[test]
#[cfg_attr(miri, ignore = "takes minutes")]
fn writes_to_a_lease_with_many_keys_are_checked_quickly() {
    const KEYS: usize = 30_000;
    let mut machine = Machine::new(options());
    let mut request = |request: pb::InternalRaftRequest| {
        let outcome = machine.request(&request);
        assert!(outcome.result.is_ok(), "{:?}", outcome.result);
    };
    let puts = |range: std::ops::Range<usize>| {
        let put = |n| pb::PutRequest { key: format!("a{n:05}").into(), lease: 7, ..Default::default() };
        let success = range.map(|n| pb::RequestOp { request: Some(Op::RequestPut(put(n))) }).collect();
        Some(pb::TxnRequest { success, ..Default::default() })
    };
    let base = || pb::InternalRaftRequest { id: 1, ..Default::default() };
    request(pb::InternalRaftRequest {
        lease_grant: Some(pb::LeaseGrantRequest { id: 7, ttl: 1000 }),
        ..base()
    });
    request(pb::InternalRaftRequest { txn: puts(0..KEYS), ..base() });
    for name in ["root", "u"] {
        let user = pb::AuthUserAddRequest {
            name: name.into(),
            hashed_password: "Zm9v".into(),
            ..Default::default()
        };
        request(pb::InternalRaftRequest { auth_user_add: Some(user), ..base() });
        let role = pb::AuthRoleAddRequest { name: name.into() };
        request(pb::InternalRaftRequest { auth_role_add: Some(role), ..base() });
        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        request(pb::InternalRaftRequest { auth_user_grant_role: Some(grant), ..base() });
    }
    let perm = proto::authpb::Permission { perm_type: 2, key: "a".into(), range_end: "b".into() };
    let grant = pb::AuthRoleGrantPermissionRequest { name: "u".into(), perm: Some(perm) };
    request(pb::InternalRaftRequest { auth_role_grant_permission: Some(grant), ..base() });
    request(pb::InternalRaftRequest { auth_enable: Some(pb::AuthEnableRequest {}), ..base() });

    let auth_revision = machine.store().reader().auth().revision;
    let header = pb::RequestHeader { id: 1, username: "u".into(), auth_revision };
    let start = std::time::Instant::now();
    let outcome =
        machine.request(&pb::InternalRaftRequest { header: Some(header), txn: puts(0..KEYS / 6), ..base() });
    assert!(outcome.result.is_ok(), "{:?}", outcome.result);
    let is_long = std::env::var_os("BALSA_LONG").is_some();
    assert!(!is_long || start.elapsed().as_secs() < 2, "{:?}", start.elapsed());
}

#[test]
fn digest_has_the_leases_at_the_time_of_the_pin() {
    let grant = |id| pb::InternalRaftRequest {
        header: Some(Default::default()),
        lease_grant: Some(pb::LeaseGrantRequest { id, ttl: 100 }),
        ..Default::default()
    };
    let mut machine = Machine::new(options());
    machine.request(&grant(1)).result.unwrap();
    let pinned = machine.store().pin();
    let before = pinned.digest(&|| false).unwrap().unwrap();
    machine.request(&grant(2)).result.unwrap();
    assert_eq!(pinned.digest(&|| false).unwrap().unwrap().leases, before.leases);
    assert_ne!(machine.store().pin().digest(&|| false).unwrap().unwrap().leases, before.leases);
}
