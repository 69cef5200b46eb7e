//! The members of a cluster, each with a client of its own.
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use client::{Client, Error};
use futures_util::future::{BoxFuture, Shared, join_all, select_ok};
use futures_util::{FutureExt, StreamExt};
use proto::etcdserverpb::{AlarmMember, AlarmType, Member, MemberListRequest, StatusRequest, StatusResponse};

use crate::error::QueryError;
use crate::metrics::Metrics;
use crate::{balancer, deadline};

/// Time after which a command with a deadline stops waiting for the members that have not answered yet.
pub(crate) const PATIENCE: Duration = Duration::from_millis(500);
/// The error with which a member refuses a request without a login.
pub(crate) const USER_NAME_EMPTY: &str = "etcdserver: user name is empty";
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
    if text == USER_NAME_EMPTY {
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
    let (searches, list_error) = search(client, known).await;
    let mut targets = join_all(searches).await;

    // A member that has answered at a balancer's address may not do so on the next connection.
    let balancers = targets.iter().map(|target| &target.balancers).find(|found| !found.is_empty());
    let balancers = balancers.cloned().unwrap_or_default();
    for target in &mut targets {
        target.balancers.clone_from(&balancers);
    }
    (targets, list_error)
}

/// Work that several members may wait for.
pub(crate) type Pending<T> = Shared<BoxFuture<'static, T>>;

/// An endpoint from the flags.
#[derive(Clone)]
struct Given {
    endpoint: String,
    answer: Pending<Result<Answer, QueryError>>,
}

#[derive(Clone)]
struct Answer {
    id: u64,
    client: Client,
    members: Result<Vec<Member>, String>,
}

impl Given {
    /// Returns the answer, if it has already arrived.
    fn arrived(&self) -> Option<&Answer> {
        self.answer.peek()?.as_ref().ok()
    }
}

/// Like [`find_again`], but each member is reached by a future of its own, so that a silent one delays no other.
pub(crate) async fn search(client: &Client, known: &[Target]) -> (Vec<Pending<Target>>, Option<String>) {
    let others = known.iter().filter(|target| target.client.is_ok()).map(|target| &target.endpoint);
    let others = BTreeSet::from_iter(others.filter(|endpoint| !client.endpoints().contains(endpoint)));
    let given = Vec::from_iter(client.endpoints().iter().chain(others).map(|endpoint| Given {
        endpoint: endpoint.clone(),
        answer: open(client.clone(), endpoint.clone()).boxed().shared(),
    }));
    wait_for_lists(client, &given).await;

    match choose_list(&given) {
        Ok(mut members) => {
            members.sort_by(|left, right| left.name.cmp(&right.name));
            let balancers = find_balancers(client.clone(), given.clone()).boxed().shared();
            let reach =
                |member| reach(client.clone(), member, given.clone(), balancers.clone()).boxed().shared();
            (members.into_iter().map(reach).collect(), None)
        }
        Err(error) => {
            (given.into_iter().map(|given| unlisted(given).boxed().shared()).collect(), Some(error))
        }
    }
}

/// Waits for the answers of all endpoints. With a deadline, a single member list suffices once a part of the time has passed.
async fn wait_for_lists(client: &Client, given: &[Given]) {
    let all = join_all(given.iter().map(|given| given.answer.clone()));
    let Some(time_left) = deadline::time_left(client) else {
        all.await;
        return;
    };

    let lists = given.iter().map(|given| given.answer.clone().map(|answer| answer.ok()?.members.ok()));
    let first_list = select_ok(lists.map(|list| list.map(|list| list.ok_or(()))));
    let enough = async { tokio::join!(first_list, tokio::time::sleep(PATIENCE.max(time_left / 4))) };
    tokio::select! {
        biased;
        _ = all => {}
        _ = enough => {}
    }
}

