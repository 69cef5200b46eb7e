//! Cluster membership, and the JSON in which etcd stores it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::Version;

/// A member, as stored in the bucket `members` and in conf changes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Member {
    /// Member id. Never changes.
    #[serde(default)]
    pub id: u64,
    /// URLs for peers. Encoded as null if empty.
    #[serde(rename = "peerURLs", default, with = "null_when_empty")]
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner.
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    /// Name. Empty until the member has started for the first time.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// URLs for clients.
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
}

impl Member {
    /// Encodes as JSON, with the same bytes as Go.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        go_json(self)
    }

    /// Returns whether the member has published its name.
    #[must_use]
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }
}

/// Encodes a member list as JSON with a trailing newline, as peers exchange it.
#[must_use]
pub fn members_to_json<'a>(members: impl IntoIterator<Item = &'a Member>) -> Vec<u8> {
    let mut list = go_json(&members.into_iter().collect::<Vec<_>>());
    list.push(b'\n');
    list
}

/// Context of a conf change that adds, updates or promotes a member.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ConfChangeContext {
    /// The member.
    #[serde(flatten)]
    pub member: Member,
    /// Whether the change promotes a learner to a voter.
    #[serde(rename = "isPromote", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_promote: bool,
}

impl ConfChangeContext {
    /// Encodes as JSON, with the same bytes as Go.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        go_json(self)
    }
}

/// State of a cluster downgrade (bucket `cluster`, key `downgrade`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Downgrade {
    /// Target version such as "3.6.0", or empty.
    #[serde(rename = "target-version", default)]
    pub target_version: String,
    /// Whether a downgrade is in progress.
    #[serde(default)]
    pub enabled: bool,
}

impl Downgrade {
    /// Encodes as JSON, with the same bytes as Go.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        go_json(self)
    }
}

/// Raft configuration, in the JSON of the key `confState` in the bucket `meta`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ConfState {
    /// Ids of voters.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "empty_when_null")]
    pub voters: Vec<u64>,
    /// Ids of learners.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "empty_when_null")]
    pub learners: Vec<u64>,
    /// Voters of the previous configuration while a joint configuration is active.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "empty_when_null")]
    pub voters_outgoing: Vec<u64>,
    /// Voters that become learners when the joint configuration ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "empty_when_null")]
    pub learners_next: Vec<u64>,
    /// Whether the joint configuration ends automatically.
    #[serde(default)]
    pub auto_leave: bool,
}

impl ConfState {
    /// Decodes JSON. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_json(json: &[u8]) -> Option<ConfState> {
        serde_json::from_slice(json).ok()
    }

    /// Encodes as JSON, with the same bytes as Go.
    #[must_use]
    pub fn to_json(&self) -> Vec<u8> {
        go_json(self)
    }
}

/// Cluster membership and versions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Members {
    /// Members by id.
    pub list: BTreeMap<u64, Member>,
    /// Ids of removed members. They cannot be used again.
    pub removed: BTreeSet<u64>,
    /// Cluster version. `None` until the first leader sets it.
    pub cluster_version: Option<Version>,
    /// State of the current downgrade.
    pub downgrade: Downgrade,
}

impl Members {
    /// Returns whether a current or removed member has this id.
    #[must_use]
    pub fn is_known_id(&self, id: u64) -> bool {
        self.list.contains_key(&id) || self.removed.contains(&id)
    }

    /// Returns the ids of the voters in ascending order.
    pub fn voters(&self) -> impl Iterator<Item = u64> + '_ {
        self.list.values().filter(|m| !m.is_learner).map(|m| m.id)
    }

    /// Returns the ids of the learners in ascending order.
    pub fn learners(&self) -> impl Iterator<Item = u64> + '_ {
        self.list.values().filter(|m| m.is_learner).map(|m| m.id)
    }

    /// Returns the raft configuration that corresponds to the members.
    #[must_use]
    pub fn conf_state(&self) -> ConfState {
        ConfState {
            voters: self.voters().collect(),
            learners: self.learners().collect(),
            ..ConfState::default()
        }
    }
}

/// Encodes JSON with the same bytes as Go's `encoding/json`.
pub(crate) fn go_json<T: Serialize>(value: &T) -> Vec<u8> {
    let json = serde_json::to_string(value).expect("plain structs with string keys always encode");
    golang::escape_json(json).into_bytes()
}

fn empty_when_null<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<u64>, D::Error> {
    Ok(Option::<Vec<u64>>::deserialize(from)?.unwrap_or_default())
}

mod null_when_empty {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<S: Serializer>(urls: &[String], to: S) -> Result<S::Ok, S::Error> {
        if urls.is_empty() { to.serialize_none() } else { urls.serialize(to) }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
        Ok(Option::<Vec<String>>::deserialize(from)?.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member() -> Member {
        Member { id: 123, peer_urls: vec!["http://h:2380".into()], ..Member::default() }
    }

    #[test]
    fn member_encoding_matches_go() {
        assert_eq!(member().to_json(), br#"{"id":123,"peerURLs":["http://h:2380"]}"#);
        let full = Member {
            is_learner: true,
            name: "a<b>&c".into(),
            client_urls: vec!["http://c:1".into(), "http://c:2".into()],
            ..member()
        };
        assert_eq!(
            String::from_utf8(full.to_json()).unwrap(),
            r#"{"id":123,"peerURLs":["http://h:2380"],"isLearner":true,"name":"a\u003cb\u003e\u0026c","clientURLs":["http://c:1","http://c:2"]}"#
        );
        assert_eq!(serde_json::from_slice::<Member>(&full.to_json()).unwrap(), full);
    }

    #[test]
    fn promotion_is_encoded_with_null_urls() {
        let context =
            ConfChangeContext { member: Member { id: u64::MAX, ..Member::default() }, is_promote: true };
        let json = context.to_json();
        assert_eq!(
            String::from_utf8(json.clone()).unwrap(),
            r#"{"id":18446744073709551615,"peerURLs":null,"isPromote":true}"#
        );
        assert_eq!(serde_json::from_slice::<ConfChangeContext>(&json).unwrap(), context);
        let plain: ConfChangeContext = serde_json::from_slice(&member().to_json()).unwrap();
        assert_eq!(plain, ConfChangeContext { member: member(), is_promote: false });
    }

    #[test]
    fn conf_state_and_downgrade_encoding_matches_go() {
        let state = ConfState { voters: vec![3, 1], learners: vec![2], ..ConfState::default() };
        assert_eq!(state.to_json(), br#"{"voters":[3,1],"learners":[2],"auto_leave":false}"#);
        assert_eq!(ConfState::from_json(&state.to_json()), Some(state));
        assert_eq!(ConfState::from_json(b"{"), None);
        assert_eq!(serde_json::from_slice::<ConfState>(br#"{"voters":null}"#).unwrap(), ConfState::default());
        assert_eq!(Downgrade::default().to_json(), br#"{"target-version":"","enabled":false}"#);
    }
}
