//! Compares the data of members without writing to the log (docs/decisions/0036).
//!
//! A member chooses an index ([`Rendezvous`]). All members pin their state when they have applied exactly that entry
//! ([`PinRequest`]), and hash it. The member then judges only itself ([`Comparison`]).
//!
//! A voter is *independent* if its database is neither known to be damaged nor an unconfirmed copy. Only a quorum of
//! independent voters can show that another member is wrong.

use std::collections::{BTreeMap, BTreeSet};

use crate::bootstrap::Sameness;
use backend::SnapshotSource;
use raft::Index;
use store::{Digest, PinnedState};

use crate::mutation::InjectedMutation;
use crate::{Condition, DataStatus, Mutation};

/// Asks the [`crate::Applier`] for its state after one entry.
pub struct PinRequest {
    /// The member that compares. Its earlier request is dropped.
    pub member: u64,
    /// Index of the entry.
    pub index: Index,
    /// Whether a copy of the database is needed. The applier then waits for a commit.
    pub with_copy: bool,
    /// Receives the state. Dropped without a call if the store is beyond the index.
    pub deliver: Box<dyn FnOnce(Pinned) + Send>,
}

/// The result of a [`PinRequest`].
pub struct Pinned {
    /// The state to hash.
    pub state: PinnedState,
    /// The database with exactly this state, if it was requested.
    pub copy: Option<SnapshotSource>,
}

/// Searches an index that no member has passed, but that all will reach: the newest one in an idle cluster, and a
/// later one in a busy cluster.
#[derive(Default)]
pub struct Rendezvous {
    /// The highest applied index before the last attempt, and the index of that attempt.
    last: Option<(u64, u64)>,
}

impl Rendezvous {
    /// Returns the index for the next attempt. `newest` is the highest applied index that a member has reported.
    pub fn next_index(&mut self, newest: u64) -> Index {
        let lead = match self.last {
            Some((before, tried)) if newest > tried => (newest - before).saturating_mul(2),
            _ => 0,
        };
        let index = newest.saturating_add(lead);
        self.last = Some((newest, index));
        Index(index)
    }
}

/// The members that respond, and what they say about themselves and the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    pub(crate) statuses: BTreeMap<u64, DataStatus>,
    removed: BTreeSet<u64>,
    /// Members that have replaced their database between two answers. Their digest may be that of either.
    replaced: BTreeSet<u64>,
    /// The ids that any member lists, and none knows to be removed.
    pub(crate) listed: BTreeSet<u64>,
    /// The longest list of voters. It keeps a member with a damaged list from being a quorum by itself.
    voters: Vec<u64>,
}

