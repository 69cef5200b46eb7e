//! `etcdctl lock`
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, QueueKey, Session};
use futures_util::FutureExt;
use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest};

use super::watch::{child, exit_text, spawn_text};
use crate::call::{self, Call};
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Kind, flag};
use crate::print::Output;
use crate::signals::Signals;
use crate::watchdog::{KEY_VARIABLE, Watchdog};
use crate::{help, log, process_tree};

/// TTL in seconds if the flag is invalid.
const FALLBACK_TTL_SECONDS: i64 = 60;
/// Exit code if the child process was killed by a signal.
const KILLED: i32 = 255;
/// The error of a member for a lease that has ended. It is protocol.
const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";

pub static COMMAND: Command = Command {
    usage: "lock <lockname> [exec-command arg1 arg2 ...]",
    group: help::CONCURRENCY,
    about: "Hold a named lock while a command runs, or until interrupted",
    details: "Hold a named lock while a command runs, or until interrupted.\n\n\
              If the lease of the lock ends, the command gets SIGTERM, and SIGKILL ten seconds later.\n\
              If etcdctl is killed, the command gets both signals before the lease ends.",
    flags: &[flag(
        "ttl",
        Kind::Int,
        "10",
        "seconds until the lock of a crashed or disconnected client is released",
    )],
    run: Some(|call| Box::pin(lock(call))),
    ..DEFAULTS
};

/// A session that competes for a lock or an election.
pub struct Contender<'a> {
    pub session: &'a Session,
    pub signals: Signals,
    /// Error if the session expires.
    pub expired_message: &'static str,
    /// Prefix of the error if the key of the session is deleted while it waits.
    pub error_prefix: &'static str,
}

async fn lock(mut call: Call) -> Result<(), Failure> {
    if call.args.is_empty() {
        return Err(Failure::args("lock takes a lock name argument and an optional command to execute"));
    }

    let connection = call.waiting_session().await?;
    let ttl_s = ttl(&call);
    let session = Session::open(&connection.client, ttl_s).await?;

    let holding = async {
        let mut contender = Contender {
            session: &session,
            signals: Signals::new()?,
            expired_message: "session expired",
            error_prefix: "mutex",
        };
        let (own_key, header) = contender.acquire(&call.args[0], Bytes::new()).await?;
        match &call.args[1..] {
            [] => contender.hold(&connection, &own_key).await,
            // Signals do not release the lock while the child process runs. A terminal sends them to the child too.
            command => {
                let lost = lease_ended(&connection.client, &session, &own_key);
                // The lease is renewed after each third of its TTL, so it outlasts etcdctl by about two thirds.
                let grace_period =
                    process_tree::GRACE_PERIOD.min(Duration::from_secs(ttl_s.unsigned_abs()) / 3);
                let mut watchdog =
                    Watchdog::start(&own_key.key, grace_period).inspect_err(warn_of_missing_watchdog).ok();
                let outcome = run(command, &own_key, &header, lost, watchdog.as_mut()).await;
                if let Some(watchdog) = watchdog {
                    watchdog.stop().await;
                }
                outcome
            }
        }
    };

    let outcome = holding.await;
    outcome.and(close(&connection, session).await)
}

impl Contender<'_> {
    /// Waits until the session is the first in the queue `name`, or until a signal.
    pub async fn acquire(
        &mut self,
        name: &[u8],
        value: Bytes,
    ) -> Result<(QueueKey, ResponseHeader), Failure> {
        let turn = async {
            let own_key = self.session.join(name, value).await?;
            match self.session.wait_for_turn(&own_key).await {
                Err(error @ client::Error::SessionExpired) => {
                    Err(Failure::new(code::GENERAL, format!("{}: {error}", self.error_prefix)))
                }
                header => Ok((own_key, header?)),
            }
        };
        tokio::select! {
            turn = turn => turn,
            () = self.session.expired() => Err(Failure::new(code::GENERAL, self.expired_message)),
            () = self.signals.next() => Err(Failure::new(code::GENERAL, "context canceled")),
        }
    }

    /// Prints the key of the session and waits for a signal.
    pub async fn hold(&mut self, connection: &call::Session, own_key: &QueueKey) -> Result<(), Failure> {
        let show = async {
            let response = connection.client.range(client::range::key(own_key.key.clone())).await?;
            connection.show(&Output::Get(&response))
        };
        tokio::select! {
            Err(failure) = show => Err(failure),
            () = self.session.expired() => Err(Failure::new(code::GENERAL, self.expired_message)),
            () = self.signals.next() => Ok(()),
        }
    }
}

