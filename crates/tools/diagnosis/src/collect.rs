//! Collects status, metrics, latencies and hashes of all members.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use client::{Client, Error, ErrorKind};
use futures_util::future::join_all;
use proto::etcdserverpb::MemberListRequest;
use proto::etcdserverpb::{
    DeleteRangeRequest, HashKvRequest, HashKvResponse, Member, PutRequest, StatusRequest, StatusResponse,
};
use serde::Deserialize;
use serde_json::Value;
use usage::health;

use crate::balancer;
use crate::error::QueryError;
use crate::members::{self, Target, reason};
use crate::metrics::Metrics;
use crate::secrets;
use crate::survey::{self, Survey};
use crate::switch::{self, Compatibility};
use crate::top::{self, Top};

/// Time to hash the data of a member, unless `--command-timeout` is set.
pub const HASH_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of reads, and of writes, that measure the latency of a member.
const PROBES: usize = 10;
/// Metric of Balsa: seconds until the first certificate in a file expires.
const CERTIFICATE_EXPIRY: &str = "etcd_tls_certificate_expiry_seconds";
/// Attempts to hash the data of all members between two compactions.
const HASH_ATTEMPTS: usize = 3;
const PAUSE_AFTER_COMPACTION: Duration = Duration::from_secs(1);
/// Time in which members notice that the process of a peer has ended.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(500);

pub struct Options {
    pub metrics_urls: Vec<String>,
    pub probes_writes: bool,
    /// `None` if the data is not to be compared.
    pub hash_timeout: Option<Duration>,
}

pub struct Report {
    pub time: SystemTime,
    pub members: Vec<MemberReport>,
    /// Why the members could not be listed. In this case, `members` only contains the given endpoints.
    pub list_error: Option<String>,
    /// The given endpoints that lead to no member, each with the reason if it does not respond.
    pub strays: Vec<(String, Option<String>)>,
    /// What runs at the addresses where no member of the cluster responds.
    pub survey: Survey,
    /// Why the cluster could not check the password of the user.
    pub login_error: Option<String>,
    /// Revision up to which the data is hashed.
    pub hash_revision: i64,
    /// What members without a leader tell anybody, if they refuse the user. Nobody can log in there.
    pub public: Option<Box<Report>>,
    /// The flags that a printed command of `etcdctl` needs, quoted for a shell.
    pub connection: Vec<String>,
    /// What matters for a switch from Go etcd.
    pub compatibility: Compatibility,
}

impl Report {
    /// Returns the load of the members that have reported it.
    pub fn top(&self) -> Top {
        let responses = self.members.iter().flat_map(|member| &member.responses);
        Top::sum(&Vec::from_iter(responses.flat_map(|responses| &responses.load)))
    }

    /// Returns whether a member has answered linearizable reads, which proves a quorum.
    pub(crate) fn serves_reads(&self) -> bool {
        let mut reads =
            self.members.iter().flat_map(|member| &member.responses).flat_map(|responses| &responses.reads);
        reads.any(|reads| reads.error.is_none())
    }

    /// Returns whether the members that respond agree that they are connected to `peer`.
    pub(crate) fn is_connected(&self, peer: &MemberReport) -> bool {
        let responses = self.members.iter().flat_map(|member| &member.responses);
        let opinions = responses.filter_map(|responses| responses.is_connected_to(peer));
        opinions.reduce(|all, one| all && one).unwrap_or(false)
    }

    /// Discards the responses that come from another cluster than the member list, so that they are not compared. Equal
    /// peer URLs and tokens give equal member ids, also in clusters that began with different lists.
    fn discard_other_clusters(&mut self) {
        let cluster_id = |responses: &MemberResponses| responses.status.header.unwrap_or_default().cluster_id;
        let listed = BTreeSet::from_iter(self.members.iter().map(|member| member.member.id));
        let has_list = |responses: &&MemberResponses| {
            BTreeSet::from_iter(responses.members.iter().map(|member| member.id)) == listed
        };
        let source = self.members.iter().flat_map(|member| &member.responses).find(has_list);
        let Some(own_id) = source.map(cluster_id) else { return };

        for member in &mut self.members {
            if member.responses.as_ref().is_ok_and(|responses| cluster_id(responses) != own_id) {
                member.responses = Err("a member of another cluster responds there".into());
            }
        }
    }

