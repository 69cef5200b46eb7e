//! `etcdctl endpoint`: health, status and hash of each endpoint.
mod explain;

use std::time::Instant;

use client::{Client, Error};
use proto::etcdserverpb::{AlarmRequest, HashKvRequest, MemberListRequest, StatusRequest};

use crate::call::{Call, Session};
use crate::command::{Command, DEFAULTS};
use crate::connections::{self, CLUSTER};
use crate::failure::{Failure, code};
use crate::flag::{Kind, flag};
use crate::help;
use crate::print::{EndpointResponse, Health, Output, alarm_name};

pub static COMMAND: Command = Command {
    usage: "endpoint",
    group: help::MAINTENANCE,
    about: "Show the health, status or hash of each endpoint",
    shared: &[flag(
        "cluster",
        Kind::Bool,
        "false",
        "query all members of the cluster instead of --endpoints",
    )],
    subcommands: &[&HASHKV, &HEALTH, &STATUS],
    ..DEFAULTS
};

static HEALTH: Command = Command {
    usage: "health",
    about: "Check that each endpoint can commit a proposal and has no alarm",
    run: Some(|call| Box::pin(health(call))),
    ..DEFAULTS
};

static STATUS: Command = Command {
    usage: "status",
    about: "Show the status of each endpoint",
    details: "Show the status of each endpoint. The simple format has: endpoint, ID, version, storage version,\n\
              db size, in use, percentage not in use, quota, is leader, is learner, raft term, raft index,\n\
              raft applied index, errors, downgrade target version, downgrade enabled.",
    run: Some(|call| Box::pin(status(call))),
    ..DEFAULTS
};

static HASHKV: Command = Command {
    usage: "hashkv",
    about: "Show the hash of each endpoint's key history",
    flags: &[
        flag("rev", Kind::Int, "0", "last revision to hash (0: the latest)"),
        flag("explain", Kind::Bool, "false", "compare the members, and name the first keys that differ"),
    ],
    run: Some(|call| Box::pin(hashkv(call))),
    ..DEFAULTS
};

/// Returns `--endpoints`, or the client URLs of all members with `--cluster`.
pub async fn endpoints(call: &Call, session: &Session) -> Result<Vec<String>, Failure> {
    if !call.flags.is_on("cluster") {
        return Ok(session.client.endpoints().to_vec());
    }
    let members =
        session.client.member_list(MemberListRequest { linearizable: true }).await.map_err(|error| {
            let text = format!("failed to fetch endpoints from etcd cluster member list: {error}");
            Failure::new(code::GENERAL, text).with_source(error)
        })?;
    Ok(members.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

async fn health(mut call: Call) -> Result<(), Failure> {
    let session = match call.session_as("client").await {
        Ok(session) => session,
        // If authentication fails, all endpoints are reported as unhealthy.
        Err(failure) if failure.code == code::CONNECTION && !call.flags.is_on("cluster") => {
            for line in connections::explain(&failure) {
                eprintln!("{line}");
            }
            CLUSTER.forget();
            let error = failure.text.unwrap_or_default();
            for endpoint in call.flags.list("endpoints") {
                eprintln!("{endpoint} is unhealthy: failed to commit proposal: {error}");
            }
            return Err(Failure::new(code::GENERAL, "unhealthy cluster"));
        }
        Err(failure) => return Err(failure),
    };

    let endpoints = endpoints(&call, &session).await?;
    let mut probes = tokio::task::JoinSet::new();
    for endpoint in endpoints {
        let client = session.client.for_endpoint(&endpoint);
        probes.spawn(async move { probe(&client, endpoint).await });
    }
    let mut all: Vec<Health> = Vec::new();
    while let Some(probed) = probes.join_next().await {
        all.push(probed.map_err(|panic| Failure::new(code::GENERAL, panic))?);
    }

    session.show(&Output::Health(&all))?;
    if all.iter().all(|health| health.error.is_empty()) {
        Ok(())
    } else {
        let hint = all.iter().find_map(|health| crate::hints::of_server(&health.error));
        Err(Failure { hint, ..Failure::new(code::GENERAL, "unhealthy cluster") })
    }
}

async fn probe(client: &Client, endpoint: String) -> Health {
    let start = Instant::now();
    let error = match client.range(client::range::key("health")).await {
        Ok(_) => alarms(client).await,
        // A permission error also proves that a quorum has responded.
        Err(Error::Server(status)) if client::code_name(status.code()) == "PermissionDenied" => {
            alarms(client).await
        }
        Err(error) => {
            CLUSTER.explain_endpoint(&endpoint, &error);
            error.to_string()
        }
    };
    Health { endpoint, took: start.elapsed(), error }
}

async fn alarms(client: &Client) -> String {
    let Ok(response) = client.alarm(AlarmRequest::default()).await else {
        return "Unable to fetch the alarm list".to_owned();
    };
    if response.alarms.is_empty() {
        return String::new();
    }
    let names: String = response.alarms.iter().map(|alarm| format!("{} ", alarm_name(alarm.alarm))).collect();
    format!("Active Alarm(s): {names}")
}

async fn status(mut call: Call) -> Result<(), Failure> {
    let session = call.session().await?;
    let mut all = Vec::new();
    let mut failed = false;
    for endpoint in endpoints(&call, &session).await? {
        match session.client.for_endpoint(&endpoint).status(StatusRequest {}).await {
            Ok(response) => all.push(EndpointResponse { endpoint, response }),
            Err(error) => {
                failed = true;
                CLUSTER.explain_endpoint(&endpoint, &error);
                eprintln!("Failed to get the status of endpoint {endpoint} ({error})");
            }
        }
    }
    session.show(&Output::Status(&all))?;
    if failed { Err(Failure::silent(code::GENERAL)) } else { Ok(()) }
}

async fn hashkv(mut call: Call) -> Result<(), Failure> {
    if call.flags.is_on("explain") {
        return explain::run(call).await;
    }
    let session = call.session().await?;
    let revision = call.flags.int("rev");
    let mut all = Vec::new();
    let mut last_error = None;
    for endpoint in endpoints(&call, &session).await? {
        match session.client.for_endpoint(&endpoint).hash_kv(HashKvRequest { revision }).await {
            Ok(response) => all.push(EndpointResponse { endpoint, response }),
            Err(error) => {
                CLUSTER.explain_endpoint(&endpoint, &error);
                eprintln!("Failed to get the hash of endpoint {endpoint} ({error})");
                last_error = Some(error);
            }
        }
    }
    CLUSTER.forget();
    session.show(&Output::HashKv(&all))?;
    last_error.map_or(Ok(()), |error| Err(error.into()))
}
