//! Applies membership changes and stores the members in the buckets `members`, `members_removed` and `cluster`.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use backend::schema::{cluster, meta};
use backend::{Backend, Bucket};
use bytes::Bytes;
use proto::membershippb as mpb;
use proto::raftpb;

use crate::record::{damaged, decode_name, parse_hex_id};
use crate::store::{Position, Store};
use crate::{
    ApplyError, ConfChangeContext, ConfChangeOutcome, Downgrade, Error, Member, MemberChange, Members,
    Outcome, Version, v2,
};

const REMOVED: &[u8] = b"removed";

/// Loads the membership from its buckets.
pub(crate) fn load(backend: &Backend) -> Result<Members, Error> {
    let mut members = Members::default();
    for record in backend.range(Bucket::Members, b"", None) {
        let (key, value) = record?;
        let id = bucket_id(Bucket::Members, &key)?;
        let member: Member = serde_json::from_slice(&value).map_err(|e| damaged(Bucket::Members, &key, e))?;
        members.list.insert(id, Member { id, ..member });
    }

    for record in backend.range(Bucket::MembersRemoved, b"", None) {
        let (key, _) = record?;
        members.removed.insert(bucket_id(Bucket::MembersRemoved, &key)?);
    }

    if let Some(value) = backend.get(Bucket::Cluster, cluster::VERSION)? {
        let version = std::str::from_utf8(&value).ok().and_then(Version::parse);
        let bad = || damaged(Bucket::Cluster, cluster::VERSION, "not a version");
        members.cluster_version = Some(version.ok_or_else(bad)?);
    }

    if let Some(value) = backend.get(Bucket::Cluster, cluster::DOWNGRADE)? {
        members.downgrade =
            serde_json::from_slice(&value).map_err(|e| damaged(Bucket::Cluster, cluster::DOWNGRADE, e))?;
        if members.downgrade.enabled && Version::parse(&members.downgrade.target_version).is_none() {
            return Err(damaged(Bucket::Cluster, cluster::DOWNGRADE, "the target is not a version"));
        }
    }
    Ok(members)
}

fn bucket_id(bucket: Bucket, key: &[u8]) -> Result<u64, Error> {
    let name = decode_name(bucket, key)?;
    parse_hex_id(&name).ok_or_else(|| damaged(bucket, key, "not a member id"))
}

fn put_member(backend: &mut Backend, member: &Member) {
    backend.put(Bucket::Members, golang::hex(member.id).into(), member.to_json().into());
}

impl Store {
    /// Replaces the membership with the one in the v2 store of the newest `.snap` file. Needed for data directories of
    /// etcd 3.5, which did not always update existing records of the bucket `members`.
    ///
    /// Call this function before the log is replayed. Replayed entries then update the membership. Their conf changes
    /// must be passed to raft again, and raft must start from [`Members::conf_state`]. The first new entry writes the
    /// resulting membership to the buckets.
    ///
    /// # Errors
    /// Returns [`Error::Damaged`] if the v2 store is malformed.
    pub fn seed_members(&mut self, blob: &[u8]) -> Result<(), Error> {
        let mut seeded = v2::decode(blob).map_err(|what| Error::Damaged { bucket: "(v2 store)", what })?;
        seeded.cluster_version = seeded.cluster_version.or(self.members.cluster_version);
        // The v2 store has no name for a member of the initial cluster that has never started.
        for member in seeded.list.values_mut().filter(|member| member.name.is_empty()) {
            if let Some(stored) = self.members.list.get(&member.id) {
                member.name.clone_from(&stored.name);
            }
        }
        seeded.downgrade = self.members.downgrade.clone();

        self.members = Arc::new(seeded);
        self.is_seeded = true;
        self.publish_members();
        Ok(())
    }

    /// Replaces members that an old release of etcd has stored wrongly. The next commit writes them.
    pub fn correct_members(&mut self, members: Members) {
        self.set_conf_state(members.conf_state());
        self.members = Arc::new(members);
        self.is_seeded = false;
        self.write_seeded_members();
        self.publish_members();
    }

