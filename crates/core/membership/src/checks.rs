//! The checks before a change of members, for the leader's table and for `etcdctl member replace`.

/// A learner is not promoted while it has more committed entries than this to apply.
pub const LAG_ENTRIES_MAX: u64 = 1000;

/// A voting member, as far as a removal depends on it.
#[derive(Clone, Copy, Debug)]
pub struct Voter {
    /// Its id.
    pub id: u64,
    /// Whether it responds and has a leader.
    pub is_healthy: bool,
    /// Whether its database needs a repair.
    pub is_damaged: bool,
}

/// What speaks against the removal of a voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Risk {
    /// All other healthy voters are damaged.
    LastGoodCopy,
    /// The healthy voters are no quorum, before the change or after it.
    Quorum,
}

/// Checks the removal of `id`, which is one of `voters`.
///
/// # Errors
/// The cluster may need that voter.
pub fn removal(voters: &[Voter], id: u64) -> Result<(), Risk> {
    let healthy = Vec::from_iter(voters.iter().filter(|voter| voter.is_healthy));
    let staying = Vec::from_iter(healthy.iter().filter(|voter| voter.id != id));
    if !staying.is_empty() && staying.iter().all(|voter| voter.is_damaged) {
        return Err(Risk::LastGoodCopy);
    }
    if !is_majority(healthy.len(), voters.len()) || !is_majority(staying.len(), voters.len() - 1) {
        return Err(Risk::Quorum);
    }
    Ok(())
}

/// Returns whether a learner that has reached `applied` may be promoted.
pub fn has_caught_up(applied: u64, committed: u64) -> bool {
    committed.saturating_sub(applied) <= LAG_ENTRIES_MAX
}

/// Returns whether two members, each a name with its peer URLs, exclude each other.
pub fn overlap((name, urls): (&str, &[String]), (other_name, other_urls): (&str, &[String])) -> bool {
    name == other_name || urls.iter().any(|url| other_urls.contains(url))
}

pub(crate) fn is_majority(count: usize, of: usize) -> bool {
    count > of / 2
}
