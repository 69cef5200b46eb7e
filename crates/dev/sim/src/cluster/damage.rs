//! Damages databases, follows where the damage goes, and plays the operator who settles disputes.
//!
//! A damaged member takes part in Raft as usual, and its log is checked. What it serves is not: its replies are
//! dropped, it has no watchers, and it neither revokes leases nor compacts. After the repair, all checks apply again.
use std::collections::{BTreeMap, BTreeSet};

use backend::Bucket;
use disk::{Disk, MemDisk, Open};
use prost::Message as _;
use proto::mvccpb::KeyValue;
use store::Store;

use super::integrity::Integrity;
use super::world::World;
use crate::boot::{self, BootError};
use crate::process::{Outgoing, Process};
use crate::rng::Rng;

/// In a run with [`Kind::Values`], no fault takes the data of this member. So no acknowledged value may be lost.
const KEEPER: u64 = 1;
/// Size of a disk on which a member can serve, but cannot take a copy.
const CRAMPED_BYTES: u64 = 4 << 20;

/// The damage of a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Intact members compare their data.
    Nothing,
    /// Any bits flip, in one member at a time. Raft may depend on them, so the membership stays the same.
    Bits,
    /// Values change. Snapshots spread them, while members lose their disks and are replaced.
    Values,
}

/// State of the damage in a run.
pub(super) struct Damage {
    kind: Kind,
    /// The members whose database is damaged, whether they know it or not.
    victims: BTreeSet<u64>,
    /// The members that may have a damaged snapshot on their disk.
    exposed: BTreeSet<u64>,
    /// The member whose disk has no room for a copy.
    cramped: Option<u64>,
    pub members: BTreeMap<u64, Integrity>,
}

impl Damage {
    pub fn new(seed: u64, members: u64) -> Damage {
        let kind = if members < 3 { Kind::Nothing } else { [Kind::Bits, Kind::Values][seed as usize % 2] };
        Damage {
            kind,
            victims: BTreeSet::new(),
            exposed: BTreeSet::new(),
            cramped: None,
            members: BTreeMap::new(),
        }
    }

    /// Forgets the past of a member that begins without data.
    pub fn forget(&mut self, id: u64) {
        self.victims.remove(&id);
        self.exposed.remove(&id);
        self.members.remove(&id);
    }

    /// Closes the files that a process has pinned.
    pub fn process_ended(&mut self, id: u64) {
        for (member, integrity) in &mut self.members {
            integrity.process_ended(id, *member == id);
        }
    }
}

impl World {
    fn has_damage(&self, kind: Kind) -> bool {
        self.damage.as_ref().is_some_and(|damage| damage.kind == kind)
    }

    pub fn flips_bits(&self) -> bool {
        self.has_damage(Kind::Bits)
    }

    /// Returns whether a member must neither lose its disk nor be removed.
    pub fn keeps_good_copy(&self, id: u64) -> bool {
        id == KEEPER && self.has_damage(Kind::Values)
    }

    /// Returns a member of the cluster whose database is damaged.
    pub fn damaged_member(&self) -> Option<u64> {
        let is_listed = |id: &u64| self.flips_bits() || self.ledger.latest_model().members.contains_key(id);
        let mut victims = self.damage.as_ref()?.victims.iter().copied();
        victims.find(|id| is_listed(id) && self.members[id].departure.is_none())
    }

    pub fn is_damaged(&self, id: u64) -> bool {
        self.damage.as_ref().is_some_and(|damage| damage.victims.contains(&id))
    }

    /// Returns whether any file of a member may be damaged.
    pub fn may_have_damage(&self, id: u64) -> bool {
        self.is_damaged(id)
            || self.members[&id].fault.is_some()
            || self.damage.as_ref().is_some_and(|damage| damage.exposed.contains(&id))
    }