    /// Returns whether the database already contains the changes of an entry. The first new entry ends the replay.
    pub(crate) fn is_replay(&mut self, index: u64) -> bool {
        let is_replay = index <= self.position.index;
        if !is_replay && self.is_seeded {
            self.is_seeded = false;
            self.write_seeded_members();
        }
        is_replay
    }

    fn write_seeded_members(&mut self) {
        let stored_keys: Vec<Bytes> =
            self.backend.range(Bucket::Members, b"", None).filter_map(|r| Some(r.ok()?.0)).collect();
        for key in stored_keys {
            let stored_id = std::str::from_utf8(&key).ok().and_then(parse_hex_id);
            if !stored_id.is_some_and(|id| self.members.list.contains_key(&id)) {
                self.backend.delete(Bucket::Members, &key);
            }
        }

        for member in self.members.list.values() {
            put_member(&mut self.backend, member);
            // A restore by etcd 3.4 can revive the id of a removed member.
            self.backend.delete(Bucket::MembersRemoved, golang::hex(member.id).as_bytes());
        }
        for &id in &self.members.removed {
            self.backend.put(Bucket::MembersRemoved, golang::hex(id).into(), Bytes::from_static(REMOVED));
        }
    }

    /// Skips a malformed conf change and advances the consistent index.
    pub fn refuse_conf_change(&mut self, index: u64, term: u64, reason: String) -> ConfChangeOutcome {
        let is_replay = self.is_replay(index);
        self.advance(index, term);
        ConfChangeOutcome {
            id: 0,
            result: Err(ApplyError::InvalidEntry(reason)),
            to_raft: false,
            change: None,
            removed_self: false,
            is_replay,
        }
    }

    /// Validates and applies a conf change. The caller passes the change to raft if [`ConfChangeOutcome::to_raft`] is
    /// set, or an empty change otherwise, and passes the resulting configuration to [`Store::set_conf_state`]. As with
    /// [`Store::apply`], every entry has the same result on all members.
    pub fn apply_conf_change(
        &mut self,
        index: u64,
        term: u64,
        change: &raftpb::ConfChange,
    ) -> ConfChangeOutcome {
        let is_replay = self.is_replay(index);
        let mut outcome = ConfChangeOutcome {
            id: change.id(),
            result: Ok(Vec::new()),
            to_raft: false,
            change: None,
            removed_self: false,
            is_replay,
        };

        if !is_replay || self.is_seeded {
            match plan(&self.members, change, self.options.learners_max) {
                Ok(planned) => {
                    let id = update(Arc::make_mut(&mut self.members), &planned);
                    if !is_replay {
                        self.write_member(id);
                    }
                    self.publish_members();

                    // The configuration is stored in the same transaction as the consistent index of this entry. Raft
                    // returns the same configuration afterwards.
                    if !is_replay {
                        let state = self.members.conf_state().to_json().into();
                        self.put_meta(meta::CONF_STATE, state);
                    }

                    outcome.to_raft = true;
                    outcome.removed_self =
                        matches!(planned, MemberChange::Removed { id } if id == self.options.member_id);
                    outcome.change = Some(planned);
                }
                Err(refused) => outcome.result = Err(refused),
            }
        }

        if outcome.result.is_ok() {
            outcome.result = Ok(self.members.list.values().cloned().collect());
        }
        self.advance(index, term);
        outcome
    }

    /// Changes `members` as [`Store::apply_conf_change`] would if they were the members of the store.
    ///
    /// # Errors
    /// Returns the reason why the change would be refused.
    pub fn preview_conf_change(
        &self,
        members: &mut Members,
        change: &raftpb::ConfChange,
    ) -> Result<(), ApplyError> {
        let planned = plan(members, change, self.options.learners_max)?;
        update(members, &planned);
        Ok(())
    }

    /// Stores the current record of a member, or its removal if it is no longer listed.
    fn write_member(&mut self, id: u64) {
        if let Some(member) = self.members.list.get(&id) {
            put_member(&mut self.backend, member);
        } else {
            let key = golang::hex(id);
            self.backend.delete(Bucket::Members, key.as_bytes());
            self.backend.put(Bucket::MembersRemoved, key.into(), Bytes::from_static(REMOVED));
        }
    }

