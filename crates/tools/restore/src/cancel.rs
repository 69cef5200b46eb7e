//! Cancellation of a restore from another thread.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::Error;
use crate::target::Target;
use crate::temporary::TemporaryDirs;

/// Cancels one restore. Clones refer to the same restore, so each restore needs a new value.
#[derive(Clone, Default)]
pub struct Cancel(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_canceled: bool,
    /// `None` once the directories are removed or renamed, because another restore may then use their names.
    dirs: Option<TemporaryDirs>,
}

impl Cancel {
    /// Cancels the restore and removes its temporary files, so the process may end as soon as this call returns.
    ///
    /// The call does not wait for the restore, which returns [`Error::Canceled`] after its current step. A restore that
    /// has begun to rename its files is completed instead.
    pub fn cancel(&self) {
        let mut state = self.0.lock();
        state.is_canceled = true;
        if let Some(dirs) = state.dirs.take() {
            dirs.discard();
        }
    }

    /// Returns [`Error::Canceled`] if the restore is canceled.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.0.lock().check()
    }

    /// Runs a step that creates files, and defers a cancellation until the step ends. The step could otherwise create
    /// directories again that the cancellation has removed.
    pub(crate) fn defer<T>(&self, step: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let state = self.0.lock();
        state.check()?;
        step()
    }

    /// Creates the temporary directories and runs `work`. Removes the directories if `work` fails.
    pub(crate) fn with_temporary_dirs(
        &self,
        target: &Target,
        work: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut state = self.0.lock();
        state.check()?;
        state.dirs = Some(TemporaryDirs::create(target)?);
        drop(state);

        work().map_err(|error| {
            let mut state = self.0.lock();
            if let Some(dirs) = state.dirs.take() {
                dirs.discard();
            }
            // After a cancellation, a step may fail because its files are missing.
            if state.is_canceled { Error::Canceled } else { error }
        })
    }

    /// Renames the files to their final names, unless the restore is canceled.
    pub(crate) fn publish(&self, target: &Target) -> Result<(), Error> {
        let mut state = self.0.lock();
        state.check()?;
        target.publish()?;
        state.dirs = None;
        Ok(())
    }
}

impl State {
    fn check(&self) -> Result<(), Error> {
        if self.is_canceled { Err(Error::Canceled) } else { Ok(()) }
    }
}
