//! Errors of requests and of the store.

use thiserror::Error;

/// Reason why a request was rejected. Most variants correspond to an error of etcd. The messages are for logs;
/// `engine/src/grpc_status.rs` maps the variants to gRPC codes and messages.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ApplyError {
    /// The key is empty.
    #[error("key is not provided")]
    EmptyKey,
    /// `ignore_value` or `ignore_lease` with a missing key, or an empty operation in a txn.
    #[error("key not found")]
    KeyNotFound,
    /// `ignore_value` together with a value.
    #[error("value is provided")]
    ValueProvided,
    /// `ignore_lease` together with a lease.
    #[error("lease is provided")]
    LeaseProvided,
    /// A txn has more than `--max-txn-ops` operations, or it contains too many key ranges, counting nested txns.
    #[error("too many operations in txn request")]
    TooManyOps,
    /// The ranges of a txn have returned more than 512 MiB. The txn was executed, but its response is not sent.
    #[error("response of the txn is too long: read in smaller ranges")]
    ResponseTooLong,
    /// A record that only the response needs is damaged. The request was executed, as on all other members.
    #[error(
        "the request was executed, but its response needs data that is unreadable ({0}); do not repeat the request, and run \
         'etcdctl diagnostic'"
    )]
    ResponseUnreadable(String),
    /// A txn changes a key twice.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// Unknown sort order or target.
    #[error("invalid sort option")]
    InvalidSortOption,
    /// The revision is below the compacted one.
    #[error("mvcc: required revision has been compacted")]
    Compacted,
    /// The revision is above the current one.
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
    /// A NOSPACE alarm is active or the quota is exceeded.
    #[error("mvcc: database space exceeded")]
    NoSpace,
    /// A CORRUPT alarm is active.
    #[error("corrupt cluster")]
    Corrupt,
    /// No such lease.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// The id of a new lease is in use.
    #[error("lease already exists")]
    LeaseExists,
    /// The TTL is above 9,000,000,000 seconds.
    #[error("too large lease TTL")]
    LeaseTtlTooLarge,
    /// Auth cannot be enabled without the user root.
    #[error("root user does not exist")]
    RootUserNotExist,
    /// Auth cannot be enabled unless the user root has the role root.
    #[error("root user does not have root role")]
    RootRoleNotExist,
    /// The user name is in use.
    #[error("user name already exists")]
    UserAlreadyExists,
    /// The user name is empty, or credentials are missing while auth is enabled.
    #[error("user name is empty")]
    UserEmpty,
    /// No such user.
    #[error("user name not found")]
    UserNotFound,
    /// The role name is in use.
    #[error("role name already exists")]
    RoleAlreadyExists,
    /// No such role.
    #[error("role name not found")]
    RoleNotFound,
    /// The role name is empty.
    #[error("role name is empty")]
    RoleEmpty,
    /// The user name is too long for a key of the database.
    #[error("user name is too long")]
    UserNameTooLong,
    /// The role name is too long for a key of the database.
    #[error("role name is too long")]
    RoleNameTooLong,
    /// Wrong user or password.
    #[error("authentication failed, invalid user ID or password")]
    AuthFailed,
    /// A password was given for a user without one. The gRPC error has the code Unknown and the prefix "auth: ".
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    /// The request contains no permission to grant.
    #[error("permission not given")]
    PermissionNotGiven,
    /// The user does not have the required permission.
    #[error("permission denied")]
    PermissionDenied,
    /// The user does not have the role to revoke.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// The role does not have the permission to revoke.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// Authenticate was called while auth is disabled.
    #[error("authentication is not enabled")]
    AuthNotEnabled,
    /// The change would lock out root, or the range of a permission is invalid.
    #[error("invalid auth management")]
    InvalidAuthManagement,
    /// The user was authenticated at an older auth revision.
    #[error("revision of auth store is old")]
    AuthOldRevision,
    /// The token is unknown, or the user's password has changed.
    #[error("invalid auth token")]
    InvalidAuthToken,
    /// The member id belongs to a removed member. (conf change)
    #[error("membership: ID removed")]
    IdRemoved,
    /// The member id is in use. (conf change)
    #[error("membership: ID exists")]
    IdExists,
    /// No such member. (conf change)
    #[error("membership: ID not found")]
    IdNotFound,
    /// A peer URL is in use by another member. (conf change)
    #[error("membership: peerURL exists")]
    PeerUrlExists,
    /// The cluster already has `--max-learners` learners. (conf change)
    #[error("membership: too many learner members in cluster")]
    TooManyLearners,
    /// The member to promote is already a voter. (conf change)
    #[error("membership: can only promote a learner member")]
    MemberNotLearner,
    /// The last voter cannot be removed. (conf change)
    #[error("membership: the last voting member cannot be removed")]
    LastVoter,
    /// The entry is malformed. All members skip it and only advance the consistent index.
    #[error("invalid entry: {0}")]
    InvalidEntry(String),
    /// The process must stop, because the database is corrupt or this version is too old for the cluster. Requests of
    /// clients and peers cannot cause this error. It is never sent to a client.
    #[error("fatal: {1}")]
    Fatal(FatalKind, String),
}

