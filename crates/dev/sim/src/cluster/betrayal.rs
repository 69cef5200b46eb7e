//! Disks that lose synced data. Whatever the files reveal must never be served.
//!
//! Lost pages and holes in the log are tried on copies of the members' disks throughout a run. At its end, a minority
//! comes back with empty or older directories.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use disk::{Disk, MemDisk, Open};
use raft::{Entry, Index, MemberId, Role};
use replica::{Finding, OtherCluster, StartedMember};
use store::Store;

use super::world::World;
use super::{only_copy, raw_damage};
use crate::boot::{self, BootError, Identity, SNAP_DIR, WAL_DIR};

const STEPS_BETWEEN_TRIALS: u64 = 1000;
pub(super) const SECTOR_BYTES: usize = 512;
/// Time within which a leader must have contradicted a member that has lost entries.
const NOTICE_MS: u64 = 10_000;

type Result<T> = std::result::Result<T, BootError>;

impl World {
    /// Like [`World::run_with_faults`], with trials on copies of the disks.
    pub fn run_with_betrayal(&mut self, steps: u64) -> Result<()> {
        for _ in 0..steps / STEPS_BETWEEN_TRIALS {
            self.run_with_faults(STEPS_BETWEEN_TRIALS)?;
            let Some(id) = self.random_running_member() else { continue };
            let seed = self.rng.next();
            let identity = self.members[&id].identity;
            let disk = self.members[&id].disk.copy_after_crash(seed);
            disk.set_capacity(None);

            self.lose_sector(&copy(&disk), identity)?;
            self.lose_pages(&copy(&disk), identity)?;
            raw_damage::run_trials(&copy(&disk), identity, seed, &mut self.summary)?;
            let is_tried = only_copy::run_trial(copy(&disk), identity, &mut self.rng)?;
            self.summary.only_copies += u64::from(is_tried);
            self.old_disks.insert(id, disk);
        }
        Ok(())
    }

    /// Returns `None` if the start is refused, or the member's check of its file fails.
    fn start_betrayed(&mut self, disk: &MemDisk, identity: Identity) -> Result<Option<StartedMember>> {
        let before = files(disk)?;
        let started = boot::boot_unchecked(disk, identity, false, &mut self.rng, self.mutation);
        let started = match started.and_then(|started| Ok(started?)) {
            Ok(started) => started.store.pin().digest(&|| false).is_ok().then_some(started),
            Err(_) if files(disk)? == before => None,
            Err(error) => return Err(format!("a refused start has changed the files: {}", error.0).into()),
        };
        self.summary.betrayals_found += u64::from(started.is_none());
        Ok(started)
    }

    /// Makes two commits, and loses each page write of theirs in turn.
    fn lose_pages(&mut self, disk: &MemDisk, identity: Identity) -> Result<()> {
        let StartedMember { mut store, restored, .. } =
            boot::boot(disk, identity, false, &mut self.rng, None)?;
        let known =
            restored.applied.next()..=restored.hard_state.commit.min(Index(self.ledger.committed_count()));
        let entries =
            Vec::from_iter(restored.entries.into_iter().filter(|entry| known.contains(&entry.index)));

        let path = boot::database(disk).path();
        let page_bytes = boot::backend_options().page_size as usize;
        let mut images = vec![read(disk, &path)?];
        for half in entries.chunks(entries.len().div_ceil(2).max(1)) {
            apply(&mut store, half)?;
            images.push(read(disk, &path)?);
        }
        let revision = store.revision();
        let newest = images.pop().unwrap_or_default();
        let is_covered = boot::is_covered(&store);
        drop(store);

        for (id, page) in (0_u64..).zip(newest.chunks(page_bytes)) {
            let zeros = vec![0; page_bytes];
            let versions =
                images.iter().rev().map(|image| image.chunks(page_bytes).nth(id as usize).unwrap_or(&zeros));
            let Some((age, old)) = versions.enumerate().find(|(_, old)| *old != page) else {
                continue;
            };

            let betrayed = copy(disk);
            if self.rng.once_in(2) {
                let _ = betrayed.remove(&Path::new(SNAP_DIR).with_file_name("outline.0"));
            }
            overwrite(&betrayed, &path, old, id as usize * page_bytes)?;

            let Some(started) = self.start_betrayed(&betrayed, identity)? else { continue };
            let Err(what) = self.ledger.check_harmless(&started.store) else { continue };
            // A stale node has a valid checksum, and only the last commit has fingerprints. A stale overflow page does not
            // match the checksum of its node.
            let must_be_found = if page.starts_with(&id.to_le_bytes()) { age == 0 } else { is_covered };
            if must_be_found || started.store.revision() != revision {
                return Err(format!(
                    "member {} serves a file without the write of page {id}: {what}",
                    identity.member
                )
                .into());
            }
            self.summary.betrayals_hidden += 1;
        }
        Ok(())
    }