impl Roster {
    /// Adds a member with its list of members. If it was added before, it keeps the doubts of both statuses.
    pub fn add<'a>(
        &mut self,
        id: u64,
        mut data_status: DataStatus,
        list: impl IntoIterator<Item = &'a store::Member>,
    ) {
        if let Some(before) = self.statuses.get(&id) {
            if data_status.generation != before.generation {
                self.replaced.insert(id);
            }
            data_status.is_copy |= before.is_copy;
            if before.is_damaged() && !data_status.is_damaged() {
                data_status.condition = before.condition;
            }
        }
        self.statuses.insert(id, data_status);

        let mut voters = Vec::new();
        for member in list {
            if self.removed.contains(&member.id) {
                continue;
            }
            self.listed.insert(member.id);
            if !member.is_learner {
                voters.push(member.id);
            }
        }
        if voters.len() > self.voters.len() {
            self.voters = voters;
        }
    }

    /// Adds the ids of removed members. A member that lags still lists them.
    pub fn add_removed(&mut self, ids: impl IntoIterator<Item = u64>) {
        self.removed.extend(ids);
        self.listed.retain(|id| !self.removed.contains(id));
        self.voters.retain(|id| !self.removed.contains(id));
    }

    /// Returns whether `member` is a quorum by itself.
    pub fn is_only_voter(&self, member: u64) -> bool {
        self.voters == [member]
    }

    /// Returns whether `member` needs the digests of the others even if it lags too far to add its own.
    pub fn needs_digests(&self, member: u64) -> bool {
        self.statuses.get(&member).is_some_and(DataStatus::is_disputed)
    }

    /// Returns the size of a quorum.
    pub fn quorum(&self) -> usize {
        self.voters.len() / 2 + 1
    }

    /// Returns whether a quorum still responds while `member` is stopped.
    pub fn can_spare(&self, member: u64) -> bool {
        self.has_quorum(|id, _| id != member)
    }

    /// Returns the members that `data_status` disputes, except those that have replaced the disputed database since.
    fn disputed_by(&self, data_status: &DataStatus) -> impl Iterator<Item = u64> {
        let is_kept = |id, generation| self.statuses.get(id).is_none_or(|now| now.generation <= generation);
        data_status
            .disputed_with
            .iter()
            .filter(move |(id, generation)| is_kept(*id, **generation))
            .map(|(id, _)| *id)
    }

    /// Returns the [`DataStatus::same_side`] of `member`, which has the status `own`.
    fn same_side_as(&self, member: u64, own: &DataStatus) -> BTreeSet<u64> {
        let is_on_same_side = |id: u64, other: &DataStatus| {
            let has_same_disputes =
                own.disputed_with.iter().all(|(id, at)| other.disputed_with.get(id) == Some(at));
            id != member
                && other.is_disputed()
                && has_same_disputes
                && !other.disputed_with.contains_key(&member)
        };
        self.statuses.iter().filter(|(id, other)| is_on_same_side(**id, other)).map(|(id, _)| *id).collect()
    }

    /// Returns the newest known generation of the database of `member`.
    fn generation_of(&self, member: u64) -> u64 {
        let recorded = self.statuses.values().filter_map(|other| other.disputed_with.get(&member).copied());
        recorded.chain(self.statuses.get(&member).map(|own| own.generation)).max().unwrap_or(0)
    }

    /// Returns the members that dispute the data of `member`, if they are a quorum. They send it no snapshot, so it may
    /// lag too far to find the difference itself.
    fn accusers(&self, member: u64) -> BTreeSet<u64> {
        let accuses =
            |other: &DataStatus| other.is_disputed() && self.disputed_by(other).any(|id| id == member);
        let are_quorum = self.has_quorum(|_, other| accuses(other));
        self.statuses.iter().filter(|(_, other)| are_quorum && accuses(other)).map(|(id, _)| *id).collect()
    }

    fn has_quorum(&self, counts: impl Fn(u64, &DataStatus) -> bool) -> bool {
        let voters = self.statuses.iter().filter(|(id, _)| self.voters.contains(id));
        voters.filter(|(id, data_status)| counts(**id, data_status)).count() >= self.quorum()
    }
}

/// The state that is taken to be right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agreement {
    /// The digest of the state.
    pub digest: Digest,
    /// The voters that have the state, and may give a copy.
    pub sources: Vec<u64>,
    /// Whether a copy with this state counts as independent from now on.
    confirms_copies: bool,
}

/// What a member concludes about its own data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The data is that of the [`Agreement`].
    Intact,
    /// The data cannot be read, or differs from the [`Agreement`]. The text says how.
    Damaged(String),
    /// These members differ, and nothing shows who is right.
    Split(BTreeSet<u64>),
    /// Too few members have returned a digest.
    Undecided,
}

/// The digests of the members at one index. Without digests, it still ends disputes with members that have left.
pub struct Comparison {
    index: Index,
    roster: Roster,
    digests: BTreeMap<u64, Result<Digest, String>>,
    /// The member that has found its file readable, with nobody to compare it with.
    readable: Option<u64>,
    mutation: InjectedMutation,
}

impl Comparison {
    /// Starts a comparison. `roster` has the statuses from before and after the members have pinned their state.
    pub fn new(index: Index, roster: Roster) -> Comparison {
        Comparison {
            index,
            roster,
            digests: BTreeMap::new(),
            readable: None,
            mutation: InjectedMutation::default(),
        }
    }

    /// Injects a bug. Has no effect without the feature `mutations`.
    pub fn inject(&mut self, mutation: Option<Mutation>) {
        self.mutation = InjectedMutation::new(mutation);
    }

    /// Returns the index at which the members are compared.
    pub fn index(&self) -> Index {
        self.index
    }

    /// Returns the members that take part.
    pub fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Returns the result of a member that has read its data without others. That is all there is for the only voter. For
    /// another member, it shows whether the file is readable, and settles no dispute.
    pub fn alone(roster: Roster, member: u64, digest: Result<Digest, String>) -> Comparison {
        let mut comparison = Comparison::new(Index(digest.as_ref().map_or(0, |digest| digest.index)), roster);
        if digest.is_err() || comparison.roster.is_only_voter(member) {
            comparison.add(member, digest);
        } else {
            comparison.readable = Some(member);
        }
        comparison
    }

