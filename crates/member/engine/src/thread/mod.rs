//! The threads of a member. Each has its own state and a job queue, from which it takes all queued jobs at once.

pub(crate) mod apply;
pub mod background;
pub(crate) mod commit;
mod compaction_log;
pub(crate) mod jobs;
pub mod leases;
pub(crate) mod mailbox;
#[cfg(test)]
mod mailbox_tests;
pub(crate) mod raft;
pub(crate) mod snap;
pub(crate) mod space;
mod sync;
pub(crate) mod synced;
mod turns;
pub(crate) mod wal;
pub mod watch;

use std::thread::JoinHandle;

use crate::end_reason::Failure;

/// Starts a thread without which the member cannot work. A panic of that thread ends the member.
pub fn spawn(
    name: &'static str,
    failure: &Failure,
    run: impl FnOnce() + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    let failure = failure.clone();
    std::thread::Builder::new().name(name.into()).spawn(move || {
        let _guard = failure.on_panic(name);
        run();
    })
}
