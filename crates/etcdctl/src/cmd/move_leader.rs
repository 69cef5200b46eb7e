//! `etcdctl move-leader`
use proto::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use super::member::name;
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::connections::CLUSTER;
use crate::failure::Failure;
use crate::help;
use crate::print::Output;

pub static COMMAND: Command = Command {
    usage: "move-leader <name or ID>",
    group: help::MAINTENANCE,
    about: "Make another member the leader",
    run: Some(|call| Box::pin(move_leader(call))),
    ..DEFAULTS
};

async fn move_leader(mut call: Call) -> Result<(), Failure> {
    if call.args.len() != 1 {
        return Err(Failure::args("move-leader command needs 1 argument"));
    }
    let given = call.text(0)?;
    let session = call.session().await?;
    let target = name::resolve(&session.client, &given, |error| error).await?;

    let endpoints = session.client.endpoints().to_vec();
    for endpoint in &endpoints {
        // A failure concerns only this endpoint.
        CLUSTER.forget();
        let client = session.client.for_endpoint(endpoint);
        let status = client.status(StatusRequest {}).await?;
        let leader = status.leader;
        if status.header.unwrap_or_default().member_id == leader {
            let response = client.move_leader(MoveLeaderRequest { target_id: target }).await?;
            return session.show(&Output::MoveLeader { leader, target, response: &response });
        }
    }
    Err(Failure::args(format!("no leader endpoint given at [{}]", endpoints.join(" "))))
}