/// Revokes the lease of a session. Waits for the cluster until a signal, because others may wait for the key.
pub async fn close(connection: &call::Session, session: Session) -> Result<(), Failure> {
    if session.expired().now_or_never().is_some() {
        // The lease probably no longer exists, and the end of the session is to be reported soon.
        let _ = tokio::time::timeout(connection.command_timeout, session.close()).await;
        return Ok(());
    }

    // A new listener ignores the signals that have arrived earlier.
    let mut signals = Signals::new()?;
    tokio::select! {
        closed = session.close() => match closed {
            Err(client::Error::Server(status)) if status.message() == LEASE_NOT_FOUND => Ok(()),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(()),
        },
        () = signals.next() => Err(Failure::new(code::GENERAL, "context canceled")),
    }
}

/// Returns the TTL of the session. Logs a warning and uses the fallback if `--ttl` is invalid.
fn ttl(call: &Call) -> i64 {
    match call.flags.int("ttl") {
        ttl if ttl > 0 => ttl,
        _ => {
            let text = "WithTTL(): TTL should be > 0, preserving current TTL";
            let fields = [("current-session-ttl", FALLBACK_TTL_SECONDS)];
            log::line("warn", Some("etcd-client"), "cmd/lock.rs", text, &fields);
            FALLBACK_TTL_SECONDS
        }
    }
}

/// Waits until the lease of the session is gone, or its last confirmed TTL has passed. Returns which of the two.
async fn lease_ended(client: &Client, session: &Session, own_key: &QueueKey) -> &'static str {
    // The next renewal would show a revocation only after a third of the TTL. A command may also delete the key itself.
    let is_gone = async {
        let key = own_key.key.clone();
        let start_revision = own_key.revision + 1;
        let mut changes =
            client.watch(WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() });
        while let Ok(Some(_)) = changes.next().await {
            if client.lease_keep_alive_once(session.lease()).await.is_ok_and(|lease| lease.ttl <= 0) {
                return true;
            }
        }
        false
    };
    tokio::select! {
        true = is_gone => "has expired or was revoked",
        () = session.expired() => "could not be renewed within its TTL",
    }
}

fn warn_of_missing_watchdog(error: &std::io::Error) {
    eprintln!(
        "Warning: cannot run a watchdog ({error}), so the command would outlive a killed etcdctl. \
         To end both, kill their process group."
    );
}

/// Runs the command, and ends it when the lock is `lost`.
async fn run(
    command: &[Bytes],
    own_key: &QueueKey,
    header: &ResponseHeader,
    lost: impl Future<Output = &'static str>,
    watchdog: Option<&mut Watchdog>,
) -> Result<(), Failure> {
    let mut process = child(command);
    process
        .env(KEY_VARIABLE, OsStr::from_bytes(&own_key.key))
        .env("ETCD_LOCK_REV", header.revision.to_string());

    let mut spared = process_tree::children();
    spared.extend(watchdog.as_deref().and_then(Watchdog::pid));
    let mut process = cli::file_limit::with_inherited(|| process.spawn())
        .map_err(|error| Failure::new(code::GENERAL, spawn_text(&command[0], &error)))?;

    if let Some(watchdog) = watchdog
        && let Err(error) = watchdog.guard(&process).await
    {
        warn_of_missing_watchdog(&error);
    }

    let status = tokio::select! {
        biased;
        status = process.wait() => status?,
        cause = lost => {
            eprintln!(
                "The lease of the lock {cause}, so another client may hold the lock. Sending SIGTERM to the command. \
                 To outlast longer outages, raise --ttl."
            );
            process_tree::terminate(&mut process, &spared).await?;
            return Err(Failure::new(code::GENERAL, "session expired"));
        }
    };
    if status.success() {
        Ok(())
    } else {
        Err(Failure::new(status.code().unwrap_or(KILLED), exit_text(status)))
    }
}