    /// Returns whether `member` has checked its file, with or without others.
    pub fn has_read(&self, member: u64) -> bool {
        self.has_digest(member) || self.readable == Some(member)
    }

    /// Returns whether `member` has read its data for this comparison.
    pub fn has_digest(&self, member: u64) -> bool {
        self.digests.contains_key(&member)
    }

    /// Adds the digest of a member, or the damage that has prevented it. Ignores a digest at another index.
    pub fn add(&mut self, member: u64, digest: Result<Digest, String>) {
        if digest.as_ref().ok().is_none_or(|digest| digest.index == self.index.0)
            && !self.roster.replaced.contains(&member)
        {
            self.digests.insert(member, digest);
        }
    }

    fn data_status(&self, member: u64) -> DataStatus {
        self.roster.statuses.get(&member).cloned().unwrap_or_default()
    }

    fn is_damaged(&self, member: u64) -> bool {
        self.data_status(member).is_damaged() || matches!(self.digests.get(&member), Some(Err(_)))
    }

    /// Returns the members whose digest meets `condition`, except those that are known to be damaged.
    fn members_with(&self, condition: impl Fn(&Digest) -> bool) -> BTreeSet<u64> {
        let found = self.digests.iter().filter(|(_, digest)| digest.as_ref().is_ok_and(&condition));
        found.map(|(id, _)| *id).filter(|id| !self.is_damaged(*id)).collect()
    }

    /// Returns the members with which `side` has an earlier dispute, and that are not removed, damaged or on that side
    /// by now. The absence of such a member settles nothing.
    fn open_disputes(&self, side: &BTreeSet<u64>) -> BTreeSet<u64> {
        let earlier = side
            .iter()
            .filter_map(|id| self.roster.statuses.get(id))
            .flat_map(|own| self.roster.disputed_by(own));
        earlier
            .filter(|id| self.roster.listed.contains(id) && !self.is_damaged(*id) && !side.contains(id))
            .collect()
    }

    /// Returns the state that a quorum of independent voters has. If nobody contradicts, any quorum is enough, and so are
    /// all voters that are not damaged.
    pub fn agreement(&self) -> Option<Agreement> {
        let exact = self.digests.values().flatten().cloned();
        // Up to etcd 3.4, each member stored a password with its own salt.
        let without_passwords = exact.clone().map(|digest| Digest { passwords: None, ..digest });
        exact.chain(without_passwords).find_map(|digest| self.agreement_on(digest))
    }

    fn agreement_on(&self, digest: Digest) -> Option<Agreement> {
        let side = self.members_with(|other| is_same_state(&digest, other));
        let dissenters = self.members_with(|other| !digest.differences(other).is_empty());
        let voters: Vec<u64> = digest.voters.iter().copied().filter(|id| side.contains(id)).collect();
        let size = digest.voters.len().max(self.roster.voters.len());

        // A copy only repeats its source, and a member that began empty cannot outvote one that has the old data.
        let is_independent = |voter: &DataStatus| {
            (!voter.is_copy || self.mutation.is(Mutation::CopyCountedAsIndependent))
                && dissenters.iter().all(|id| can_accuse(voter, &self.data_status(*id)))
        };
        let independent = voters.iter().filter(|id| is_independent(&self.data_status(**id))).count();
        // A member that disagrees is overwritten only if a majority, and at least two independent voters, have other data.
        let is_proven = independent > (size / 2).max(1) || self.mutation.is(Mutation::VerdictWithoutQuorum);

        let damaged = digest.voters.iter().filter(|id| self.is_damaged(**id)).count();
        // If nobody disagrees, no data is outvoted. The last intact voter may then repair all that know of their damage.
        let is_enough = voters.len() > size / 2 || (!voters.is_empty() && voters.len() + damaged == size);
        let is_unopposed = dissenters.is_empty() && self.open_disputes(&side).is_empty();

        (is_proven || (is_enough && is_unopposed)).then(|| Agreement {
            confirms_copies: digest.passwords.is_some()
                && (is_proven || side.is_superset(&self.roster.listed)),
            sources: voters.into_iter().filter(|id| !self.data_status(*id).is_suspect()).collect(),
            digest,
        })
    }