/// Returns the first list that has all members that answer, or else the longest. A member that has lost the others must not
/// hide them.
fn choose_list(given: &[Given]) -> Result<Vec<Member>, String> {
    let answers = Vec::from_iter(given.iter().filter_map(Given::arrived));
    let mut chosen: Option<&Vec<Member>> = None;
    let mut list_error = "no endpoint responds";
    for answer in &answers {
        match &answer.members {
            Ok(list) if chosen.is_none_or(|chosen| chosen.len() < list.len()) => chosen = Some(list),
            Ok(_) => {}
            Err(error) => list_error = error,
        }

        let is_listed = |answer: &&Answer| chosen.into_iter().flatten().any(|member| member.id == answer.id);
        if answers.iter().all(is_listed) {
            break;
        }
    }
    chosen.cloned().ok_or_else(|| list_error.to_owned())
}

async fn unlisted(Given { endpoint, answer }: Given) -> Target {
    let answer = answer.await;
    let id = answer.as_ref().map_or(0, |answer| answer.id);
    Target {
        member: Member { id, client_ur_ls: vec![endpoint.clone()], ..Member::default() },
        endpoints: vec![endpoint.clone()],
        endpoint,
        client: answer.map(|answer| answer.client),
        balancers: Vec::new(),
    }
}

