//! Result of applying an entry: the response and the changes that other parts of the server must process.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use mvcc::EventBatch;
use proto::etcdserverpb as pb;

use crate::{ApplyError, Member, Version};

/// A committed normal entry. Decoded keys and values share the memory of `data`.
#[derive(Debug, Clone, Copy)]
pub struct Entry<'a> {
    /// Raft index.
    pub index: u64,
    /// Raft term.
    pub term: u64,
    /// Encoded `InternalRaftRequest`; empty for the first entry of a leader's term.
    pub data: &'a Bytes,
}

/// Result of [`crate::Store::apply`].
#[derive(Debug)]
pub struct Outcome {
    /// Request id, which identifies the waiting client. 0 for empty entries and those that cannot be decoded.
    pub id: u64,
    /// The response. After a fatal error ([`ApplyError::is_fatal`]) the process must stop.
    pub result: Result<Response, ApplyError>,
    /// Events for the watch hub. They can already be read at their revision.
    pub events: Option<Arc<EventBatch>>,
    /// Reads of the request, for metrics.
    pub reads: Reads,
    /// Changes for the leader's lease clock, in order.
    pub leases: Vec<LeaseChange>,
    /// Changes for the table of simple tokens.
    pub tokens: Vec<TokenChange>,
    /// The quota is exceeded and no NOSPACE alarm is active. Propose one before responding.
    pub wants_nospace_alarm: bool,
    /// The request was refused, but an older Go etcd executes it.
    pub is_contested: bool,
    /// Alarms have changed (see [`crate::StoreReader::alarms`]).
    pub alarms_changed: bool,
    /// Users, roles or auth settings have changed.
    pub auth_changed: bool,
    /// Member names, client URLs, the cluster version or the downgrade state have changed.
    pub members_changed: bool,
    /// The new cluster version, if it has changed.
    pub cluster_version: Option<Version>,
    /// The cluster version was lowered. A snapshot must be taken immediately.
    pub cluster_version_lowered: bool,
    /// The entry is empty. A leader starts its term with such an entry. Raft also replaces a membership change by one if
    /// the change is not permitted yet.
    pub is_leader_start: bool,
    /// The database already contained the changes of the entry.
    pub is_replay: bool,
}

/// Number of reads of a write request, as etcd counts them. Previous values count, too.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Reads {
    /// Reads for the compares and checks of a txn.
    pub checks: u64,
    /// Reads for the operations.
    pub operations: u64,
}

impl Outcome {
    pub(crate) fn new(id: u64) -> Self {
        Self {
            id,
            result: Ok(Response::Nothing),
            events: None,
            reads: Reads::default(),
            leases: Vec::new(),
            tokens: Vec::new(),
            wants_nospace_alarm: false,
            is_contested: false,
            alarms_changed: false,
            auth_changed: false,
            members_changed: false,
            cluster_version: None,
            cluster_version_lowered: false,
            is_leader_start: false,
            is_replay: false,
        }
    }
}

/// Response to a request. If the message has a header, its `revision` is set; the server adds ids and term.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    /// No response: internal requests, empty entries, and reads without a waiting client.
    Nothing,
    /// Put.
    Put(pb::PutResponse),
    /// Range. No longer proposed, but present in old logs.
    Range(pb::RangeResponse),
    /// DeleteRange.
    DeleteRange(pb::DeleteRangeResponse),
    /// Txn.
    Txn(pb::TxnResponse),
    /// Compaction. If `physical` is set, respond only after [`crate::Store::compaction_done`] has reached `revision`
    /// and the result is committed.
    Compaction {
        /// The response with the current revision.
        response: pb::CompactionResponse,
        /// Whether the client waits until the records are deleted.
        physical: bool,
        /// The compacted revision.
        revision: i64,
    },
    /// LeaseGrant.
    LeaseGrant(pb::LeaseGrantResponse),
    /// LeaseRevoke, with the keys that were deleted.
    LeaseRevoke(pb::LeaseRevokeResponse, RevokedKeys),
    /// LeaseCheckpoint (internal).
    LeaseCheckpoint(pb::LeaseCheckpointResponse),
    /// Alarm.
    Alarm(pb::AlarmResponse),
    /// AuthEnable.
    AuthEnable(pb::AuthEnableResponse),
    /// AuthDisable.
    AuthDisable(pb::AuthDisableResponse),
    /// AuthStatus.
    AuthStatus(pb::AuthStatusResponse),
    /// Authenticate. With JWT the token is empty, and the member that responds must sign one.
    Authenticate(pb::AuthenticateResponse),
    /// UserAdd.
    AuthUserAdd(pb::AuthUserAddResponse),
    /// UserGet.
    AuthUserGet(pb::AuthUserGetResponse),
    /// UserDelete.
    AuthUserDelete(pb::AuthUserDeleteResponse),
    /// UserChangePassword.
    AuthUserChangePassword(pb::AuthUserChangePasswordResponse),
    /// UserGrantRole.
    AuthUserGrantRole(pb::AuthUserGrantRoleResponse),
    /// UserRevokeRole.
    AuthUserRevokeRole(pb::AuthUserRevokeRoleResponse),
    /// UserList.
    AuthUserList(pb::AuthUserListResponse),
    /// RoleAdd.
    AuthRoleAdd(pb::AuthRoleAddResponse),
    /// RoleGet.
    AuthRoleGet(pb::AuthRoleGetResponse),
    /// RoleDelete.
    AuthRoleDelete(pb::AuthRoleDeleteResponse),
    /// RoleList.
    AuthRoleList(pb::AuthRoleListResponse),
    /// RoleGrantPermission.
    AuthRoleGrantPermission(pb::AuthRoleGrantPermissionResponse),
    /// RoleRevokePermission.
    AuthRoleRevokePermission(pb::AuthRoleRevokePermissionResponse),
}

