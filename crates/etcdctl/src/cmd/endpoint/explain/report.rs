//! The result of comparing members, as text and as JSON.
use base64::prelude::{BASE64_STANDARD, Engine};
use proto::etcdserverpb::HashKvResponse;
use serde_json::{Value, json};

use super::diff::{self, Difference, Group, Record};
use super::learner::Learner;
use super::read::Problem;

#[derive(Default)]
pub struct Report {
    pub endpoints: Vec<String>,
    /// The latest revision of each member.
    pub revisions: Vec<i64>,
    pub have_drifted: bool,
    pub common_revision: i64,
    /// The hash of each member at the common revision. Empty if one is not available.
    pub hashes: Vec<HashKvResponse>,
    pub comparisons: Vec<Comparison>,
    pub learners: Vec<Learner>,
    pub problems: Vec<Problem>,
}

/// The revision at which keys are compared.
#[derive(Clone, Copy)]
pub enum Scope {
    /// The oldest one whose hashes differ.
    First(i64),
    Common(i64),
    /// The latest one of each member.
    Latest,
}

pub struct Comparison {
    pub scope: Scope,
    pub differences: Vec<Difference>,
    /// Whether the comparison has ended before the last key.
    pub is_truncated: bool,
}

impl Report {
    pub fn names_keys(&self) -> bool {
        self.comparisons.iter().any(|comparison| !comparison.differences.is_empty())
    }

    pub fn members_differ(&self) -> bool {
        self.have_drifted || self.names_keys() || diff::hashes_differ(&self.hashes) == Some(true)
    }

    pub fn has_damaged_learner(&self) -> bool {
        self.learners.iter().any(Learner::is_damaged)
    }

    pub fn is_equal(&self) -> bool {
        !self.members_differ() && !self.has_damaged_learner() && self.problems.is_empty()
    }

    fn endpoints_of(&self, group: &Group) -> Vec<&str> {
        group.members.iter().map(|at| self.endpoints[*at].as_str()).collect()
    }

    pub fn lines(&self) -> Vec<String> {
        let mut lines: Vec<_> = (0..self.endpoints.len()).map(|at| self.member_line(at)).collect();
        if self.have_drifted {
            lines.push("The revisions have drifted: they differ by more than lag can explain.".to_owned());
        }

        for comparison in &self.comparisons {
            lines.push(String::new());
            lines.push(match comparison.scope {
                Scope::First(revision) => {
                    format!("At revision {revision}, where the hashes begin to differ:")
                }
                Scope::Common(revision) => format!("At revision {revision}:"),
                Scope::Latest => "At the latest revision of each member:".to_owned(),
            });
            for Difference { key, fields, groups } in &comparison.differences {
                lines.push(format!("  {} differs in {}", golang::quote(key), fields.join(", ")));
                lines.extend(groups.iter().map(|group| self.group_line(group)));
            }
            if comparison.is_truncated {
                lines.push("  further keys are not shown".to_owned());
            } else if comparison.differences.is_empty() {
                lines.push("  no key differs".to_owned());
            }
        }

        if self.members_differ() && !self.names_keys() && self.problems.is_empty() {
            lines.push(
                "Reads do not show the difference. Compare snapshots with `etcdutl dump db`.".to_owned(),
            );
        }
        lines.extend(self.learners.iter().flat_map(|learner| learner.lines(self.members_differ())));
        lines.extend(self.problems.iter().map(|problem| format!("Incomplete: {problem}")));
        lines.dedup();
        lines
    }

    fn member_line(&self, at: usize) -> String {
        let member = format!("{}: revision {}", self.endpoints[at], self.revisions[at]);
        let Some(hash) = self.hashes.get(at) else { return member };
        let compacted = match hash.compact_revision {
            ..=0 => "not compacted".to_owned(),
            revision => format!("compacted at {revision}"),
        };
        format!("{member}, hash {} at revision {}, {compacted}", hash.hash, self.common_revision)
    }

    fn group_line(&self, group: &Group) -> String {
        let endpoints = self.endpoints_of(group).join(", ");
        match group.record {
            None => format!("    {endpoints}: missing"),
            Some(Record { value_bytes, create_revision, mod_revision, version, lease }) => format!(
                "    {endpoints}: value of {value_bytes} bytes, create_revision {create_revision}, \
                 mod_revision {mod_revision}, version {version}, lease {lease:x}"
            ),
        }
    }

    pub fn json(&self) -> Value {
        let member = |at: usize| {
            json!({
                "Endpoint": self.endpoints[at],
                "Revision": self.revisions[at],
                "Hash": self.hashes.get(at).map(|hash| hash.hash),
                "HashRevision": self.common_revision,
                "CompactRevision": self.hashes.get(at).map(|hash| hash.compact_revision),
            })
        };
        let comparison = |comparison: &Comparison| {
            let (scope, revision) = match comparison.scope {
                Scope::First(revision) => ("first", Some(revision)),
                Scope::Common(revision) => ("common", Some(revision)),
                Scope::Latest => ("latest", None),
            };
            let keys: Value = comparison.differences.iter().map(|key| self.difference_json(key)).collect();
            json!({ "Scope": scope, "Revision": revision, "Keys": keys, "More": comparison.is_truncated })
        };

        json!({
            "Equal": self.is_equal(),
            "Drifted": self.have_drifted,
            "Members": (0..self.endpoints.len()).map(member).collect::<Value>(),
            "Comparisons": self.comparisons.iter().map(comparison).collect::<Value>(),
            "Learners": self.learners.iter().map(Learner::json).collect::<Value>(),
            "Problems": self.problems.iter().map(Problem::to_string).collect::<Value>(),
        })
    }

    fn difference_json(&self, difference: &Difference) -> Value {
        let record = |record: &Record| {
            json!({
                "value_bytes": record.value_bytes,
                "create_revision": record.create_revision,
                "mod_revision": record.mod_revision,
                "version": record.version,
                "lease": record.lease,
            })
        };
        let group = |group: &Group| {
            let record = group.record.as_ref().map(record);
            json!({ "Endpoints": self.endpoints_of(group), "Record": record })
        };
        json!({
            "Key": BASE64_STANDARD.encode(&difference.key),
            "Fields": difference.fields,
            "Groups": difference.groups.iter().map(group).collect::<Value>(),
        })
    }
}
