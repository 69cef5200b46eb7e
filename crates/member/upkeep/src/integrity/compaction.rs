//! Compares the hashes that the members have computed during one compaction.

use std::collections::BTreeMap;

/// Member id in the alarm if no majority agrees on a hash, so that the corrupt members are unknown.
pub const ALL_MEMBERS: u64 = 0;

/// The previous compact revision, and the hash of the records after it.
type Hash = (i64, u32);

#[derive(Debug, PartialEq, Eq)]
pub enum HashComparison {
    AllEqual,
    /// All members that responded are equal, but some did not respond.
    Incomplete,
    /// Members that differ from the majority, or [`ALL_MEMBERS`] if there is none.
    Differ(Vec<u64>),
}

/// The members, grouped by their hash.
pub struct Tally {
    own: u32,
    members: usize,
    by_hash: BTreeMap<u32, Vec<u64>>,
}

impl Tally {
    /// `hashes` has every member that counts for a majority. A hash of other revisions than `own` counts as missing.
    pub fn new(own: Hash, hashes: impl Iterator<Item = (u64, Option<Hash>)>) -> Tally {
        let (own_compact_revision, own_hash) = own;
        let mut tally = Tally { own: own_hash, members: 0, by_hash: BTreeMap::new() };
        for (id, hash) in hashes {
            tally.members += 1;
            if let Some((compact_revision, hash)) = hash
                && compact_revision == own_compact_revision
            {
                tally.by_hash.entry(hash).or_default().push(id);
            }
        }
        tally
    }

    fn majority(&self) -> Option<u32> {
        self.by_hash.iter().find(|(_, ids)| ids.len() > self.members / 2).map(|(hash, _)| *hash)
    }

    /// Whether a majority has the hash of this member.
    pub fn is_confirmed(&self) -> bool {
        self.majority() == Some(self.own)
    }

    pub fn verdict(mut self) -> HashComparison {
        if self.by_hash.len() <= 1 {
            let is_complete = self.by_hash.values().any(|ids| ids.len() == self.members);
            return if is_complete { HashComparison::AllEqual } else { HashComparison::Incomplete };
        }
        let Some(majority) = self.majority() else { return HashComparison::Differ(vec![ALL_MEMBERS]) };
        self.by_hash.remove(&majority);
        HashComparison::Differ(self.by_hash.into_values().flatten().collect())
    }
}
