//! The service grpc.health.v1.Health. Only the empty service name is supported.

use std::collections::HashMap;
use std::time::Duration;

use engine::grpc_status::{self, Code, Status};
use grpc::message::Message;
use pb::health_check_response::ServingStatus;
use prost::Message as _;
use proto::grpc::health::v1 as pb;

use crate::rpc::{Call, Sink};

/// How often a watched status is polled.
const INTERVAL: Duration = Duration::from_millis(100);

fn serving(call: &Call) -> pb::HealthCheckResponse {
    let defragmenting = call.member.is_defragmenting();
    let pauses = call.member.config().features.stop_grpc_service_on_defrag;
    let status = if (defragmenting && pauses) || call.member.database().is_wrong() {
        ServingStatus::NotServing
    } else {
        ServingStatus::Serving
    };
    pb::HealthCheckResponse { status: status.into() }
}

/// Health/Check.
pub async fn check(call: Call, request: pb::HealthCheckRequest) -> Result<pb::HealthCheckResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::from_static(Code::NotFound, "unknown service"));
    }
    Ok(serving(&call))
}

/// Health/Watch: sends the status, and again after each change.
pub async fn watch(call: Call, request: pb::HealthCheckRequest, sink: Sink) -> Result<(), Status> {
    let unknown = pb::HealthCheckResponse { status: ServingStatus::ServiceUnknown.into() };
    let mut last = None;
    loop {
        let now = if request.service.is_empty() { serving(&call) } else { unknown };
        if last != Some(now) {
            let message = Message::Encoded(now.encode_to_vec().into());
            sink.send(Ok(message)).await.map_err(|_| grpc_status::CANCELED)?;
            last = Some(now);
        }
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = call.member.wait_stopping() => return Err(grpc_status::STOPPED),
        }
    }
}

/// Health/List.
pub async fn list(call: Call, _: pb::HealthListRequest) -> Result<pb::HealthListResponse, Status> {
    Ok(pb::HealthListResponse { statuses: HashMap::from([(String::new(), serving(&call))]) })
}
