//! Compares a database with Raft's records before a member uses it: at a start, with a snapshot from the leader, and in a
//! repair. [`store::Store::open`] has the checks that need nothing but the database.
//!
//! Raft's records have checksums, and decide who votes. Old releases of etcd leave other members in the database
//! (docs/formats/buckets.md), which are corrected here.

use std::collections::BTreeMap;

use proto::raftpb;
use raft::{Entry, MemberId, Snapshot};
use store::{Inspection, Member, Members};

/// What Raft has recorded about a state.
pub(crate) struct Record<'a> {
    /// The newest snapshot. It may lack its data, and before etcd 3.5 also its configuration.
    pub snapshot: &'a Snapshot,
    /// The entries after it.
    pub entries: &'a [Entry],
    pub learners_max: usize,
}

impl Record<'_> {
    /// Returns the record of a database that comes with `snapshot`.
    pub fn of(snapshot: &Snapshot) -> Record<'_> {
        Record { snapshot, entries: &[], learners_max: usize::MAX }
    }

    /// Checks a database from another member, and returns its true members.
    pub fn admit(&self, database: &Inspection) -> Result<Members, String> {
        let Snapshot { index, conf_state, .. } = self.snapshot;
        // etcd before 3.5.5 does not store the index of an entry that changes nothing.
        if database.index < index.0 && (!database.is_legacy || database.index == 0) {
            return Err(format!(
                "the database ends at entry {}, before its snapshot at {index}",
                database.index
            ));
        }

        let is_joint = !conf_state.voters_outgoing.is_empty() || !conf_state.learners_next.is_empty();
        let has_voting_learner = conf_state.learners.iter().any(|id| conf_state.voters.contains(id));
        if is_joint || conf_state.contains(MemberId::NONE) || has_voting_learner {
            return Err("the snapshot has a configuration that no member creates".into());
        }

        // A leader of Go etcd that still replays its log sends a newer database, whose changes are not known yet.
        if database.index > index.0 && !same_roles(&self.base(database), &database.members) {
            return Err(format!("the database has other members than its snapshot at {index}"));
        }
        self.check_promotions(database, [])?;
        self.members(database)
    }

    /// Returns the members at the index of the database.
    ///
    /// # Errors
    /// The database lacks a member, so it is damaged or belongs to another cluster.
    pub fn members(&self, database: &Inspection) -> Result<Members, String> {
        let stored = &database.members;
        let replay = |learners_max: &dyn Fn(u64) -> usize| {
            let mut members = self.base(database);
            // Without the addresses from the snapshot's file, only the database tells which additions were refused.
            let has_addresses = members.list.values().all(|member| !member.peer_urls.is_empty());
            for change in self.changes(database.index) {
                if has_addresses || stored.is_known_id(change.node_id()) {
                    members.replay_within(&change, learners_max(change.node_id()));
                }
            }
            members
        };
        let mut logged = replay(&|_| self.learners_max);
        if !same_roles(&logged, stored) {
            // `--max-learners` may have changed, so the database tells which learners were accepted.
            logged = replay(&|id| if stored.is_known_id(id) { usize::MAX } else { 0 });
        }

        let is_unrecorded = self.snapshot.index.0 > 0 && self.snapshot.conf_state.voters.is_empty();
        if is_unrecorded || logged.list.is_empty() {
            return Ok(stored.clone());
        }

        let mut members = Members { list: BTreeMap::new(), ..stored.clone() };
        if database.is_legacy {
            members.removed.extend(logged.removed.iter());
        }
        for (id, logged) in logged.list {
            let member = match stored.list.get(&id).cloned() {
                Some(own) if !database.is_legacy => Member { is_learner: logged.is_learner, ..own },
                // The caller has taken the names from later entries.
                Some(own) if database.index > self.snapshot.index.0 || logged.client_urls.is_empty() => {
                    Member { name: own.name, client_urls: own.client_urls, ..logged }
                }
                _ if database.is_legacy && !logged.peer_urls.is_empty() => logged,
                _ => {
                    return Err(format!(
                        "the database lacks member {id:x}, so it is damaged or belongs to another cluster"
                    ));
                }
            };
            members.removed.remove(&id);
            members.list.insert(id, member);
        }
        Ok(members)
    }

    /// Fails if the snapshot has a learner that was a voter before. No change does that, so a member has taken the snapshot
    /// with false members, and may have committed entries without a quorum.
    pub fn check_promotions(
        &self,
        database: &Inspection,
        earlier_voters: impl IntoIterator<Item = u64>,
    ) -> Result<(), String> {
        let stored = database.conf_state.iter().flat_map(|state| state.voters.iter().copied());
        let is_demoted = |id: &u64| {
            self.snapshot.conf_state.learners.contains(&MemberId(*id))
                && self.changes(u64::MAX).all(|change| change.node_id() != *id)
        };
        match stored.chain(earlier_voters).find(is_demoted) {
            Some(id) => {
                Err(format!("the snapshot at {} takes the voter {id:x} for a learner", self.snapshot.index))
            }
            None => Ok(()),
        }
    }

    /// Returns the members of the snapshot, with the attributes from its v2 store, or else from the database.
    fn base(&self, database: &Inspection) -> Members {
        let Snapshot { conf_state, data, .. } = self.snapshot;
        let v2 = store::v2::decode(data).unwrap_or_default();
        let member = |&MemberId(id): &MemberId| {
            let known = v2.list.get(&id).or(database.members.list.get(&id)).cloned().unwrap_or_default();
            (id, Member { id, is_learner: !conf_state.voters.contains(&MemberId(id)), ..known })
        };
        let list: BTreeMap<_, _> = conf_state.voters.iter().chain(&conf_state.learners).map(member).collect();
        let removed = v2.removed.into_iter().filter(|id| !list.contains_key(id)).collect();
        Members { list, removed, ..Members::default() }
    }

    fn changes(&self, last: u64) -> impl Iterator<Item = raftpb::ConfChange> {
        conf_changes(self.entries.iter().take_while(move |entry| entry.index.0 <= last))
    }
}

/// Returns the conf changes among `entries`. Those that cannot be decoded are never applied.
pub(crate) fn conf_changes<'a>(
    entries: impl Iterator<Item = &'a Entry>,
) -> impl Iterator<Item = raftpb::ConfChange> {
    entries
        .filter(|entry| entry.changes_members())
        .flat_map(wal::codec::conf_change_of)
        .map(|(_, change)| change)
}

pub(crate) fn same_roles(one: &Members, other: &Members) -> bool {
    one.conf_state() == other.conf_state()
}

#[cfg(test)]
mod tests;
