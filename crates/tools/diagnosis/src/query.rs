//! Asks one member all questions of a report. They run side by side, so that one that hangs costs no other its answer.
use std::time::{Duration, Instant, SystemTime};

use client::{Client, Error, ErrorKind};
use futures_util::future::{join_all, select_ok};
use proto::etcdserverpb::{AlarmRequest, DeleteRangeRequest, MemberListRequest, PutRequest, StatusRequest};
use serde::Deserialize;
use serde_json::Value;
use usage::health;

use crate::collect::{Latency, MemberResponses, Options};
use crate::error::QueryError;
use crate::members::{self, Target, reason};
use crate::metrics::Metrics;
use crate::{balancer, clients, deadline, secrets, top};

/// Number of reads, and of writes, that measure the latency of a member.
const PROBES: usize = 10;
/// With a deadline, no further probe begins after this time.
const PROBING_TIME_MAX: Duration = Duration::from_millis(400);
/// Metric of Balsa: seconds until the first certificate in a file expires.
const CERTIFICATE_EXPIRY: &str = "etcd_tls_certificate_expiry_seconds";
/// A member whose WAL sync takes longer than this cannot acknowledge writes in time.
const WAL_STALL_MS: f64 = 1000.0;
const SYNC_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The share of a member's time that the list of its connections may take.
const CONNECTIONS_SHARE: f64 = 0.4;

/// Queries one member. `cluster` is the client for the URLs of `--metrics-url`.
pub async fn member(
    cluster: &Client,
    target: &Target,
    options: &Options,
) -> Result<MemberResponses, QueryError> {
    let client = target.client.as_ref().map_err(Clone::clone)?;
    // The connections are listed first, because each HTTP page opens another.
    let hurried = deadline::shortened(client, CONNECTIONS_SHARE);
    let (status, connections) = tokio::join!(client.status(StatusRequest {}), clients::report(&hurried));
    let status = status?;
    let id = status.header.unwrap_or_default().member_id;

    // Learners refuse these calls.
    let as_voter = async {
        if status.is_learner {
            return (Vec::new(), None);
        }
        let list = client.member_list(MemberListRequest { linearizable: false });
        let (list, reads) = tokio::join!(list, probe(client, || read(client)));
        (list.unwrap_or_default().members, Some(reads))
    };

    let measured = async {
        let page =
            members::metrics(cluster, std::slice::from_ref(target), &options.metrics_urls).await.remove(0);
        let metrics = page.as_ref().map(|page| Metrics::parse(page)).map_err(Clone::clone);
        let certificates = certificates(client, metrics.as_ref().ok()).await;
        (page, metrics, certificates)
    };

    let written = async {
        let probes_writes = options.probes_writes && !status.is_learner;
        let writes = if probes_writes { Some(probe_writes(client).await) } else { None };
        // The page follows the writes, so that it includes their syncs.
        let mut details = details(client, id, &options.metrics_urls).await;
        let mut sync = None;
        if let Ok(Some(page)) = &mut details
            && options.proves_sync
            && !status.is_learner
            && page["raft"]["synced_index"].is_u64()
        {
            sync = Some(prove_sync(client, page).await);
        }
        (writes, details, sync)
    };

    // The load is requested first, so that it does not include the probes.
    let (load, (members, reads), measured, (mut pages, clock_ahead_s), (writes, details, sync)) =
        tokio::join!(biased; top::report(client), as_voter, measured, pages(client, id), written);
    let (metrics_page, metrics, certificates) = measured;

    let is_health_unknown = details.is_err();
    let details = details.ok().flatten();
    pages.push(("metrics.txt", metrics_page.unwrap_or_else(|error| format!("no response: {error}\n"))));
    pages.extend(details.as_ref().map(|details| ("health-details.json", format!("{details:#}\n"))));
    Ok(MemberResponses {
        status,
        members,
        hash: None,
        reads,
        writes,
        sync,
        metrics,
        details: details.unwrap_or_default(),
        is_health_unknown,
        load: load.ok().flatten(),
        connections: connections.ok().flatten(),
        pages,
        clock_ahead_s,
        certificates,
    })
}

/// Returns the detailed health page, which Go etcd lacks. The request needs no quorum.
///
/// Earlier releases have it only over HTTP, and only at `metrics_urls` if their client port serves only gRPC.
pub async fn details(client: &Client, id: u64, metrics_urls: &[String]) -> Result<Option<Value>, Error> {
    let over_grpc = details_over_grpc(client).await;
    if let Ok(Some(_)) = over_grpc {
        return over_grpc;
    }
    if let Some(page) = details_over_http(client, id).await {
        return Ok(Some(page));
    }
    if metrics_urls.is_empty() {
        return over_grpc;
    }

    let at_urls = metrics_urls.iter().map(|url| {
        let client = client.for_endpoint(url);
        Box::pin(async move {
            details_over_http(&client, 0).await.filter(|page| page["member_id"] == golang::hex(id)).ok_or(())
        })
    });
    select_ok(at_urls).await.map_or(over_grpc, |(page, _)| Ok(Some(page)))
}

async fn details_over_grpc(client: &Client) -> Result<Option<Value>, Error> {
    Ok(client.health_report().await?.and_then(|page| serde_json::from_str(&page).ok()))
}

