//! Reads revisions, hashes and keys from all compared members at the same time.
use std::collections::BTreeSet;
use std::fmt;

use client::{Client, Error, ErrorKind};
use diagnosis::members::reason;
use futures_util::future::{join_all, try_join_all};
use prost::Message;
use proto::etcdserverpb::{HashKvRequest, HashKvResponse, RangeRequest, StatusRequest};

use super::diff::{self, Difference};
use super::learner::{self, Learner};

/// Size of a page that the number of requested keys aims for.
const PAGE_BYTES: usize = 4 << 20;
/// A larger page is not received, but requested again with fewer keys.
pub const PAGE_BYTES_MAX: usize = 64 << 20;
const FIRST_PAGE_KEYS: usize = 4;
const PAGE_KEYS_MAX: usize = 2048;
/// Differing keys that one comparison reports.
const DIFFERENCES_MAX: usize = 10;

/// Why a comparison is incomplete.
pub enum Problem {
    /// A member has compacted a revision that is needed, or another one than the other members.
    Compaction,
    Member {
        endpoint: String,
        reason: String,
        kind: ErrorKind,
    },
    /// A learner cannot be compared.
    Learner {
        name: String,
        reason: String,
    },
}

impl Problem {
    pub fn new(endpoint: &str, error: &Error) -> Problem {
        match error.kind() {
            ErrorKind::Compacted => Problem::Compaction,
            kind => Problem::Member { endpoint: endpoint.to_owned(), reason: reason(error), kind },
        }
    }

    fn is_page_too_large(&self) -> bool {
        matches!(self, Problem::Member { kind: ErrorKind::MessageTooLarge, .. })
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (endpoint, reason, kind) = match self {
            Problem::Member { endpoint, reason, kind } => (endpoint, reason, kind),
            Problem::Learner { name, reason } => {
                return write!(
                    f,
                    "the learner {name} {reason}; check it, or name only the voters in --endpoints"
                );
            }
            Problem::Compaction => {
                return f.write_str(
                    "a member has compacted the history to compare; try again between compactions, without --rev",
                );
            }
        };
        let advice = match kind {
            ErrorKind::Timeout => "raise --command-timeout",
            ErrorKind::FutureRevision => "lower --rev",
            ErrorKind::PermissionDenied | ErrorKind::Unauthenticated => "the role root is required",
            _ => "check this member and its log, or leave it out of --endpoints",
        };
        write!(f, "{endpoint}: {reason}; {advice}")
    }
}

/// The compared members.
#[derive(Default)]
pub struct Members {
    pub endpoints: Vec<String>,
    clients: Vec<Client>,
    is_learner: Vec<bool>,
}

impl Members {
    /// Connects once to each member at `endpoints`. Also returns the errors of the endpoints that fail.
    pub async fn connect(client: &Client, endpoints: &[String]) -> (Members, Vec<Problem>) {
        let probes = endpoints.iter().map(|endpoint| async move {
            let client = client.for_endpoint(endpoint).accepting_damage();
            client.check_connection().await?;
            client.status(StatusRequest {}).await.map(|status| (status, client))
        });
        let mut members = Members::default();
        let mut problems = Vec::new();
        let mut ids = BTreeSet::new();
        let probes = join_all(probes).await;
        let newest =
            probes.iter().flatten().map(|(status, _)| status.header.unwrap_or_default().revision).max();

        for (endpoint, probe) in endpoints.iter().zip(probes) {
            let (status, client) = match probe {
                Ok(responded) => responded,
                Err(error) => {
                    problems.push(Problem::new(endpoint, &error));
                    continue;
                }
            };
            let is_new_member = ids.insert(status.header.map(|header| (header.cluster_id, header.member_id)));
            if !is_new_member {
                continue;
            }
            if status.is_learner {
                match learner::wait_comparable(&client, endpoint, newest.unwrap_or(0)).await {
                    Ok(true) => {}
                    Ok(false) => {
                        eprintln!("Skipping {}: learners do not return hashes", cli::printable(endpoint));
                        continue;
                    }
                    Err(problem) => {
                        problems.push(problem);
                        continue;
                    }
                }
            }

            members.endpoints.push(endpoint.clone());
            members.clients.push(client);
            members.is_learner.push(status.is_learner);
        }
        (members, problems)
    }

