//! What a member says about itself (docs/formats/peers.md). Fields may be added, but not renamed or removed.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{List, Listed};

/// The statement of a member that has `--members-file`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Its `--name`.
    pub name: String,
    /// Its [`List`] as text, unless its file is unusable.
    pub list: Option<String>,
    /// Whether it has data.
    pub state: State,
}

/// Whether a member has data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// It has neither a log nor a database.
    Empty,
    /// It has a database, but no log.
    Incomplete,
    /// It runs on its data.
    Runs(Running),
}

/// The state of a member that runs on its data.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Running {
    /// The id of its cluster.
    pub cluster: u64,
    /// Its own id.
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
pub enum Answer {
    /// Somebody has reported.
    Report(Report),
    /// Go etcd, an older Balsa, or a member without the flag has responded.
    Unsupported,
    /// Nobody has responded, for this reason.
    Silent(String),
}

/// The answers of one round, by the peer URLs that were asked.
#[derive(Clone, Debug, Default)]
pub struct Answers(pub BTreeMap<Vec<String>, Answer>);

impl Answers {
    pub(crate) fn report(&self, urls: &[String]) -> Option<&Report> {
        match self.0.get(urls)? {
            Answer::Report(report) => Some(report),
            Answer::Unsupported | Answer::Silent(_) => None,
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

    /// Returns all who run on data, of whatever cluster.
    pub fn running(&self) -> impl Iterator<Item = (&Report, &Running)> {
        self.0.values().filter_map(|answer| match answer {
            Answer::Report(report @ Report { state: State::Runs(running), .. }) => Some((report, running)),
            Answer::Report(_) | Answer::Unsupported | Answer::Silent(_) => None,
        })
    }
}
