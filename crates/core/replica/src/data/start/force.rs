//! `--force-new-cluster`: makes this member the only one, after the cluster has lost its quorum for good.
//!
//! The whole log is committed, because a crash can lose the commit index of acknowledged entries.
//!
//! The other members are removed by log entries. Members that join later apply these entries, too, so the entries must
//! be valid by the usual rules. A member that was removed can therefore not be added again.

use raft::{ConfChange, ConfChangeKind, Entry, EntryKind, Index, MemberId, Term};
use store::{ApplyError, ConfChangeContext, Member, Members, Store};
use wal::codec;

use super::{DataDir, DataDirError, Log, Result, StartEnv, StartEvent};
use crate::LogStatus;

/// Peer URL of a member whose log does not contain its own addition yet, as in etcd.
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// What `--force-new-cluster` does at a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Force {
    /// The flag is not set.
    NotAsked,
    /// The flag removes the other members, because the previous start has not had it.
    First,
    /// The flag acts again, because the quorum needs a voter that was added since, and has never started.
    AfterFailedJoin,
    /// The flag was left in the settings. Obeying it would remove the members that have joined since.
    Ignored,
}

impl Force {
    pub fn decide<W>(has_flag: bool, dir: &DataDir, log: &Log<W>, store: &Store, member_id: u64) -> Force {
        if !has_flag {
            Force::NotAsked
        } else if !dir.database.is_forced() {
            Force::First
        } else if has_join_failed(log, store, member_id) {
            Force::AfterFailedJoin
        } else {
            Force::Ignored
        }
    }

    pub fn acts(self) -> bool {
        matches!(self, Force::First | Force::AfterFailedJoin)
    }
}

/// Returns whether this member has served, and the only other voter has not. Two voters commit nothing without each
/// other, so this log is complete. Two other voters could serve without this member, which would not know.
fn has_join_failed<W>(log: &Log<W>, store: &Store, member_id: u64) -> bool {
    let (members, _) = keep_member(log, store, member_id);
    let voters = Vec::from_iter(members.voters());
    // A member publishes its client URLs before it serves. That entry may not be applied yet.
    let has_published = |id: u64| {
        members.list.get(&id).is_some_and(|member| !member.client_urls.is_empty())
            || log.entries.iter().any(|entry| store::published_member(&entry.data) == Some(id))
    };
    // The removal of a voter may never have been committed, and that voter can then serve with the new one.
    let mut uncommitted = log.entries.iter().filter(|entry| entry.index > log.hard_state.commit);
    let may_have_more_voters = uncommitted.any(is_removal);

    !may_have_more_voters
        && voters.len() == 2
        && voters.contains(&member_id)
        && voters.iter().all(|id| has_published(*id) == (*id == member_id))
}

fn is_removal(entry: &Entry) -> bool {
    codec::conf_change_of(entry).is_ok_and(|(change, _)| change.kind == ConfChangeKind::RemoveNode)
}

impl DataDir {
    /// Makes this member the only one, and records that the flag has had its effect.
    pub(super) fn force(
        &self,
        env: &impl StartEnv,
        force: Force,
        log: &mut Log,
        store: &Store,
        member_id: u64,
    ) -> Result<()> {
        let forced = plan(self, log, store, member_id)?;
        write(env, log, forced)?;
        if force == Force::AfterFailedJoin {
            // No write is lost, and the operator has not chosen between databases.
            return Ok(());
        }

        // The operator has chosen this database, whatever was known against it.
        let rewound_s = Some(LogStatus::JUST_REWOUND);
        self.reset_status(LogStatus { is_forced: true, rewound_s, ..LogStatus::default() })
    }
}