    /// Advances the consistent index after an entry was applied.
    pub(crate) fn advance(&mut self, index: u64, term: u64) {
        if index > self.position.index {
            self.position = Position { index, term };
        }
        self.shared.applied_index.fetch_max(index, Ordering::AcqRel);
    }

    pub(crate) fn set_cluster_version(
        &mut self,
        r: &mpb::ClusterVersionSetRequest,
        outcome: &mut Outcome,
    ) -> Result<(), ApplyError> {
        let version = Version::parse(&r.ver).ok_or_else(|| {
            ApplyError::InvalidEntry(format!("cluster version {:?} is not a version", r.ver))
        })?;
        // The leader only sets versions that all members support. If this member does not support the version, its
        // binary was replaced by an older one.
        crate::store::check_cluster_version(Some(version), self.options.emulated_version)
            .map_err(|e| ApplyError::Fatal(crate::FatalKind::UnsupportedEntry, e.to_string()))?;

        let before = Arc::make_mut(&mut self.members).cluster_version.replace(version);
        self.publish_members();
        if outcome.is_replay {
            return Ok(());
        }

        self.backend.put(Bucket::Cluster, Bytes::from_static(cluster::VERSION), version.to_string().into());
        self.end_outgrown_emulation(self.position.index + 1);
        if before != Some(version) {
            outcome.cluster_version = Some(version);
        }
        outcome.cluster_version_lowered = before.is_some_and(|before| version < before);
        outcome.members_changed = true;
        Ok(())
    }

    pub(crate) fn set_member_attributes(
        &mut self,
        r: &mpb::ClusterMemberAttrSetRequest,
        outcome: &mut Outcome,
    ) -> Result<(), ApplyError> {
        if self.members.removed.contains(&r.member_id) {
            return Ok(());
        }
        let attributes = r.member_attributes.clone().unwrap_or_default();
        let Some(member) = Arc::make_mut(&mut self.members).list.get_mut(&r.member_id) else {
            if outcome.is_replay {
                return Ok(());
            }
            let what = format!("attributes of unknown member {:x}", r.member_id);
            return Err(ApplyError::InvalidEntry(what));
        };

        member.name = attributes.name;
        member.client_urls = attributes.client_urls;
        if !outcome.is_replay {
            put_member(&mut self.backend, member);
            outcome.members_changed = true;
        }
        self.publish_members();
        Ok(())
    }

    pub(crate) fn set_downgrade(
        &mut self,
        r: &mpb::DowngradeInfoSetRequest,
        outcome: &mut Outcome,
    ) -> Result<(), ApplyError> {
        if r.enabled && Version::parse(&r.ver).is_none() {
            return Err(ApplyError::InvalidEntry(format!("downgrade target {:?} is not a version", r.ver)));
        }
        let target_version = if r.enabled { r.ver.clone() } else { String::new() };
        let downgrade = Downgrade { target_version, enabled: r.enabled };

        if !outcome.is_replay {
            self.backend.put(
                Bucket::Cluster,
                Bytes::from_static(cluster::DOWNGRADE),
                downgrade.to_json().into(),
            );
            outcome.members_changed = true;
        }
        Arc::make_mut(&mut self.members).downgrade = downgrade;
        self.publish_members();
        Ok(())
    }
}

impl Members {
    /// Applies a conf change without a store and without a limit on learners. Ignores an invalid change.
    pub fn replay(&mut self, change: &raftpb::ConfChange) {
        self.replay_within(change, usize::MAX);
    }

    /// Like [`Members::replay`], with a limit on learners.
    pub fn replay_within(&mut self, change: &raftpb::ConfChange, learners_max: usize) {
        if let Ok(planned) = plan(self, change, learners_max) {
            update(self, &planned);
        }
    }
}

