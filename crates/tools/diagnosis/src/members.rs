//! The members of a cluster, each with a client of its own.
use std::collections::{BTreeMap, BTreeSet};

use client::{Client, Error};
use futures_util::future::join_all;
use proto::etcdserverpb::{AlarmMember, AlarmType, Member, MemberListRequest, StatusRequest, StatusResponse};

use crate::balancer;
use crate::error::QueryError;
use crate::metrics::Metrics;

const OPEN_ATTEMPTS: usize = 3;

/// A member and how to reach it.
#[derive(Clone)]
pub struct Target {
    pub member: Member,
    /// The endpoint at which the member responds, or else the first one that was tried.
    pub endpoint: String,
    /// Client for this member alone, or the reason why it cannot be reached.
    pub client: Result<Client, QueryError>,
    endpoints: Vec<String>,
    /// The given endpoints that lead to several members.
    balancers: Vec<String>,
}

/// Returns whether a call has timed out, or the cluster cannot serve it at the moment.
pub fn is_unavailable(error: &Error) -> bool {
    match error {
        Error::Deadline => true,
        Error::Server(status) => client::code_name(status.code()) == "Unavailable",
        _ => false,
    }
}

/// Returns the text of an error without the prefixes of gRPC.
pub fn reason(error: &Error) -> String {
    if matches!(error, Error::Deadline) {
        return "timeout".to_owned();
    }
    let text = error.to_string();
    if text == "etcdserver: user name is empty" {
        return format!("{text}; set --user");
    }
    let text = text.split_once(" desc = ").map_or(text.as_str(), |(_, text)| text);
    text.rsplit_once(": connect: ").map_or(text, |(_, text)| text).to_owned()
}

/// Shown instead of a name for an alarm without a member, which has the id 0.
pub const ALL_MEMBERS: &str = "all members";

/// Returns the raised alarms with the names of their members, from the statuses of members. Unlike a request for
/// alarms, this works without a leader.
pub fn alarms<'a>(
    statuses: impl Iterator<Item = &'a StatusResponse>,
    name_of: impl Fn(u64) -> Option<String>,
) -> BTreeMap<i32, BTreeSet<String>> {
    let mut raised: BTreeMap<i32, BTreeSet<String>> = BTreeMap::new();
    for alarm in statuses.flat_map(alarms_of) {
        let name = match alarm.member_id {
            0 => ALL_MEMBERS.to_owned(),
            id => name_of(id).unwrap_or_else(|| format!("{id:x}")),
        };
        raised.entry(alarm.alarm).or_default().insert(name);
    }
    raised
}

fn alarms_of(status: &StatusResponse) -> Vec<AlarmMember> {
    let parse = |text: &String| {
        // Go omits the id if it is 0.
        let (member_id, alarm) = match text.trim().strip_prefix("memberID:") {
            Some(rest) => rest.split_once(' ').and_then(|(id, alarm)| Some((id.parse().ok()?, alarm)))?,
            None => (0, text.as_str()),
        };
        let alarm = AlarmType::from_str_name(alarm.trim().strip_prefix("alarm:")?)?;
        Some(AlarmMember { member_id, alarm: alarm.into() })
    };
    status.errors.iter().filter_map(parse).collect()
}

/// Returns the quota of a member in bytes.
#[allow(clippy::cast_precision_loss)] // sizes are far below 2^52
pub fn quota(status: &StatusResponse, metrics: Option<&Metrics>) -> Option<f64> {
    let reported = status.db_size_quota as f64;
    // Members before version 3.6 only show the quota in their metrics.
    let quota = if reported > 0.0 { Some(reported) } else { metrics?.sum("etcd_server_quota_backend_bytes") };
    quota.filter(|quota| *quota > 0.0)
}

/// Returns the size of the database as a share of its quota.
#[allow(clippy::cast_precision_loss)] // sizes are far below 2^52
pub fn quota_share(status: &StatusResponse, metrics: Option<&Metrics>) -> Option<f64> {
    quota(status, metrics).map(|quota| status.db_size as f64 / quota)
}

/// Returns the role that the member `id` reports in its status.
pub fn role(id: u64, status: &StatusResponse) -> &'static str {
    match status.leader {
        _ if status.is_learner => "learner",
        leader if leader == id => "leader",
        0 => "no leader",
        _ => "follower",
    }
}

/// Finds all members of the cluster that the endpoints of `client` belong to. If no endpoint returns the member list,
/// the result has a member for each endpoint, and the reason.
pub async fn find(client: &Client) -> (Vec<Target>, Option<String>) {
    find_again(client, &[]).await
}

