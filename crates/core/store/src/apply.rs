//! Applies committed entries.
//!
//! As in etcd, each request passes these checks in order: CORRUPT alarm, NOSPACE alarm, permissions, quota. All of them
//! depend only on the replicated state, except the quota check: it depends on the file size, which can differ between
//! members. Therefore a request that exceeds the quota is executed, but its response is an error.

mod alarm;
mod auth;
pub(crate) mod kv;
mod lease;

use proto::etcdserverpb as pb;

use crate::permission::PermissionCheck;
use crate::quota::{self, Quota};
use crate::request::{DecodedEntry, Kind, Request};
use crate::{ApplyError, Entry, Outcome, Response, Store, nested};

/// A request with the context of its execution.
pub(crate) struct ApplyContext<'a> {
    pub request: &'a Request,
    pub index: u64,
    /// Whether a client of this member waits for the response.
    pub needs_response: bool,
}

impl Store {
    /// Applies a committed normal entry. `needs_response` receives the id of the request and returns whether a client
    /// of this member waits for the response; if none does, reads are skipped. `needs_response` is not called for empty
    /// and malformed entries. Entries up to the consistent index do not change the file again.
    ///
    /// Every entry has the same result on all members, even if its data is malformed. Rejected requests also advance
    /// the consistent index. After a fatal error the process must stop.
    pub fn apply(&mut self, entry: Entry<'_>, needs_response: impl FnOnce(u64) -> bool + Send) -> Outcome {
        self.apply_decoded(entry, &DecodedEntry::new(entry.data), needs_response)
    }

    /// Like [`Store::apply`], for an entry whose data the caller has decoded.
    pub fn apply_decoded(
        &mut self,
        entry: Entry<'_>,
        decoded: &DecodedEntry,
        needs_response: impl FnOnce(u64) -> bool + Send,
    ) -> Outcome {
        let revision_before = self.revision();
        let mut outcome = Outcome::new(0);
        outcome.is_replay = self.is_replay(entry.index);

        if entry.data.is_empty() {
            outcome.is_leader_start = true;
        } else if let Some(request) = &decoded.0 {
            self.execute_request(request, entry.index, needs_response, &mut outcome);
        } else {
            nested::on_large_stack(entry.data.len(), || {
                self.apply_leniently(entry, needs_response, &mut outcome)
            });
        }

        if !outcome.result.as_ref().is_err_and(ApplyError::is_fatal) {
            self.assert_applied(entry.index, revision_before, &outcome);
            self.advance(entry.index, entry.term);
        }
        outcome
    }

    /// Panics if `outcome` does not report what entry `index` has done to the store, which was at revision `before`.
    fn assert_applied(&self, index: u64, before: i64, outcome: &Outcome) {
        let has_events = outcome.events.is_some();
        assert!(!(outcome.is_replay && has_events), "entry {index} has changed keys a second time");
        // Watchers would miss a revision without events.
        assert!(
            self.revision() == before + i64::from(has_events),
            "the events of entry {index} do not lead from revision {before} to {}",
            self.revision()
        );

        debug_assert!(
            outcome.events.as_ref().is_none_or(|events| events.revision == self.revision()),
            "the events of entry {index} have another revision than the store"
        );
        debug_assert!(
            !outcome.is_replay
                || outcome.leases.is_empty() && !outcome.auth_changed && !outcome.alarms_changed,
            "entry {index} has changed leases, permissions or alarms a second time"
        );
        debug_assert_eq!(
            self.shared.auth.load().revision,
            self.auth.revision,
            "readers do not see the permissions after entry {index}"
        );
        debug_assert!(
            !outcome.members_changed || **self.shared.members.load() == *self.members,
            "readers do not see the members after entry {index}"
        );
    }

    /// Applies an entry that this version would encode differently, or a malformed one.
    fn apply_leniently(
        &mut self,
        entry: Entry<'_>,
        needs_response: impl FnOnce(u64) -> bool,
        outcome: &mut Outcome,
    ) {
        match Request::decode_leniently(entry.data) {
            Ok(request) => {
                self.execute_request(&request, entry.index, needs_response, outcome);
                // A client of this member cannot send more than `CLIENT_LEVELS_MAX` levels, so no client waits for this
                // response. It is dropped here, because dropping it on another thread could overflow the stack.
                let is_too_deep = match &request.kind {
                    Kind::Txn(txn) => nested::levels_exceed(txn, nested::CLIENT_LEVELS_MAX),
                    _ => false,
                };
                if is_too_deep && outcome.result.is_ok() {
                    outcome.result = Ok(Response::Nothing);
                }
            }
            Err(what) => outcome.result = Err(ApplyError::InvalidEntry(what)),
        }
    }

    fn execute_request(
        &mut self,
        request: &Request,
        index: u64,
        needs_response: impl FnOnce(u64) -> bool,
        outcome: &mut Outcome,
    ) {
        outcome.id = request.id;
        let needs_response = needs_response(request.id);
        outcome.result = self.execute_entry(&ApplyContext { request, index, needs_response }, outcome);
        if self.may_diverge(&request.kind, outcome) {
            self.shared.may_have_diverged.store(true, std::sync::atomic::Ordering::Release);
        }
    }

