//! Ignores signals whose default action ends the process, but which Go programs ignore: timers, log rotation, resource
//! limits. SIGTERM and SIGINT stop a member, see `run.rs`. All other signals keep their default action.
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use rustix::process::Signal;

const IGNORED: [Signal; 9] = [
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::XCPU,
    // A write beyond the file size limit fails and is reported. The signal would end the process without a log line.
    Signal::XFSZ,
    Signal::VTALARM,
    Signal::PROF,
    Signal::IO,
    Signal::POWER,
];
/// Real-time signals, without the first one, which keeps its default action in Go.
const REAL_TIME: std::ops::RangeInclusive<i32> = 35..=64;

/// Ignores the signals. Must be called at the very start of the process.
pub fn ignore() {
    // The handlers only set this flag, which is never read.
    let unused_flag = Arc::new(AtomicBool::new(false));
    for signal in IGNORED.map(Signal::as_raw).into_iter().chain(REAL_TIME) {
        // This fails only for signals that the system does not have.
        let _ = signal_hook::flag::register(signal, unused_flag.clone());
    }
}
