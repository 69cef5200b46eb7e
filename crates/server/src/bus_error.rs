//! Reports SIGBUS, with which the kernel ends a process whose mapped database cannot be read.
//!
//! A signal handler can neither log nor create a file. The handler therefore keeps the failed thread waiting while another
//! thread writes the report.

use std::io::{self, PipeWriter, Read, Write};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use signal_hook::consts::SIGBUS;
use supervisor::config::Config;

use crate::log;

/// After this time the process ends even if the disk holds up the report.
const REPORT_TIME_MAX: Duration = Duration::from_secs(5);
/// Shells report a process that a signal has ended with this number plus the signal.
const SIGNAL_EXIT_BASE: i32 = 128;

static TO_REPORTER: OnceLock<PipeWriter> = OnceLock::new();

/// Installs the handler. Only a program that is nothing but a member may do so.
///
/// # Errors
/// The process has no descriptor or thread left.
#[allow(unsafe_code)]
pub fn report(config: &Config) -> io::Result<()> {
    let (mut reader, writer) = io::pipe()?;
    let _ = TO_REPORTER.set(writer);

    let database = config.db_path();
    let marker = config.member_dir().join(supervisor::BUS_ERROR_MARKER);
    let step = match config.auto_repair || !config.members_file.is_empty() {
        true => "restart the member, which then checks its database, and gets a new one if necessary",
        false => {
            "restart the member with --auto-repair. If it is the only voter, run 'etcdutl salvage' with its data directory"
        }
    };

    std::thread::Builder::new().name("bus-error".into()).spawn(move || {
        if reader.read_exact(&mut [0]).is_ok() {
            end(database, marker, step);
        }
    })?;

    // The library signal-hook would first call the handler of Rust's runtime, after which a second thread that reads the
    // same page ends the process at once.
    let action = SigAction::new(SigHandler::Handler(wait_for_report), SaFlags::SA_ONSTACK, SigSet::empty());
    // SAFETY: The handler only calls write, nanosleep and _exit, which are async-signal-safe.
    unsafe { sigaction(Signal::SIGBUS, &action) }?;
    Ok(())
}

extern "C" fn wait_for_report(_: i32) {
    if TO_REPORTER.get().is_some_and(|mut reporter| reporter.write(&[0]).is_ok()) {
        std::thread::sleep(REPORT_TIME_MAX);
    }
    signal_hook::low_level::exit(SIGNAL_EXIT_BASE + SIGBUS);
}

fn end(database: PathBuf, marker: PathBuf, step: &str) {
    log::error!(
        "received SIGBUS: a part of the database cannot be read, most likely because of a bad sector",
        "path" = log::Value::text(database.display()),
        "advice" = format!("check the disk and the kernel's log, then {step}")
    );
    // Without the marker, the next start ends here again, with the same line.
    let _ = disk::Disk::open(&disk::OsDisk, &marker, disk::Open::create(0o600));
    log::flush();
    let _ = signal_hook::low_level::emulate_default_handler(SIGBUS);
}
