//! `etcdctl elect`
use bytes::Bytes;
use client::Session;
use proto::etcdserverpb::RangeResponse;

use super::lock::{self, Contender};
use crate::call::{self, Call};
use crate::command::{Command, DEFAULTS};
use crate::failure::Failure;
use crate::flag::{Kind, flag, short};
use crate::help;
use crate::print::Output;
use crate::signals::Signals;

/// TTL in seconds of the lease that the leadership depends on.
const TTL: i64 = 60;

pub static COMMAND: Command = Command {
    usage: "elect <election-name> [proposal]",
    group: help::CONCURRENCY,
    about: "Become leader of an election, or print its leaders",
    flags: &[short('l', flag("listen", Kind::Bool, "false", "only print the leaders"))],
    run: Some(|call| Box::pin(elect(call))),
    ..DEFAULTS
};

async fn elect(mut call: Call) -> Result<(), Failure> {
    if call.args.is_empty() || call.args.len() > 2 {
        let text = "elect takes one election name argument and an optional proposal argument";
        return Err(Failure::args(text));
    }

    let listen = call.flags.is_on("listen");
    match call.args.len() {
        1 if !listen => return Err(Failure::args("no proposal argument but -l not set")),
        2 if listen => return Err(Failure::args("proposal given but -l is set")),
        _ => {}
    }

    let connection = call.waiting_session().await?;
    if listen {
        let mut signals = Signals::new()?;
        return tokio::select! {
            outcome = observe(&connection, &call.args[0]) => outcome,
            () = signals.next() => Ok(()),
        };
    }
    campaign(&connection, &call.args[0], call.args[1].clone()).await
}

async fn campaign(connection: &call::Session, name: &[u8], proposal: Bytes) -> Result<(), Failure> {
    let session = Session::open(&connection.client, TTL).await?;
    let leading = async {
        let mut contender = Contender {
            session: &session,
            signals: Signals::new()?,
            expired_message: "elect: session expired",
            error_prefix: "election",
        };
        let (own_key, _) = contender.acquire(name, proposal).await?;
        contender.hold(connection, &own_key).await
    };
    let outcome = leading.await;
    outcome.and(lock::close(connection, session).await)
}

/// Prints the current leader and each new one.
async fn observe(connection: &call::Session, name: &[u8]) -> Result<(), Failure> {
    let mut observer = connection.client.clone().with_timeout(None).election(name).observer();
    loop {
        let response = observer.next().await?;
        if !response.kvs.is_empty() {
            connection.show(&Output::Get(&RangeResponse { more: false, ..response }))?;
            cli::output::check()?;
        }
    }
}
