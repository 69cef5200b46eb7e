//! What to restore, and where.

use std::collections::BTreeMap;
use std::path::PathBuf;

use golang::Url;
use store::Member;

use crate::Error;

/// The usual [`Options::revision_bump`]. It exceeds the revisions of a week with a thousand writes per second.
/// One billion revisions are compacted, and one more is [left](Options::compacts_new_revision).
pub const REVISION_BUMP: u64 = 1_000_000_001;

/// What to restore, and where.
#[derive(Clone, Debug)]
pub struct Options {
    /// The snapshot file.
    pub snapshot: PathBuf,
    /// The data directory to create. It must be missing or unused.
    pub data_dir: PathBuf,
    /// The WAL directory to create, if it is not the default one in the data directory. It must be missing, or the root
    /// of an unused file system.
    pub wal_dir: Option<PathBuf>,
    /// Name of the member to create.
    pub name: String,
    /// Names and peer URLs of all members of the new cluster.
    pub members: BTreeMap<String, Vec<Url>>,
    /// Token of the new cluster. The ids of the members and of the cluster depend on it.
    pub token: String,
    /// Amount to add to the latest revision. Unless it is 0, all revisions below the new one are marked as compacted.
    pub revision_bump: u64,
    /// Whether the new revision is marked as compacted too, as with Go's tool. A compaction at the current revision then
    /// fails until the next write, which a full cluster refuses.
    pub compacts_new_revision: bool,
    /// Whether the id of the cluster depends only on its members, as with Go's tool, and not on the restored contents.
    pub has_go_cluster_id: bool,
    /// Accepts a file without a hash, such as the database of a data directory, or with a wrong one.
    pub skip_hash_check: bool,
    /// Initial size of the memory mapping of the database.
    pub map_min_bytes: u64,
    /// Whether `members` come from a file of the member, and may be older than the source.
    pub has_stored_members: bool,
    /// Replaces the members and the token.
    pub identity: Option<Identity>,
}

/// The only member of a cluster that keeps its ids. The former members exit when they reach it.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The member, as a voter.
    pub member: Member,
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The ids of all former members.
    pub removed: Vec<u64>,
}

impl Options {
    /// Returns the member that a restore creates.
    ///
    /// # Errors
    /// Returns [`Error::Members`] if a URL occurs twice, or if no member has the name.
    pub fn local_member(&self) -> Result<Member, Error> {
        replica::bootstrap::find_member(&self.initial_members()?, &self.name).cloned().map_err(Error::Members)
    }

    pub(crate) fn removed(&self) -> impl Iterator<Item = u64> {
        self.identity.iter().flat_map(|identity| identity.removed.iter().copied())
    }

    /// Returns the members of the new cluster, sorted by id.
    pub(crate) fn initial_members(&self) -> Result<Vec<Member>, Error> {
        if let Some(identity) = &self.identity {
            return Ok(vec![Member { name: self.name.clone(), ..identity.member.clone() }]);
        }
        let mut named: BTreeMap<&str, Vec<Url>> =
            self.members.iter().map(|(name, urls)| (name.as_str(), urls.clone())).collect();
        // The id of a member is a hash of its sorted URLs.
        named.values_mut().for_each(|urls| urls.sort_by_key(Url::to_string));
        replica::bootstrap::members(named, &self.token).map_err(Error::Members)
    }
}
