//! Checks whether a learner can be compared, and reads the results of its own comparisons.
use std::time::{Duration, Instant};

use client::{Client, ErrorKind};
use diagnosis::collect::data_health;
use diagnosis::members::reason;
use proto::etcdserverpb::{HashKvRequest, MemberListRequest, StatusRequest};
use proto::refusal::NOT_FOR_LEARNER;
use serde_json::{Value, json};
use usage::health::{Data, DataState};

use super::read::Problem;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(100);

/// What a learner knows about its own data.
pub struct Learner {
    pub endpoint: String,
    pub data: Data,
}

impl Learner {
    /// Returns whether the learner is marked as damaged. The mark stays even if a compaction has removed the difference.
    pub fn is_damaged(&self) -> bool {
        self.data.state == DataState::Damaged
    }

    /// Omits earlier successes if the members differ now.
    pub fn lines(&self, members_differ: bool) -> Vec<String> {
        let endpoint = &self.endpoint;
        if self.is_damaged() {
            return vec![format!(
                "Learner {endpoint}: marked as damaged; do not promote it. Its log has the reason."
            )];
        }

        let mut lines = Vec::new();
        let Some(results) = &self.data.go_comparisons else { return lines };
        if results.equal > 0 && !members_differ {
            let noun = if results.equal == 1 { "comparison" } else { "comparisons" };
            lines.push(format!(
                "Learner {endpoint}: equal in {} {noun}, up to revision {}",
                results.equal, results.revision
            ));
            lines.push(
                "  Each compared its keys and uncompacted history with one Go voter, but no leases or users."
                    .to_owned(),
            );
        }
        if let Some(problem) = &results.problem {
            lines.push(format!("Learner {endpoint}: its last own comparison failed: {problem}"));
        }
        lines
    }

    pub fn json(&self) -> Value {
        let results = self.data.go_comparisons.clone().unwrap_or_default();
        json!({
            "Endpoint": self.endpoint,
            "Damaged": self.is_damaged(),
            "EqualComparisons": results.equal,
            "Revision": results.revision,
            "Problem": results.problem,
        })
    }
}

/// Waits until the learner reaches `revision`. Returns false for Go etcd and Balsa up to 0.1.2, which return no hashes.
pub async fn wait_comparable(client: &Client, endpoint: &str, revision: i64) -> Result<bool, Problem> {
    let problem = |reason: String| Problem::Learner { name: endpoint.to_owned(), reason };
    // A future revision is refused before any data is read.
    if let Err(error) = client.hash_kv(HashKvRequest { revision: i64::MAX }).await
        && error.kind() != ErrorKind::FutureRevision
    {
        // The client may retry the refusal of Go etcd 3.5 until it times out. Only Balsa has the health page.
        let is_unsupported = error.server_message().contains(NOT_FOR_LEARNER)
            || (error.kind() == ErrorKind::Timeout && data_health(client).await.is_none());
        if is_unsupported {
            return Ok(false);
        }
        return Err(problem(format!("returns no hash ({})", reason(&error))));
    }

    // A learner serves no linearizable read that would wait.
    let start = Instant::now();
    loop {
        let status = client.status(StatusRequest {}).await.map_err(|error| Problem::new(endpoint, &error))?;
        let reached = status.header.unwrap_or_default().revision;
        if reached >= revision {
            return Ok(true);
        }
        if start.elapsed() >= CATCH_UP_TIMEOUT {
            return Err(problem(format!("has only reached revision {reached} of {revision}")));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Names each learner that `--cluster` misses, because it has published no client URL.
pub async fn report_unstarted(client: &Client) {
    let Ok(list) = client.member_list(MemberListRequest { linearizable: true }).await else { return };
    for member in list.members {
        if member.is_learner && member.client_ur_ls.is_empty() {
            eprintln!("Skipping {:x}: the learner has not started", member.id);
        }
    }
}