    /// Replaces prefixes by numbers, because they are parts of keys.
    pub fn hide_prefixes(&mut self) {
        let mut numbers = BTreeMap::new();
        let responses = self.members.iter_mut().flat_map(|member| &mut member.responses);
        for load in responses.flat_map(|responses| &mut responses.load) {
            let busy = [&mut load.prefixes, &mut load.namespaces, &mut load.keys]
                .into_iter()
                .flatten()
                .map(|row| &mut row.name.name);
            let large = load
                .space
                .iter_mut()
                .flat_map(|space| [&mut space.largest_prefixes, &mut space.rewritten_keys]);
            for prefix in busy
                .chain(large.flatten().map(|(name, _)| name))
                .chain(load.quotas.iter_mut().map(|quota| &mut quota.prefix))
            {
                let next = numbers.len() + 1;
                *prefix = format!("(hidden {})", numbers.entry(prefix.clone()).or_insert(next));
            }
        }
    }
}

pub struct MemberReport {
    pub member: Member,
    pub name: String,
    pub endpoint: String,
    /// The responses of the member, or why it does not respond.
    pub responses: Result<MemberResponses, QueryError>,
}

impl MemberReport {
    /// Returns the endpoint and the peer URLs.
    pub fn addresses(&self) -> impl Iterator<Item = &String> {
        [&self.endpoint].into_iter().chain(&self.member.peer_ur_ls)
    }

    /// Returns whether the member runs, but rejects this user's requests.
    pub fn is_refused(&self) -> bool {
        self.responses.as_ref().is_err_and(QueryError::is_response)
    }
}

pub struct MemberResponses {
    pub status: StatusResponse,
    /// The members that this one lists. Empty if it does not tell.
    pub members: Vec<Member>,
    /// `None` if the member was not queried.
    pub hash: Option<Result<HashKvResponse, String>>,
    /// `None` for learners, which serve no linearizable reads.
    pub reads: Option<Latency>,
    pub writes: Option<Latency>,
    pub metrics: Result<Metrics, String>,
    /// The detailed health page of a member of Balsa, otherwise null.
    pub details: Value,
    /// `None` for Go etcd, and for users without the role root.
    pub load: Option<usage::Report>,
    /// The number of client connections. `None` for Go etcd, and for users without the role root.
    pub connections: Option<usize>,
    /// `server` and `peer`, if the files of that certificate cannot be used. Known under the same conditions.
    pub unusable_certificates: Vec<&'static str>,
    /// File names and contents.
    pub pages: Vec<(&'static str, String)>,
    /// How far the clock of the member is ahead of the local one, in seconds.
    pub clock_ahead_s: Option<f64>,
    /// Where the member has certificates, each with the seconds until the first of them expires.
    pub certificates: Vec<(String, f64)>,
}

impl MemberResponses {
    /// Returns whether this member is connected to `peer`, or `None` without metrics.
    pub(crate) fn is_connected_to(&self, peer: &MemberReport) -> Option<bool> {
        let id = golang::hex(peer.member.id);
        let peers = self.metrics.as_ref().ok()?.by_label("etcd_network_active_peers", "Remote");
        Some(peers.iter().any(|(remote, active)| *remote == id && *active > 0.0))
    }

    /// Returns the product and its release, such as `Balsa 0.2.0`.
    pub fn release(&self) -> String {
        match self.health().release {
            release if !release.is_empty() => format!("Balsa {release}"),
            _ if !self.details.is_null() || self.load.is_some() => "Balsa up to 0.1.7".into(),
            _ if self.connections.is_some() => "Balsa".into(),
            _ => format!("etcd {}", self.status.version),
        }
    }