/// The kind of an [`ApplyError::Fatal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FatalKind {
    /// A page or a record of the mapped database cannot be decoded.
    UnreadableRecord,
    /// This version cannot execute the entry.
    UnsupportedEntry,
}

impl ApplyError {
    /// Returns whether the process must stop.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        matches!(self, Self::Fatal(..))
    }
}

/// Names a damaged value and its remedy. Only operators, and users who may read the key, may see the text.
#[must_use]
pub fn describe_damaged_value(value: &mvcc::DamagedValue) -> String {
    // The text must fit into the headers of a response.
    const KEY_BYTES_MAX: usize = 512;
    let key = if value.key.len() > KEY_BYTES_MAX {
        format!("that begins with {}", golang::quote(&value.key[..KEY_BYTES_MAX]))
    } else {
        golang::quote(&value.key)
    };
    let remedy = if value.is_current {
        "overwrite or delete the key without --prev-kv, and then compact"
    } else {
        "the key has changed since, so just compact"
    };
    format!("damaged value of the key {key} at revision {}: {remedy} at the current revision", value.revision)
}

/// Reason why the store cannot be opened or maintained. The process must exit.
#[derive(Debug, Error)]
pub enum Error {
    /// The backend or its file failed.
    #[error(transparent)]
    Backend(#[from] backend::Error),
    /// The key-value records are corrupt.
    #[error(transparent)]
    Mvcc(#[from] mvcc::Error),
    /// A record outside of the bucket `key` is corrupt.
    #[error("corrupt record in bucket {bucket}: {what}")]
    Damaged {
        /// Bucket name.
        bucket: &'static str,
        /// The key, and the problem with its record.
        what: String,
    },
    /// The file was written by a version that is newer than this one (or the emulated one).
    #[error("{}{}", self.without_advice(), self.advice())]
    UnsupportedStorageVersion(crate::Version),
    /// The storage version cannot be changed yet.
    #[error("cannot migrate storage from {from} to {to}: {reason}")]
    Migrate {
        /// Current version.
        from: crate::Version,
        /// Requested version.
        to: crate::Version,
        /// Reason.
        reason: String,
    },
    /// This server is too old for the cluster.
    #[error("{}{}", self.without_advice(), self.advice())]
    ClusterVersionTooHigh {
        /// Version of the cluster.
        cluster: crate::Version,
        /// Version of this server, or the version it emulates.
        server: crate::Version,
    },
}

impl Error {
    /// Returns the text of the error up to its [advice](Error::advice).
    #[must_use]
    pub fn without_advice(&self) -> String {
        match self {
            Error::UnsupportedStorageVersion(version) => format!("version \"{version}\" is not supported"),
            Error::ClusterVersionTooHigh { cluster, server } => {
                format!("cluster version {cluster} is higher than server version {server}")
            }
            _ => self.to_string(),
        }
    }

    /// Returns the end of the text that tells the operator what to do. It is empty for most errors.
    #[must_use]
    pub fn advice(&self) -> String {
        match self {
            Error::UnsupportedStorageVersion(version) => downgrade_advice(*version),
            Error::ClusterVersionTooHigh { cluster, .. } => downgrade_advice(*cluster),
            _ => String::new(),
        }
    }
}

/// Returns the sentences that follow the refusal of a version, if no setting makes Balsa accept that version.
fn downgrade_advice(version: crate::Version) -> String {
    if version <= crate::Version::V3_7 {
        return String::new();
    }
    format!(
        ". Balsa opens data of etcd 3.7 and older. If this data is of Go etcd {newer}, downgrade it: run Go etcd {newer} \
         on it (restore a snapshot with that release's etcdutl first), run 'etcdctl downgrade enable 3.7', and wait until \
         'etcdctl endpoint status --cluster -w table' shows the storage version 3.7.0 for all members. Then switch to \
         Balsa, or save a new snapshot",
        newer = version.short()
    )
}