/// Returns the members after the whole log, and the uncommitted entries from the first one that would remove this member.
/// Such a removal is replaced by an empty entry.
fn keep_member<W>(log: &Log<W>, store: &Store, member_id: u64) -> (Members, Vec<Entry>) {
    let mut members = store.members().clone();
    let mut rewritten = Vec::new();
    for entry in log.entries.iter().filter(|entry| entry.index.0 > store.consistent_index()) {
        let before =
            (entry.index > log.hard_state.commit && entry.changes_members()).then(|| members.clone());
        // A change that is refused has no effect.
        let _ = preview(store, &mut members, entry);

        let is_removed = |members: &Members| members.removed.contains(&member_id);
        if let Some(before) = before.filter(|before| !is_removed(before) && is_removed(&members)) {
            members = before;
            rewritten.push(Entry { term: entry.term, index: entry.index, ..Entry::default() });
        } else if !rewritten.is_empty() {
            rewritten.push(entry.clone());
        }
    }
    (members, rewritten)
}

/// Returns the entries that make this member the only voter and remove all others. They may overwrite the end of the log.
///
/// # Errors
/// The store would refuse one of these entries, or the log has the record of an uncommitted snapshot.
pub(super) fn plan<W>(dir: &DataDir, log: &Log<W>, store: &Store, member_id: u64) -> Result<Vec<Entry>> {
    let database = &dir.database;
    let Log { hard_state, .. } = log;
    let refusal =
        |reason: String| DataDirError::CannotForce { member_id, reason, salvage: dir.salvage_command() };
    // The WAL must not have an uncommitted snapshot. Once the new cluster has reached the index of such a snapshot, a
    // restart would install the data of the old cluster.
    if wal::highest_snapshot_index(database.disk.as_ref(), &dir.log.dir)? > hard_state.commit {
        return Err(refusal("it was interrupted while it saved a snapshot from the leader".into()));
    }

    let (mut members, mut forced) = keep_member(log, store, member_id);

    // A member that has never received a message has the term 0, which is not valid for entries. A crash can keep
    // entries, and lose the hard state with their term.
    let term = hard_state.term.max(log.entries.last().map_or(Term(1), |entry| entry.term));
    let end = log.last_index().max(hard_state.commit);
    for (count, change) in (1..).zip(changes(&members, member_id)) {
        let data = codec::encode_conf_change(&change);
        let index = Index(end.0 + count);
        let entry = Entry { term, index, kind: EntryKind::ConfChange, data };
        preview(store, &mut members, &entry).map_err(|error| match error {
            ApplyError::IdRemoved => refusal("it was removed from its cluster".into()),
            other => refusal(format!("it cannot be added as a voter ({other})")),
        })?;
        forced.push(entry);
    }
    Ok(forced)
}

/// Appends the entries of [`plan`], and commits the whole log. The result is durable, so later starts do not need the flag.
fn write(env: &impl StartEnv, log: &mut Log, forced: Vec<Entry>) -> Result<()> {
    let Log { wal, hard_state, entries, .. } = log;
    let count = entries.iter().filter(|entry| entry.index > hard_state.commit).count();
    env.report(StartEvent::CommittingEntries { count });

    entries.retain(|entry| forced.first().is_none_or(|first| entry.index < first.index));
    entries.extend_from_slice(&forced);
    if let Some(last) = entries.last() {
        hard_state.term = hard_state.term.max(last.term);
        hard_state.commit = last.index;
    }
    wal.append(Some(hard_state), &forced)?;
    wal.sync()?;
    Ok(())
}

/// Changes `members` as the store will when it applies the entry.
fn preview(store: &Store, members: &mut Members, entry: &Entry) -> Result<(), ApplyError> {
    codec::conf_change_of(entry).map_or(Ok(()), |(_, change)| store.preview_conf_change(members, &change))
}

/// Returns the changes after which this member is the only one, and a voter.
fn changes(members: &Members, member_id: u64) -> Vec<ConfChange> {
    let change = |kind, id, context: Vec<u8>| ConfChange {
        id: 0,
        kind,
        node_id: MemberId(id),
        context: context.into(),
    };
    let member = Member { id: member_id, ..Member::default() };
    let addition = match members.list.get(&member_id) {
        None => Some(Member { peer_urls: vec![DEFAULT_PEER_URL.into()], ..member }.to_json()),
        // Etcd panics in this case with "removed all voters".
        Some(own) if own.is_learner => Some(ConfChangeContext { member, is_promote: true }.to_json()),
        Some(_) => None,
    };
    let addition = addition.map(|context| change(ConfChangeKind::AddNode, member_id, context));
    let others = members.list.keys().filter(|id| **id != member_id);
    addition.into_iter().chain(others.map(|id| change(ConfChangeKind::RemoveNode, *id, Vec::new()))).collect()
}

