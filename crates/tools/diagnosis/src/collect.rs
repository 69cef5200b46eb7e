//! Collects status, metrics, latencies and hashes of all members.
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use client::Client;
use futures_util::future::join_all;
use proto::etcdserverpb::{HashKvRequest, HashKvResponse, Member, StatusResponse};
use serde::Deserialize;
use serde_json::Value;
use usage::{connections, health};

use crate::error::QueryError;
use crate::members::{self, Pending, Target, reason};
use crate::metrics::Metrics;
pub use crate::query::read;
use crate::survey::{self, Survey};
use crate::switch::{self, Compatibility};
use crate::top::Top;
use crate::{deadline, query};

/// Time to hash the data of a member, unless `--command-timeout` is set.
pub const HASH_TIMEOUT: Duration = Duration::from_secs(60);
/// Attempts to hash the data of all members between two compactions.
const HASH_ATTEMPTS: usize = 3;
const PAUSE_AFTER_COMPACTION: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Options {
    pub metrics_urls: Vec<String>,
    pub probes_writes: bool,
    /// Whether each voter has to sync a new entry. See [`MemberResponses::sync`].
    pub proves_sync: bool,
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
    /// What members without a leader report without a login, if they refuse the user. No login works without a leader.
    pub public: Option<Box<Report>>,
    /// The flags that a printed command of `etcdctl` needs, quoted for a shell.
    pub connection: Vec<String>,
    /// What matters for a switch from Go etcd.
    pub compatibility: Compatibility,
}

impl Report {
    fn new(time: SystemTime, members: Vec<MemberReport>, list_error: Option<String>) -> Report {
        Report {
            time,
            members,
            list_error,
            strays: Vec::new(),
            survey: Survey::default(),
            login_error: None,
            hash_revision: 0,
            public: None,
            connection: Vec::new(),
            compatibility: Compatibility::default(),
        }
    }

    /// Returns the load of the members that have reported it.
    pub fn top(&self) -> Top {
        let responses = self.members.iter().flat_map(|member| &member.responses);
        Top::sum(&Vec::from_iter(responses.flat_map(|responses| &responses.load)))
    }

