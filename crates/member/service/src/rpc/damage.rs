//! Finds damaged records while a request can still fail with a clear error.
//!
//! A list that fails after its first byte reaches a Go client as "unexpected EOF". A write that fails after its proposal
//! stops the member.

use engine::AuthInfo;
use engine::status::{self, OrStatus, Status};
use mvcc::{MaybeLazyRange, RangeQuery};
use store::ApplyError;
use store::permission::PermissionCheck;

use super::Call;

/// A list up to this length is read before its response begins. It takes no more memory than one chunk of a longer list.
const SHORT_LIST_BYTES_MAX: usize = 32 << 10;

impl Call {
    /// Reads a short list at once. Reads a long one on trial if the database is known to be damaged.
    pub(super) async fn check_list(
        &self,
        found: MaybeLazyRange,
        query: &RangeQuery,
    ) -> Result<MaybeLazyRange, Status> {
        let MaybeLazyRange::Lazy(mut list) = found else { return Ok(found) };
        if list.encoded_len() <= SHORT_LIST_BYTES_MAX {
            return list.read_all().map(MaybeLazyRange::InMemory).or_status();
        }
        if self.knows_of_damage() {
            Box::pin(self.read_on_trial(vec![query.clone()])).await?;
        }
        Ok(MaybeLazyRange::Lazy(list))
    }

    /// Refuses a write that may read a damaged record, if this member knows of damage. Its stop may cost the quorum.
    pub(super) async fn check_reads_of_write(
        &self,
        reads: impl FnOnce() -> Vec<RangeQuery>,
        auth_info: &AuthInfo,
        check: impl FnOnce(&PermissionCheck<'_>) -> Result<(), ApplyError>,
    ) -> Result<(), Status> {
        if !self.knows_of_damage() {
            return Ok(());
        }
        self.member.store().check(auth_info.identity(), check).or_status()?;
        Box::pin(self.read_on_trial(reads())).await
    }

    /// The standing follows a failed read only after up to a second.
    fn knows_of_damage(&self) -> bool {
        self.member.store().kv().has_met_damage() || self.member.database().is_damaged()
    }

    async fn read_on_trial(&self, queries: Vec<RangeQuery>) -> Result<(), Status> {
        let kv = self.member.store().kv().clone();
        let damage = self.long_read(move |_| queries.iter().find_map(|query| kv.find_damage(query))).await?;
        damage.map_or(Ok(()), |damage| Err(status::unreadable(damage)))
    }
}
