//! Keeps a request that this member would refuse out of the log, while an older Go etcd may be in the cluster.
//!
//! Those releases execute some such entries. They check less of a txn, skip the gets of another member's client, and
//! those before 3.5.36 check no permissions during NOSPACE.

use engine::AuthInfo;
use engine::grpc_status::{self, OrStatus, Status};
use proto::etcdserverpb as pb;
use store::ApplyError;
use store::permission::PermissionCheck;

use crate::rpc::Call;

impl Call {
    /// Checks the permissions for a request before it is proposed.
    pub(in crate::rpc) async fn check_for_older_members(
        &self,
        auth_info: &AuthInfo,
        check: impl Fn(&PermissionCheck<'_>) -> Result<(), ApplyError>,
    ) -> Result<(), Status> {
        let store = self.member.store();
        if !store.admits_older_members() || store.check(auth_info.identity(), &check).is_ok() {
            return Ok(());
        }
        // This member may not have applied the latest permissions.
        Box::pin(self.member.linearize()).await?;
        store.check(auth_info.identity(), check).or_status()
    }

    /// Refuses nested puts during NOSPACE, which Go etcd executes before 3.5.33, 3.6.14 and 3.7.1.
    pub(in crate::rpc) async fn check_space_for_older_members(
        &self,
        request: &pb::TxnRequest,
    ) -> Result<(), Status> {
        let is_full = || self.member.store().alarms().is_active(pb::AlarmType::Nospace);
        if !store::quota::has_only_nested_puts(request) || !is_full() {
            return Ok(());
        }
        // The alarm may have been cleared.
        Box::pin(self.member.linearize()).await?;
        if is_full() { Err(grpc_status::NO_SPACE) } else { Ok(()) }
    }

    /// Refuses a txn that would read a compacted or future revision.
    pub(in crate::rpc) async fn check_revisions_for_older_members(
        &self,
        request: &pb::TxnRequest,
    ) -> Result<(), Status> {
        if !self.member.store().admits_older_members() || !store::txn::names_revision(request) {
            return Ok(());
        }
        Box::pin(self.member.linearize()).await?;
        let kv = self.member.store().kv().clone();
        let request = request.clone();
        Box::pin(self.long_read(move |_| store::txn::check_revisions(&kv, &request))).await?.or_status()
    }
}