/// Like [`find`], but also asks the `known` members that have responded, because the endpoints of `client` may be down.
pub(crate) async fn find_again(client: &Client, known: &[Target]) -> (Vec<Target>, Option<String>) {
    let others = known.iter().filter(|target| target.client.is_ok()).map(|target| &target.endpoint);
    let others = BTreeSet::from_iter(others.filter(|endpoint| !client.endpoints().contains(endpoint)));
    let given = client.endpoints().iter().chain(others).map(|endpoint| open(client, endpoint));
    let given = join_all(given).await;
    let (mut list_error, mut listed) = ("no endpoint responds".to_owned(), None::<(&Client, Vec<Member>)>);
    for (_, client) in given.iter().filter_map(|(_, connected)| connected.as_ref().ok()) {
        // Without a leader, a linearizable list is not available.
        match client.member_list(MemberListRequest { linearizable: false }).await {
            // A member that has lost the others must not hide them.
            Ok(list) if listed.as_ref().is_none_or(|(_, known)| known.len() < list.members.len()) => {
                listed = Some((client, list.members))
            }
            Ok(_) => {}
            Err(error) => list_error = reason(&error),
        }
        let is_listed = |(id, _): &(u64, Client)| {
            listed.iter().flat_map(|(_, members)| members).any(|member| member.id == *id)
        };
        if given.iter().flat_map(|(_, connected)| connected).all(is_listed) {
            break;
        }
    }
    if let Some((client, members)) = listed {
        return (targets(client, members, &given).await, None);
    }
    let unlisted = given.into_iter().map(|(endpoint, connected)| {
        let id = connected.as_ref().map_or(0, |(id, _)| *id);
        let member = Member { id, client_ur_ls: vec![endpoint.clone()], ..Member::default() };
        let endpoints = vec![endpoint.clone()];
        Target {
            member,
            endpoint,
            client: connected.map(|(_, client)| client),
            endpoints,
            balancers: Vec::new(),
        }
    });
    (unlisted.collect(), Some(list_error))
}

