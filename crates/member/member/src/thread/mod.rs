//! The threads of a member. Each has its own state and a job queue, from which it takes all queued jobs at once.

pub mod apply;
pub mod background;
pub mod commit;
mod compaction_log;
pub mod jobs;
pub mod leases;
pub mod mailbox;
#[cfg(test)]
mod mailbox_tests;
pub mod raft;
pub mod snap;
pub mod space;
mod sync;
pub mod wal;
pub mod watch;

use std::thread::JoinHandle;

use crate::end::Failure;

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
