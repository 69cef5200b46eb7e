//! Membership changes: a single member directly, several members through a joint configuration.

pub(crate) mod wire;

use std::collections::BTreeSet;

use crate::tracker::Membership;
use crate::{ConfChangeKind, ConfChangeV2, ConfState, Error, MemberId, Transition};

impl ConfChangeV2 {
    /// Returns whether the change leaves a joint configuration.
    #[must_use]
    pub fn leaves_joint(&self) -> bool {
        self.changes.is_empty() && self.transition == Transition::Auto
    }

    fn needs_joint(&self) -> bool {
        self.transition != Transition::Auto || self.changes.len() > 1
    }
}

/// Returns the membership after `change`.
///
/// # Errors
/// Returns [`Error::BadConfChange`] if the membership cannot be reached from `old` in one safe step.
pub(crate) fn apply(old: &Membership, change: &ConfChangeV2) -> Result<Membership, Error> {
    let mut new = old.clone();
    if change.leaves_joint() {
        leave_joint(&mut new)?;
    } else if change.needs_joint() {
        if old.voters.is_joint() {
            return Err(Error::BadConfChange("configuration is already joint"));
        }
        if old.voters.incoming.is_empty() {
            return Err(Error::BadConfChange("a joint configuration cannot be entered without voters"));
        }
        new.voters.outgoing = new.voters.incoming.clone();
        apply_each(&mut new, change);
        new.auto_leave = change.transition != Transition::JointExplicit;
    } else {
        if old.voters.is_joint() {
            return Err(Error::BadConfChange("configuration is joint; leave it first"));
        }
        apply_each(&mut new, change);
        if differing_voters(old, &new) > 1 {
            return Err(Error::BadConfChange("more than one voter changed without entering joint config"));
        }
    }

    if new.voters.incoming.is_empty() {
        return Err(Error::BadConfChange("removed all voters"));
    }
    Ok(new)
}

/// Converts the public form of the membership into the internal one.
pub(crate) fn from_conf_state(state: &ConfState) -> Membership {
    let mut membership = Membership {
        learners: state.learners.iter().copied().collect(),
        learners_next: state.learners_next.iter().copied().collect(),
        auto_leave: state.auto_leave,
        ..Membership::default()
    };
    membership.voters.incoming = state.voters.iter().copied().collect();
    membership.voters.outgoing = state.voters_outgoing.iter().copied().collect();
    // A member cannot be voter and learner at once.
    membership.learners.retain(|id| !membership.voters.contains(*id));
    membership
}

fn apply_each(membership: &mut Membership, change: &ConfChangeV2) {
    for &(kind, id) in &change.changes {
        if id.is_none() {
            continue;
        }
        match kind {
            ConfChangeKind::AddNode => make_voter(membership, id),
            ConfChangeKind::AddLearnerNode => make_learner(membership, id),
            ConfChangeKind::RemoveNode => remove(membership, id),
            ConfChangeKind::UpdateNode => {}
        }
    }
}

fn make_voter(membership: &mut Membership, id: MemberId) {
    membership.learners.remove(&id);
    membership.learners_next.remove(&id);
    membership.voters.incoming.insert(id);
}

fn make_learner(membership: &mut Membership, id: MemberId) {
    membership.voters.incoming.remove(id);
    if membership.voters.outgoing.contains(id) {
        membership.learners_next.insert(id);
    } else {
        membership.learners.insert(id);
    }
}

fn remove(membership: &mut Membership, id: MemberId) {
    membership.voters.incoming.remove(id);
    membership.learners.remove(&id);
    membership.learners_next.remove(&id);
}

fn leave_joint(membership: &mut Membership) -> Result<(), Error> {
    if !membership.voters.is_joint() {
        return Err(Error::BadConfChange("can't leave a non-joint config"));
    }
    membership.voters.outgoing = Default::default();
    let next: BTreeSet<MemberId> = std::mem::take(&mut membership.learners_next);
    membership.learners.extend(next);
    membership.auto_leave = false;
    Ok(())
}

fn differing_voters(old: &Membership, new: &Membership) -> usize {
    let old = &old.voters.incoming;
    let new = &new.voters.incoming;
    let removed = old.voters().iter().filter(|id| !new.contains(**id)).count();
    let added = new.voters().iter().filter(|id| !old.contains(**id)).count();
    removed + added
}
