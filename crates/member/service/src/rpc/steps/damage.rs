//! Finds damaged records while a request can still fail with a clear error.
//!
//! A list that fails after its first byte reaches a Go client as "unexpected EOF". A committed write whose changes
//! depend on a damaged record stops the member.

use engine::AuthInfo;
use engine::grpc_status::{self, IntoStatus, OrStatus, Status};
use mvcc::{MaybeLazyRange, RangeQuery};
use proto::etcdserverpb as pb;
use store::permission::PermissionCheck;
use store::txn::ReadScope;
use store::{ApplyError, FatalKind};

use super::steer;
use crate::rpc::Call;

/// A list up to this length is read before its response begins. It takes no more memory than one chunk of a longer list.
const SHORT_LIST_BYTES_MAX: usize = 32 << 10;
/// A trial read of more keys runs on a background thread.
const TRIAL_KEYS_PER_LOOP_MAX: usize = 16;

impl Call {
    /// Reads a short list at once. Reads a long one on trial if the database is known to be damaged.
    pub(in crate::rpc) async fn check_range(
        &self,
        found: Result<MaybeLazyRange, mvcc::Error>,
        query: &RangeQuery,
    ) -> Result<MaybeLazyRange, Status> {
        let checked = match found {
            Ok(MaybeLazyRange::Lazy(mut list)) if list.encoded_len() <= SHORT_LIST_BYTES_MAX => {
                list.read_all().map(MaybeLazyRange::InMemory)
            }
            Ok(list @ MaybeLazyRange::Lazy(_)) if self.knows_of_damage() => {
                match Box::pin(self.read_on_trial(std::slice::from_ref(query))).await? {
                    Some(damage) => Err(damage),
                    None => Ok(list),
                }
            }
            found => found,
        };
        match checked {
            Err(damage) if damage.is_damage() => {
                let failure = Box::pin(self.explain_damage(damage.to_string(), vec![query.clone()])).await;
                Err(steer::refer_unreadable(self, failure))
            }
            checked => checked.or_status(),
        }
    }

    /// Returns the status of a read-only txn that has failed.
    pub(in crate::rpc) async fn read_only_txn_failed(
        &self,
        error: ApplyError,
        request: &pb::TxnRequest,
    ) -> Status {
        let ApplyError::Fatal(FatalKind::UnreadableRecord, damage) = error else {
            return error.into_status();
        };
        let reads = store::txn::possible_reads(request, ReadScope::All);
        steer::refer_unreadable(self, Box::pin(self.explain_damage(damage, reads)).await)
    }

    /// Refuses a write whose changes may depend on a damaged record. Once damage is known, it also refuses a write that
    /// would lose its response.
    ///
    /// The client is not sent to another member, because this one would have to apply the entry too.
    pub(in crate::rpc) async fn check_reads_of_write(
        &self,
        reads: impl FnOnce(ReadScope) -> Vec<RangeQuery>,
        auth_info: &AuthInfo,
        check: impl Fn(&PermissionCheck<'_>) -> Result<(), ApplyError>,
    ) -> Result<(), Status> {
        let reads = reads(if self.knows_of_damage() { ReadScope::All } else { ReadScope::Changes });
        if reads.is_empty() {
            return Ok(());
        }

        let store = self.member.store();
        if store.check(auth_info.identity(), &check).is_err() {
            // This member may not have applied the latest permissions.
            Box::pin(self.member.linearize()).await?;
            store.check(auth_info.identity(), check).or_status()?;
        }

        let Some(damage) = Box::pin(self.read_on_trial(&reads)).await? else { return Ok(()) };
        Err(Box::pin(self.explain_damage(damage.to_string(), reads)).await)
    }

    pub(in crate::rpc) fn may_read(&self, auth_info: &AuthInfo, key: &[u8]) -> bool {
        self.member.store().check(auth_info.identity(), |permission| permission.read(key, b"")).is_ok()
    }

    /// Returns whether the database is known to be damaged. The store is asked too, because the data status reflects a
    /// failed read only after up to a second.
    fn knows_of_damage(&self) -> bool {
        self.member.store().kv().has_met_damage() || self.member.database().is_damaged()
    }

    /// Returns the first damage that the queries meet.
    async fn read_on_trial(&self, queries: &[RangeQuery]) -> Result<Option<mvcc::Error>, Status> {
        let kv = self.member.store().kv();
        let keys_per_query = TRIAL_KEYS_PER_LOOP_MAX / queries.len().max(1);
        if keys_per_query > 0 && queries.iter().all(|query| kv.is_short(query, keys_per_query)) {
            return Ok(queries.iter().find_map(|query| kv.find_damage(query)));
        }
        let kv = kv.clone();
        let queries = queries.to_vec();
        self.long_read(move |_| queries.iter().find_map(|query| kv.find_damage(query))).await
    }

    /// Returns the status for damage that one of the queries has met. It names the key if the user may read it.
    async fn explain_damage(&self, damage: String, queries: Vec<RangeQuery>) -> Status {
        let kv = self.member.store().kv().clone();
        let found =
            self.long_read(move |_| queries.iter().find_map(|query| kv.damaged_value_in(query))).await;
        match (found, self.auth_info().await) {
            (Ok(Some(value)), Ok(auth_info)) if self.may_read(&auth_info, &value.key) => {
                grpc_status::damaged_value(damage, &value)
            }
            _ => grpc_status::unreadable(damage),
        }
    }
}
