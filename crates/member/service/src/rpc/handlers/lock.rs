//! The service v3lockpb.Lock. The session with the oldest key under the prefix of the lock holds the lock.

use engine::Field;
use engine::grpc_status::{OrStatus, Status};
use proto::etcdserverpb as pb;
use proto::v3lockpb as lockpb;

use super::claim::Claim;
use super::recipe::{self, LocalClient};
use crate::rpc::Call;

/// Lock/Lock.
pub async fn lock(call: Call, request: lockpb::LockRequest) -> Result<lockpb::LockResponse, Status> {
    let client = LocalClient::new(&call).await?;
    let lease = recipe::lease(&call, request.lease).await?;
    let mut claim = Claim::new(&client, &request.name, None, lease).await?;
    let revision = claim.wait_granted().await?.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
    let header = call.member.header_at(revision);
    Ok(lockpb::LockResponse { header, key: claim.key.clone() })
}

/// Lock/Unlock.
pub async fn unlock(call: Call, request: lockpb::UnlockRequest) -> Result<lockpb::UnlockResponse, Status> {
    let delete = pb::DeleteRangeRequest { key: request.key, ..Default::default() };
    store::check::check_delete_range(&delete).or_status()?;
    let span = call.span.child(&delete);
    let auth_info = call.auth_info().await?;
    call.meter.set_key(&delete.key);
    let mut header = match call.write(&span, &auth_info, Field::DeleteRange, &delete, 0).await? {
        store::Response::DeleteRange(response) => response.header,
        _ => None,
    };
    call.member.fill_header(&mut header);
    Ok(lockpb::UnlockResponse { header })
}
