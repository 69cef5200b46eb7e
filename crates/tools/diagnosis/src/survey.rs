//! Finds out what runs at the addresses where no member of the cluster responds.
//!
//! A member that has never joined a quorum, or that cannot use its data, does not serve clients. But its peer port tells
//! its cluster, and Balsa's `/health` tells why it waits.
mod ports;

use std::collections::BTreeSet;
use std::time::Duration;

use client::{Client, ErrorKind};
use futures_util::future::join_all;
use proto::etcdserverpb::{Member, MemberListRequest, StatusRequest, StatusResponse};
use serde::Deserialize;
use serde_json::Value;

use crate::collect::{MemberReport, Report};
use crate::deadline;
use crate::metrics::{Metrics, START_TIME};

/// Limit of each request to a member that does not serve. Go etcd leaves those to its client port unanswered.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The share of the time for the client ports. The rest is for the peer ports.
const FIRST_STEP_SHARE: f64 = 0.5;
/// Start of each reason in `/health` of a Balsa member that does not serve yet.
const WAIT_PREFIX: &str = "this member ";

#[derive(Default)]
pub struct Survey {
    /// The members that were found, grouped by their clusters.
    pub clusters: Vec<Vec<View>>,
    pub waits: Vec<Wait>,
}

/// What one running member says about its cluster.
#[derive(Clone, Default)]
pub struct View {
    /// The endpoints and peer URLs that lead to the member.
    pub addresses: Vec<String>,
    pub cluster_id: u64,
    pub member_id: Option<u64>,
    pub members: Vec<Member>,
    /// `None` if only the peer port has answered. Otherwise the first address is an endpoint.
    pub status: Option<StatusResponse>,
    /// When the process has started, in seconds since 1970.
    pub start_s: Option<f64>,
}

/// A Balsa member that runs, but does not serve.
pub struct Wait {
    /// The endpoint and peer URLs of the member, or else the URL of its metrics.
    pub addresses: Vec<String>,
    pub reason: String,
}

impl Survey {
    pub fn is_split(&self) -> bool {
        self.clusters.len() > 1
    }

    /// Returns whether a member at `address` has told its cluster.
    pub fn has_view_at(&self, address: &str) -> bool {
        self.clusters.iter().flatten().any(|view| view.addresses.iter().any(|known| known == address))
    }

    pub fn has_wait_at(&self, address: &str) -> bool {
        self.waits.iter().any(|wait| wait.addresses.iter().any(|known| known == address))
    }

    /// Returns whether a split or a wait is the reason why no member of the cluster responds at `address`.
    pub fn explains(&self, address: &str) -> bool {
        self.has_wait_at(address) || (self.is_split() && self.has_view_at(address))
    }

    /// Adds a view to its cluster. A member that was found under two addresses stays one.
    pub(crate) fn add(&mut self, view: View) {
        let is_own = |cluster: &&mut Vec<View>| {
            cluster.iter().all(|known| known.cluster_id == view.cluster_id && !known.is_twin_of(&view))
        };
        let Some(cluster) = self.clusters.iter_mut().find(is_own) else {
            self.clusters.push(vec![view]);
            return;
        };
        match cluster.iter_mut().find(|known| known.has_id_of(&view)) {
            Some(known) => known.addresses.extend(view.addresses),
            None => cluster.push(view),
        }
    }
}

impl View {
    /// Returns the entry of the member in its own list.
    pub fn own_entry(&self) -> Option<&Member> {
        self.members.iter().find(|member| Some(member.id) == self.member_id)
    }

    fn has_id_of(&self, other: &View) -> bool {
        self.member_id.is_some() && self.member_id == other.member_id
    }

    /// Returns whether `other` is another process with the same member id. Ids are hashes of the first peer URLs and the
    /// token, so all members that were first started with the defaults have the same.
    fn is_twin_of(&self, other: &View) -> bool {
        let entries = self.own_entry().zip(other.own_entry());
        let advertises_else = entries
            .is_some_and(|(own, other)| own.name != other.name || own.client_ur_ls != other.client_ur_ls);
        let has_other_start = self.start_s.zip(other.start_s).is_some_and(|(own, other)| own != other);
        self.has_id_of(other) && (advertises_else || has_other_start)
    }

