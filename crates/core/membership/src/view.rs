//! What one round of questions shows about the members and the list.

use std::collections::BTreeSet;

use store::Member;

use crate::checks::Voter;
use crate::{Answer, Answers, Cause, Data, List, Listed, Running, State};

/// From this share of its quota, a database has too little room to grow.
const QUOTA_FULL_PERCENT: u64 = 80;

/// All that a running member decides by.
pub struct View {
    /// The id of this member.
    pub own: u64,
    /// The id of its cluster.
    pub cluster: u64,
    /// Whether it has bootstrapped that cluster without data.
    pub began_empty: bool,
    /// Its term.
    pub term: u64,
    /// Its commit index before the questions.
    pub commit: u64,
    /// `--max-learners`
    pub learners_max: usize,
    /// Its own list.
    pub list: List,
    /// The members that it has applied.
    pub members: Vec<Member>,
    /// The peers to which Raft has a connection.
    pub connected: BTreeSet<u64>,
    /// The answers at all [`View::addresses`], including its own.
    pub answers: Answers,
}

impl View {
    /// Returns the peer URLs of all members and all entries of the list.
    pub fn addresses(&self) -> BTreeSet<Vec<String>> {
        let listed = self.list.entries().iter().map(|listed| &listed.peer_urls);
        self.members.iter().map(|member| &member.peer_urls).chain(listed).cloned().collect()
    }

    /// Returns whether the connected voters are exactly those of the list, so that no answer can call for a change.
    pub fn is_settled(&self) -> bool {
        let is_in_place = |member: &Member| {
            !member.is_learner && self.is_connected(member) && self.entry_of(member).is_some()
        };
        self.members.iter().all(is_in_place) && self.newcomers().next().is_none()
    }

    /// Returns whether the empty members have yet to bootstrap this cluster, which they do by themselves.
    pub(crate) fn is_being_bootstrapped(&self) -> bool {
        // Members publish their client URLs at their first start.
        let is_awaited = |member: &Member| member.client_urls.is_empty() && self.entry_of(member).is_some();
        self.began_empty && self.members.iter().all(is_awaited) && self.newcomers().next().is_none()
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_learner)
    }

    /// Returns the entries that have no member.
    pub(crate) fn newcomers(&self) -> impl Iterator<Item = &Listed> {
        self.list.entries().iter().filter(|listed| !self.members.iter().any(|member| listed.is(member)))
    }

    pub(crate) fn entry_of(&self, member: &Member) -> Option<&Listed> {
        self.list.entries().iter().find(|listed| listed.is(member))
    }

    pub(crate) fn has_room_for_learner(&self) -> bool {
        self.members.len() - self.voters().count() < self.learners_max
    }

    pub(crate) fn is_connected(&self, member: &Member) -> bool {
        member.id == self.own || self.connected.contains(&member.id)
    }

    /// Returns the state of `member`, if it has answered itself, and runs on its data.
    pub(crate) fn running(&self, member: &Member) -> Option<&Running> {
        let running = self.answers.report(&member.peer_urls)?.running()?;
        ((running.cluster, running.id) == (self.cluster, member.id)).then_some(running)
    }

    pub(crate) fn has_data(&self, member: &Member, data: Data) -> bool {
        self.running(member).is_some_and(|running| running.data == data)
    }

    /// Returns whether `member` runs, and follows this leader.
    pub(crate) fn is_healthy(&self, member: &Member) -> bool {
        self.is_connected(member) && self.running(member).is_some_and(|running| running.leader == self.own)
    }

    /// Returns whether `member` is healthy, and has the same list.
    pub(crate) fn agrees(&self, member: &Member) -> bool {
        let list = self.answers.report(&member.peer_urls).and_then(|report| report.list.clone());
        self.is_healthy(member) && list == Some(self.list.to_string())
    }

    /// Returns whether `member` says that it has lost its data, and no other process speaks Raft for it.
    pub(crate) fn is_empty(&self, member: &Member) -> bool {
        !self.is_connected(member)
            && self.entry_of(member).is_some_and(|listed| self.answers.is_empty(listed, &self.list))
    }

    /// Returns whether `member` cannot use its data and asks to be replaced, and no other process speaks Raft for it.
    pub(crate) fn asks_for_replacement(&self, member: &Member) -> bool {
        let report = self.entry_of(member).and_then(|listed| self.answers.agreeing(listed, &self.list));
        let asks = report.is_some_and(
            |report| matches!(report.state, State::Unusable { replace, .. } if replace == Some(member.id)),
        );
        asks && !self.is_connected(member)
    }

    /// Returns whether the data nearly fills the quota of `learner`, whose alarm would stop all writes once it votes. A
    /// quota like the leader's makes nothing worse, and a full cluster must be able to replace its members.
    pub(crate) fn has_small_quota(&self, learner: &Running) -> bool {
        let Some(quota_bytes) = learner.quota_bytes else { return false };
        let own = self.members.iter().find(|member| member.id == self.own).and_then(|own| self.running(own));
        let is_smaller = own.and_then(|own| own.quota_bytes).is_none_or(|own_bytes| quota_bytes < own_bytes);

        // The few entries that the learner may still lack can be large.
        let data_bytes = own.map_or(0, |own| own.in_use_bytes).max(learner.in_use_bytes);
        is_smaller && data_bytes >= quota_bytes / 100 * QUOTA_FULL_PERCENT
    }

    pub(crate) fn voter(&self, member: &Member) -> Voter {
        Voter {
            id: member.id,
            is_healthy: self.is_healthy(member),
            is_damaged: self.has_data(member, Data::Damaged),
        }
    }

    /// Explains a member that does not [agree](View::agrees).
    pub(crate) fn explain_member(&self, member: &Member) -> Cause {
        if self.running(member).is_some() {
            return if self.is_healthy(member) { Cause::OtherList } else { Cause::Disconnected };
        }
        let name = self.entry_of(member).map_or(&member.name, |listed| &listed.name);
        self.explain_address(name, &member.peer_urls)
    }

    /// Explains an address at which no member of this cluster runs under this name.
    pub(crate) fn explain_address(&self, name: &str, urls: &[String]) -> Cause {
        let report = match self.answers.0.get(urls) {
            Some(Answer::Report(report)) => report,
            Some(Answer::Unsupported) => return Cause::Unsupported,
            Some(Answer::Silent(reason)) => return Cause::Silent(reason.clone()),
            Some(Answer::TlsFailed(error)) => return Cause::TlsFailed(error.clone()),
            None => return Cause::Silent("it was not asked".into()),
        };
        match &report.state {
            _ if report.name != name => Cause::OtherMember,
            State::Runs(_) => Cause::OtherData,
            State::Incomplete => Cause::Incomplete,
            State::Unusable { reason, replace: None } => Cause::Unusable(reason.clone()),
            _ if report.list != Some(self.list.to_string()) => Cause::OtherList,
            State::Unusable { .. } => Cause::Replaceable,
            State::Empty => Cause::Empty,
        }
    }
}