    /// Returns the learners that serve their health page.
    pub async fn learners(&self) -> Vec<Learner> {
        let mut learners = Vec::new();
        for (at, client) in self.clients.iter().enumerate() {
            if self.is_learner[at]
                && let Some(data) = diagnosis::collect::data_health(client).await
            {
                learners.push(Learner { endpoint: self.endpoints[at].clone(), data });
            }
        }
        learners
    }

    async fn call_all<'a, R, F: Future<Output = Result<R, Error>>>(
        &'a self,
        call: impl Fn(usize, &'a Client) -> F,
    ) -> Result<Vec<R>, Problem> {
        let calls = self.clients.iter().enumerate().map(|(at, client)| {
            let response = call(at, client);
            async move { response.await.map_err(|error| Problem::new(&self.endpoints[at], &error)) }
        });
        try_join_all(calls).await
    }

    /// Returns the latest revision of each member, and whether the revisions are known to have drifted.
    pub async fn revisions(&self) -> Result<(Vec<i64>, bool), Problem> {
        let read = async |serializable: bool| -> Result<Vec<i64>, Problem> {
            let request = RangeRequest { count_only: true, ..client::range::key("\0") };
            let responses = self.call_all(|at, client| {
                let serializable = serializable || self.is_learner[at];
                client.range(RangeRequest { serializable, ..request.clone() })
            });
            let responses = responses.await?;
            Ok(responses.iter().map(|response| response.header.unwrap_or_default().revision).collect())
        };

        // Members without a leader can be compared too, but their drift looks like lag.
        let Ok(earlier) = read(false).await else { return Ok((read(true).await?, false)) };
        let later = read(false).await?;
        // A learner may lag, but must not be ahead of a later read from a voter.
        let of_voters: Vec<i64> =
            (0..later.len()).filter(|at| !self.is_learner[*at]).map(|at| later[at]).collect();
        let have_drifted = !of_voters.is_empty() && diff::have_drifted(&earlier, &of_voters);
        Ok((later, have_drifted))
    }

    pub async fn hashes(&self, revision: i64) -> Result<Vec<HashKvResponse>, Problem> {
        self.call_all(|_, client| client.hash_kv(HashKvRequest { revision })).await
    }

    /// Returns the oldest revision above `compacted` whose hashes differ. They must differ at `differing`.
    pub async fn first_differing_revision(&self, compacted: i64, mut differing: i64) -> Result<i64, Problem> {
        let mut equal = compacted.max(0);
        while differing.saturating_sub(equal) > 1 {
            let middle = equal + (differing - equal) / 2;
            if diff::hashes_differ(&self.hashes(middle).await?).ok_or(Problem::Compaction)? {
                differing = middle;
            } else {
                equal = middle;
            }
        }
        Ok(differing)
    }

    /// Compares the keys, on each member at its revision. Returns the first differences, and whether there are more.
    pub async fn differences(&self, revisions: &[i64]) -> Result<(Vec<Difference>, bool), Problem> {
        let (key, range_end) = client::range::from_key(b"");
        let mut request = RangeRequest { key, range_end, serializable: true, ..RangeRequest::default() };
        let mut found = Vec::new();
        let mut page_keys = FIRST_PAGE_KEYS;

        loop {
            request.limit = page_keys as i64;
            let pages = self.call_all(|at, client| {
                client.range(RangeRequest { revision: revisions[at], ..request.clone() })
            });
            let pages = match pages.await {
                Err(problem) if problem.is_page_too_large() && page_keys > 1 => {
                    page_keys = 1;
                    continue;
                }
                pages => pages?,
            };

            let (differences, next) = diff::pages(&pages);
            found.extend(differences);
            if found.len() > DIFFERENCES_MAX {
                found.truncate(DIFFERENCES_MAX);
                return Ok((found, true));
            }

            let Some(next) = next else { return Ok((found, false)) };
            // A damaged record can have a key below the requested range. It is among the differences.
            if next <= request.key {
                return Ok((found, true));
            }
            request.key = next;

            let key_bytes = pages.iter().map(Message::encoded_len).max().unwrap_or(0) / page_keys;
            page_keys = (PAGE_BYTES / key_bytes.max(1)).clamp(1, PAGE_KEYS_MAX.min(page_keys * 2));
        }
    }
}