pub async fn details_over_http(client: &Client, id: u64) -> Option<Value> {
    let response = balancer::page(client, id, "/health?detailed=true&serializable=true").await.ok()?;
    serde_json::from_str::<Value>(response.body()).ok().filter(|page| page.get("syncs").is_some())
}

/// Waits until the member has synced a new entry, and leaves its latest health page in `details`.
async fn prove_sync(client: &Client, details: &mut Value) -> Result<(), String> {
    // A request for the alarms is an entry of the log, but changes no revision.
    let written = client.alarm(AlarmRequest::default()).await;
    written.map_err(|error| format!("it does not apply a new entry in time: {}", reason(&error)))?;

    let late = || "it does not sync its WAL in time".to_owned();
    let mut due_index = None;
    loop {
        *details = details_over_grpc(client).await.ok().flatten().ok_or_else(late)?;
        let health::Page { raft, syncs, .. } = health::Page::deserialize(&*details).unwrap_or_default();
        // The first page shows the index of the new entry, or a later one.
        let due = *due_index.get_or_insert(raft.applied_index);
        let is_synced = raft.synced_index >= Some(due);

        // A disk that stalls now and then must not pass by luck.
        if syncs.wal.running_ms > Some(WAL_STALL_MS) || syncs.wal.max_of_10_s_ms > Some(WAL_STALL_MS) {
            return Err(late());
        }
        if is_synced {
            return Ok(());
        }
        tokio::time::sleep(SYNC_POLL_INTERVAL).await;
    }
}

/// Returns the HTTP pages of a member, and how far its clock is ahead of the local one, in seconds.
pub async fn pages(client: &Client, id: u64) -> (Vec<(&'static str, String)>, Option<f64>) {
    const PAGES: [(&str, &str); 3] =
        [("variables.json", "/debug/vars"), ("version.json", "/version"), ("health.json", "/health")];
    let fetched = join_all(PAGES.map(|(_, path)| page(client, id, path))).await;

    let ahead_s = fetched.iter().find_map(|(_, ahead_s)| *ahead_s);
    let pages = PAGES.iter().zip(fetched).map(|((name, _), (text, _))| (*name, text));
    (pages.collect(), ahead_s)
}

async fn page(client: &Client, id: u64, path: &str) -> (String, Option<f64>) {
    let response = match balancer::page(client, id, path).await {
        Ok(response) => response,
        Err(error) => return (format!("no response: {error}\n"), None),
    };
    let date = response.headers().get("date").and_then(|date| date.to_str().ok());
    let date = date.and_then(|date| httpdate::parse_http_date(date).ok());
    let ahead_s = date.map(|date| seconds_between(SystemTime::now(), date));

    let body = response.into_body();
    (if path == "/debug/vars" { secrets::remove(&body) } else { body }, ahead_s)
}

/// Sends a request [`PROBES`] times, or until it fails.
async fn probe<F: Future<Output = Result<(), Error>>>(client: &Client, request: impl Fn() -> F) -> Latency {
    let first_start = Instant::now();
    // A probe that the deadline cuts off would count as failed.
    let has_time = || {
        let used = first_start.elapsed();
        deadline::time_left(client).is_none_or(|left| used < PROBING_TIME_MAX.min(left / 4))
    };

    let mut latency = Latency::default();
    loop {
        let start = Instant::now();
        if let Err(error) = request().await {
            latency.error = Some(QueryError::from(error));
            return latency;
        }
        latency.took.push(start.elapsed());

        if latency.took.len() == PROBES || !has_time() {
            return latency;
        }
    }
}

/// Balsa reports all its certificate files. Of Go etcd, only the certificates that it presents to clients are known.
async fn certificates(client: &Client, metrics: Option<&Metrics>) -> Vec<(String, f64)> {
    let files = metrics.map_or(Vec::new(), |metrics| metrics.by_label(CERTIFICATE_EXPIRY, "file"));
    if !files.is_empty() {
        return files.into_iter().map(|(file, left_s)| (file.to_owned(), left_s)).collect();
    }
    let end = client.certificate_expiry().await;
    end.map(|end| ("--cert-file".to_owned(), seconds_between(SystemTime::now(), end))).into_iter().collect()
}

fn seconds_between(from: SystemTime, to: SystemTime) -> f64 {
    match to.duration_since(from) {
        Ok(ahead) => ahead.as_secs_f64(),
        Err(behind) => -behind.duration().as_secs_f64(),
    }
}

/// Sends a linearizable read, for which the user needs no permission.
pub async fn read(client: &Client) -> Result<(), Error> {
    match client.range(client::range::key("health")).await {
        // These errors also prove that a quorum has responded.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        // Other errors of the kind `Unauthenticated` can come from the login, before any read.
        Err(Error::Server(status)) if status.message() == members::USER_NAME_EMPTY => Ok(()),
        result => result.map(drop),
    }
}

async fn probe_writes(client: &Client) -> Latency {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let key = format!("etcdctl-diagnostic/{}-{}", std::process::id(), now.as_nanos());
    let put = || PutRequest { key: key.clone().into(), ..PutRequest::default() };
    let latency = probe(client, || async { client.put(put()).await.map(drop) }).await;
    // Best effort. If the cluster rejects writes, `latency` already has the error.
    let _ =
        client.delete_range(DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() }).await;
    latency
}
