//! Simulates a graceful stop.

use node::Input;
use replica::{ApplyJob, ControlJob, FileJob, LogJob, Stage};

use super::{Env, Halt, Process};

impl Process {
    /// Stops the stages, then checks that no queued write was dropped and that the database has all applied entries.
    pub fn stop(mut self, env: &mut Env<'_>) -> Result<(), Halt> {
        for stage in Stage::STOP_ORDER {
            self.stop_stage(stage, env)?;
        }
        if self.can_log() || self.to_apply.iter().any(|job| matches!(job, ApplyJob::Entries(_))) {
            return Err(Halt::Violation("a stop has dropped writes to the log or committed entries".into()));
        }
        self.check_committed("a stop", self.applier.index())
    }

    fn stop_stage(&mut self, stage: Stage, env: &mut Env<'_>) -> Result<(), Halt> {
        match stage {
            Stage::Consensus => {
                self.finish_inline_write(env)?;
                self.push(Input::Stop);
                self.run_raft(env)?;
                self.finish_inline_write(env)?;
                if self.can_receive() {
                    self.receive(None)?;
                }
            }
            Stage::SnapshotFiles => {
                self.files.push(FileJob::Stop);
                while self.files.next_step().is_some() {
                    self.snap()?;
                }
            }
            Stage::LogWriter => {
                self.to_log.push_back(LogJob::Stop);
                while self.can_log() {
                    self.write_log(env)?;
                }
                self.consensus.synced().complete();
            }
            Stage::Applier => {
                self.to_apply.push_back(ControlJob::Stop.into());
                while !self.to_apply.is_empty() {
                    self.apply(env)?;
                }
            }
            Stage::Committer => {
                while !self.to_commit.is_empty() {
                    self.commit()?;
                }
            }
            // Watchers resume at another member or after the restart.
            Stage::Watch => {}
        }
        Ok(())
    }

    fn finish_inline_write(&mut self, env: &mut Env<'_>) -> Result<(), Halt> {
        while self.writes_inline.is_some() {
            self.run_raft(env)?;
        }
        Ok(())
    }
}
