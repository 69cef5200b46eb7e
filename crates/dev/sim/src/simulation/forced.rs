//! Simulates `--force-new-cluster`: the files of one member become a cluster of their own, as after the loss of all
//! other members.

use std::collections::BTreeMap;

use disk::MemDisk;
use raft::{Entry, Index, RestoredState};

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
    /// Injects the faults of a [`Simulation`]. The member must become the only one, and must keep all entries that it
    /// knows to be committed. `ledger` is that of its cluster.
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
        // The only voter may have acknowledged all its entries, also those after a change of the members.
        let voters = self.ledger.latest_model().members.iter().filter(|(_, is_learner)| !**is_learner);
        let is_only_voter = voters.map(|(id, _)| *id).eq([id]);
        let own_end = before.restored.entries.last().filter(|_| is_only_voter);
        self.commit_before_force = Some(own_end.map_or(commit, |last| last.index));
        self.run_all_lifetimes()?;
        let (members, only_voter) = (&self.ledger.latest_model().members, BTreeMap::from([(id, false)]));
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

/// Checks that a forced start has discarded all requests above `commit`, the commit index before it.
pub(super) fn check_discarded(restored: &RestoredState, commit: Index) -> Result<(), String> {
    let is_request = |entry: &&Entry| !entry.changes_members() && !entry.data.is_empty();
    match restored.entries.iter().filter(is_request).find(|entry| entry.index > commit) {
        Some(entry) => Err(format!("the uncommitted entry {} was kept", entry.index)),
        None => Ok(()),
    }
}
