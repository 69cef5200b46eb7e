//! Queries all members for their state and metrics.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Instant, SystemTime};

use client::Client;
use futures_util::future::join_all;
use proto::etcdserverpb::{Member, MemberListRequest, StatusRequest, StatusResponse};
use serde_json::Value;

use crate::balancer;
use crate::changes::{Changes, PrefixShares};
use crate::error::QueryError;
use crate::members::{self, Target};
use crate::metrics::Metrics;

/// The state of a cluster at one time.
pub struct Sample {
    pub time: SystemTime,
    pub members: Vec<MemberSample>,
    /// `None` if the changes are not watched.
    pub changes: Option<PrefixShares>,
}

pub struct MemberSample {
    pub id: u64,
    pub name: String,
    pub endpoint: String,
    /// When the metrics were read.
    pub time: Instant,
    /// The status of the member, or why it does not respond.
    pub status: Result<StatusResponse, String>,
    pub metrics: Result<Metrics, String>,
    /// The last slow requests, oldest first. Empty for members of Go etcd, which only log them.
    pub slow_requests: Vec<SlowRequest>,
}

/// A request that took longer than `--warning-unary-request-duration` of the member.
#[derive(Clone, Debug, PartialEq)]
pub struct SlowRequest {
    /// Time of day at which it arrived, in UTC.
    pub time: String,
    pub method: String,
    pub seconds: f64,
    pub client: String,
}

impl SlowRequest {
    /// Reads the entry `slow_requests` of a `/debug/vars` page.
    fn parse(page: &str) -> Vec<SlowRequest> {
        let page: Value = serde_json::from_str(page).unwrap_or_default();
        let parse = |request: &Value| {
            let text = |name: &str| request[name].as_str();
            Some(SlowRequest {
                // These are the hours, minutes and seconds of a time in RFC 3339.
                time: text("time")?.get(11..19)?.to_owned(),
                method: text("method")?.rsplit('/').next()?.to_owned(),
                seconds: request["seconds"].as_f64()?,
                client: text("client")?.to_owned(),
            })
        };
        page["slow_requests"].as_array().into_iter().flatten().filter_map(parse).collect()
    }
}

pub struct Sampler {
    pub(crate) client: Client,
    pub(crate) metrics_urls: Vec<String>,
    pub(crate) targets: Vec<Target>,
    /// Why the members could never be listed.
    pub(crate) list_error: Option<String>,
    changes: Option<Changes>,
    /// Whether to watch the changes. Can be switched between two samples.
    pub watches_changes: Arc<AtomicBool>,
}

impl Sampler {
    pub fn new(client: Client, metrics_urls: Vec<String>, watches_changes: bool) -> Sampler {
        let watches_changes = Arc::new(AtomicBool::new(watches_changes));
        let mut sampler = Sampler {
            client,
            metrics_urls,
            targets: Vec::new(),
            list_error: None,
            changes: None,
            watches_changes,
        };
        sampler.update_watch();
        sampler
    }

    pub async fn sample(&mut self) -> Sample {
        self.update_watch();
        self.update_targets().await;

        // Taken before the requests, because one member may respond much later than the others.
        let time = Instant::now();
        let pages = members::metrics(&self.client, &self.targets, &self.metrics_urls).await;
        let statuses = self.targets.iter().map(|target| async move {
            let status = target.client.clone()?.status(StatusRequest {}).await?;
            // A new connection through a balancer can lead to another member.
            let is_own = [0, status.header.unwrap_or_default().member_id].contains(&target.member.id);
            if is_own { Ok(status) } else { Err(QueryError::from("another member responds there")) }
        });
        let variables = self.targets.iter().map(|target| async move {
            let page =
                balancer::page(target.client.as_ref().ok()?, target.member.id, "/debug/vars").await.ok()?;
            Some(SlowRequest::parse(page.body()))
        });
        let (statuses, slow_requests) = tokio::join!(join_all(statuses), join_all(variables));

        for (target, status) in self.targets.iter_mut().zip(&statuses) {
            if let Err(error) = status {
                // Connect again for the next sample.
                target.client = Err(error.clone());
            }
        }

        let responses = statuses.into_iter().zip(slow_requests).zip(pages);
        let members = self.targets.iter().zip(responses).map(|(target, ((status, slow_requests), page))| {
            MemberSample {
                id: target.member.id,
                name: target.name(),
                endpoint: target.endpoint.clone(),
                time,
                status: status.map_err(|error| error.text),
                metrics: page.map(|page| Metrics::parse(&page)),
                slow_requests: slow_requests.unwrap_or_default(),
            }
        });
        let members: Vec<MemberSample> = members.collect();
        Sample { time: SystemTime::now(), members, changes: self.changes.as_mut().map(Changes::take) }
    }

    /// Returns the members of the last sample in its order, as [`members::find`] does.
    pub fn members(&self) -> (Vec<Target>, Option<String>) {
        (self.targets.clone(), self.list_error.clone())
    }

    /// Starts or ends the watch on all keys.
    fn update_watch(&mut self) {
        if !self.watches_changes.load(Relaxed) {
            self.changes = None;
        } else if self.changes.is_none() {
            self.changes = Some(Changes::watch(self.client.clone()));
        }
    }

    /// Finds the members again if the list has changed, and connects again to those that did not respond.
    pub(crate) async fn update_targets(&mut self) {
        let is_known = |member: &Member| self.targets.iter().any(|target| target.member == *member);
        let listed = match self.reachable_client() {
            Some(client) => client.member_list(MemberListRequest { linearizable: false }).await.ok(),
            None => None,
        };
        let is_same = listed.is_some_and(|list| {
            list.members.len() == self.targets.len() && list.members.iter().all(is_known)
        });

        if !is_same {
            let (found, error) = members::find_again(&self.client, &self.targets).await;
            // Members that were listed once keep their names while the whole cluster is down.
            if error.is_none() || self.list_error.is_some() || self.targets.is_empty() {
                self.targets = found;
                self.list_error = error;
                return;
            }
        }

        let disconnected = self.targets.iter_mut().filter(|target| target.client.is_err());
        join_all(disconnected.map(|target| target.connect(&self.client))).await;
    }

    /// Returns the client of a member that responds.
    fn reachable_client(&self) -> Option<&Client> {
        self.targets.iter().find_map(|target| target.client.as_ref().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_requests_are_read_from_the_variables() {
        let page = r#"{"cmdline": [], "slow_requests": [
            {"time": "2026-12-24T11:23:54.000001Z", "method": "etcdserverpb.KV/Range", "seconds": 1.5,
             "client": "10.0.0.9:5"},
            {"time": ""}
        ]}"#;
        let read = SlowRequest {
            time: "11:23:54".to_owned(),
            method: "Range".to_owned(),
            seconds: 1.5,
            client: "10.0.0.9:5".to_owned(),
        };
        assert_eq!(SlowRequest::parse(page), [read]);
        assert_eq!(SlowRequest::parse(r#"{"cmdline": []}"#), [], "Go etcd");
        assert_eq!(SlowRequest::parse("404 page not found"), []);
    }
}