    /// Judges the data of `member`.
    pub fn verdict(&self, member: u64) -> Verdict {
        let differing = match (self.digests.get(&member), self.agreement()) {
            (Some(Err(damage)), _) => return Verdict::Damaged(damage.clone()),
            (Some(Ok(own)), Some(agreed)) => {
                return match own.differences(&agreed.digest).join(", ").as_str() {
                    "" => Verdict::Intact,
                    parts => {
                        Verdict::Damaged(format!("differs from a quorum at index {} in: {parts}", self.index))
                    }
                };
            }
            (Some(Ok(own)), None) => {
                let side = self.members_with(|other| own.differences(other).is_empty());
                &self.members_with(|other| !own.differences(other).is_empty()) | &self.open_disputes(&side)
            }
            (None, _) => &self.open_disputes(&[member].into()) | &self.roster.accusers(member),
        };
        if differing.is_empty() { Verdict::Undecided } else { Verdict::Split(differing) }
    }

    /// Returns the data status of `member` that follows from its verdict.
    pub fn status_after(&self, member: u64) -> DataStatus {
        let mut own = DataStatus {
            disputed_with: BTreeMap::new(),
            is_outvoted: false,
            same_side: BTreeSet::new(),
            ..self.data_status(member)
        };
        let is_readable = self.readable == Some(member) || matches!(self.digests.get(&member), Some(Ok(_)));
        if own.condition == Condition::Unreadable && is_readable {
            own.condition = Condition::Sound;
        }

        match self.verdict(member) {
            Verdict::Intact => {
                let confirms = self.agreement().is_some_and(|agreed| agreed.confirms_copies);
                // A copy of the damaged database must not clear the damage.
                if confirms {
                    own.is_copy = false;
                    own.condition = Condition::Sound;
                }
                own.first_request = self.shared_first_request(member);
            }
            Verdict::Damaged(_) if is_readable => own.condition = Condition::Wrong,
            Verdict::Damaged(_) => own.set_unreadable(),
            Verdict::Split(differing) => {
                own.disputed_with =
                    differing.into_iter().map(|id| (id, self.roster.generation_of(id))).collect();
                own.is_outvoted = self.is_outvoted(member, &own);
                own.same_side = self.roster.same_side_as(member, &own);
            }
            Verdict::Undecided => {}
        }
        own
    }

    /// Returns whether the others have settled the dispute of a member that lags too far to be compared again. Only
    /// their digests show that: a member that reports no dispute may not have noticed it.
    fn is_outvoted(&self, member: u64, own: &DataStatus) -> bool {
        let Some(agreed) = self.agreement() else { return false };
        let side = self.members_with(|other| is_same_state(&agreed.digest, other));
        let is_independent =
            |id, other: &DataStatus| side.contains(&id) && !other.is_copy && can_accuse(other, own);
        let has_third = side
            .iter()
            .any(|id| !own.disputed_with.contains_key(id) && is_independent(*id, &self.data_status(*id)));
        let has_all_disputed = own.disputed_with.keys().all(|id| side.contains(id));
        // A member that differs sends snapshots until it knows of its damage.
        let is_unanimous = side == self.members_with(|_| true);
        !self.has_digest(member)
            && is_unanimous
            && (self.roster.has_quorum(is_independent) || (has_third && has_all_disputed))
    }

    /// Returns the first request of the other members that have the data of `member`, preferring its own.
    fn shared_first_request(&self, member: u64) -> Option<u64> {
        let own = self.data_status(member).first_request;
        let digest = self.digests.get(&member)?.as_ref().ok()?;
        let others =
            self.members_with(|other| is_same_state(digest, other)).into_iter().filter(|id| *id != member);
        others
            .filter_map(|id| self.data_status(id).first_request)
            .max_by_key(|first_request| Some(*first_request) == own)
            .or(own)
    }

    /// Returns the members that are intact, and would learn nothing else from a comparison of their own.
    pub fn confirmed_members(&self) -> impl Iterator<Item = u64> {
        let is_confirmed = |id: &u64| {
            self.verdict(*id) == Verdict::Intact && self.status_after(*id) == self.data_status(*id)
        };
        self.digests.keys().copied().filter(is_confirmed)
    }