#[cfg(test)]
mod tests {
    use disk::MemDisk;
    use raft::HardState;

    use super::*;
    use crate::apply::apply_conf_change;
    use crate::data::start::tests::{Env, data_dir, restart};
    use crate::{Ids, RestartOptions, StartedMember};

    const IDS: Ids = Ids { member: 1, cluster: 1 };

    fn member(id: u64) -> Member {
        Member { id, peer_urls: vec![format!("http://m{id}:2380")], ..Member::default() }
    }

    fn add(member: Member) -> ConfChange {
        let kind = if member.is_learner { ConfChangeKind::AddLearnerNode } else { ConfChangeKind::AddNode };
        ConfChange { id: 0, kind, node_id: MemberId(member.id), context: member.to_json().into() }
    }

    fn remove(id: u64) -> ConfChange {
        ConfChange {
            id: 0,
            kind: ConfChangeKind::RemoveNode,
            node_id: MemberId(id),
            context: Vec::new().into(),
        }
    }

    /// Returns the files of member 1. Its log contains `changes`, of which the first `commit` are committed and none is
    /// applied.
    fn files(changes: &[ConfChange], commit: u64) -> MemDisk {
        let disk = MemDisk::new(0);
        let mut wal = data_dir(&disk).join(&Env, IDS, Default::default()).unwrap().wal;
        let entry = |(index, change)| Entry {
            term: Term(1),
            index: Index(index),
            kind: EntryKind::ConfChange,
            data: codec::encode_conf_change(change),
        };
        let entries: Vec<Entry> = (1..).zip(changes).map(entry).collect();
        let state = HardState { term: Term(1), vote: MemberId::NONE, commit: Index(commit) };
        wal.append((commit > 0).then_some(&state), &entries).unwrap();
        wal.close().unwrap();
        disk
    }

    fn force(disk: &MemDisk) -> Result<StartedMember> {
        data_dir(disk).restart(&Env, RestartOptions { force_new_cluster: true, ..RestartOptions::default() })
    }

    /// Forces a new cluster, cuts the power, and starts without the flag. Member 1 must then be the only one.
    fn assert_only_voter(disk: &MemDisk) {
        let forced = force(disk).unwrap().restored;
        let StartedMember { restored, mut store, .. } = restart(&disk.crash(0)).unwrap();
        assert_eq!((restored.hard_state, &restored.entries), (forced.hard_state, &forced.entries));
        assert_eq!(restored.hard_state.commit.0, restored.entries.len() as u64);
        for entry in restored.entries.iter().filter(|entry| entry.changes_members()) {
            apply_conf_change(&mut store, entry);
        }
        let members: Vec<_> = store.members().list.values().map(|m| (m.id, m.is_learner)).collect();
        assert_eq!(members, [(1, false)]);
    }

    #[test]
    fn other_members_are_removed_durably() {
        assert_only_voter(&files(&[add(member(1)), add(member(2)), add(member(3))], 3));
    }

    #[test]
    fn entries_after_the_stored_commit_index_are_kept() {
        let changes = [add(member(1)), add(member(2)), add(member(3))];
        let disk = files(&changes, 2);
        assert_eq!(force(&disk).unwrap().restored.entries[2].data, codec::encode_conf_change(&changes[2]));
        assert_only_voter(&disk);
    }

    #[test]
    fn uncommitted_removal_of_this_member_is_left_out() {
        let changes = [add(member(1)), add(member(2)), remove(1), add(member(3))];
        let disk = files(&changes, 2);
        let entries = force(&disk).unwrap().restored.entries;
        assert!(entries[2].data.is_empty());
        assert_eq!(entries[3].data, codec::encode_conf_change(&changes[3]));
        assert_only_voter(&disk);
    }

