//! The leader's table. The first row that applies decides.
//!
//! | the leader sees | it does |
//! |---|---|
//! | a dispute, a voter without the flag, or no majority of the voters with its own list | nothing |
//! | a listed learner that has caught up | promotes it, unless its quota is too small |
//! | a member that has answered "empty" for [`HOLD_MS`], and has no connection | removes it, so that it is added anew |
//! | a member that has asked to be replaced for [`HOLD_MS`], while sound voters are a quorum | the same |
//! | a member that the list of all who stay has omitted for [`HOLD_MS`] | removes it, once all who stay are voters |
//! | an entry without a member, which answers "empty" | adds a learner |
//! | anything else, and silence above all | nothing |
//!
//! Each step follows from the state of the cluster. A new leader only begins the waiting times again.

use std::collections::BTreeMap;

use store::Member;

use crate::{Answer, Cause, Data, List, Listed, View, Wait, checks};

/// Time for which the reason of a removal must last. Stale DNS answers end within it.
pub const HOLD_MS: u64 = 30_000;
/// A member is replaced this often within [`REPLACEMENT_PERIOD_HOLDS`]. Each time costs the leader a copy of its database.
const REPLACEMENTS_MAX: usize = 3;
/// An hour, in multiples of [`HOLD_MS`].
const REPLACEMENT_PERIOD_HOLDS: u64 = 120;

/// What the leader does next.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Nothing, because all is as the list says.
    Rest,
    /// Nothing, for this reason.
    Wait(Wait),
    /// Adds a learner.
    Add(Listed),
    /// Promotes this learner.
    Promote(u64),
    /// Removes this member.
    Remove(u64, Removal),
    /// Hands the leadership to this voter, because the leader itself must go.
    HandOver(u64),
}

/// Why a member is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Removal {
    /// It has lost its data.
    Empty,
    /// It cannot use its data.
    Unusable,
    /// The list omits it.
    Omitted,
}

/// Remembers for how long the leader has seen something.
pub struct Reconciler {
    hold_ms: u64,
    /// The time, the term and the list of the last round.
    last_round: Option<(u64, u64, List)>,
    /// Since when each reason for a removal has held in all rounds.
    since: BTreeMap<(u64, Removal), u64>,
    /// The URLs of recently replaced members and the time, by their old ids.
    replaced: BTreeMap<u64, (Vec<String>, u64)>,
}

impl Reconciler {
    /// `hold_ms` is [`HOLD_MS`], except in a simulation.
    pub fn new(hold_ms: u64) -> Reconciler {
        Reconciler { hold_ms, last_round: None, since: BTreeMap::new(), replaced: BTreeMap::new() }
    }

    /// Begins all waiting times again, after a round without a view.
    pub fn interrupt(&mut self) {
        self.since.clear();
    }

    /// Returns the next step. After the questions, a quorum must have confirmed this leader and its members.
    pub fn decide(&mut self, now_ms: u64, view: &View) -> Step {
        if let Some(wait) = obstacle(view) {
            self.interrupt();
            return Step::Wait(wait);
        }
        self.observe(now_ms, view);

        // Absent members go first, so that those who vote for the change stay a quorum.
        let mut members = Vec::from_iter(&view.members);
        members.sort_by_key(|member| (!member.is_learner, view.is_healthy(member), member.id == view.own));
        let mut steps =
            Vec::from_iter(members.into_iter().map(|member| self.for_member(now_ms, view, member)));
        steps.extend(view.newcomers().map(|listed| for_newcomer(view, listed)));
        let step = steps.into_iter().min_by_key(rank).unwrap_or(Step::Rest);

        if let Step::Remove(id, Removal::Empty | Removal::Unusable) = step
            && let Some(old) = view.members.iter().find(|member| member.id == id)
        {
            self.replaced.insert(id, (old.peer_urls.clone(), now_ms));
        }
        step
    }

    fn observe(&mut self, now_ms: u64, view: &View) {
        let last = self.last_round.replace((now_ms, view.term, view.list.clone()));
        let is_continuous = last.is_some_and(|(at_ms, term, list)| {
            now_ms.saturating_sub(at_ms) <= self.hold_ms / 2 && term == view.term && list == view.list
        });
        if !is_continuous {
            self.interrupt();
        }

        let reasons =
            view.members.iter().filter_map(|member| Some((member.id, reason_to_remove(view, member)?)));
        self.since =
            reasons.map(|reason| (reason, self.since.get(&reason).copied().unwrap_or(now_ms))).collect();
        self.replaced.retain(|_, (_, at_ms)| now_ms < *at_ms + REPLACEMENT_PERIOD_HOLDS * self.hold_ms);
    }

    fn for_member(&self, now_ms: u64, view: &View, member: &Member) -> Step {
        let has_held = |removal: Removal| {
            self.since.get(&(member.id, removal)).is_some_and(|since_ms| now_ms >= since_ms + self.hold_ms)
        };

        let step = if view.entry_of(member).is_none() {
            dismiss(view, member, has_held(Removal::Omitted))
        } else if has_held(Removal::Empty) {
            self.replace(view, member, Removal::Empty)
        } else if has_held(Removal::Unusable) {
            self.replace(view, member, Removal::Unusable)
        } else if !view.agrees(member) {
            Err(view.explain_member(member))
        } else if member.is_learner {
            promote(view, member)
        } else {
            Ok(Step::Rest)
        };
        step.unwrap_or_else(|cause| Step::Wait(Wait::for_member(member, cause)))
    }

