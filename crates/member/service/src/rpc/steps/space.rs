//! Refuses the writes for which the quota or the volumes have no space.

use engine::AuthInfo;
use engine::grpc_status::{self, OrStatus, Status};
use mvcc::RangeQuery;
use proto::etcdserverpb as pb;

use super::footprint;
use crate::member::Member;
use crate::rpc::Call;
use crate::write::Write;

/// Checks that a write fits into the quota. Otherwise raises the NOSPACE alarm, which blocks the writes of all clients.
/// Therefore the alarm is only raised if the user may make the write, and by a member that is up to date.
#[inline]
pub(in crate::rpc) async fn check_quota(
    member: &Member,
    auth_info: &AuthInfo,
    write: &impl Write,
) -> Result<(), Status> {
    if member.store().has_space(write.cost_bytes()) {
        return Ok(());
    }
    member.store().check(auth_info.identity(), |permission| write.permit(permission)).or_status()?;
    Box::pin(member.linearize()).await?;
    if member.store().has_space(write.cost_bytes()) {
        return Ok(());
    }
    Box::pin(member.raise_nospace()).await;
    Err(grpc_status::NO_SPACE)
}

/// Checks that the result of [`Call::tombstone_bytes`] fits into the volumes.
pub(in crate::rpc) fn check_tombstones(member: &Member, bytes: u64) -> Result<(), Status> {
    let is_too_large = bytes > 0 && member.store().tombstone_bytes_max().is_some_and(|max| bytes > max);
    if is_too_large { Err(grpc_status::DELETE_TOO_LARGE) } else { Ok(()) }
}

impl Call {
    /// Returns the space for the ranges that a write deletes, or 0 if that cannot be too much.
    #[inline]
    pub(in crate::rpc) async fn tombstone_bytes(
        &self,
        auth_info: &AuthInfo,
        write: &impl Write,
    ) -> Result<u64, Status> {
        let store = self.member.store();
        let ranges = write.sum_deletes(&|delete| u64::from(!delete.range_end.is_empty()));
        if ranges == 0 || store.tombstone_bytes_max().is_none() {
            return Ok(0);
        }
        // Without the permission, a user causes no long read and learns nothing about the keys. The execution refuses.
        if store.check(auth_info.identity(), |permission| write.permit(permission)).is_err() {
            return Ok(0);
        }

        let kv = store.kv().clone();
        let long_ranges =
            write.sum_deletes(&|delete| footprint::is_long(&kv, &delete.key, &delete.range_end).into());
        let measure = move |delete: &pb::DeleteRangeRequest| {
            kv.tombstone_bytes(&RangeQuery::range(delete.key.clone(), delete.range_end.clone()))
        };
        if long_ranges == 0 {
            return Ok(write.sum_deletes(&measure));
        }
        let write = write.clone();
        Box::pin(self.long_read(move |_| write.sum_deletes(&measure))).await
    }
}
