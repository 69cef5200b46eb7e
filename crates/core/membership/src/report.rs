//! What a member says about itself (docs/formats/peers.md). Fields may be added, but not renamed or removed.

use std::collections::BTreeMap;

use replica::bootstrap::Beginning;
use serde::{Deserialize, Serialize};
use store::Member;

use crate::{List, Listed};

/// What a member says about itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Its `--name`.
    pub name: String,
    /// Its [`List`] as text, unless its file is unusable.
    pub list: Option<String>,
    /// Whether it has data.
    pub state: State,
    /// Whether it would bootstrap a cluster. A member that runs does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<Bootstrap>,
}

impl Report {
    /// Returns its state, if it runs on its data.
    pub fn running(&self) -> Option<&Running> {
        match &self.state {
            State::Runs(running) => Some(running),
            State::Empty | State::Incomplete | State::Unusable { .. } => None,
        }
    }

    /// Returns whether the member is empty, and has no reason against a new cluster.
    pub fn is_ready_to_bootstrap(&self) -> bool {
        matches!(self.bootstrap, Some(Bootstrap::Ready(_)))
    }
}

/// Whether a member would bootstrap a cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Bootstrap {
    /// It is empty, and would create the cluster with this id.
    Ready(u64),
    /// It knows this reason against a new cluster.
    Objects(String),
}

/// Whether a member has data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// It has neither a log nor a database.
    Empty,
    /// It has a database, but no log.
    Incomplete,
    /// It has data, or may have some, but cannot run on it.
    Unusable {
        /// What is wrong.
        reason: String,
        /// Its id, if it has compared its history with the leader's, and asks to be replaced.
        replace: Option<u64>,
    },
    /// It runs on its data.
    Runs(Running),
}

/// The state of a member that runs on its data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Running {
    /// The id of its cluster.
    pub cluster: u64,
    /// Its own id. Without a members file it is 0, and only the cluster, the members and the origin are known.
    pub id: u64,
    /// The id of its leader, or 0.
    pub leader: u64,
    /// The last entry that it has applied.
    pub applied: u64,
    /// The term and the index of the last entry of its log.
    pub log_end: (u64, u64),
    /// What is known about its database.
    pub data: Data,
    /// The ids that its cluster has removed.
    pub removed: Vec<u64>,
    /// What keeps the cluster from its list, as far as this member knows.
    pub waits_for: Option<String>,
    /// The members that it has applied.
    #[serde(default)]
    pub members: Vec<Member>,
    /// How its cluster has begun.
    #[serde(default)]
    pub beginning: Beginning,
    /// The terms of the entries that it has in memory, each with its first index among them.
    #[serde(default)]
    pub terms: Vec<(u64, u64)>,
    /// The size of its database without the free pages.
    #[serde(default)]
    pub in_use_bytes: u64,
    /// Its `--quota-backend-bytes`. `None` without a quota, and up to release 0.2.0.
    #[serde(default)]
    pub quota_bytes: Option<u64>,
}

impl Running {
    /// Returns whether the member leads.
    pub fn is_leader(&self) -> bool {
        self.id != 0 && self.leader == self.id
    }

    /// Returns whether its cluster has the member `id`.
    pub fn has_member(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id)
    }
}

/// What is known about a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Data {
    /// Nothing speaks against it.
    #[default]
    Sound,
    /// It needs a repair.
    Damaged,
    /// It differs from another, and either may be right.
    Disputed,
}

/// The result of asking at an address, which may have passed to another member.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "a round has few answers, and most are reports")]
pub enum Answer {
    /// Somebody has reported.
    Report(Report),
    /// Go etcd, an older Balsa, or a member without the flag has responded.
    Unsupported,
    /// Nobody has responded, for this reason.
    Silent(String),
    /// Somebody listens there, but the handshake has failed with this error.
    TlsFailed(String),
}

/// The answers of one round, by the peer URLs that were asked.
#[derive(Clone, Debug, Default)]
pub struct Answers(pub BTreeMap<Vec<String>, Answer>);

impl Answers {
    /// Returns the report that has come from `urls`.
    pub fn report(&self, urls: &[String]) -> Option<&Report> {
        match self.0.get(urls)? {
            Answer::Report(report) => Some(report),
            Answer::Unsupported | Answer::Silent(_) | Answer::TlsFailed(_) => None,
        }
    }

    /// Returns the report of `listed` itself. The equal list tells it from a namesake in another cluster.
    pub fn agreeing(&self, listed: &Listed, list: &List) -> Option<&Report> {
        self.report(&listed.peer_urls)
            .filter(|report| report.name == listed.name && report.list == Some(list.to_string()))
    }

    /// Returns whether `listed` itself says that it has no data.
    pub(crate) fn is_empty(&self, listed: &Listed, list: &List) -> bool {
        self.agreeing(listed, list).is_some_and(|report| report.state == State::Empty)
    }

    /// Returns the members that say that they lead.
    pub fn leaders(&self) -> impl Iterator<Item = &Running> {
        self.running().map(|(_, running)| running).filter(|running| running.is_leader())
    }

    /// Returns all who run on data, of whatever cluster.
    pub fn running(&self) -> impl Iterator<Item = (&Report, &Running)> {
        self.0.values().filter_map(|answer| match answer {
            Answer::Report(report @ Report { state: State::Runs(running), .. }) => Some((report, running)),
            Answer::Report(_) | Answer::Unsupported | Answer::Silent(_) | Answer::TlsFailed(_) => None,
        })
    }
}
