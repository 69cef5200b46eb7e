//! Runs a member as the whole process: until a signal, its removal, or a fatal error.

use std::sync::atomic::Ordering;

use supervisor::{End, Fatal, Host, RunningMember, StartError};
use tokio::signal::unix::{SignalKind, signal};

use crate::config::{self, Config};
use crate::{log, signals, system};

/// Number of SIGTERM.
pub const SIGTERM: i32 = 15;
/// Number of SIGINT.
pub const SIGINT: i32 = 2;

/// Runs a member until it receives a signal or is removed from the cluster. Returns the signal, or `None` if removed.
/// A fatal error, such as a failed sync, ends the process.
pub fn run(config: Config) -> Result<Option<i32>, StartError> {
    cli::file_limit::raise();
    let on_fatal = match (config.members_file.is_empty(), config.auto_repair) {
        (false, _) => exit_unless_data_is_unusable,
        (true, true) => exit_unless_repairable,
        (true, false) => exit,
    };
    let host = Host { command_line: config::command_line(), waits_for_lock: true, on_fatal: Some(on_fatal) };

    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        // A signal during the start ends the process at once. This is safe, because the start can be repeated.
        let starting = signals::end_process_one();
        let member = RunningMember::start(config, host).await?;

        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        starting.store(false, Ordering::SeqCst);
        cli::signals::take_over();
        if let Some(flusher) = member.audit_flusher() {
            log::add_flush_hook(flusher);
        }
        tokio::spawn(system::return_memory());

        let ended = async {
            if member.ready().await.is_ok() {
                system::notify_ready();
            }
            member.ended().await
        };
        let received = tokio::select! {
            _ = terminate.recv() => Some((SIGTERM, "terminated")),
            _ = interrupt.recv() => Some((SIGINT, "interrupt")),
            _ = ended => None,
        };
        if let Some((_, name)) = received {
            log::info!("received signal; shutting down", "signal" = name);
        }

        match member.stop().await {
            End::Stopped | End::Removed => Ok(received.map(|(number, _)| number)),
            other => Err(other.into()),
        }
    })
}

/// Logs the error as etcd does and ends the process, because the member can no longer keep its guarantees.
fn exit(fatal: &Fatal) {
    if fatal.is_damaged_database() {
        log::error!(
            "the database is damaged; start this member with --auto-repair, or run 'etcdctl member replace' with its name. \
             If it is the only voter, run 'etcdutl salvage' with its data directory"
        );
    }
    log::write(&log::line!(Fatal, logger: "", fatal.what, "error" = &fatal.error));
    log::flush();
    std::process::exit(1)
}

/// Like [`exit`], but lets a member with a damaged database stop and repair itself.
fn exit_unless_repairable(fatal: &Fatal) {
    match fatal.is_damaged_database() {
        true => log::error!(fatal.what, "error" = fatal.error_without_advice().to_owned()),
        false => exit(fatal),
    }
}

/// Like [`exit`], but lets a member that cannot use its data stop, and wait for its repair or replacement.
fn exit_unless_data_is_unusable(fatal: &Fatal) {
    match fatal.finding().is_some_and(supervisor::permits_wait) {
        true => log::error!(fatal.what, "error" = fatal.error_without_advice().to_owned()),
        false => exit(fatal),
    }
}

/// Runs `etcd gateway` or `etcd grpc-proxy` if the arguments name one of them, and returns the exit status.
#[doc(hidden)]
pub fn proxy(args: &[std::ffi::OsString]) -> Option<u8> {
    let invocation = proxy::parse(args)?;
    let level = if invocation.is_debug() { log::Level::Debug } else { log::Level::Info };
    // Standard error is always open.
    let _ = log::start(&log::Options { level, ..log::Options::default() });
    cli::file_limit::raise();
    // A proxy has nothing to save, so a signal ends it at any time.
    signals::end_process_one();
    let status = invocation.run(system::notify_ready);
    log::flush();
    Some(status)
}
