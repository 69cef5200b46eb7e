//! `--force-new-cluster`: makes this member the only one, after the cluster has lost its quorum for good.

use std::collections::BTreeMap;

use backend::{Backend, Bucket};
use raft::{ConfChangeKind, Entry, EntryKind, Index, MemberId};
use store::Store;
use wal::codec;

use super::{Log, Result, StartEnv, StartEvent};

/// Deletes the record that this member was removed, so that [`new_cluster`] can add it again.
pub(super) fn readmit(backend: &mut Backend, member_id: u64) -> Result<()> {
    backend.delete(Bucket::MembersRemoved, format!("{member_id:x}").as_bytes());
    Ok(backend.commit()?)
}

/// Drops uncommitted entries, and appends committed configuration changes that remove all other members. If this member
/// is a learner or was removed, it becomes a voter.
pub(super) fn new_cluster(env: &impl StartEnv, log: &mut Log, store: &Store, member_id: u64) -> Result<()> {
    let Log { wal, hard_state, entries, .. } = log;
    let before = entries.len();
    entries.retain(|entry| entry.index <= hard_state.commit);
    env.report(StartEvent::DiscardingEntries { count: before - entries.len() });
    let mut is_learner_by_id: BTreeMap<u64, bool> =
        store.members().list.values().map(|member| (member.id, member.is_learner)).collect();
    for entry in entries.iter().filter(|e| e.kind == EntryKind::ConfChange) {
        if entry.index.0 > store.consistent_index()
            && let Ok(change) = codec::decode_conf_change(entry.data.clone())
        {
            let id = change.node_id.0;
            match change.kind {
                ConfChangeKind::RemoveNode => drop(is_learner_by_id.remove(&id)),
                ConfChangeKind::UpdateNode => {}
                kind => drop(is_learner_by_id.insert(id, kind == ConfChangeKind::AddLearnerNode)),
            }
        }
    }
    let own = |peer_urls: Vec<String>| store::Member { id: member_id, peer_urls, ..Default::default() };
    let mut changes = Vec::new();
    match is_learner_by_id.remove(&member_id) {
        Some(false) => {}
        // Etcd panics in this case with "removed all voters".
        Some(true) => {
            let promotion = store::ConfChangeContext { member: own(Vec::new()), is_promote: true };
            changes.push((ConfChangeKind::AddNode, member_id, promotion.to_json()));
        }
        None => {
            let member = own(vec!["http://localhost:2380".into()]);
            changes.push((ConfChangeKind::AddNode, member_id, member.to_json()));
        }
    }
    changes.extend(is_learner_by_id.keys().map(|id| (ConfChangeKind::RemoveNode, *id, Vec::new())));
    let mut forced = Vec::new();
    for (kind, node, context) in changes {
        let index = Index(hard_state.commit.0 + forced.len() as u64 + 1);
        let change = raft::ConfChange { id: 0, kind, node_id: MemberId(node), context: context.into() };
        let data = codec::encode_conf_change(&change);
        forced.push(Entry { term: hard_state.term, index, kind: EntryKind::ConfChange, data });
    }
    wal.append(None, &forced)?;
    wal.sync()?;
    hard_state.commit = Index(hard_state.commit.0 + forced.len() as u64);
    entries.extend(forced);
    Ok(())
}