/// Returns the endpoints of `client` that lead to none of `targets`, each with the reason if it does not respond.
pub(crate) async fn strays(client: &Client, targets: &[Target]) -> Vec<(String, Option<String>)> {
    let is_used = |endpoint: &&String| {
        let is_settled = |target: &&Target| target.client.as_ref().err().is_none_or(QueryError::is_timeout);
        targets.iter().filter(is_settled).any(|target| target.endpoint == **endpoint)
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

async fn open(client: Client, endpoint: String) -> Result<Answer, QueryError> {
    let mut attempts = 1;
    loop {
        match introduce(client.for_endpoint(&endpoint)).await {
            // A balancer may have chosen a member that is down.
            Err(error) if !error.is_response() && !error.is_timeout() && attempts < OPEN_ATTEMPTS => {
                attempts += 1
            }
            answer => return answer,
        }
    }
}

/// Asks for the status and the members at once, which saves a round trip.
async fn introduce(client: Client) -> Result<Answer, QueryError> {
    // Without a leader, a linearizable list is not available.
    let list = client.member_list(MemberListRequest { linearizable: false });
    let list = list.map(|list| list.map(|list| list.members).map_err(|error| reason(&error))).shared();
    let status = tokio::select! {
        status = first_status(&client) => status?,
        // This branch never completes. It only drives the request for the list while the status is awaited.
        never = list.clone().then(|_| std::future::pending()) => never,
    };

    let members = if status.is_learner { Err("a learner does not list them".to_owned()) } else { list.await };
    Ok(Answer { id: status.header.unwrap_or_default().member_id, client: client.clone(), members })
}

/// Returns the given endpoints that lead to several members.
async fn find_balancers(client: Client, given: Vec<Given>) -> Vec<String> {
    let mut balancers = Vec::new();
    for given in &given {
        if let Some(answer) = given.arrived()
            && balancer::is_balanced(&client, &given.endpoint, answer.id).await
        {
            balancers.push(given.endpoint.clone());
        }
    }
    balancers
}

/// Connects to `member`. Its advertised URLs may not be reachable from here, for example behind a forwarded port.
async fn reach(client: Client, member: Member, given: Vec<Given>, balancers: Pending<Vec<String>>) -> Target {
    let unreached = Target {
        endpoint: member.client_ur_ls.first().cloned().unwrap_or_default(),
        endpoints: member.client_ur_ls.clone(),
        member,
        client: Err("".into()),
        balancers: Vec::new(),
    };
    let at_given = async {
        let own = given.iter().map(|given| Box::pin(unreached.at_given_endpoint(given)));
        Ok(select_ok(own).await?.0)
    };
    let at_advertised = unreached.clone().connected(&client).boxed().shared();
    let at_balancer = async {
        // This takes many connections, so it waits until the member's own URLs fail or seem to hang.
        if let Ok(target) = tokio::time::timeout(PATIENCE, at_advertised.clone()).await
            && target.client.is_ok()
        {
            return Err(());
        }
        let mut target = Target { balancers: balancers.await, ..unreached.clone() };
        target.connect_through_balancer(&client).await;
        target.if_connected()
    };

    let attempts =
        [at_given.boxed(), at_advertised.clone().map(Target::if_connected).boxed(), at_balancer.boxed()];
    match select_ok(attempts).await {
        Ok((target, _)) => target,
        Err(()) => at_advertised.clone().await,
    }
}

impl Target {
    /// Keeps the connection on which the member has answered, because another one could lead to another member.
    async fn at_given_endpoint(&self, given: &Given) -> Result<Target, ()> {
        let answer = given.answer.clone().await.ok().filter(|answer| answer.id == self.member.id).ok_or(())?;
        let mut target =
            Target { endpoint: given.endpoint.clone(), client: Ok(answer.client), ..self.clone() };
        target.endpoints.retain(|endpoint| *endpoint != given.endpoint);
        target.endpoints.insert(0, given.endpoint.clone());
        Ok(target)
    }

    async fn connected(mut self, client: &Client) -> Target {
        self.connect(client).await;
        self
    }

    fn if_connected(self) -> Result<Target, ()> {
        if self.client.is_ok() { Ok(self) } else { Err(()) }
    }

    /// Connects to the first endpoint at which the member responds.
    pub async fn connect(&mut self, client: &Client) {
        match self.identify_at_own_endpoints(client).await {
            Ok((endpoint, client)) => {
                self.endpoint = endpoint;
                self.client = Ok(client);
            }
            Err(error) => {
                self.client = Err(error);
                self.connect_through_balancer(client).await;
            }
        }
    }

    /// Returns the endpoint that answers first with its client, or else the error of the first endpoint.
    async fn identify_at_own_endpoints(&self, client: &Client) -> Result<(String, Client), QueryError> {
        let own = self.endpoints.iter().filter(|endpoint| !self.balancers.contains(endpoint));
        let attempts = own.enumerate().map(|(position, endpoint)| {
            let endpoint = endpoint.clone();
            let client = client.for_endpoint(&endpoint);
            async move { (position, identify(&client).await, endpoint, client) }.boxed()
        });
        let attempts = Vec::from_iter(attempts);

        let mut errors = BTreeMap::new();
        let mut results = pin!(nonblocking::net::race(attempts));
        while let Some((position, result, endpoint, client)) = results.next().await {
            let error = match result {
                Ok(id) if id == self.member.id || self.member.id == 0 => return Ok((endpoint, client)),
                Ok(id) => {
                    format!("member {id:x} responds there; correct --advertise-client-urls").as_str().into()
                }
                Err(error) => error,
            };
            errors.insert(position, error);
        }

        let absence = if self.endpoints.is_empty() {
            "it has not started yet"
        } else {
            "only other members respond there"
        };
        Err(errors.into_values().next().unwrap_or_else(|| absence.into()))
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
    Ok(first_status(client).await?.header.unwrap_or_default().member_id)
}

/// Returns the status. The connection is checked beside the call, which would retry a refused connection until its timeout,
/// and hide the cause.
async fn first_status(client: &Client) -> Result<StatusResponse, QueryError> {
    let ((), status) = tokio::try_join!(biased; client.check_connection(), client.status(StatusRequest {}))?;
    Ok(status)
}

/// Returns the metrics of each member: from the pages at `urls`, or from the client URLs if there are none.
pub async fn metrics(client: &Client, targets: &[Target], urls: &[String]) -> Vec<Result<String, String>> {
    let fetch = |client: Client, id: u64| async move {
        let response = balancer::page(&client, id, "/metrics").await?;
        if !response.status().is_success() {
            return Err(format!("GET /metrics: {}", response.status()));
        }
        Ok::<String, String>(response.into_body())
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
            if errors.is_empty() {
                "no page of --metrics-url belongs to this member".to_owned()
            } else {
                format!("no page of --metrics-url belongs to this member: {}", errors.join("; "))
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
