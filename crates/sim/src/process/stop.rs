//! Simulates a graceful stop.

use node::Input;
use replica::{ApplyJob, FileJob, Stage};

use super::{Env, Halt, Process, exit_with_context};

impl Process {
    /// Stops the stages, then checks that the log and the database are complete.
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
                while self.can_log() {
                    self.write_log(env)?;
                }
                self.log.stop().map_err(exit_with_context("close"))?;
            }
            Stage::Applier => {
                while !self.to_apply.is_empty() {
                    self.apply(env)?;
                }
                self.applier.commit().map_err(exit_with_context("commit"))?;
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
