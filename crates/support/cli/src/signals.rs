//! Gives signals the effect that they have on a Go program, whatever the process has inherited.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

use nix::sys::signal::{SigSet, Signal};
use signal_hook::consts::{SIGCHLD, SIGINT, SIGQUIT, SIGTERM};

/// Whether a signal ends the process at once.
static ENDS: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(AtomicBool::new(true)));

/// Signals that end the process, or that it depends on.
const UNBLOCKED: [Signal; 8] = [
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGABRT,
    Signal::SIGTERM,
    Signal::SIGCHLD,
    Signal::SIGPROF,
    Signal::SIGWINCH,
];

/// Restores signals that the parent has blocked or ignored. SIGHUP and SIGINT stay ignored, because `nohup` and
/// background jobs rely on that. Must be called before any thread starts.
pub fn reset() {
    // If one of these calls fails, the inherited setting remains.
    if std::process::id() != 1 {
        let _ = signal_hook::flag::register_conditional_default(SIGTERM, ENDS.clone());
        let _ = signal_hook::flag::register_conditional_default(SIGQUIT, Arc::new(AtomicBool::new(true)));
    }
    // While SIGCHLD is ignored, the kernel discards the exit statuses of children.
    let _ = signal_hook::flag::register(SIGCHLD, Arc::default());
    let _ = SigSet::from_iter(UNBLOCKED).thread_unblock();
}

/// Lets SIGINT and SIGTERM end process 1 of a container. The kernel gives that process no default actions.
pub(crate) fn end_process_one() {
    if std::process::id() == 1 {
        for signal in [SIGINT, SIGTERM] {
            // If this fails, the signal stays ignored.
            let _ = signal_hook::flag::register_conditional_shutdown(signal, status(signal), ENDS.clone());
        }
    }
}

/// Leaves SIGINT and SIGTERM to handlers that the command has installed.
pub fn take_over() {
    ENDS.store(false, Ordering::SeqCst);
}

/// Ends the process as if `signal` had no handler.
pub fn end(signal: i32) -> ! {
    if std::process::id() != 1 {
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    }
    std::process::exit(status(signal))
}

/// Returns the status that a shell reports for a process that `signal` has ended.
fn status(signal: i32) -> i32 {
    128 + signal
}
