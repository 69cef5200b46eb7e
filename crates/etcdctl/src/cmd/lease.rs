//! `etcdctl lease`
use cli::Format;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};

use super::lease_id;
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::connections::CLUSTER;
use crate::failure::{Failure, code};
use crate::flag::{Kind, flag};
use crate::help;
use crate::print::Output;

pub static COMMAND: Command = Command {
    usage: "lease",
    group: help::KEY_VALUE,
    about: "Create, renew and revoke leases",
    subcommands: &[&GRANT, &KEEP_ALIVE, &LIST, &REVOKE, &TIME_TO_LIVE],
    ..DEFAULTS
};

static GRANT: Command = Command {
    usage: "grant <ttl>",
    about: "Create a lease that expires after <ttl> seconds",
    run: Some(|call| Box::pin(grant(call))),
    ..DEFAULTS
};

static REVOKE: Command = Command {
    usage: "revoke <leaseID>",
    about: "Revoke a lease and delete its keys",
    run: Some(|call| Box::pin(revoke(call))),
    ..DEFAULTS
};

static TIME_TO_LIVE: Command = Command {
    usage: "timetolive <leaseID> [options]",
    about: "Show the remaining time of a lease",
    flags: &[flag("keys", Kind::Bool, "false", "also list the keys attached to the lease")],
    run: Some(|call| Box::pin(time_to_live(call))),
    ..DEFAULTS
};

static LIST: Command =
    Command { usage: "list", about: "List all leases", run: Some(|call| Box::pin(list(call))), ..DEFAULTS };

static KEEP_ALIVE: Command = Command {
    usage: "keep-alive [options] <leaseID>",
    about: "Renew a lease until interrupted",
    flags: &[flag("once", Kind::Bool, "false", "renew once and exit")],
    run: Some(|call| Box::pin(keep_alive(call))),
    ..DEFAULTS
};

/// Parses the only argument as a lease id. `usage` is the error message for any other number of arguments.
fn lease_id_arg(call: &Call, usage: &str) -> Result<i64, Failure> {
    match call.args.len() {
        1 => lease_id(&call.text(0)?, "lease ID arg"),
        _ => Err(Failure::args(usage)),
    }
}

async fn grant(mut call: Call) -> Result<(), Failure> {
    if call.args.len() != 1 {
        return Err(Failure::args("lease grant command needs TTL argument"));
    }
    let ttl = golang::parse_int(&call.text(0)?, 10).map_err(|error| {
        Failure::args(format!("bad TTL ({error})")).with_hint("give the time in seconds, without a unit")
    })?;

    let session = call.session().await?;
    let granted = session.client.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await;
    let response = granted.map_err(|error| {
        Failure::new(code::GENERAL, format!("failed to grant lease ({error})")).with_source(error)
    })?;
    session.show(&Output::LeaseGrant(&response))
}

async fn revoke(mut call: Call) -> Result<(), Failure> {
    let id = lease_id_arg(&call, "lease revoke command needs 1 argument")?;
    let session = call.session().await?;
    let revoked = session.client.lease_revoke(LeaseRevokeRequest { id }).await;
    let response = revoked.map_err(|error| {
        Failure::new(code::GENERAL, format!("failed to revoke lease ({error})")).with_source(error)
    })?;
    session.show(&Output::LeaseRevoke { id, response: &response })
}

async fn time_to_live(mut call: Call) -> Result<(), Failure> {
    let id = lease_id_arg(&call, "lease timetolive command needs lease ID as argument")?;
    let keys = call.flags.is_on("keys");
    let session = call.waiting_session().await?;
    let result = session.client.lease_time_to_live(LeaseTimeToLiveRequest { id, keys }).await;
    let response = result.map_err(|error| Failure::from(error).with_code(code::CONNECTION))?;
    session.show(&Output::LeaseTimeToLive { keys, response: &response })
}

async fn list(mut call: Call) -> Result<(), Failure> {
    let session = call.waiting_session().await?;
    let listed = session.client.lease_leases(LeaseLeasesRequest {}).await;
    let response = listed.map_err(|error| Failure::from(error).with_code(code::CONNECTION))?;
    session.show(&Output::Leases(&response))
}

async fn keep_alive(mut call: Call) -> Result<(), Failure> {
    let id = lease_id_arg(&call, "lease keep-alive command needs lease ID as argument")?;
    let session = call.waiting_session().await?;
    let failed = |error| Failure::from(error).with_code(code::CONNECTION);
    if call.flags.is_on("once") {
        let response = session.client.lease_keep_alive_once(id).await.map_err(failed)?;
        if response.ttl <= 0 {
            let error = "etcdserver: requested lease not found";
            return Err(crate::hints::quoting(Failure::new(code::CONNECTION, error), error));
        }
        return session.show(&Output::LeaseKeepAlive(&response));
    }

    let mut renewals = session.client.lease_keep_alive(id);
    while let Some(response) = renewals.next().await.map_err(failed)? {
        session.show(&Output::LeaseKeepAlive(&response))?;
    }
    // The renewals also end if no server responds.
    for line in CLUSTER.causes("") {
        eprintln!("{line}");
    }
    if session.style.format == Format::Simple {
        println!("lease {id:016x} expired or revoked.");
    }
    Ok(())
}
