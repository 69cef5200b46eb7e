//! The reports for `etcdctl top`, `clients` and `status`: fields of the request and the response of Status that Go etcd ignores.

use bytes::Bytes;
use engine::grpc_status::{STOPPED, Status};
use grpc::message::{Message, Reply as _};
use proto::etcdserverpb as pb;

use super::maintenance;
use crate::audit::Describe;
use crate::health_details;
use crate::rpc::Call;
use crate::traffic::connections;

/// Number of prefixes with a quota in a report.
const QUOTAS_MAX: usize = 100;

#[derive(prost::Message)]
pub struct Request {
    #[prost(bool, tag = "1000")]
    wants_load: bool,
    #[prost(bool, tag = "1001")]
    wants_connections: bool,
    #[prost(bool, tag = "1002")]
    wants_health: bool,
}

#[derive(prost::Message)]
struct Response {
    #[prost(message, tag = "1")]
    header: Option<pb::ResponseHeader>,
    /// A [`usage::Report`] as JSON.
    #[prost(bytes = "bytes", tag = "1000")]
    load: Bytes,
    /// A [`usage::connections::Report`] as JSON.
    #[prost(bytes = "bytes", tag = "1001")]
    connections: Bytes,
    /// The detailed health page, which needs no login over HTTP either.
    #[prost(bytes = "bytes", tag = "1002")]
    health: Bytes,
}

impl prost::Name for Request {
    const NAME: &str = pb::StatusRequest::NAME;
    const PACKAGE: &str = pb::StatusRequest::PACKAGE;
}

impl Describe for Request {
    fn subject(&self) -> ::audit::Subject {
        pb::StatusRequest {}.subject()
    }
}

/// Maintenance/Status.
pub async fn status_or_report(call: Call, request: Request) -> Result<Message, Status> {
    if request.wants_health {
        let health = health_details::page_for_tools(&call.member).await.into();
        return Ok(Message::of(&Response { header: call.member.header(), health, ..Response::default() }));
    }
    if request.wants_connections {
        return connections(call).await;
    }
    if !request.wants_load {
        return Ok(maintenance::status(call).await?.into_message());
    }

    call.require_admin().await?;
    let mut report = call.member.traffic.report();
    report.quotas = call.member.store().kv().fullest_prefixes(QUOTAS_MAX);
    report.space = call.member.space.near_quota(&call.member).await;
    // Structs of strings and numbers can always be serialized.
    let load = serde_json::to_vec(&report).unwrap_or_default().into();
    Ok(Message::of(&Response { header: call.member.header(), load, ..Response::default() }))
}

async fn connections(call: Call) -> Result<Message, Status> {
    call.require_admin().await?;
    let member = call.member.clone();
    let asking = call.remote;
    let describe = move || serde_json::to_vec(&connections::report(&member, asking)).unwrap_or_default();
    let connections = call.member.background().run(describe).await.ok_or(STOPPED)?.into();
    Ok(Message::of(&Response { header: call.member.header(), connections, ..Response::default() }))
}