    fn serving(
        endpoint: &str,
        status: StatusResponse,
        members: Vec<Member>,
        metrics: Option<&Metrics>,
    ) -> View {
        let header = status.header.unwrap_or_default();
        // A load balancer may have passed the request for the metrics to another member.
        let id = golang::hex(header.member_id);
        let is_own = |metrics: &&Metrics| metrics.by_label("etcd_server_id", "server_id") == [(&*id, 1.0)];
        View {
            addresses: vec![endpoint.to_owned()],
            cluster_id: header.cluster_id,
            member_id: Some(header.member_id),
            members,
            status: Some(status),
            start_s: metrics.filter(is_own).and_then(|metrics| metrics.sum(START_TIME)),
        }
    }
}

/// A member or an endpoint that does not respond.
struct Silent {
    /// Empty for a member that has never started.
    endpoint: String,
    peer_urls: Vec<String>,
}

impl Silent {
    fn addresses(&self) -> Vec<String> {
        let all = [&self.endpoint].into_iter().chain(&self.peer_urls);
        all.filter(|address| !address.is_empty()).cloned().collect()
    }
}

/// Surveys the members of `report`, and the endpoints of `client` that lead to none of them.
pub(crate) async fn run(client: &Client, report: &Report, metrics_urls: &[String]) -> Survey {
    let mut views = Vec::from_iter(report.members.iter().filter_map(view_of_member));
    let missing = Vec::from_iter(
        report.members.iter().filter(|member| member.responses.is_err() && !report.is_connected(member)),
    );

    let is_unused = |endpoint: &&String| report.members.iter().all(|member| member.endpoint != **endpoint);
    let unused = Vec::from_iter(client.endpoints().iter().filter(is_unused));
    // `ErrorKind::Other` includes the case that another member responds at the endpoint.
    let is_taken = |member: &&&MemberReport| {
        !member.endpoint.is_empty()
            && member.responses.as_ref().is_err_and(|error| error.kind == ErrorKind::Other)
    };
    let taken = missing.iter().filter(is_taken).map(|member| &member.endpoint);
    let hurried = deadline::shortened(client, FIRST_STEP_SHARE);
    let asked = unused.iter().copied().chain(taken).map(|endpoint| ask_client_port(&hurried, endpoint));
    views.extend(join_all(asked).await.into_iter().flatten());

    // A member that has restarted during this command is not a second process.
    let began_s = report.time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    for view in &mut views {
        view.start_s = view.start_s.filter(|start_s| *start_s < began_s);
    }

    let has_view = |endpoint: &&String| views.iter().any(|view| view.addresses.contains(endpoint));
    let silent = silent(&missing, unused.into_iter().filter(|endpoint| !has_view(endpoint)).collect());

    let client = client.clone().with_timeout(Some(PROBE_TIMEOUT));
    let (peer_views, waits) = tokio::join!(
        join_all(silent.iter().map(|silent| ask_peer_port(&client, silent))),
        find_waits(&client, &silent, metrics_urls)
    );
    views.extend(peer_views.into_iter().flatten());

    let further = further_members(report, &views);
    views.extend(
        join_all(further.iter().map(|silent| ask_peer_port(&client, silent))).await.into_iter().flatten(),
    );

    let mut survey = Survey { clusters: Vec::new(), waits };
    for view in views {
        survey.add(view);
    }
    survey
}

/// Returns the `missing` members, and the `endpoints` that belong to none of them.
fn silent(missing: &[&MemberReport], endpoints: Vec<&String>) -> Vec<Silent> {
    let mut all = Vec::from_iter(missing.iter().map(|member| Silent {
        endpoint: member.endpoint.clone(),
        peer_urls: member.member.peer_ur_ls.clone(),
    }));
    for endpoint in endpoints {
        // A member that has never started has published no endpoint.
        let peer_url = ports::peer_url(endpoint).unwrap_or_default();
        let is_owner = |silent: &&mut Silent| {
            silent.endpoint.is_empty() && silent.peer_urls.iter().any(|url| ports::is_same(url, &peer_url))
        };
        match all.iter_mut().find(is_owner) {
            Some(owner) => owner.endpoint.clone_from(endpoint),
            None => all.push(Silent { endpoint: endpoint.clone(), peer_urls: Vec::new() }),
        }
    }
    all
}

/// Returns the members that `views` list, and that have not been asked yet.
fn further_members(report: &Report, views: &[View]) -> Vec<Silent> {
    let in_report = report.members.iter().flat_map(|member| &member.member.peer_ur_ls);
    let answered = views.iter().filter_map(View::own_entry).flat_map(|member| &member.peer_ur_ls);
    let known = BTreeSet::from_iter(in_report.chain(answered));

    let listed = views.iter().flat_map(|view| &view.members).map(|member| &member.peer_ur_ls);
    let new = BTreeSet::from_iter(listed.filter(|urls| !urls.iter().any(|url| known.contains(url))));
    new.into_iter().map(|urls| Silent { endpoint: String::new(), peer_urls: urls.clone() }).collect()
}