    /// Returns whether a repair needs new members, or `--force-new-cluster` because only damaged members have the log.
    pub fn is_beyond_repair(&self) -> bool {
        let members = self.ledger.latest_model().members.iter();
        let voters: Vec<u64> = members.filter(|(_, is_learner)| !**is_learner).map(|(id, _)| *id).collect();
        let is_lost = |id: &u64| self.members[id].departure.is_some();
        let is_current = |id: &u64| {
            let process = self.members[id].process.as_ref().filter(|_| !self.is_damaged(*id));
            process
                .is_some_and(|process| process.node().raft().last_index().0 >= self.ledger.committed_count())
        };
        // With a members file, an intact quorum gets its new members without help. A repair needs two sources.
        let lacks_members = match self.fleet.is_used() {
            true => voters.len() < 2 || !self.has_intact_quorum(),
            false => voters.len() < 3 || voters.iter().any(is_lost),
        };

        if !self.has_damage(Kind::Values) {
            return false;
        }
        let has_victim = voters.iter().any(|id| self.is_damaged(*id)) || self.damaged_member().is_some();
        has_victim && (lacks_members || !voters.iter().any(is_current))
    }

    /// Returns whether a dispute lasts until the operator removes a member that has lost its disk.
    pub fn disputes_with_lost_member(&self) -> bool {
        self.lost_member_in_dispute().is_some()
    }

    /// Returns a member of the cluster that has lost its disk, and whose data another member disputes.
    fn lost_member_in_dispute(&self) -> Option<u64> {
        let statuses = self.members.keys().filter_map(|id| self.data_status(*id));
        let mut disputed = statuses.flat_map(|own| own.disputed_with).map(|(id, _)| id);
        disputed.find(|id| {
            self.ledger.latest_model().members.contains_key(id) && self.members[id].departure.is_some()
        })
    }

    /// Plays the operator, because the leader changes no members during a dispute.
    fn remove_lost_member_in_dispute(&mut self, proposer: u64) {
        if let Some(id) = self.lost_member_in_dispute() {
            self.propose_conf_change(proposer, raft::ConfChangeKind::RemoveNode, id, Vec::new());
        }
    }

    /// Sometimes damages a database or settles a dispute, and lets the members compare and repair.
    pub fn step_damage(&mut self) -> Result<(), String> {
        let Some(damage) = &mut self.damage else { return Ok(()) };
        if let Some(id) = damage.cramped.take_if(|_| !self.faults_enabled || self.rng.once_in(3000)) {
            self.members[&id].disk.set_capacity(None);
        }

        let may_damage =
            damage.kind != Kind::Nothing && self.faults_enabled && self.damaged_member().is_none();
        self.inject_unusable_files().map_err(|error| error.0)?;

        let Some(id) = self.random_running_member() else { return self.step_integrity() };
        if may_damage && !self.keeps_good_copy(id) && self.rng.once_in(1000) && self.fleet_admits_damage(id) {
            self.damage_database(id).map_err(|error| error.0)?;
        } else if self.is_damaged(id) && self.rng.once_in(if self.faults_enabled { 2000 } else { 50 }) {
            self.settle_dispute(id);
        } else if self.faults_enabled
            && self.is_damaged(id)
            && !self.flips_bits()
            && self.rng.once_in(150)
            && self.data_status(id).is_some_and(|own| !own.is_suspect())
        {
            self.invite_snapshot(id);
        } else if self.fleet.is_used() && !self.faults_enabled && self.rng.once_in(500) {
            self.remove_lost_member_in_dispute(id);
        }

        self.step_integrity()
    }

    /// Leaves the leader time for changes of the members, and a quorum for the repair.
    fn fleet_admits_damage(&mut self, id: u64) -> bool {
        if !self.fleet.is_used() {
            return true;
        }
        let is_tolerated =
            if self.flips_bits() { self.may_flip_bits() } else { self.has_intact_quorum_without(id) };
        is_tolerated && self.rng.once_in(2)
    }

    pub fn note_damaged_database(&mut self, id: u64) {
        self.summary.damaged_databases += 1;
        if let Some(damage) = &mut self.damage {
            damage.victims.insert(id);
        }
    }

    /// Creates the marker as an operator does, if the member is disputed.
    fn settle_dispute(&mut self, id: u64) {
        let is_unaware = self.data_status(id).is_some_and(|own| !own.is_damaged());
        let is_disputed = self.data_status(id).is_some_and(|own| own.is_disputed());
        let is_accused = self
            .members
            .keys()
            .filter_map(|other| self.data_status(*other))
            .any(|other| other.disputed_with.contains_key(&id));

        if is_disputed || (is_unaware && !self.faults_enabled && (is_accused || !self.flips_bits())) {
            let marked = boot::database(&self.members[&id].disk).mark_damaged();
            self.trace(id, || format!("--- the operator marks the database: {marked:?}"));
        }
    }