/// Lease change for [`crate::lease::LeaseClock`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseChange {
    /// A lease was granted.
    Granted {
        /// Lease id.
        id: i64,
        /// TTL in seconds, after applying the minimum.
        ttl: i64,
    },
    /// A lease was revoked and its keys deleted.
    Revoked {
        /// Lease id.
        id: i64,
    },
    /// The remaining TTL was checkpointed.
    Checkpointed {
        /// Lease id.
        id: i64,
        /// Remaining seconds. 0 restores the full TTL.
        remaining_ttl: i64,
    },
}

/// Token change for the server's token store.
#[derive(Clone, PartialEq, Eq)]
pub enum TokenChange {
    /// A user authenticated. `token` is empty for JWT.
    Granted {
        /// User name.
        user: String,
        /// Simple token with the index of the previous entry as suffix.
        token: String,
    },
    /// The tokens of a user are no longer valid.
    UserInvalidated {
        /// User name.
        user: String,
    },
    /// Auth was disabled. No token is valid any longer.
    AllInvalidated,
}

/// Omits the token.
impl fmt::Debug for TokenChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TokenChange::Granted { user, .. } => {
                f.debug_struct("Granted").field("user", user).finish_non_exhaustive()
            }
            TokenChange::UserInvalidated { user } => {
                f.debug_struct("UserInvalidated").field("user", user).finish()
            }
            TokenChange::AllInvalidated => f.write_str("AllInvalidated"),
        }
    }
}

/// Result of [`crate::Store::apply_conf_change`].
#[derive(Debug)]
pub struct ConfChangeOutcome {
    /// `ConfChange.id`, which identifies the waiting client.
    pub id: u64,
    /// The member list after the change, or the reason for its rejection.
    pub result: Result<Vec<Member>, ApplyError>,
    /// Whether the caller must pass the change to raft. Otherwise it must pass an empty change, because the change was
    /// rejected or applied before.
    pub to_raft: bool,
    /// The change that the transport must process.
    pub change: Option<MemberChange>,
    /// This member was removed and must stop after one second.
    pub removed_self: bool,
    /// The database already contained the change.
    pub is_replay: bool,
}

/// An applied membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    /// A new voter or learner.
    Added(Member),
    /// A learner became a voter.
    Promoted {
        /// Member id.
        id: u64,
    },
    /// A member was removed.
    Removed {
        /// Member id.
        id: u64,
    },
    /// The peer URLs of a member have changed.
    Updated(Member),
}

/// The keys that were deleted when a lease was revoked.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RevokedKeys {
    /// Number of deleted keys.
    pub count: usize,
    /// The keys in order. If they exceed [`RevokedKeys::SAMPLE_BYTES`], this holds only the first ones up to about that
    /// size, followed by the last key.
    pub sample: Vec<Bytes>,
}

impl RevokedKeys {
    /// See [`RevokedKeys::sample`].
    pub const SAMPLE_BYTES: usize = 64 << 10;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_shows_no_token() {
        let change = TokenChange::Granted { user: "alice".into(), token: "s3cret".into() };
        assert_eq!(format!("{change:?}"), r#"Granted { user: "alice", .. }"#);
    }
}
