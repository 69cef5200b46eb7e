//! Hashes of the replicated state after one entry. They omit what may differ between intact members
//! (docs/integrity.md).
//!
//! Members of different releases compare digests. A change of what is hashed needs new peer paths.
//!
//! Passwords that were set under etcd 3.4 have another salt on each member. Set them again, or a member may be reported
//! because of them.

use std::sync::Arc;

use backend::Bucket;
use mvcc::PinnedKeys;
use prost::Message;
use proto::etcdserverpb::AlarmType;
use proto::leasepb;
use serde::{Deserialize, Serialize};

use crate::record::damaged;
use crate::{Alarms, AuthState, Error, Members, Store, Version};

/// Each member raises short TTLs to a minimum that depends on its election timeout. This is the highest such minimum.
const COMPARED_TTL_MIN: i64 = 75;

/// A summary of the state after an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// Index of the entry.
    pub index: u64,
    /// Term of the entry.
    pub term: u64,
    /// Ids of the voters.
    pub voters: Vec<u64>,
    /// Hash of the revision, the compact revision and all readable records.
    pub keys: u32,
    /// Hash of the ids and granted TTLs of the leases.
    pub leases: u32,
    /// Hash of users, roles and the auth status.
    pub auth: u32,
    /// Hash of the stored passwords, or `None` if they are not compared.
    pub passwords: Option<u32>,
    /// Hash of the members and the cluster version.
    pub members: u32,
    /// Hash of the active alarms.
    pub alarms: u32,
}

impl Digest {
    /// Returns the names of the parts that differ.
    #[must_use]
    pub fn differences(&self, other: &Digest) -> Vec<&'static str> {
        let parts = [
            ("keys", self.keys != other.keys),
            ("leases", self.leases != other.leases),
            ("auth", self.auth != other.auth),
            ("passwords", self.passwords.zip(other.passwords).is_some_and(|(own, other)| own != other)),
            ("members", self.members != other.members),
            ("alarms", self.alarms != other.alarms),
        ];
        parts.into_iter().filter_map(|(name, differs)| differs.then_some(name)).collect()
    }
}

/// The state after an entry, which another thread can hash while later entries are applied.
pub struct PinnedState {
    index: u64,
    term: u64,
    keys: PinnedKeys,
    leases: backend::ReadTx,
    auth: Arc<AuthState>,
    members: Arc<Members>,
    alarms: Arc<Alarms>,
}

impl Store {
    /// Pins the current state. Does not read the database.
    #[must_use]
    pub fn pin(&self) -> PinnedState {
        PinnedState {
            index: self.position.index,
            term: self.position.term,
            keys: self.kv.reader(&self.backend).pin_keys(),
            leases: self.backend.read().freeze_without_keys(),
            auth: self.auth.clone(),
            members: self.members.clone(),
            alarms: self.alarms.clone(),
        }
    }
}

impl PinnedState {
    /// Checks the structure of the file and hashes the state. Reads the whole database. Returns `None` if a later
    /// compaction has made the state unavailable, or once `is_canceled` returns true.
    ///
    /// # Errors
    /// The database is damaged.
    pub fn digest(&self, is_canceled: &dyn Fn() -> bool) -> Result<Option<Digest>, Error> {
        let Some(records) = self.keys.hash(is_canceled)? else { return Ok(None) };
        self.check_lookups()?;

        let passwords = self.auth.users.values().map(|user| &user.record.password);
        let alarms = self.alarms.list(AlarmType::None.into());
        Ok(Some(Digest {
            index: self.index,
            term: self.term,
            voters: self.members.voters().collect(),
            // Go etcd can lose a compaction of revision 0 in a restart.
            keys: Crc(records).number(self.keys.revision).number(self.keys.compact_revision.max(0)).0,
            leases: self.hash_leases()?,
            auth: hash_auth(&self.auth),
            passwords: Some(passwords.fold(Crc(0), Crc::bytes).0),
            members: hash_members(&self.members),
            alarms: Crc(0).set(alarms.iter().map(Message::encode_to_vec)).0,
        }))
    }

    /// Finds records that a scan returns, but that a lookup or a delete would miss.
    fn check_lookups(&self) -> Result<(), Error> {
        let tx = &self.keys.tx;
        let problem = tx.check().into_iter().next();
        tx.advise_dont_need();
        if let Some(problem) = problem {
            return Err(problem.into());
        }
        Ok(tx.check_buckets()?)
    }

    fn hash_leases(&self) -> Result<u32, Error> {
        let mut leases = Vec::new();
        self.leases.for_each(Bucket::Lease, b"", None, |key, value| match leasepb::Lease::decode(value) {
            Ok(lease) if lease.id.to_be_bytes() == key => {
                leases.push((lease.id, lease.ttl.max(COMPARED_TTL_MIN)));
                Ok(())
            }
            _ => Err(damaged(Bucket::Lease, key, "not the record of this lease")),
        })?;
        // The digest lists negative ids first, whereas the bucket has them last.
        leases.sort_unstable();
        Ok(leases.into_iter().fold(Crc(0), |crc, (id, ttl)| crc.number(id).number(ttl)).0)
    }
}

fn hash_auth(auth: &AuthState) -> u32 {
    let mut crc = Crc(0).number(auth.enabled).number(auth.revision);
    for (name, user) in &auth.users {
        crc = crc.bytes(name).number(user.has_no_password()).set(&user.record.roles);
    }
    for (name, role) in &auth.roles {
        crc = crc
            .bytes(name)
            .bytes(&*String::from_utf8_lossy(&role.name))
            .set(role.key_permission.iter().map(Message::encode_to_vec));
    }
    crc.0
}

fn hash_members(members: &Members) -> u32 {
    let version = members.cluster_version;
    let mut crc = Crc(0).set(version.map(|version| version.to_string())).number(members.downgrade.enabled);
    for member in members.list.values() {
        crc = crc.number(member.id).number(member.is_learner).set(&member.peer_urls);
        // etcd 3.5 does not always store the attributes that a member publishes.
        if version >= Some(Version::V3_6) && !member.client_urls.is_empty() {
            crc = crc.bytes(&member.name).set(&member.client_urls);
        }
    }
    crc.0
}

/// A CRC-32C of values, which is the same on all platforms.
struct Crc(u32);

impl Crc {
    fn number(self, number: impl Into<i128>) -> Crc {
        Crc(crc32c::crc32c_append(self.0, &number.into().to_be_bytes()))
    }

    fn bytes(self, bytes: impl AsRef<[u8]>) -> Crc {
        Crc(crc32c::crc32c_append(self.number(bytes.as_ref().len() as u64).0, bytes.as_ref()))
    }

    /// Adds values whose order has no meaning.
    fn set<T: AsRef<[u8]> + Ord>(self, values: impl IntoIterator<Item = T>) -> Crc {
        let mut values = Vec::from_iter(values);
        values.sort();
        values.iter().fold(self.number(values.len() as u64), Crc::bytes)
    }
}