    /// Fills a sector of the last segment with zeros.
    fn lose_sector(&mut self, disk: &MemDisk, identity: Identity) -> Result<()> {
        let intact = boot::boot(disk, identity, false, &mut self.rng, None)?.restored;

        let mut records = Vec::new();
        wal::records(disk, Path::new(WAL_DIR), |record| records.push(record))?;
        let Some(last) = records.last() else { return Ok(()) };
        let sectors = last.offset / SECTOR_BYTES as u64;
        let start = (1 + self.rng.below(sectors.max(1))) as usize * SECTOR_BYTES;
        overwrite(disk, &last.file, &[0; SECTOR_BYTES], start)?;

        let Some(StartedMember { restored, store, .. }) = self.start_betrayed(disk, identity)? else {
            return Ok(());
        };
        self.ledger.check_start(&restored, &store)?;

        let later = records
            .iter()
            .filter(|record| record.file == last.file && record.offset as usize >= start + SECTOR_BYTES);
        let is_followed = later.filter(|record| record.kind == wal::Kind::State).count() >= 2;
        let end = restored.entries.last().map_or(restored.snapshot_index, |entry| entry.index);
        let is_only_voter =
            self.ledger.conf_at(end).is_some_and(|conf| conf.voters == [MemberId(identity.member)]);
        if end < intact.hard_state.commit && is_followed && is_only_voter {
            return Err(format!("member {} drops the synced entries after {end}", identity.member).into());
        }
        self.summary.betrayals_hidden += u64::from(end < intact.hard_state.commit);
        Ok(())
    }

