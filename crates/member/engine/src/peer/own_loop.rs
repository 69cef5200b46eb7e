//! An event loop for the streams of one peer, or for one snapshot.
//!
//! A leader encrypts and sends each entry once for each follower. With large values, that would fill a shared loop long
//! before any other thread.

use std::thread::JoinHandle;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use crate::resources;

/// With fewer processors, further threads only add wake-ups.
const CPUS_MIN: usize = 4;

/// Dropping this ends the tasks of the loop, and waits for its thread.
pub(super) struct OwnLoop {
    runtime: Handle,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl OwnLoop {
    /// Returns `None` if the work should stay on the shared loop, or if the process can have no further thread.
    pub fn start(name: String) -> Option<OwnLoop> {
        if resources::cpus() < CPUS_MIN {
            return None;
        }

        // The runtime is handed over later. A thread that cannot start would drop it, which panics in a task.
        let (hand_over, handed_over) = oneshot::channel::<Runtime>();
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            if let Ok(runtime) = handed_over.blocking_recv() {
                let _ = runtime.block_on(stopped);
            }
        };
        let thread = std::thread::Builder::new().name(name).spawn(run).ok()?;

        let runtime = Builder::new_current_thread().enable_all().build().ok()?;
        let own_loop = OwnLoop { runtime: runtime.handle().clone(), running: Some((stop, thread)) };
        let _ = hand_over.send(runtime);
        Some(own_loop)
    }

    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }
}

impl Drop for OwnLoop {
    fn drop(&mut self) {
        // The tasks hold the store, whose files the member may open again once it has stopped.
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}