    /// Returns the members that would change their data status if they compared now.
    pub fn unaware_members(&self) -> impl Iterator<Item = u64> {
        let doubts = |data_status: DataStatus| {
            (data_status.is_damaged(), data_status.is_disputed(), data_status.is_copy)
        };
        self.digests
            .keys()
            .copied()
            .filter(move |id| doubts(self.data_status(*id)) != doubts(self.status_after(*id)))
    }
}

/// Returns false if `accuser` has seen a cluster begin to which `accused` may never have belonged.
fn can_accuse(accuser: &DataStatus, accused: &DataStatus) -> bool {
    let has_just_joined = accused.is_copy && accused.first_request.is_none();
    match accuser.compare_history(accused.first_request) {
        Sameness::Same => true,
        Sameness::Different => false,
        Sameness::Unknown => accuser.first_request.is_none() || has_just_joined,
    }
}

pub(crate) fn is_same_state(a: &Digest, b: &Digest) -> bool {
    (a.index, a.term) == (b.index, b.term) && a.differences(b).is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(keys: u32, passwords: u32) -> Digest {
        Digest { index: 7, voters: vec![1, 2, 3], keys, passwords: Some(passwords), ..Digest::default() }
    }

    fn compare<const N: usize>(members: [(u64, DataStatus, Digest); N]) -> Comparison {
        let (mut roster, list) =
            (Roster::default(), [1, 2, 3].map(|id| store::Member { id, ..Default::default() }));
        members.iter().for_each(|(id, data_status, _)| roster.add(*id, data_status.clone(), &list));
        let mut comparison = Comparison::new(Index(7), roster);
        members.into_iter().for_each(|(id, _, digest)| comparison.add(id, Ok(digest)));
        comparison
    }

    /// Returns the verdict of member 1.
    fn verdict<const N: usize>(digests: [(u64, Digest); N]) -> Verdict {
        compare(digests.map(|(id, digest)| (id, DataStatus::default(), digest))).verdict(1)
    }

    fn member(id: u64, keys: u32, change: fn(&mut DataStatus)) -> (u64, DataStatus, Digest) {
        let mut data_status = DataStatus::default();
        change(&mut data_status);
        (id, data_status, digest(keys, 0))
    }

    #[test]
    fn copy_is_not_independent_until_others_than_its_source_confirm_it() {
        let (source, copy) = (|| member(2, 9, |_| ()), || member(3, 9, |own| own.is_copy = true));
        assert_eq!(
            compare([member(1, 0, |_| ()), source(), copy()]).verdict(1),
            Verdict::Split([2, 3].into())
        );
        assert!(compare([source(), copy()]).status_after(3).is_copy);
        assert!(!compare([member(1, 9, |_| ()), source(), copy()]).status_after(3).is_copy);
    }

    #[test]
    fn members_that_began_another_history_accuse_nobody() {
        let empty = |id| member(id, 9, |own| own.first_request = Some(2));
        for old in [member(1, 0, |own| own.first_request = Some(1)), member(1, 0, |_| ())] {
            let comparison = compare([old, empty(2), empty(3)]);
            assert!((1..=3).all(|id| comparison.status_after(id).is_disputed()));
            assert!(comparison.status_after(1).admit_snapshot(2).is_err());
        }
    }

    #[test]
    fn dispute_ends_when_the_other_side_is_damaged_or_removed_but_not_when_it_is_absent() {
        let own = || member(1, 0, |own| own.disputed_with = [(2, 0)].into());
        let absent = compare([own(), member(3, 0, |own| own.is_copy = true)]);
        assert!([1, 3].iter().all(|id| absent.status_after(*id).is_disputed()));
        assert!(
            !compare([own(), member(2, 9, |own| own.condition = Condition::Wrong)])
                .status_after(1)
                .is_suspect()
        );
        assert!(
            !compare([member(1, 0, |own| own.disputed_with = [(4, 0)].into())]).status_after(1).is_suspect()
        );
    }

    #[test]
    fn dispute_with_a_lagging_member_includes_it_until_it_replaces_its_database() {
        for (generation, is_disputed) in [(0, true), (1, false)] {
            let lagging = (2, DataStatus { generation, ..DataStatus::default() }, Digest::default());
            let copy = |id| member(id, 0, |own| (own.disputed_with, own.is_copy) = ([(2, 0)].into(), true));
            let comparison = compare([copy(1), lagging, copy(3)]);
            assert_eq!([1, 2, 3].map(|id| comparison.status_after(id).is_disputed()), [is_disputed; 3]);
        }
    }

    #[test]
    fn lagging_member_accepts_a_snapshot_of_one_that_has_the_same_lost_other_side() {
        let accepts = |disputed_with: &[(u64, u64)]| {
            let own = DataStatus { disputed_with: [(3, 0)].into(), ..DataStatus::default() };
            let other = DataStatus {
                disputed_with: disputed_with.iter().copied().collect(),
                ..DataStatus::default()
            };
            let after = compare([(1, own, Digest::default()), (2, other, Digest::default())]).status_after(1);
            [2, 3].map(|sender| after.admit_snapshot(sender).is_ok())
        };
        assert_eq!(accepts(&[(3, 0)]), [true, false]);
        assert_eq!(accepts(&[]), [false, false], "it may have a copy of the data of the other side");
        assert_eq!(accepts(&[(1, 0), (3, 0)]), [false, false]);
    }

    #[test]
    fn lagging_member_in_a_dispute_accepts_a_snapshot_only_if_it_has_seen_the_others_agree() {
        let lagging = |(id, data_status, _)| (id, data_status, Digest::default());
        let accepts = |other_side, third, learner| {
            let own = lagging(member(1, 0, |own| own.disputed_with = [(2, 0)].into()));
            compare([own, other_side, third, learner]).status_after(1).admit_snapshot(2).is_ok()
        };
        let (plain, copy) =
            (|id, keys| member(id, keys, |_| ()), |id| member(id, 9, |own| own.is_copy = true));
        assert!(accepts(plain(2, 9), plain(3, 9), copy(4)));
        assert!(accepts(copy(2), plain(3, 9), copy(4)));
        assert!(!accepts(plain(2, 9), copy(3), copy(4)));
        assert!(!accepts(plain(2, 9), plain(3, 0), copy(4)));
        assert!(!accepts(plain(2, 9), plain(3, 9), plain(4, 0)));
        assert!(!accepts(lagging(plain(2, 9)), lagging(plain(3, 9)), copy(4)));
    }

    #[test]
    fn reading_alone_clears_unreadable_data_but_not_wrong_data() {
        for (condition, expected) in
            [(Condition::Unreadable, Condition::Sound), (Condition::Wrong, Condition::Wrong)]
        {
            let mut roster = Roster::default();
            roster.add(
                1,
                DataStatus { condition, ..DataStatus::default() },
                &[store::Member { id: 1, ..Default::default() }],
            );
            let comparison = Comparison::alone(roster, 1, Ok(Digest { voters: vec![1], ..digest(0, 0) }));
            assert_eq!(comparison.status_after(1).condition, expected);
        }
    }

    fn damaged(part: &str) -> Verdict {
        Verdict::Damaged(format!("differs from a quorum at index 7 in: {part}"))
    }

    #[test]
    fn only_a_quorum_of_voters_at_the_same_index_accuses_a_member() {
        let (own, other) = (|| (1, digest(1, 0)), || digest(2, 0));
        assert_eq!(verdict([own(), (2, other()), (3, other())]), damaged("keys"));
        assert_eq!(verdict([own(), (2, other()), (3, digest(1, 0))]), Verdict::Intact);
        assert_eq!(verdict([own(), (2, other()), (4, other())]), Verdict::Split([2, 4].into()));
        assert_eq!(verdict([own(), (2, Digest { voters: vec![2], ..other() })]), Verdict::Split([2].into()));
        let later = || Digest { index: 8, ..other() };
        assert_eq!(verdict([own(), (2, later()), (3, later())]), Verdict::Undecided);
    }

    #[test]
    fn passwords_count_only_if_a_quorum_agrees_on_them() {
        assert_eq!(verdict([(1, digest(0, 1)), (2, digest(0, 2)), (3, digest(0, 2))]), damaged("passwords"));
        assert_eq!(verdict([(1, digest(0, 1)), (2, digest(0, 2)), (3, digest(0, 3))]), Verdict::Intact);
        assert_eq!(verdict([(1, digest(9, 1)), (2, digest(0, 2)), (3, digest(0, 3))]), damaged("keys"));
    }

    #[test]
    fn rendezvous_moves_ahead_of_a_busy_cluster_and_back_to_an_idle_one() {
        let mut rendezvous = Rendezvous::default();
        assert_eq!([100, 110, 140, 150].map(|newest| rendezvous.next_index(newest).0), [100, 130, 200, 150]);
    }
}