    fn execute_entry(
        &mut self,
        ctx: &ApplyContext<'_>,
        outcome: &mut Outcome,
    ) -> Result<Response, ApplyError> {
        match &ctx.request.kind {
            Kind::ClusterVersionSet(r) => self.set_cluster_version(r, outcome)?,
            Kind::MemberAttrSet(r) => self.set_member_attributes(r, outcome)?,
            Kind::DowngradeInfoSet(r) => self.set_downgrade(r, outcome)?,
            Kind::DowngradeVersionTest | Kind::V2Read => {}
            _ if outcome.is_replay => {}
            _ => return self.execute_checked(ctx, outcome),
        }
        Ok(Response::Nothing)
    }

    /// Checks alarms, permissions and the quota, then executes the request.
    fn execute_checked(
        &mut self,
        ctx: &ApplyContext<'_>,
        outcome: &mut Outcome,
    ) -> Result<Response, ApplyError> {
        self.check_alarms(&ctx.request.kind)?;
        self.check_permission(ctx, outcome)?;

        let exceeds_quota = !self.has_space(&ctx.request.kind);
        let response = self.dispatch(ctx, outcome)?;

        if exceeds_quota {
            // The request remains executed, because the data must not depend on the file size.
            outcome.wants_nospace_alarm = !self.alarms.is_active(pb::AlarmType::Nospace);
            return Err(ApplyError::NoSpace);
        }
        Ok(response)
    }

    fn check_alarms(&self, kind: &Kind) -> Result<(), ApplyError> {
        if self.alarms.is_active(pb::AlarmType::Corrupt) {
            match kind {
                Kind::Put(_)
                | Kind::Range(_)
                | Kind::DeleteRange(_)
                | Kind::Txn(_)
                | Kind::Compaction(_)
                | Kind::LeaseGrant(_)
                | Kind::LeaseRevoke(_) => return Err(ApplyError::Corrupt),
                _ => {}
            }
        }

        if self.alarms.is_active(pb::AlarmType::Nospace) {
            match kind {
                Kind::Put(_) | Kind::LeaseGrant(_) => return Err(ApplyError::NoSpace),
                Kind::Txn(r) if quota::txn_cost(r) > 0 => return Err(ApplyError::NoSpace),
                _ => {}
            }
        }
        Ok(())
    }

    fn check_permission(&self, ctx: &ApplyContext<'_>, outcome: &mut Outcome) -> Result<(), ApplyError> {
        if !self.auth.enabled {
            return Ok(());
        }

        let permission = PermissionCheck::new(&self.auth, &self.shared.leases, ctx.request.identity());
        match &ctx.request.kind {
            Kind::Put(r) => permission.put(r),
            Kind::Range(r) => permission.range(r),
            Kind::DeleteRange(r) => permission.delete_range(r),
            Kind::Txn(r) => {
                let checked = permission.txn_with(self.emulation.checks_at(ctx.index), r);
                if checked.is_err() {
                    outcome.is_contested = permission.is_contested(r);
                }
                checked
            }
            Kind::LeaseRevoke(r) => permission.lease_keys_write(r.id),
            Kind::AuthEnable
            | Kind::AuthDisable
            | Kind::UserAdd(_)
            | Kind::UserDelete(_)
            | Kind::UserChangePassword(_)
            | Kind::UserGrantRole(_)
            | Kind::UserRevokeRole(_)
            | Kind::UserList
            | Kind::RoleAdd(_)
            | Kind::RoleGrantPermission(_)
            | Kind::RoleRevokePermission(_)
            | Kind::RoleDelete(_)
            | Kind::RoleList => permission.admin(),
            // UserGet and RoleGet check permissions themselves: users may read their own record and roles.
            _ => Ok(()),
        }
    }

    fn has_space(&self, kind: &Kind) -> bool {
        let cost_bytes = match kind {
            Kind::Put(r) => quota::put_cost(r),
            Kind::Txn(r) => quota::txn_cost(r),
            Kind::LeaseGrant(_) => quota::lease_grant_cost(),
            _ => return true,
        };
        Quota::new(self.options.quota_bytes).has_space(|| self.backend.charged_size(), cost_bytes)
    }

    fn dispatch(&mut self, ctx: &ApplyContext<'_>, outcome: &mut Outcome) -> Result<Response, ApplyError> {
        match &ctx.request.kind {
            Kind::Put(r) => self.put(r, ctx.needs_response, outcome),
            Kind::Range(r) if ctx.needs_response => self.range(r),
            Kind::Range(_) => Ok(Response::Nothing),
            Kind::DeleteRange(r) => self.delete_range(r, ctx.needs_response, outcome),
            Kind::Txn(r) => self.txn(r, ctx.needs_response, outcome),
            Kind::Compaction(r) => self.compact(r),
            Kind::LeaseGrant(r) => self.lease_grant(r, outcome),
            Kind::LeaseRevoke(r) => self.lease_revoke(r.id, outcome),
            Kind::LeaseCheckpoint(r) => Ok(self.lease_checkpoint(r, outcome)),
            Kind::Alarm(r) => Ok(self.alarm(r, ctx.request.identity().user, outcome)),
            _ => self.auth_request(ctx, outcome),
        }
    }

    pub(crate) fn header(&self) -> Option<pb::ResponseHeader> {
        header(self.kv.current_revision())
    }
}

pub(crate) fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

/// Converts an error of the key-value store.
pub(crate) fn kv_error(error: mvcc::Error) -> ApplyError {
    match error {
        mvcc::Error::Compacted => ApplyError::Compacted,
        mvcc::Error::FutureRevision => ApplyError::FutureRevision,
        mvcc::Error::TooLong => ApplyError::ResponseTooLong,
        other => ApplyError::Fatal(crate::FatalKind::UnreadableRecord, other.to_string()),
    }
}