/// Applies a result of [`plan`] to the members. Returns the id of the changed member.
fn update(members: &mut Members, change: &MemberChange) -> u64 {
    match *change {
        MemberChange::Added(ref member) | MemberChange::Updated(ref member) => {
            members.list.insert(member.id, member.clone());
            member.id
        }
        MemberChange::Promoted { id } => {
            members.list.entry(id).and_modify(|member| member.is_learner = false);
            id
        }
        MemberChange::Removed { id } => {
            members.list.remove(&id);
            members.removed.insert(id);
            id
        }
    }
}

/// Validates a conf change and returns its effect on the members. Also rejects changes on which etcd panics. The member
/// list and raft's configuration must stay consistent: the type of the change determines whether a member votes.
pub(crate) fn plan(
    members: &Members,
    change: &raftpb::ConfChange,
    learners_max: usize,
) -> Result<MemberChange, ApplyError> {
    use raftpb::ConfChangeType as Type;
    let id = change.node_id();
    if members.removed.contains(&id) {
        return Err(ApplyError::IdRemoved);
    }
    let Ok(kind) = Type::try_from(change.r#type.unwrap_or(0)) else {
        return Err(ApplyError::InvalidEntry(format!(
            "unknown conf change type {}",
            change.r#type.unwrap_or(0)
        )));
    };

    match kind {
        Type::ConfChangeAddNode | Type::ConfChangeAddLearnerNode => {
            let context = context(change)?;
            let is_learner = kind == Type::ConfChangeAddLearnerNode;
            if context.is_promote {
                plan_promotion(members, id, is_learner)
            } else {
                plan_addition(members, Member { is_learner, ..context.member }, learners_max)
            }
        }
        Type::ConfChangeRemoveNode => match members.list.get(&id) {
            None => Err(ApplyError::IdNotFound),
            Some(member) if !member.is_learner && members.voters().count() == 1 => Err(ApplyError::LastVoter),
            Some(_) => Ok(MemberChange::Removed { id }),
        },
        Type::ConfChangeUpdateNode => {
            let member = members.list.get(&id).ok_or(ApplyError::IdNotFound)?;
            let peer_urls = context(change)?.member.peer_urls;
            check_urls(members.list.values().filter(|m| m.id != id), &peer_urls)?;
            Ok(MemberChange::Updated(Member { peer_urls, ..member.clone() }))
        }
    }
}

fn plan_promotion(members: &Members, id: u64, to_learner: bool) -> Result<MemberChange, ApplyError> {
    match members.list.get(&id) {
        None => Err(ApplyError::IdNotFound),
        Some(member) if !member.is_learner => Err(ApplyError::MemberNotLearner),
        Some(_) if to_learner => {
            Err(ApplyError::InvalidEntry("a promotion cannot make a member a learner".to_owned()))
        }
        Some(_) => Ok(MemberChange::Promoted { id }),
    }
}

fn plan_addition(members: &Members, member: Member, learners_max: usize) -> Result<MemberChange, ApplyError> {
    if member.id == 0 {
        return Err(ApplyError::InvalidEntry("the id of the new member is 0".to_owned()));
    }
    if members.list.contains_key(&member.id) {
        return Err(ApplyError::IdExists);
    }
    check_urls(members.list.values(), &member.peer_urls)?;
    if member.is_learner && members.learners().count() >= learners_max {
        return Err(ApplyError::TooManyLearners);
    }
    Ok(MemberChange::Added(member))
}

fn check_urls<'a>(mut others: impl Iterator<Item = &'a Member>, urls: &[String]) -> Result<(), ApplyError> {
    let urls: HashSet<&String> = urls.iter().collect();
    let taken = others.any(|other| other.peer_urls.iter().any(|url| urls.contains(url)));
    if taken { Err(ApplyError::PeerUrlExists) } else { Ok(()) }
}

fn context(change: &raftpb::ConfChange) -> Result<ConfChangeContext, ApplyError> {
    let context: ConfChangeContext = serde_json::from_slice(change.context())
        .map_err(|e| ApplyError::InvalidEntry(format!("failed to decode conf change context: {e}")))?;
    if context.member.id != change.node_id() {
        let what = format!(
            "conf change for member {:x} has the context of member {:x}",
            change.node_id(),
            context.member.id
        );
        return Err(ApplyError::InvalidEntry(what));
    }
    Ok(context)
}