    fn damage_database(&mut self, id: u64) -> Result<(), BootError> {
        self.cut_power(id);

        let disk = self.members[&id].disk.clone();
        // Unlike real damage, these writes need space.
        disk.set_capacity(None);
        let line =
            if self.flips_bits() { flip_or_remove(&disk, &mut self.rng)? } else { change_values(&disk)? };
        self.trace(id, || format!("--- {line}"));
        self.note_damaged_database(id);

        let Some(damage) = &mut self.damage else { return Ok(()) };
        // The member does not look at its data before its next compaction, as if the damage had come while it ran.
        damage.members.entry(id).or_default().idle_until_ms =
            self.ledger.leases.now_ms + self.rng.below(2) * 8000;
        if self.rng.once_in(3) {
            self.cramp_disk(id);
        }
        Ok(())
    }

    /// Leaves no room for a copy on the disk of a member, for a while.
    pub fn cramp_disk(&mut self, id: u64) {
        if let Some(damage) = self.damage.as_mut().filter(|damage| damage.cramped.is_none()) {
            damage.cramped = Some(id);
            self.members[&id].disk.set_capacity(Some(CRAMPED_BYTES));
        }
    }

    /// Makes it likely that a damaged member leads, and that another one needs its snapshot.
    fn invite_snapshot(&mut self, id: u64) {
        let running = self.running_members();
        for process in self.members.values_mut().filter_map(|member| member.process.as_mut()) {
            process.input(node::Input::TransferLeader { to: raft::MemberId(id) });
            process.input(node::Input::ForceSnapshot);
        }

        let other = *self.rng.pick(&running);
        let are_all_up = self.ledger.latest_model().members.keys().all(|id| running.contains(id));
        if are_all_up && other != KEEPER && !self.is_damaged(other) && self.rng.once_in(2) {
            self.trace(other, || "--- killed".into());
            self.end_process(other);
            self.members.entry(other).and_modify(|member| member.starts_ms += 1500);
        }
    }

    /// Returns whether a member that has just started has a damaged database.
    pub fn starts_damaged(&mut self, id: u64, store: &Store) -> Result<bool, String> {
        let source_was_good = self.finish_repair(id);
        let is_changed = boot::is_altered(store);
        if source_was_good == Some(true) && is_changed {
            return Err(format!("member {id} is damaged after its repair"));
        }

        let is_damaged =
            if self.flips_bits() { self.is_damaged(id) && source_was_good.is_none() } else { is_changed };
        if let Some(damage) = &mut self.damage {
            if is_damaged {
                damage.victims.insert(id);
            } else {
                damage.victims.remove(&id);
            }
        }

        self.begin_schedule(id)?;
        Ok(is_damaged)
    }

    /// Counts a member as damaged if a damaged snapshot has replaced its database, which it has then failed to load.
    pub fn notice_adopted_damage(&mut self, id: u64) {
        let Some(damage) = self.damage.as_mut().filter(|damage| damage.exposed.contains(&id)) else { return };
        let disk = &self.members[&id].disk;
        let Ok(file) = disk.open(&boot::database(disk).path(), Open::read()) else { return };
        let bytes = disk::read_what_is_left(&*file, 0, file.len().unwrap_or(0) as usize);
        if !positions_after(&bytes, boot::ALTERED_ROLE).is_empty() {
            damage.victims.insert(id);
        }
    }

    /// Follows the damage after a step of a member, and drops the snapshots that are outside of the fault model.
    /// Returns whether the replies of the step may be wrong.
    pub fn follow_damage(&mut self, id: u64, out: &mut Vec<Outgoing>) -> Result<bool, String> {
        let (Some(damage), Some(process)) =
            (&mut self.damage, self.members.get_mut(&id).and_then(|m| m.process.as_mut()))
        else {
            return Ok(false);
        };

        for outgoing in out.iter() {
            if let Outgoing::Snapshot(message, _) = outgoing {
                check_snapshot(process, message.to)?;
            }
        }

        if !process.is_damaged {
            return Ok(false);
        }

        damage.victims.insert(id);
        out.retain(|outgoing| {
            let Outgoing::Snapshot(message, _) = outgoing else { return true };
            let spreads = damage.kind == Kind::Values && message.to.0 != KEEPER;
            if spreads {
                damage.exposed.insert(message.to.0);
                self.summary.damaged_snapshots += 1;
            } else {
                process.input(node::Input::SnapshotSent { peer: message.to, ok: false });
            }
            spreads
        });

        if damage.kind == Kind::Values && !boot::is_altered(process.store()) {
            // A snapshot has replaced the damage. The checks apply again after a start.
            self.end_process(id);
        }
        Ok(true)
    }
}