    #[test]
    fn flag_acts_again_only_after_a_start_without_it() {
        let disk = files(&[add(member(1)), add(member(2))], 2);
        let StartedMember { mut wal, .. } = force(&disk).unwrap();
        let data = codec::encode_conf_change(&add(member(3)));
        wal.append(None, &[Entry { term: Term(1), index: Index(4), kind: EntryKind::ConfChange, data }])
            .unwrap();
        wal.close().unwrap();

        let entry_count = |started: Result<StartedMember>| started.unwrap().restored.entries.len();
        assert_eq!(entry_count(force(&disk)), 4);
        assert_eq!(entry_count(restart(&disk)), 4);
        assert_eq!(entry_count(force(&disk)), 5);
    }

    fn publication(member_id: u64) -> (EntryKind, bytes::Bytes) {
        use prost::Message;
        use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};

        let attributes = Attributes { name: "m".into(), client_urls: vec!["http://m:2379".into()] };
        let cluster_member_attr_set =
            Some(ClusterMemberAttrSetRequest { member_id, member_attributes: Some(attributes) });
        let request =
            proto::etcdserverpb::InternalRaftRequest { id: 1, cluster_member_attr_set, ..Default::default() };
        (EntryKind::Normal, request.encode_to_vec().into())
    }

    #[test]
    fn flag_acts_again_only_if_the_only_other_voter_has_never_started() {
        let addition = |id| (EntryKind::ConfChange, codec::encode_conf_change(&add(member(id))));
        let removal = |id| (EntryKind::ConfChange, codec::encode_conf_change(&remove(id)));
        let cases = [
            (vec![publication(1), addition(3)], true),
            (vec![publication(1), addition(3), publication(3)], false),
            (vec![publication(1), addition(3), addition(4)], false),
            (vec![publication(1), addition(3), addition(4), removal(4)], false),
            (vec![publication(1)], false),
        ];
        for (nth, (later, acts)) in cases.into_iter().enumerate() {
            let disk = files(&[add(member(1)), add(member(2))], 2);
            let StartedMember { mut wal, .. } = force(&disk).unwrap();
            let entry = |(index, (kind, data))| Entry { term: Term(1), index: Index(index), kind, data };
            let later = Vec::from_iter((4..).zip(later).map(entry));
            wal.append(None, &later).unwrap();
            wal.close().unwrap();

            let added = force(&disk).unwrap().restored.entries.len() - 3 - later.len();
            assert_eq!(added, usize::from(acts), "case {nth}");
        }
    }

    #[test]
    fn member_with_an_empty_log_adds_itself() {
        assert_only_voter(&files(&[], 0));
    }

    #[test]
    fn committed_changes_that_the_store_refuses_are_ignored() {
        // The id 1 exists already, and 2 is the last voter.
        let learner = Member { is_learner: true, ..member(1) };
        assert_only_voter(&files(&[add(member(2)), add(learner), add(member(1)), remove(2)], 4));
    }

    #[test]
    fn member_with_an_uncommitted_snapshot_is_refused() {
        let disk = files(&[add(member(1)), add(member(2))], 2);
        let StartedMember { mut wal, restored, .. } = restart(&disk).unwrap();
        let conf_state = Some(restored.conf_state);
        wal.save_snapshot(&wal::SnapshotRecord { index: Index(9), term: Term(1), conf_state }).unwrap();
        // Has the same effect as the loss of the hard state that commits the snapshot.
        wal.append(Some(&restored.hard_state), &[]).unwrap();
        wal.close().unwrap();
        let refused = force(&disk.crash(0)).err().unwrap().to_string();
        assert!(refused.contains("while it saved a snapshot"), "{refused}");
    }

    #[test]
    fn member_that_cannot_be_added_is_refused_and_keeps_its_log() {
        let default_url = Member { peer_urls: vec![DEFAULT_PEER_URL.into()], ..member(2) };
        for (changes, reason) in [
            (vec![add(member(1)), add(member(2)), remove(1)], "it was removed"),
            (vec![add(default_url)], "it cannot be added"),
        ] {
            let commit = changes.len();
            let disk = files(&[changes, vec![add(member(4))]].concat(), commit as u64);
            let refused = force(&disk).err().unwrap().to_string();
            assert!(refused.contains(reason), "{refused}");
            assert_eq!(restart(&disk).unwrap().restored.entries.len(), commit + 1);
        }
    }
}