    /// Returns the detailed health page, which is empty for Go etcd.
    pub fn health(&self) -> health::Page {
        health::Page::deserialize(&self.details).unwrap_or_default()
    }
}

/// Durations of repeated requests, up to the first one that failed.
#[derive(Default)]
pub struct Latency {
    pub took: Vec<Duration>,
    pub error: Option<String>,
}

impl Latency {
    pub fn median(&self) -> Option<Duration> {
        let mut sorted = self.took.clone();
        sorted.sort();
        sorted.get(sorted.len() / 2).copied()
    }
}

pub async fn collect(client: &Client, options: &Options, login_error: Option<String>) -> Report {
    let (targets, list_error) = members::find(client).await;
    if list_error.is_none() && targets.iter().any(|target| target.client.is_err()) {
        tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
    }
    let mut report = collect_from(client, (targets.clone(), list_error), options).await;
    let (strays, survey) =
        tokio::join!(members::strays(client, &targets), survey::run(client, &report, &options.metrics_urls));
    report.discard_other_clusters();
    let compatibility = switch::collect(client, &report).await;
    Report {
        strays,
        survey,
        login_error,
        compatibility,
        public: collect_public(client, &report).await.map(Box::new),
        ..report
    }
}

async fn collect_public(client: &Client, report: &Report) -> Option<Report> {
    let id = |hex: &str| u64::from_str_radix(hex, 16).ok();
    let (mut found, mut members) = (BTreeMap::new(), Vec::new());
    for refusing in report.members.iter().filter(|member| member.is_refused()) {
        let client = client.for_endpoint(&refusing.endpoint);
        let details = details(&client, 0).await?;
        let page = health::Page::deserialize(&details).ok().filter(|page| page.leader_id.is_none())?;
        for peer in &page.peers {
            found.entry(id(&peer.member_id)?).or_insert(("", Err(QueryError::from(""))));
        }
        let metrics = client
            .http_get("/metrics")
            .await
            .map(|page| Metrics::parse(page.body()))
            .map_err(|error| error.to_string());
        let id = id(&page.member_id)?;
        let (pages, clock_ahead_s) = pages(&client, id).await;
        let (status, members, hash, reads, writes, load, certificates) = Default::default();
        let responses = MemberResponses {
            status,
            members,
            hash,
            reads,
            writes,
            metrics,
            details,
            load,
            connections: None,
            unusable_certificates: Vec::new(),
            pages,
            clock_ahead_s,
            certificates,
        };
        found.insert(id, (&refusing.endpoint, Ok(responses)));
    }
    for (id, (endpoint, responses)) in found {
        members.push(MemberReport {
            member: Member { id, ..Member::default() },
            name: endpoint.into(),
            endpoint: endpoint.into(),
            responses,
        });
    }
    let (list_error, login_error, public, connection) = Default::default();
    (!members.is_empty()).then_some(Report {
        members,
        list_error,
        login_error,
        public,
        strays: Vec::new(),
        survey: Survey::default(),
        connection,
        compatibility: Compatibility::default(),
        ..*report
    })
}

/// Like [`collect`], with a result of [`members::find`].
pub async fn collect_from(
    client: &Client,
    (targets, list_error): (Vec<Target>, Option<String>),
    options: &Options,
) -> Report {
    let time = SystemTime::now();
    let pages = members::metrics(client, &targets, &options.metrics_urls).await;
    let members = targets.iter().zip(pages).map(|(target, page)| async move {
        let responses = match &target.client {
            Ok(client) => query_member(client, page, options).await,
            Err(error) => Err(error.clone()),
        };
        MemberReport {
            member: target.member.clone(),
            name: target.name(),
            endpoint: target.endpoint.clone(),
            responses,
        }
    });
    let members = join_all(members).await;
    let mut report = Report {
        time,
        members,
        list_error,
        login_error: None,
        hash_revision: 0,
        strays: Vec::new(),
        survey: Survey::default(),
        public: None,
        connection: Vec::new(),
        compatibility: Compatibility::default(),
    };
    if let Some(timeout) = options.hash_timeout {
        hash(&mut report, &targets, timeout).await;
    }
    report
}

async fn query_member(
    client: &Client,
    page: Result<String, String>,
    Options { probes_writes, metrics_urls, .. }: &Options,
) -> Result<MemberResponses, QueryError> {
    let status = client.status(StatusRequest {}).await?;
    let id = status.header.unwrap_or_default().member_id;
    let listed = client.member_list(MemberListRequest { linearizable: false });
    // Learners refuse the call.
    let members = if status.is_learner { Vec::new() } else { listed.await.unwrap_or_default().members };
    // Requested before the probes, so that it does not include them.
    let (load, connections) = tokio::join!(top::report(client), crate::clients::report(client));
    let (load, connections) = (load.ok().flatten(), connections.ok().flatten());
    let ((mut pages, clock_ahead_s), reads) = tokio::join!(pages(client, id), async {
        if status.is_learner { None } else { Some(probe(|| read(client)).await) }
    });
    let metrics = page.as_ref().map(|page| Metrics::parse(page)).map_err(Clone::clone);
    pages.push(("metrics.txt", page.unwrap_or_else(|error| format!("no response: {error}\n"))));
    let writes = if *probes_writes && !status.is_learner { Some(probe_writes(client).await) } else { None };
    let certificates = certificates(client, metrics.as_ref().ok()).await;
    // Requested last, so that it includes the syncs of the probes.
    let details = match details(client, id).await {
        None => details_at(client, id, metrics_urls).await,
        found => found,
    };
    pages.extend(details.as_ref().map(|details| ("health-details.json", format!("{details:#}\n"))));
    let details = details.unwrap_or_default();
    Ok(MemberResponses {
        members,
        status,
        hash: None,
        reads,
        writes,
        metrics,
        details,
        load,
        unusable_certificates: connections.iter().flat_map(crate::clients::unusable_certificates).collect(),
        connections: connections.map(|report| report.clients.open.len() + report.clients.omitted),
        pages,
        clock_ahead_s,
        certificates,
    })
}

/// Returns the detailed health page, which Go etcd lacks. The request needs no quorum.
async fn details(client: &Client, id: u64) -> Option<Value> {
    let response = balancer::page(client, id, "/health?detailed=true&serializable=true").await.ok()?;
    serde_json::from_str::<Value>(response.body()).ok().filter(|page| page.get("syncs").is_some())
}

/// Looks for the page at `urls`, for a member whose client port serves only gRPC.
async fn details_at(client: &Client, id: u64, urls: &[String]) -> Option<Value> {
    let pages = join_all(urls.iter().map(async |url| details(&client.for_endpoint(url), 0).await)).await;
    pages.into_iter().flatten().find(|page| page["member_id"] == golang::hex(id))
}

/// Returns what a Balsa member knows about its own data.
pub async fn data_health(client: &Client) -> Option<health::Data> {
    let page = details(client, 0).await?;
    health::Data::deserialize(&page["data"]).ok()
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

/// Returns the HTTP pages of a member, and how far its clock is ahead of the local one, in seconds.
async fn pages(client: &Client, id: u64) -> (Vec<(&'static str, String)>, Option<f64>) {
    let mut pages = Vec::new();
    let mut ahead_s = None;
    for (name, path) in
        [("variables.json", "/debug/vars"), ("version.json", "/version"), ("health.json", "/health")]
    {
        let page = match balancer::page(client, id, path).await {
            Ok(response) => {
                let date = response.headers().get("date").and_then(|date| date.to_str().ok());
                let date = date.and_then(|date| httpdate::parse_http_date(date).ok());
                ahead_s = ahead_s.or(date.map(|date| seconds_between(SystemTime::now(), date)));
                let body = response.into_body();
                if path == "/debug/vars" { secrets::remove(&body) } else { body }
            }
            Err(error) => format!("no response: {error}\n"),
        };
        pages.push((name, page));
    }
    (pages, ahead_s)
}

fn seconds_between(from: SystemTime, to: SystemTime) -> f64 {
    match to.duration_since(from) {
        Ok(ahead) => ahead.as_secs_f64(),
        Err(behind) => -behind.duration().as_secs_f64(),
    }
}

/// Sends a request [`PROBES`] times, or until it fails.
async fn probe<F: Future<Output = Result<(), Error>>>(request: impl Fn() -> F) -> Latency {
    let mut latency = Latency::default();
    while latency.took.len() < PROBES && latency.error.is_none() {
        let start = Instant::now();
        match request().await {
            Ok(()) => latency.took.push(start.elapsed()),
            Err(error) => latency.error = Some(reason(&error)),
        }
    }
    latency
}

/// Sends a linearizable read, for which the user needs no permission.
pub async fn read(client: &Client) -> Result<(), Error> {
    match client.range(client::range::key("health")).await {
        // These errors also prove that a quorum has responded.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        // Other errors of the kind `Unauthenticated` can come from the login, before any read.
        Err(Error::Server(status)) if status.message() == "etcdserver: user name is empty" => Ok(()),
        result => result.map(drop),
    }
}

async fn probe_writes(client: &Client) -> Latency {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let key = format!("etcdctl-diagnostic/{}-{}", std::process::id(), now.as_nanos());
    let put = || PutRequest { key: key.clone().into(), ..PutRequest::default() };
    let latency = probe(|| async { client.put(put()).await.map(drop) }).await;
    // Best effort. If the cluster rejects writes, `latency` already has the error.
    let _ =
        client.delete_range(DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() }).await;
    latency
}

/// Hashes the data of all members up to a revision that all of them have. Members can only be compared if they have
/// compacted the same revisions, so this is repeated after a compaction.
async fn hash(report: &mut Report, targets: &[Target], timeout: Duration) {
    let responding = || report.members.iter().filter_map(|member| member.responses.as_ref().ok());
    let voters = responding().filter(|responses| !responses.status.is_learner);
    let revisions = voters.map(|responses| responses.status.header.unwrap_or_default().revision);
    let revision = revisions.min().unwrap_or(0);
    report.hash_revision = revision;
    for attempt in 1..=HASH_ATTEMPTS {
        let hashes = targets.iter().zip(&report.members).map(|(target, member)| async move {
            let is_learner = member.responses.as_ref().map_or(true, |responses| responses.status.is_learner);
            let client =
                target.client.as_ref().ok().filter(|_| !is_learner)?.clone().with_timeout(Some(timeout));
            Some(client.hash_kv(HashKvRequest { revision }).await.map_err(|error| reason(&error)))
        });
        let hashes = join_all(hashes).await;
        let mut compacted: Vec<i64> =
            hashes.iter().flatten().flatten().map(|hash| hash.compact_revision).collect();
        compacted.dedup();
        for (member, hash) in report.members.iter_mut().zip(hashes) {
            if let Ok(responses) = &mut member.responses {
                responses.hash = hash;
            }
        }
        if compacted.len() <= 1 || attempt == HASH_ATTEMPTS {
            return;
        }
        tokio::time::sleep(PAUSE_AFTER_COMPACTION).await;
    }
}