/// Returns the endpoints of `client` that lead to none of `targets`, each with the reason if it does not respond.
pub(crate) async fn strays(client: &Client, targets: &[Target]) -> Vec<(String, Option<String>)> {
    let is_used = |endpoint: &&String| {
        targets.iter().any(|target| target.client.is_ok() && target.endpoint == **endpoint)
    };
    let check = async |endpoint: &String| match identify(&client.for_endpoint(endpoint)).await {
        Ok(id) => targets.iter().all(|target| target.member.id != id).then(|| (endpoint.clone(), None)),
        // A member that does not respond has its own finding.
        Err(error) => {
            targets.iter().all(|target| target.client.is_ok()).then(|| (endpoint.clone(), Some(error.text)))
        }
    };
    join_all(client.endpoints().iter().filter(|endpoint| !is_used(endpoint)).map(check))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// An endpoint from the flags, with the id of its member.
type ConfiguredEndpoint = (String, Result<(u64, Client), QueryError>);

async fn open(client: &Client, endpoint: &str) -> ConfiguredEndpoint {
    let mut attempts = 1;
    loop {
        let client = client.for_endpoint(endpoint);
        match identify(&client).await {
            // A balancer may have chosen a member that is down.
            Err(error) if !error.is_response() && !error.is_timeout() && attempts < OPEN_ATTEMPTS => {
                attempts += 1
            }
            result => return (endpoint.to_owned(), result.map(|id| (id, client))),
        }
    }
}

async fn targets(client: &Client, mut members: Vec<Member>, given: &[ConfiguredEndpoint]) -> Vec<Target> {
    members.sort_by(|left, right| left.name.cmp(&right.name));
    let connected =
        || given.iter().filter_map(|(endpoint, connected)| Some((endpoint, connected.as_ref().ok()?)));
    let targets = members.into_iter().map(|member| async move {
        // Advertised URLs may not be reachable from here, for example behind a forwarded port.
        let own = || connected().filter(|(_, (id, _))| *id == member.id);
        let endpoints =
            Vec::from_iter(own().map(|(endpoint, _)| endpoint).chain(&member.client_ur_ls).cloned());
        let endpoint = endpoints.first().cloned().unwrap_or_default();
        // Another connection could lead to another member.
        let kept = own().next().map(|(_, (_, client))| client.clone()).ok_or("".into());
        let mut target = Target { member, endpoint, client: kept, endpoints, balancers: Vec::new() };
        if target.client.is_err() {
            target.connect(client).await;
        }
        target
    });
    let mut targets = join_all(targets).await;

    if targets.iter().any(|target| target.client.is_err()) {
        let mut balancers = Vec::new();
        for (endpoint, (id, _)) in connected() {
            balancers.extend(balancer::is_balanced(client, endpoint, *id).await.then(|| endpoint.clone()));
        }
        for target in &mut targets {
            target.balancers.clone_from(&balancers);
            target.connect_through_balancer(client).await;
        }
    }
    targets
}

impl Target {
    /// Connects to the first endpoint at which the member responds.
    pub async fn connect(&mut self, client: &Client) {
        let mut failed = None;
        for endpoint in self.endpoints.iter().filter(|endpoint| !self.balancers.contains(endpoint)) {
            let client = client.for_endpoint(endpoint);
            let error = match identify(&client).await {
                Ok(id) if id == self.member.id || self.member.id == 0 => {
                    self.endpoint.clone_from(endpoint);
                    self.client = Ok(client);
                    return;
                }
                Ok(id) => {
                    format!("member {id:x} responds there; correct --advertise-client-urls").as_str().into()
                }
                Err(error) => error,
            };
            failed.get_or_insert(error);
        }
        let absence = if self.endpoints.is_empty() {
            "it has not started yet"
        } else {
            "only other members respond there"
        };
        self.client = Err(failed.unwrap_or_else(|| absence.into()));
        self.connect_through_balancer(client).await;
    }

    async fn connect_through_balancer(&mut self, client: &Client) {
        for endpoint in &self.balancers {
            if self.client.is_err()
                && !self.endpoints.is_empty()
                && let Some(client) = balancer::connect(client, endpoint, self.member.id).await
            {
                self.endpoint.clone_from(endpoint);
                self.client = Ok(client);
            }
        }
    }

    /// Returns the name of the member, or what else identifies it.
    pub fn name(&self) -> String {
        match (&*self.member.name, self.member.id) {
            ("", 0) => self.endpoint.clone(),
            ("", id) => format!("{id:x}"),
            (name, _) => name.to_owned(),
        }
    }
}

/// Returns the id of the member at the first endpoint of `client`.
pub(crate) async fn identify(client: &Client) -> Result<u64, QueryError> {
    client.check_connection().await?;
    let status = client.status(StatusRequest {}).await?;
    Ok(status.header.unwrap_or_default().member_id)
}

/// Returns the metrics of each member: from the pages at `urls`, or from the client URLs if there are none.
pub async fn metrics(client: &Client, targets: &[Target], urls: &[String]) -> Vec<Result<String, String>> {
    let fetch = |client: Client, id: u64| async move {
        let response = balancer::page(&client, id, "/metrics").await?;
        match response.status().is_success() {
            true => Ok(response.into_body()),
            false => Err(format!("GET /metrics: {}", response.status())),
        }
    };
    if urls.is_empty() {
        let pages = targets.iter().map(|target| async move {
            fetch(target.client.clone().map_err(|error| error.text)?, target.member.id).await
        });
        return join_all(pages).await;
    }
    let pages = join_all(urls.iter().map(|url| fetch(client.for_endpoint(url), 0))).await;
    let page_of = |target: &Target| {
        let is_own = |page: &&String| balancer::author(page) == Some(golang::hex(target.member.id));
        let own = pages.iter().flatten().find(is_own).cloned();
        own.ok_or_else(|| {
            let errors: Vec<&str> =
                pages.iter().filter_map(|page| page.as_ref().err().map(String::as_str)).collect();
            match errors.is_empty() {
                true => "no page of --metrics-url belongs to this member".to_owned(),
                false => format!("no page of --metrics-url belongs to this member: {}", errors.join("; ")),
            }
        })
    };
    targets.iter().map(page_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_read_from_the_errors_of_statuses() {
        let status = |errors: &[&str]| {
            let errors = errors.iter().map(|error| (*error).to_owned()).collect();
            StatusResponse { errors, ..StatusResponse::default() }
        };
        let all = [
            status(&["etcdserver: no leader", "memberID:12 alarm:NOSPACE"]),
            status(&[
                "memberID:12 alarm:NOSPACE",
                "memberID:7  alarm:NOSPACE ",
                "memberID:7 alarm:CORRUPT",
                "alarm:CORRUPT ",
            ]),
        ];
        let raised = alarms(all.iter(), |id| (id == 7).then(|| "m7".to_owned()));
        let names = |alarm: AlarmType| raised[&alarm.into()].iter().map(String::as_str).collect::<Vec<_>>();
        assert_eq!(
            (names(AlarmType::Nospace), names(AlarmType::Corrupt)),
            (vec!["c", "m7"], vec![ALL_MEMBERS, "m7"])
        );
    }
}
