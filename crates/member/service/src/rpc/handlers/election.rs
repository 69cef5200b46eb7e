//! The service v3electionpb.Election. The oldest key with the prefix of the election belongs to the leader, and its
//! value is the proclaimed value.

use engine::grpc_status::{self, Status};
use grpc::message::Message;
use mvcc::watch::{Kind, WatchOutput, WatchSpec};
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::mvccpb::KeyValue;
use proto::v3electionpb as electionpb;

use super::claim::{self, Claim, ClaimClient as _};
use super::recipe::{self, LocalClient};
use crate::rpc::{Call, Sink, send_and_wait};

/// Election/Campaign: responds when the caller is elected.
pub async fn campaign(
    call: Call,
    request: electionpb::CampaignRequest,
) -> Result<electionpb::CampaignResponse, Status> {
    let client = LocalClient::new(&call).await?;
    let lease = recipe::lease(&call, request.lease).await?;
    let mut claim = Claim::new(&client, &request.name, Some(request.value), lease).await?;
    claim.wait_granted().await?.ok_or_else(|| Status::unknown("election: session is expired"))?;

    let mut header = claim.header;
    call.member.fill_header(&mut header);
    let key = claim.key.clone();
    let rev = claim.revision;
    let leader = electionpb::LeaderKey { name: request.name, key, rev, lease };
    Ok(electionpb::CampaignResponse { header, leader: Some(leader) })
}

/// Election/Proclaim: changes the value of the leader.
pub async fn proclaim(
    call: Call,
    request: electionpb::ProclaimRequest,
) -> Result<electionpb::ProclaimResponse, Status> {
    let leader = require_leader_key(request.leader)?;
    let key = leader.key.clone();
    let lease = leader.lease;
    let put = pb::PutRequest { key, value: request.value, lease, ..Default::default() };
    let response = if_still_leader(&call, &leader, Op::RequestPut(put)).await?;

    if !response.succeeded {
        return Err(Status::unknown("election: not leader"));
    }
    let mut header = response.header;
    call.member.fill_header(&mut header);
    Ok(electionpb::ProclaimResponse { header })
}

fn require_leader_key(leader: Option<electionpb::LeaderKey>) -> Result<electionpb::LeaderKey, Status> {
    leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))
}

/// Executes `then` if the leader still has the key with which it was elected.
async fn if_still_leader(
    call: &Call,
    leader: &electionpb::LeaderKey,
    then: Op,
) -> Result<pb::TxnResponse, Status> {
    if leader.key.is_empty() {
        return Err(Status::unknown(grpc_status::EMPTY_KEY.message));
    }
    let condition = claim::created_at(&leader.key, leader.rev);
    LocalClient::new(call).await?.txn(claim::only_if(condition, then)).await
}

/// Election/Leader.
pub async fn leader(
    call: Call,
    request: electionpb::LeaderRequest,
) -> Result<electionpb::LeaderResponse, Status> {
    let (found, revision) = LocalClient::new(&call).await?.owner(&claim::prefix(&request.name)).await?;
    let record = found.ok_or_else(|| Status::unknown("election: no leader"))?;
    let header = call.member.header_at(revision);
    Ok(electionpb::LeaderResponse { header, kv: Some(record) })
}

/// Election/Observe: sends the leader, and again after each change of the leader or its value.
pub async fn observe(call: Call, request: electionpb::LeaderRequest, sink: Sink) -> Result<(), Status> {
    let client = LocalClient::new(&call).await?;
    let prefix = claim::prefix(&request.name);
    let mut last = None;
    loop {
        let (found, revision) = client.owner(&prefix).await?;
        let changes =
            |key, end| [WatchSpec { key, end, start_revision: revision + 1, ..WatchSpec::default() }];
        let Some(leader) = found else {
            // The client may wait for the headers before it campaigns.
            send_and_wait(&sink, Message::none()).await?;
            client.wait_for_change(changes(prefix.clone(), claim::prefix_end(&prefix))).await?;
            continue;
        };

        // Other candidates do not matter until the key of the leader is deleted.
        let mut stream = client.watch(changes(leader.key.clone(), Default::default()));
        let mut values = vec![(leader, revision)];
        let mut still_leads = true;
        loop {
            for (record, revision) in values.drain(..) {
                let version = (record.create_revision, record.mod_revision);
                if last != Some(version) {
                    last = Some(version);
                    let header = call.member.header_at(revision);
                    send_and_wait(
                        &sink,
                        Message::of(&electionpb::LeaderResponse { header, kv: Some(record) }),
                    )
                    .await?;
                }
            }

            if !still_leads {
                break;
            }
            still_leads =
                client.next(&mut stream).await?.iter().all(|output| add_values(output, &mut values));
        }
    }
}

/// Adds the values that a leader has proclaimed. Returns false if its key was deleted, or the watch has ended.
fn add_values(output: &WatchOutput, values: &mut Vec<(KeyValue, i64)>) -> bool {
    let mut add = |event: &mvcc::Event| match (event.kind, KeyValue::decode(event.record.clone())) {
        (mvcc::EventKind::Put, Ok(record)) => {
            values.push((record, event.mod_revision));
            true
        }
        _ => false,
    };
    match &output.kind {
        Kind::Events { events, .. } => events.iter().all(&mut add),
        Kind::Created | Kind::Progress => true,
        _ => false,
    }
}

/// Election/Resign.
pub async fn resign(
    call: Call,
    request: electionpb::ResignRequest,
) -> Result<electionpb::ResignResponse, Status> {
    let leader = require_leader_key(request.leader)?;
    let delete = pb::DeleteRangeRequest { key: leader.key.clone(), ..Default::default() };
    let response = if_still_leader(&call, &leader, Op::RequestDeleteRange(delete)).await?;
    let mut header = response.header;
    call.member.fill_header(&mut header);
    Ok(electionpb::ResignResponse { header })
}