    fn replace(&self, view: &View, member: &Member, removal: Removal) -> Result<Step, Cause> {
        let earlier =
            self.replaced.iter().filter(|(id, (urls, _))| **id != member.id && *urls == member.peer_urls);
        if earlier.count() >= REPLACEMENTS_MAX {
            return Err(Cause::OftenReplaced);
        }
        if !member.is_learner && !view.has_room_for_learner() {
            return Err(Cause::NoRoom);
        }
        remove(view, member, removal)
    }
}

/// Orders the steps as the table does. A reason that only follows from another one comes late.
fn rank(step: &Step) -> u8 {
    match step {
        Step::Promote(_) => 0,
        Step::Remove(..) | Step::HandOver(_) => 1,
        Step::Add(_) => 2,
        Step::Wait(Wait { cause, .. }) => match cause {
            Cause::Omitted => 4,
            Cause::NoRoom => 5,
            _ => 3,
        },
        Step::Rest => 6,
    }
}

/// Returns what stops the whole table.
fn obstacle(view: &View) -> Option<Wait> {
    if let Some(member) = view.members.iter().find(|member| view.has_data(member, Data::Disputed)) {
        return Some(Wait::for_member(member, Cause::Disputed));
    }
    let lacks_flag = |voter: &&Member| view.answers.0.get(&voter.peer_urls) == Some(&Answer::Unsupported);
    if let Some(voter) = view.voters().find(lacks_flag) {
        return Some(Wait::for_member(voter, Cause::Unsupported));
    }

    let (agreeing, others): (Vec<_>, Vec<_>) = view.voters().partition(|voter| view.agrees(voter));
    if checks::is_majority(agreeing.len(), agreeing.len() + others.len()) {
        return None;
    }
    let other = others.into_iter().min_by_key(|voter| !view.is_healthy(voter))?;
    Some(Wait::for_member(other, view.explain_member(other)))
}

fn reason_to_remove(view: &View, member: &Member) -> Option<Removal> {
    if view.asks_for_replacement(member) {
        let sound = view.voters().filter(|voter| view.is_healthy(voter) && view.has_data(voter, Data::Sound));
        return checks::is_majority(sound.count(), view.voters().count()).then_some(Removal::Unusable);
    }
    if view.entry_of(member).is_some() {
        return view.is_empty(member).then_some(Removal::Empty);
    }

    let mut staying = view.members.iter().filter(|other| view.entry_of(other).is_some());
    let has_same_list =
        |other| view.agrees(other) || view.is_empty(other) || view.asks_for_replacement(other);
    staying.all(has_same_list).then_some(Removal::Omitted)
}

/// Decides on a member that the list omits.
fn dismiss(view: &View, member: &Member, has_held: bool) -> Result<Step, Cause> {
    let is_ready = match view.newcomers().find(|listed| listed.overlaps(member)) {
        Some(_) if view.is_connected(member) || view.running(member).is_some() => {
            return Err(Cause::OtherUrls);
        }
        // The member must make way for its successor at another address.
        Some(successor) => view.answers.is_empty(successor, &view.list),
        // The learner may hold the place that a newcomer needs.
        None if member.is_learner => true,
        None => view
            .list
            .entries()
            .iter()
            .all(|listed| view.voters().any(|voter| listed.is(voter) && view.agrees(voter))),
    };
    if !has_held || !is_ready {
        return Err(Cause::Omitted);
    }
    remove(view, member, Removal::Omitted)
}

fn remove(view: &View, member: &Member, removal: Removal) -> Result<Step, Cause> {
    if !member.is_learner {
        let voters = Vec::from_iter(view.voters().map(|voter| view.voter(voter)));
        checks::removal(&voters, member.id).map_err(Cause::Needed)?;
    }
    if member.id != view.own {
        return Ok(Step::Remove(member.id, removal));
    }

    let successor =
        view.voters().find(|voter| view.entry_of(voter).is_some() && view.has_data(voter, Data::Sound));
    successor.map(|successor| Step::HandOver(successor.id)).ok_or(Cause::Needed(checks::Risk::LastGoodCopy))
}

fn promote(view: &View, learner: &Member) -> Result<Step, Cause> {
    match view.running(learner) {
        Some(running) if running.data != Data::Sound => Err(Cause::Damaged),
        Some(running) if view.has_small_quota(running) => Err(Cause::SmallQuota),
        // A voter that had not published its name could lose its data, and come back under the same id.
        Some(running) if learner.is_started() && checks::has_caught_up(running.applied, view.commit) => {
            Ok(Step::Promote(learner.id))
        }
        Some(_) | None => Err(Cause::CatchingUp),
    }
}

fn for_newcomer(view: &View, listed: &Listed) -> Step {
    let predecessor = view.members.iter().find(|member| listed.overlaps(member));
    let wait = match (view.explain_address(&listed.name, &listed.peer_urls), predecessor) {
        (Cause::Empty, None) if view.has_room_for_learner() => return Step::Add(listed.clone()),
        (Cause::Empty, None) => Wait::for_newcomer(listed, Cause::NoRoom),
        (Cause::Empty, Some(old)) if view.entry_of(old).is_none() => Wait::for_member(old, Cause::Omitted),
        (Cause::Empty | Cause::OtherData, Some(old)) => Wait::for_member(old, Cause::OtherUrls),
        (cause, _) => Wait::for_newcomer(listed, cause),
    };
    Step::Wait(wait)
}
