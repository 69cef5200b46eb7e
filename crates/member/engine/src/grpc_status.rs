//! gRPC status codes and texts of all errors.
//!
//! Texts and codes are those of etcd. As in etcd, "too many requests", "not enough started members" and errors without
//! a mapping have the code Unknown, on which clients rely.
//!
//! The texts of refusals are in [`proto::refusal`]. `client/src/error.rs` repeats the others that the client recognizes.

use grpc::status::Referral;
pub use grpc::status::{CANCELED, Code, DEADLINE, Status};
use mvcc::watch::{CancelReason, RpcStatus};
use proto::refusal;

macro_rules! statuses {
    ($($name:ident = $code:ident $text:expr;)*) => {
        $(#[doc = concat!("`", stringify!($text), "`")] pub const $name: Status = Status::from_static(Code::$code, $text);)*
    };
}

/// This member is sick, and another one serves.
pub const SICK: Status = Status::referring(Referral::OthersServe, refusal::OTHERS_SERVE);
/// This member knows that its data is wrong.
pub const WRONG_DATA: Status = Status::referring(Referral::OthersServe, refusal::WRONG_DATA);

statuses! {
    EMPTY_KEY = InvalidArgument "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument "etcdserver: lease is provided";
    TOO_MANY_OPS = InvalidArgument "etcdserver: too many operations in txn request";
    DUPLICATE_KEY = InvalidArgument "etcdserver: duplicate key given in txn request";
    INVALID_CLIENT_API_VERSION = InvalidArgument "etcdserver: invalid client api version";
    INVALID_SORT_OPTION = InvalidArgument "etcdserver: invalid sort option";
    MEMBER_BAD_URLS = InvalidArgument "etcdserver: given member URLs are invalid";
    REQUEST_TOO_LARGE = InvalidArgument "etcdserver: request is too large";
    USER_EMPTY = InvalidArgument "etcdserver: user name is empty";
    USER_TOO_LONG = InvalidArgument "etcdserver: user name is too long";
    ROLE_TOO_LONG = InvalidArgument "etcdserver: role name is too long";
    ROLE_EMPTY = InvalidArgument "etcdserver: role name is empty";
    AUTH_FAILED = InvalidArgument "etcdserver: authentication failed, invalid user ID or password";
    PERMISSION_NOT_GIVEN = InvalidArgument "etcdserver: permission not given";
    INVALID_AUTH_MGMT = InvalidArgument "etcdserver: invalid auth management";
    VERIFY_ONLY = Unknown "auth: token signing attempted with verify-only key";
    AUTH_OLD_REVISION = InvalidArgument "etcdserver: revision of auth store is old";
    WRONG_DOWNGRADE_FORMAT = InvalidArgument "etcdserver: wrong downgrade target version format";
    INVALID_DOWNGRADE_TARGET = InvalidArgument "etcdserver: invalid downgrade target version";
    COMPACTED = OutOfRange "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REV = OutOfRange "etcdserver: mvcc: required revision is a future revision";
    LEASE_TTL_TOO_LARGE = OutOfRange "etcdserver: too large lease TTL";
    RESPONSE_TOO_LONG = ResourceExhausted "etcdserver: response of the txn is too long: read in smaller ranges, or raise the memory limit of the member. If the txn has writes, they were applied";
    RESPONSE_WOULD_BE_TOO_LONG = ResourceExhausted "etcdserver: the response would be too long, so nothing was written: use smaller ranges or no prev_kv, or raise the memory limit of the member";
    DELETE_TOO_LARGE = ResourceExhausted "etcdserver: the volumes have no space to record so many deleted keys, so nothing was written: delete a part of them, compact, and repeat";
    NO_SPACE = ResourceExhausted "etcdserver: mvcc: database space exceeded";
    LEASE_NOT_FOUND = NotFound "etcdserver: requested lease not found";
    MEMBER_NOT_FOUND = NotFound "etcdserver: member not found";
    LEASE_EXISTS = FailedPrecondition "etcdserver: lease already exists";
    MEMBER_EXISTS = FailedPrecondition "etcdserver: member ID already exist";
    PEER_URL_EXISTS = FailedPrecondition "etcdserver: Peer URLs already exists";
    MEMBER_NOT_LEARNER = FailedPrecondition "etcdserver: can only promote a learner member";
    LEARNER_NOT_READY = FailedPrecondition "etcdserver: can only promote a learner member which is in sync with leader";
    TOO_MANY_LEARNERS = FailedPrecondition "etcdserver: too many learner members in cluster";
    ROOT_USER_MISSING = FailedPrecondition "etcdserver: root user does not exist";
    ROOT_ROLE_MISSING = FailedPrecondition "etcdserver: root user does not have root role";
    USER_EXISTS = FailedPrecondition "etcdserver: user name already exists";
    USER_NOT_FOUND = FailedPrecondition "etcdserver: user name not found";
    ROLE_EXISTS = FailedPrecondition "etcdserver: role name already exists";
    ROLE_NOT_FOUND = FailedPrecondition "etcdserver: role name not found";
    ROLE_NOT_GRANTED = FailedPrecondition "etcdserver: role is not granted to the user";
    PERMISSION_NOT_GRANTED = FailedPrecondition "etcdserver: permission is not granted to the role";
    AUTH_NOT_ENABLED = FailedPrecondition "etcdserver: authentication is not enabled";
    NOT_LEADER = FailedPrecondition "etcdserver: not leader";
    NOT_FOR_LEARNER = FailedPrecondition refusal::NOT_FOR_LEARNER;
    BAD_TRANSFEREE = FailedPrecondition "etcdserver: bad leader transferee";
    CLUSTER_VERSION_UNAVAILABLE = FailedPrecondition "etcdserver: cluster version not found during downgrade";
    DOWNGRADE_IN_PROCESS = FailedPrecondition "etcdserver: cluster has a downgrade job in progress";
    NO_INFLIGHT_DOWNGRADE = FailedPrecondition "etcdserver: no inflight downgrade job";
    PERMISSION_DENIED = PermissionDenied "etcdserver: permission denied";
    INVALID_AUTH_TOKEN = Unauthenticated "etcdserver: invalid auth token";
    NO_LEADER = Unavailable "etcdserver: no leader";
    LEADER_CHANGED = Unavailable "etcdserver: leader changed";
    STOPPED = Unavailable "etcdserver: server stopped";
    TIMEOUT = Unavailable "etcdserver: request timed out";
    TIMEOUT_LEADER_FAIL = Unavailable "etcdserver: request timed out, possibly due to previous leader failure";
    // Not in etcd, which keeps complete responses in memory. Clients retry after this code, and then read a newer revision.
    COMPACTED_WHILE_SENT = Unavailable "etcdserver: the revision was compacted before the client had read the whole response; read in pages";
    SNAPSHOT_TOO_SLOW = Unavailable "etcdserver: the snapshot was aborted because the client read it too slowly; it needs 1 MiB/s, so save it closer to the member";
    // Not in etcd, whose members do not judge their own data.
    SNAPSHOT_OF_SUSPECT = FailedPrecondition "etcdserver: the data of this member is damaged or disputed; save a snapshot of another member, or run 'etcdctl diagnostic'";
    // Not in etcd, which has no audit log.
    AUDIT_BLOCKED = Unavailable refusal::AUDIT_BLOCKED;
    UNHEALTHY = Unavailable "etcdserver: unhealthy cluster";
    CORRUPT = DataLoss "etcdserver: corrupt cluster";
    WATCH_CANCELED = Canceled "etcdserver: watch canceled";
    RANGE_STREAM_SORT = Unimplemented "RangeStream does not support custom sort orders";
    RANGE_STREAM_FILTER = Unimplemented "RangeStream does not support revision filters";
    // etcd defines the first two with other codes, but sends them with code Unknown.
    TOO_MANY_REQUESTS = Unknown "etcdserver: too many requests";
    NOT_ENOUGH_STARTED = Unknown "etcdserver: re-configuration failed due to not enough started members";
    NOT_PRIMARY_LESSOR = Unknown "not a primary lessor";
    TRANSFER_DECLINED = FailedPrecondition "etcdserver: the transferee declines to lead, because its disk stalls or its data is suspect; choose another member";
    TIMEOUT_TRANSFER = Unknown "etcdserver: request timed out, leader transfer took too long";
    PROPOSAL_DROPPED = Unknown "raft proposal dropped";
    // Not in etcd, which would panic.
    UNEXPECTED_RESULT = Internal "etcdserver: the request got a result of another kind; this is a bug, please report it";
    UNSUPPORTED_PASSWORD = Unknown "auth: authentication failed, password was given for no password user";
}

/// Returns the status of a request that has met an unreadable page or record.
pub fn unreadable(damage: impl std::fmt::Display) -> Status {
    Status::unknown(format!("{damage}; {}", mvcc::DAMAGE_REMEDY))
}

/// Like [`unreadable`], for a user who may read the key of the damaged value.
pub fn damaged_value(damage: impl std::fmt::Display, value: &mvcc::DamagedValue) -> Status {
    let value = store::describe_damaged_value(value);
    Status::unknown(format!("{damage}; {}. If no copy is intact, give up the {value}", mvcc::DAMAGE_REMEDY))
}

/// Returns the reason for a watcher that is refused or canceled with `status`.
pub fn to_cancel_reason(status: &Status) -> CancelReason {
    let rpc_status = RpcStatus { code: status.code as i32, message: status.message.to_string() };
    CancelReason { text: status.as_rpc_error().into(), status: Some(Box::new(rpc_status)) }
}

/// Reverses [`to_cancel_reason`]. A reason without a status gets the code Unknown.
pub fn of_cancel_reason(reason: &CancelReason) -> Status {
    match &reason.status {
        Some(status) => Status::new(Code::from_number(status.code), &status.message),
        None => Status::unknown(&*reason.text),
    }
}

/// An error of the store that a client receives.
pub trait IntoStatus {
    /// Returns etcd's code and text.
    fn into_status(self) -> Status;
}

/// Converts the error of a result with [`IntoStatus`].
pub trait OrStatus<T> {
    /// Returns the value, or the status for the client.
    fn or_status(self) -> Result<T, Status>;
}

impl<T, E: IntoStatus> OrStatus<T> for Result<T, E> {
    fn or_status(self) -> Result<T, Status> {
        self.map_err(E::into_status)
    }
}

impl IntoStatus for store::ApplyError {
    fn into_status(self) -> Status {
        use store::ApplyError as E;
        match self {
            E::EmptyKey => EMPTY_KEY,
            E::KeyNotFound => KEY_NOT_FOUND,
            E::ValueProvided => VALUE_PROVIDED,
            E::LeaseProvided => LEASE_PROVIDED,
            E::TooManyOps => TOO_MANY_OPS,
            E::DuplicateKey => DUPLICATE_KEY,
            E::InvalidSortOption => INVALID_SORT_OPTION,
            E::Compacted => COMPACTED,
            E::FutureRevision => FUTURE_REV,
            E::NoSpace => NO_SPACE,
            E::Corrupt => CORRUPT,
            E::LeaseNotFound => LEASE_NOT_FOUND,
            E::LeaseExists => LEASE_EXISTS,
            E::LeaseTtlTooLarge => LEASE_TTL_TOO_LARGE,
            E::RootUserNotExist => ROOT_USER_MISSING,
            E::RootRoleNotExist => ROOT_ROLE_MISSING,
            E::UserAlreadyExists => USER_EXISTS,
            E::UserEmpty => USER_EMPTY,
            E::UserNameTooLong => USER_TOO_LONG,
            E::RoleNameTooLong => ROLE_TOO_LONG,
            E::UserNotFound => USER_NOT_FOUND,
            E::RoleAlreadyExists => ROLE_EXISTS,
            E::RoleNotFound => ROLE_NOT_FOUND,
            E::RoleEmpty => ROLE_EMPTY,
            E::AuthFailed => AUTH_FAILED,
            E::NoPasswordUser => UNSUPPORTED_PASSWORD,
            E::PermissionNotGiven => PERMISSION_NOT_GIVEN,
            E::PermissionDenied => PERMISSION_DENIED,
            E::RoleNotGranted => ROLE_NOT_GRANTED,
            E::PermissionNotGranted => PERMISSION_NOT_GRANTED,
            E::AuthNotEnabled => AUTH_NOT_ENABLED,
            E::InvalidAuthManagement => INVALID_AUTH_MGMT,
            E::AuthOldRevision => AUTH_OLD_REVISION,
            E::InvalidAuthToken => INVALID_AUTH_TOKEN,
            E::IdRemoved | E::IdNotFound => MEMBER_NOT_FOUND,
            E::IdExists => MEMBER_EXISTS,
            E::PeerUrlExists => PEER_URL_EXISTS,
            E::ResponseTooLong => RESPONSE_TOO_LONG,
            E::TooManyLearners => TOO_MANY_LEARNERS,
            E::MemberNotLearner => MEMBER_NOT_LEARNER,
            E::LastVoter => NOT_ENOUGH_STARTED,
            E::Fatal(store::FatalKind::UnreadableRecord, damage) => unreadable(damage),
            other => Status::unknown(other.to_string()),
        }
    }
}

impl IntoStatus for mvcc::Error {
    fn into_status(self) -> Status {
        match self {
            mvcc::Error::Compacted => COMPACTED,
            mvcc::Error::FutureRevision => FUTURE_REV,
            damage if damage.is_damage() => unreadable(damage),
            other => Status::unknown(other.to_string()),
        }
    }
}
