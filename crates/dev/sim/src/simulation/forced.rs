//! Simulates `--force-new-cluster`: the files of one member become a cluster of their own, as after the loss of all
//! other members.

use std::collections::BTreeMap;

use disk::MemDisk;
use raft::{Entry, RestoredState};

use super::{Run, Simulation};
use crate::Mutation;
use crate::boot::{self, Identity, WAL_DIR};
use crate::failure::RunError;
use crate::ledger::Ledger;

/// The files of a member of a cluster after a power loss.
pub(crate) struct Survivor {
    pub identity: Identity,
    pub disk: MemDisk,
}

impl Survivor {
    /// Starts the member with `--force-new-cluster` until one start has succeeded, and without the flag afterwards.
    /// Injects the faults of a [`Simulation`]. The member must become the only one, and must keep all its entries.
    /// `ledger` is that of its cluster.
    ///
    /// Returns false if the member has refused to start for a valid reason.
    pub fn force_new_cluster(
        self,
        ledger: &Ledger,
        seed: u64,
        mutation: Option<Mutation>,
        traced: bool,
    ) -> Result<bool, RunError> {
        let plan = Simulation { lifetimes: 4, steps: 40, mutation, traced, ..Simulation::new(seed) };
        let mut run = Run::new(&plan)?;
        run.identity = self.identity;
        run.disk = self.disk.copy_after_crash(seed);
        // If the member has had the flag, it has started without it since.
        let forgotten =
            boot::database(&run.disk).update_log_status(|log_status| log_status.is_forced = false);
        forgotten.map_err(|error| RunError { what: error.to_string(), timeline: run.timeline.clone() })?;
        run.trace(|| format!("=== m{} starts alone with --force-new-cluster", self.identity.member));
        let done = run.force_new_cluster(&self.disk, ledger);
        done.map_err(|what| RunError { what: format!("forced new cluster: {what}"), timeline: run.timeline })
    }
}

impl Run<'_> {
    /// `copy` has the same content as the disk of the run.
    fn force_new_cluster(&mut self, copy: &MemDisk, ledger: &Ledger) -> Result<bool, String> {
        let id = self.identity.member;
        let before = boot::boot(copy, self.identity, false, &mut self.rng, None).map_err(|error| error.0)?;
        self.ledger = ledger.fork(&before.restored)?;
        let commit = before.restored.hard_state.commit;
        if wal::highest_snapshot_index(copy, WAL_DIR.as_ref()).map_err(|error| error.to_string())? > commit {
            return self.check_refusal(&before.restored, "saved a snapshot").map(|()| false);
        }
        if self.ledger.latest_model().removed.contains(&id) {
            return self.check_refusal(&before.restored, "was removed").map(|()| false);
        }
        self.entries_before_force = Some(before.restored.entries);
        self.run_all_lifetimes()?;
        let members = &self.ledger.latest_model().members;
        let only_voter = BTreeMap::from([(id, false)]);
        if *members != only_voter {
            return Err(format!("the members, with whether they are learners, are {members:?}"));
        }
        Ok(true)
    }

    /// Checks that a forced start fails with `reason`, and that the log is still the one of `before`.
    fn check_refusal(&mut self, before: &RestoredState, reason: &str) -> Result<(), String> {
        let error = boot::boot(&self.disk, self.identity, true, &mut self.rng, None).err();
        if !error.as_ref().is_some_and(|error| error.0.contains(reason)) {
            return Err(format!("expected a refusal because the member {reason}, found {error:?}"));
        }
        let after =
            boot::boot(&self.disk, self.identity, false, &mut self.rng, None).map_err(|error| error.0)?;
        self.log_model.reset(before);
        self.log_model.check_start(&after.restored)?;
        self.ledger.check_start(&after.restored, &after.store)
    }
}

/// Checks that a forced start has committed all requests that the log had `before` it. Any may have been acknowledged.
pub(super) fn check_kept(restored: &RestoredState, before: &[Entry]) -> Result<(), String> {
    let is_kept =
        |entry: &Entry| entry.index <= restored.hard_state.commit && restored.entries.contains(entry);
    match before.iter().find(|entry| !entry.changes_members() && !is_kept(entry)) {
        Some(entry) => Err(format!("the entry {} was dropped", entry.index)),
        None => Ok(()),
    }
}