    /// Gives up to half of the members of a settled cluster an empty or an older disk. Each must end, and remember its loss.
    pub fn return_with_old_disks(&mut self) -> Result<()> {
        let Some(leadership @ (leader, _)) = self.leadership() else { return Ok(()) };
        let members = self.members[&leader].process.as_ref().ok_or("no leader")?.store().members().clone();
        // Together with old disks, a member that has not learned of its removal can be a quorum of the past.
        if self.running_members().iter().any(|id| members.removed.contains(id)) {
            return Ok(());
        }
        self.check_new_beginnings(leader)?;

        let followers =
            self.running_members().into_iter().filter(|id| *id != leader && members.list.contains_key(id));
        let mut victims = Vec::new();
        for id in followers.take(members.voters().count() / 2) {
            let disk = self
                .old_disks
                .remove(&id)
                .filter(|_| self.rng.once_in(2))
                .unwrap_or_else(|| MemDisk::new(id));
            let identity = self.members[&id].identity;
            let StartedMember { mut store, restored, .. } =
                boot::boot(&disk, identity, false, &mut self.rng, None)?;

            let mut own = store.members().clone();
            let unapplied = restored
                .entries
                .iter()
                .filter(|entry| entry.index > restored.applied && entry.index <= restored.hard_state.commit);
            for (_, change) in unapplied.flat_map(wal::codec::conf_change_of) {
                own.replay_within(&change, store.options_mut().learners_max);
            }

            if own.voters().eq([id]) {
                // It would elect itself, and the ledger knows only one cluster.
                let bootstrapped = boot::database(&disk).load_status()?.log_status.bootstrapped;
                let other = OtherCluster {
                    has_same_id: true,
                    has_leader: true,
                    members: members.list.values().cloned().collect(),
                };
                let finding = Finding::of_other_cluster(&other, leader, &own, bootstrapped, true);
                if own.list.len() == 1 && own.removed.is_empty() && finding != Some(Finding::SecondCluster) {
                    return Err(format!("member {id} becomes a second cluster").into());
                }
            } else if restored.entries.last().map_or(restored.snapshot_index, |entry| entry.index)
                < self.matched(leader, id)
            {
                self.trace(id, || "--- returns with an empty or older disk".into());
                self.end_process(id);
                let member = self.members.get_mut(&id).ok_or("no such member")?;
                member.disk = disk;
                member.is_betrayed = true;
                member.starts_ms = 0;
                member.lost_log = std::mem::take(&mut member.log_model);
                member.log_model.reset(&restored);
                victims.push((id, self.matched(leader, id)));
            }
        }

        let until_ms = self.now_ms() + NOTICE_MS;
        while let Some((id, acknowledged)) =
            victims.iter().find(|(id, _)| self.members[id].departure.is_none())
        {
            // A snapshot that arrives before the first heartbeat brings back all that the member has acknowledged.
            let process = self.members[id].process.as_ref();
            let is_restored =
                process.is_some_and(|process| process.node().raft().first_index() > *acknowledged);
            // Another leader does not know what the members have acknowledged.
            if is_restored || self.leadership() != Some(leadership) {
                self.summary.betrayals_hidden += 1;
                return Ok(());
            }
            if self.now_ms() > until_ms {
                return Err(format!("member {id} goes on without entries that it has acknowledged").into());
            }

            self.run_timers()?;
            for _ in 0..8 {
                self.deliver();
            }
            let is_busy = self.step_all_members()?;
            self.advance_time(if is_busy { 1 } else { 10 });
        }

        for (id, _) in victims {
            let loss = boot::database(&copy(&self.members[&id].disk)).load_status()?.log_status.loss;
            if loss.map(|loss| (loss.leader.0, loss.term)) != Some(leadership) {
                return Err(format!("member {id} has forgotten that it has lost entries").into());
            }
            self.summary.bans += 1;
        }
        Ok(())
    }

    /// Returns the leader with the highest term, and that term.
    pub fn leadership(&self) -> Option<(u64, raft::Term)> {
        let states = self
            .members
            .values()
            .flat_map(|member| &member.process)
            .map(|process| process.node().raft().soft_state());
        states
            .filter(|soft| soft.role == Role::Leader)
            .map(|soft| (soft.leader.0, soft.term))
            .max_by_key(|(_, term)| *term)
    }

    fn matched(&self, leader: u64, follower: u64) -> Index {
        self.members[&leader]
            .process
            .as_ref()
            .and_then(|process| process.node().raft().matched(MemberId(follower)))
            .unwrap_or_default()
    }
}

fn apply(store: &mut Store, entries: &[Entry]) -> Result<()> {
    for entry in entries {
        replica::replay::apply(store, entry).map_err(|error| error.to_string())?;
    }
    Ok(store.commit()?)
}

fn copy(disk: &MemDisk) -> MemDisk {
    disk.copy_after_crash(0)
}

/// Returns the content of the database, the snapshots and the log.
fn files(disk: &MemDisk) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for dir in [SNAP_DIR, WAL_DIR].map(Path::new) {
        for path in disk.list(dir)?.into_iter().map(|name| dir.join(name)) {
            files.insert(path.clone(), read(disk, &path)?);
        }
    }
    Ok(files)
}

fn read(disk: &MemDisk, path: &Path) -> Result<Vec<u8>> {
    let file = disk.open(path, Open::read())?;
    let mut bytes = vec![0; file.len()? as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

fn overwrite(disk: &MemDisk, path: &Path, bytes: &[u8], offset: usize) -> Result<()> {
    let file = disk.open(path, Open::write())?;
    file.write_at(bytes, offset as u64)?;
    Ok(file.sync()?)
}