/// Fails if a suspect member sends a snapshot. The only exception is a member that is merely disputed: it may send one to
/// a voter outside of the dispute, while entries wait for a quorum.
fn check_snapshot(sender: &Process, receiver: raft::MemberId) -> Result<(), String> {
    let data_status = sender.applier.database().data_status();
    let is_voter = sender.store().members().voters().any(|id| id == receiver.0);
    let is_justified = data_status.is_disputed()
        && !data_status.disputed_with.contains_key(&receiver.0)
        && is_voter
        && sender.needed_for_quorum.contains(&receiver);
    if data_status.is_suspect() && !is_justified {
        return Err(format!("member {} sends a snapshot although its data is suspect", sender.id()));
    }
    Ok(())
}

/// Changes all values. Also adds a role, by which [`boot::is_altered`] knows each copy of the file.
fn change_values(disk: &MemDisk) -> Result<String, BootError> {
    let mut backend = boot::database(disk).open()?;
    for (key, record) in backend.range(Bucket::Key, b"", None).collect::<Result<Vec<_>, _>>()? {
        let mut record = KeyValue::decode(record)?;
        record.value = record.value.iter().map(|byte| byte ^ 1).collect();
        backend.put(Bucket::Key, key.to_vec().into(), record.encode_to_vec().into());
    }
    let role = proto::authpb::Role { name: boot::ALTERED_ROLE.into(), ..Default::default() };
    backend.put(Bucket::AuthRoles, boot::ALTERED_ROLE.into(), role.encode_to_vec().into());
    backend.commit()?;
    Ok("values changed".into())
}

/// Changes the peer URLs, which only a digest notices.
pub(super) fn change_urls(bytes: &mut [u8]) {
    for at in positions_after(bytes, b"http://") {
        bytes[at] |= 2;
    }
    backend::bolt::reseal(bytes);
}

/// Flips some bits of the database, or removes the file. Most flips get valid checksums, as if they had happened in
/// memory, so that they are left to the comparisons.
fn flip_or_remove(disk: &MemDisk, rng: &mut Rng) -> std::io::Result<String> {
    let path = boot::database(disk).path();
    if rng.once_in(10) {
        return disk.remove_in_steps(&path).map(|()| "database removed".into());
    }

    let file = disk.open(&path, Open::write())?;
    let mut bytes = vec![0; file.len()? as usize];
    file.read_exact_at(&mut bytes, 0)?;

    // A slightly raised index looks like lost entries of the WAL, which are not repaired.
    let indexes = positions_after(&bytes, backend::schema::meta::CONSISTENT_INDEX);
    let is_spared = |at: &usize| indexes.iter().any(|start| (start + 4..start + 8).contains(at));
    let is_used = |at: &usize| bytes[at.saturating_sub(7)..=*at].iter().any(|byte| ![0, b'.'].contains(byte));
    let targets: Vec<usize> = (0..bytes.len()).filter(|at| is_used(at) && !is_spared(at)).collect();

    let flips: Vec<_> = (0..=rng.below(2)).map(|_| (*rng.pick(&targets), 1_u8 << rng.below(8))).collect();
    for &(at, bit) in &flips {
        bytes[at] ^= bit;
    }

    let is_resealed = !flips[0].0.is_multiple_of(4);
    if is_resealed {
        backend::bolt::reseal(&mut bytes);
    }
    file.write_at(&bytes, 0)?;
    file.sync()?;
    Ok(format!("bits flipped: {flips:?}, with valid checksums: {is_resealed}"))
}

fn positions_after(bytes: &[u8], text: &[u8]) -> Vec<usize> {
    (0..bytes.len()).filter(|at| bytes[..*at].ends_with(text)).collect()
}
