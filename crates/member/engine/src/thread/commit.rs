//! The commit thread: commits sealed write buffers to the database file while the apply thread fills the next one,
//! and defragments in steps.

use std::time::{Duration, Instant};

use logging as log;
use replica::{ControlJob, SealedBuffer, SyncedIndex};

use super::mailbox::{Receiver, Sender};
use super::{jobs, synced};
use crate::end_reason::Failure;
use crate::stats::{CommitTimes, Stats};

/// Runs the commit thread until it receives [`jobs::Commit::Stop`]. A failed commit ends the member.
pub fn run(
    committer: backend::Committer,
    synced: &SyncedIndex,
    jobs: Receiver<jobs::Commit>,
    apply: Sender<jobs::Apply>,
    stats: &Stats,
    failure: &Failure,
) {
    let mut taken = Vec::new();
    let mut next_step: Option<Instant> = None;
    loop {
        jobs.take(&mut taken, next_step);
        for job in taken.drain(..) {
            match job {
                jobs::Commit::Sealed(SealedBuffer { number, index }) => {
                    if !synced::wait(synced, index, failure) {
                        return;
                    }
                    if commit(&committer, synced, stats, failure).is_none() {
                        return;
                    }
                    let _ = apply.push(jobs::Apply::Step(ControlJob::Committed(number).into()));
                }
                jobs::Commit::Defragment => next_step = Some(next_step.unwrap_or_else(Instant::now)),
                jobs::Commit::Stop => return,
            }
        }

        if next_step.is_some_and(|at| Instant::now() >= at) {
            // Pause for as long as the step took, so that the disk is free for the WAL half of the time.
            let took = if committer.is_defragmenting() {
                commit(&committer, synced, stats, failure)
            } else {
                Some(Duration::ZERO)
            };
            let Some(took) = took else { return };
            next_step = committer.is_defragmenting().then(|| Instant::now() + took);
        }
    }
}

/// Commits all sealed write buffers, and returns how long that took. Returns `None` if the member has failed.
fn commit(
    committer: &backend::Committer,
    synced: &SyncedIndex,
    stats: &Stats,
    failure: &Failure,
) -> Option<Duration> {
    if failure.is_set() {
        return None;
    }

    let had_outline = committer.has_outline();
    let mut times = CommitTimes::start(stats);
    let mut phase_done = |phase| {
        times.observe_phase(phase);
        if phase == backend::Phase::Spill {
            stats.backend_writes.begin(Instant::now());
        }
    };
    let committed = stats.backend_commits.measure(|| committer.commit_up_to(synced.get().0, &mut phase_done));
    stats.backend_writes.set_idle();
    if let Err(error) = &committed {
        failure.set("failed to commit to the backend", error);
        return None;
    }

    if had_outline && !committer.has_outline() {
        log::info!(
            "the database has no outline for now, so a start would read all of it",
            "hint" =
                log::Value::text("unless the database has just shrunk, check the free space of its disk")
        );
    }
    Some(times.committed())
}