    /// Returns whether a member has not answered in time.
    pub fn has_timeouts(&self) -> bool {
        self.members.iter().any(|member| match &member.responses {
            Ok(responses) => {
                let read_error = responses.reads.as_ref().and_then(|reads| reads.error.as_ref());
                responses.is_health_unknown || read_error.is_some_and(QueryError::is_timeout)
            }
            Err(error) => error.is_timeout(),
        })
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
    /// The members that this one lists. Empty if it returns no list.
    pub members: Vec<Member>,
    /// `None` if the member was not queried.
    pub hash: Option<Result<HashKvResponse, String>>,
    /// `None` for learners, which serve no linearizable reads.
    pub reads: Option<Latency>,
    pub writes: Option<Latency>,
    /// Whether the member has synced a new entry in time. `None` if it cannot tell, like Go etcd and Balsa 0.2.0.
    pub sync: Option<Result<(), String>>,
    pub metrics: Result<Metrics, String>,
    /// The detailed health page of a member of Balsa, otherwise null.
    pub details: Value,
    /// Whether the request for that page has failed, so that the member may be Balsa although `details` is null.
    pub is_health_unknown: bool,
    /// `None` for Go etcd, and for users without the role root.
    pub load: Option<usage::Report>,
    /// Known under the same conditions.
    pub connections: Option<connections::Report>,
    /// File names and contents.
    pub pages: Vec<(&'static str, String)>,
    /// How far the clock of the member is ahead of the local one, in seconds.
    pub clock_ahead_s: Option<f64>,
    /// Where the member has certificates, each with the seconds until the first of them expires.
    pub certificates: Vec<(String, f64)>,
}

impl MemberResponses {
    pub(crate) fn new(metrics: Result<Metrics, String>) -> MemberResponses {
        MemberResponses {
            status: StatusResponse::default(),
            members: Vec::new(),
            hash: None,
            reads: None,
            writes: None,
            sync: None,
            metrics,
            details: Value::Null,
            is_health_unknown: false,
            load: None,
            connections: None,
            pages: Vec::new(),
            clock_ahead_s: None,
            certificates: Vec::new(),
        }
    }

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
            _ if self.is_health_unknown => "unknown".into(),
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
    pub error: Option<QueryError>,
}

impl Latency {
    pub fn median(&self) -> Option<Duration> {
        let mut sorted = self.took.clone();
        sorted.sort();
        sorted.get(sorted.len() / 2).copied()
    }
}

/// Queries all members, and then surveys what does not respond. Ends by the deadline of `client`, if it has one.
pub async fn collect(client: &Client, options: &Options, login_error: Option<String>) -> Report {
    let (targets, mut report) = query_all(client, options).await;
    let (strays, survey, mut compatibility, public) = tokio::join!(
        members::strays(client, &targets),
        survey::run(client, &report, &options.metrics_urls),
        switch::collect(client, &report),
        collect_public(client, &report),
    );

    report.discard_other_clusters();
    let responding = Vec::from_iter(report.members.iter().filter(|member| member.responses.is_ok()));
    compatibility.members.retain(|release| responding.iter().any(|member| member.name == release.name));
    Report { strays, survey, login_error, compatibility, public: public.map(Box::new), ..report }
}

/// Finds and queries all members. Leaves a part of the time until the deadline of `client` for further questions.
pub async fn query_all(client: &Client, options: &Options) -> (Vec<Target>, Report) {
    let client = deadline::shortened(client, deadline::ANSWER_SHARE);
    let pause = tokio::time::sleep(members::PATIENCE);
    let (searches, list_error) = members::search(&client, &[]).await;
    if list_error.is_none() {
        // In this time, the members notice that the process of a peer has ended.
        tokio::select! {
            true = are_all_reached(&searches) => {}
            () = pause => {}
        }
    }

    let time = SystemTime::now();
    let queried = searches.into_iter().map(async |search| {
        let target = search.await;
        let member = query_member(&client, &target, options).await;
        (target, member)
    });
    let (targets, members): (Vec<_>, Vec<_>) = join_all(queried).await.into_iter().unzip();
    let mut report = Report::new(time, members, list_error);
    if let Some(timeout) = options.hash_timeout {
        hash(&mut report, &targets, timeout).await;
    }
    (targets, report)
}

async fn are_all_reached(searches: &[Pending<Target>]) -> bool {
    join_all(searches.iter().cloned()).await.iter().all(|target| target.client.is_ok())
}

/// Queries the members that [`members::find`] has found.
pub async fn collect_from(
    client: &Client,
    (targets, list_error): (Vec<Target>, Option<String>),
    options: &Options,
) -> Report {
    let time = SystemTime::now();
    let members = join_all(targets.iter().map(|target| query_member(client, target, options))).await;
    let mut report = Report::new(time, members, list_error);
    if let Some(timeout) = options.hash_timeout {
        hash(&mut report, &targets, timeout).await;
    }
    report
}

async fn query_member(client: &Client, target: &Target, options: &Options) -> MemberReport {
    MemberReport {
        member: target.member.clone(),
        name: target.name(),
        endpoint: target.endpoint.clone(),
        responses: Box::pin(query::member(client, target, options)).await,
    }
}

async fn collect_public(client: &Client, report: &Report) -> Option<Report> {
    let refusing = Vec::from_iter(report.members.iter().filter(|member| member.is_refused()));
    let answers = join_all(refusing.iter().map(|member| query_public(client, &member.endpoint))).await;

    let mut found = BTreeMap::new();
    for (member, answer) in refusing.iter().zip(answers) {
        let (id, responses) = answer?;
        for peer in &responses.health().peers {
            found.entry(parse_id(&peer.member_id)?).or_insert(("", Err(QueryError::from(""))));
        }
        found.insert(id, (&member.endpoint, Ok(responses)));
    }

    let members = Vec::from_iter(found.into_iter().map(|(id, (endpoint, responses))| MemberReport {
        member: Member { id, ..Member::default() },
        name: endpoint.into(),
        endpoint: endpoint.into(),
        responses,
    }));
    (!members.is_empty()).then(|| Report::new(report.time, members, None))
}

/// Returns the id and the pages of a Balsa member without a leader.
async fn query_public(client: &Client, endpoint: &str) -> Option<(u64, MemberResponses)> {
    let client = client.for_endpoint(endpoint);
    let details = query::details_over_http(&client, 0).await?;
    let page = health::Page::deserialize(&details).ok().filter(|page| page.leader_id.is_none())?;
    let id = parse_id(&page.member_id)?;

    let (metrics, (pages, clock_ahead_s)) =
        tokio::join!(client.http_get("/metrics"), query::pages(&client, id));
    let metrics = metrics.map(|page| Metrics::parse(page.body())).map_err(|error| error.to_string());
    Some((id, MemberResponses { details, pages, clock_ahead_s, ..MemberResponses::new(metrics) }))
}

fn parse_id(hex: &str) -> Option<u64> {
    u64::from_str_radix(hex, 16).ok()
}

/// Returns what a Balsa member knows about its own data.
pub async fn data_health(client: &Client) -> Option<health::Data> {
    let page = query::details_over_http(client, 0).await?;
    health::Data::deserialize(&page["data"]).ok()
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