fn view_of_member(member: &MemberReport) -> Option<View> {
    // Learners do not list the members.
    let responses = member.responses.as_ref().ok().filter(|responses| !responses.members.is_empty())?;
    let metrics = responses.metrics.as_ref().ok();
    Some(View::serving(&member.endpoint, responses.status.clone(), responses.members.clone(), metrics))
}

async fn ask_client_port(client: &Client, endpoint: &str) -> Option<View> {
    let client = client.for_endpoint(endpoint);
    client.check_connection().await.ok()?;
    let status = client.status(StatusRequest {}).await.ok()?;
    let list = client.member_list(MemberListRequest { linearizable: false }).await.ok()?;
    let metrics = client.http_get("/metrics").await.ok().map(|page| Metrics::parse(page.body()));
    Some(View::serving(endpoint, status, list.members, metrics.as_ref()))
}

/// An entry of the page `/members` of a peer port.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PeerEntry {
    id: u64,
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    client_urls: Vec<String>,
}

async fn ask_peer_port(client: &Client, silent: &Silent) -> Option<View> {
    let url = silent.peer_urls.first().cloned().or_else(|| ports::peer_url(&silent.endpoint))?;
    // The loopback address of another machine would lead to a server on this one.
    if ports::is_loopback(&url) && !client.endpoints().iter().any(|endpoint| ports::is_loopback(endpoint)) {
        return None;
    }

    let response = client.for_endpoint(&url).http_get("/members").await.ok()?;
    let cluster_id = response.headers().get("x-etcd-cluster-id")?.to_str().ok()?;
    let cluster_id = u64::from_str_radix(cluster_id, 16).ok()?;
    let entries: Vec<PeerEntry> = serde_json::from_str(response.body()).ok()?;
    let members = Vec::from_iter(entries.into_iter().map(|entry| Member {
        id: entry.id,
        name: entry.name,
        peer_ur_ls: entry.peer_urls,
        client_ur_ls: entry.client_urls,
        ..Member::default()
    }));

    let own = match &members[..] {
        [] => return None,
        [only] => Some(only),
        all => all.iter().find(|member| member.peer_ur_ls.iter().any(|listed| ports::is_same(listed, &url))),
    };
    let member_id = own.map(|member| member.id);
    Some(View { addresses: silent.addresses(), cluster_id, member_id, members, status: None, start_s: None })
}

async fn find_waits(client: &Client, silent: &[Silent], metrics_urls: &[String]) -> Vec<Wait> {
    if silent.is_empty() {
        return Vec::new();
    }
    let at_own_ports = silent.iter().map(|silent| async move {
        let endpoint = match silent.endpoint.as_str() {
            "" => ports::client_url(silent.peer_urls.first()?)?,
            endpoint => endpoint.to_owned(),
        };
        // A member that cannot use its data closes its client port.
        let urls = Vec::from_iter(ports::metrics_url(&endpoint).into_iter().chain([endpoint]));
        let reasons = join_all(urls.iter().map(|url| ask_for_reason(client, url))).await;
        Some(Wait { addresses: silent.addresses(), reason: reasons.into_iter().flatten().next()? })
    });
    let at_named_ports = metrics_urls.iter().map(|url| async move {
        let reason = ask_for_reason(client, url).await?;
        // The page does not name its member.
        let is_on_host =
            |silent: &&Silent| silent.addresses().iter().any(|own| ports::host(own) == ports::host(url));
        let addresses = match Vec::from_iter(silent.iter().filter(is_on_host))[..] {
            [only] => only.addresses(),
            _ => vec![url.clone()],
        };
        Some(Wait { addresses, reason })
    });
    let (at_own_ports, at_named_ports) = tokio::join!(join_all(at_own_ports), join_all(at_named_ports));

    let mut waits = Vec::from_iter(at_own_ports.into_iter().flatten());
    for wait in at_named_ports.into_iter().flatten() {
        if waits.iter().all(|known| known.addresses != wait.addresses) {
            waits.push(wait);
        }
    }
    waits
}

async fn ask_for_reason(client: &Client, url: &str) -> Option<String> {
    let response = client.for_endpoint(url).http_get("/health?serializable=true").await.ok()?;
    let page: Value = serde_json::from_str(response.body()).ok()?;
    page["reason"].as_str().filter(|reason| reason.starts_with(WAIT_PREFIX)).map(str::to_owned)
}
