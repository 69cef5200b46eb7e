//! Buckets of the bolt file and keys of the buckets `meta`, `auth` and `cluster` (docs/formats/buckets.md).

/// A top-level bucket of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Bucket {
    /// `meta`: consistent index, term, configuration state, storage version, compaction marks.
    Meta,
    /// `members`: member id as text → JSON.
    Members,
    /// `members_removed`: ids of removed members, which must not be reused.
    MembersRemoved,
    /// `cluster`: cluster version and downgrade information.
    Cluster,
    /// `lease`: lease id (u64 big endian) → `leasepb.Lease`.
    Lease,
    /// `key`: revision → `mvccpb.KeyValue`. New keys are always the highest, and records are never overwritten.
    Key,
    /// `auth`: whether authentication is enabled, and the auth revision.
    Auth,
    /// `authUsers`: user name → `authpb.User`.
    AuthUsers,
    /// `authRoles`: role name → `authpb.Role`.
    AuthRoles,
    /// `alarm`: encoded `AlarmMember` → empty value.
    Alarm,
}

impl Bucket {
    /// All buckets, in the order in which etcd creates them.
    pub const ALL: [Bucket; 10] = [
        Bucket::Meta,
        Bucket::Members,
        Bucket::MembersRemoved,
        Bucket::Cluster,
        Bucket::Lease,
        Bucket::Key,
        Bucket::Auth,
        Bucket::AuthUsers,
        Bucket::AuthRoles,
        Bucket::Alarm,
    ];

    /// All buckets, sorted by name as in the file and in hashes of the whole file.
    pub const BY_NAME: [Bucket; 10] = [
        Bucket::Alarm,
        Bucket::Auth,
        Bucket::AuthRoles,
        Bucket::AuthUsers,
        Bucket::Cluster,
        Bucket::Key,
        Bucket::Lease,
        Bucket::Members,
        Bucket::MembersRemoved,
        Bucket::Meta,
    ];

    /// Returns the name of the bucket in the file.
    pub const fn name(self) -> &'static str {
        match self {
            Bucket::Meta => "meta",
            Bucket::Members => "members",
            Bucket::MembersRemoved => "members_removed",
            Bucket::Cluster => "cluster",
            Bucket::Lease => "lease",
            Bucket::Key => "key",
            Bucket::Auth => "auth",
            Bucket::AuthUsers => "authUsers",
            Bucket::AuthRoles => "authRoles",
            Bucket::Alarm => "alarm",
        }
    }

    /// Returns whether new keys are greater than all existing ones, so that pages need no space for later inserts.
    pub const fn is_append_only(self) -> bool {
        matches!(self, Bucket::Key)
    }

    pub(crate) const fn slot(self) -> usize {
        self as usize
    }
}

/// Keys of the bucket `meta`.
pub mod meta {
    /// u64 big endian: Raft index of the last entry applied to this file.
    pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
    /// u64 big endian: Raft term of that entry. Missing if it is 0.
    pub const TERM: &[u8] = b"term";
    /// JSON of `raftpb.ConfState`.
    pub const CONF_STATE: &[u8] = b"confState";
    /// Version of the schema, `3.6.0` or `3.7.0`. Missing until the cluster version is known.
    pub const STORAGE_VERSION: &[u8] = b"storageVersion";
    /// Revision (17 bytes) of the last requested compaction.
    pub const SCHEDULED_COMPACT: &[u8] = b"scheduledCompactRev";
    /// Revision (17 bytes) of the last completed compaction.
    pub const FINISHED_COMPACT: &[u8] = b"finishedCompactRev";
    /// The releases whose checks apply to txns, as in `0=3.5.16 812=`. Only Balsa uses it, and members may differ in it.
    pub const EMULATION: &[u8] = b"balsaEmulation";
}

/// Keys of the bucket `auth`.
pub mod auth {
    /// One byte: 1 if authentication is enabled, 0 or missing if not.
    pub const ENABLED: &[u8] = b"authEnabled";
    /// u64 big endian, beginning with 1.
    pub const REVISION: &[u8] = b"authRevision";
}

/// Keys of the bucket `cluster`.
pub mod cluster {
    /// `3.7.0`
    pub const VERSION: &[u8] = b"clusterVersion";
    /// JSON `{"target-version":…,"enabled":…}`
    pub const DOWNGRADE: &[u8] = b"downgrade";
}

/// Returns the position of the client's value in a record of the bucket `key`: field 5 of a `KeyValue`. The result depends
/// only on the bytes before that value. The checksums in existing files depend on this function.
pub fn client_value(record: &[u8]) -> Option<std::ops::Range<usize>> {
    const KEY: u8 = 1 << 3 | 2;
    const CREATE_REVISION: u8 = 2 << 3;
    const MOD_REVISION: u8 = 3 << 3;
    const VERSION: u8 = 4 << 3;
    const VALUE: u8 = 5 << 3 | 2;

    let mut rest = record;
    loop {
        let tag = *rest.split_off_first()?;
        let number = take_varint(&mut rest)? as usize;
        match tag {
            KEY => rest = rest.get(number..)?,
            CREATE_REVISION | MOD_REVISION | VERSION => {}
            VALUE if number <= rest.len() => {
                let start = record.len() - rest.len();
                return Some(start..start + number);
            }
            _ => return None,
        }
    }
}

/// Splits off a varint of at most ten bytes. Unlike `prost`, this ignores bits beyond the 64th, as the checksums in
/// existing files do.
fn take_varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for place in 0..10 {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << (7 * place);
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
