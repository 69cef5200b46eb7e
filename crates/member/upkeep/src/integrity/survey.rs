//! Client of the requests with which members of Balsa compare and copy their data (docs/formats/peers.md). The server
//! is `routes`. Go etcd responds to the first request with 404, and gets no other.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use engine::copy::STALL_TIMEOUT;
use engine::peer::client::Dialer;
use engine::peer::identity::Identity;
use futures_util::future::join_all;
use grpc::response_body::Body;
use http::{Request, StatusCode};
use hyper::body::Incoming;
use raft::Index;
use replica::{Comparison, DataStatus, Rendezvous, Roster};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Integrity;

/// Prefix of all paths. The number identifies the definition of [`store::Digest`].
pub const PREFIX: &str = "/balsa/data/1/";
/// Query of all requests. It shows that the sender weighs each digest by the data status of its member. A sender without
/// it counts every digest as that of an independent, intact copy.
pub const WEIGHS_STATUS: &str = "standing";
/// Time for which a member waits for an entry that is not committed yet.
pub const ENTRY_WAIT: Duration = Duration::from_secs(1);
/// Time for which a member then waits until it has applied the committed entries.
pub const APPLY_WAIT: Duration = Duration::from_secs(5);
/// Timeout of a request, in addition to the time of its work.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Number of indexes that one comparison tries.
const ATTEMPTS_MAX: usize = 8;
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// Lowest speed at which a member is expected to compute a digest.
const DIGEST_BYTES_PER_SECOND: u64 = 20 << 20;

/// Returns how long the digest of a database may take, including the wait for other hashes.
pub fn digest_timeout(size_bytes: u64) -> Duration {
    Duration::from_secs(30 + size_bytes / DIGEST_BYTES_PER_SECOND)
}

/// What a member can tell without reading its database.
#[derive(Serialize, Deserialize)]
pub struct Status {
    pub id: u64,
    pub applied: u64,
    pub size_bytes: u64,
    pub members: Vec<store::Member>,
    #[serde(default)]
    pub removed: Vec<u64>,
    /// For the revision of each recent compaction, the previous compact revision and the hash.
    pub compactions: BTreeMap<i64, (i64, u32)>,
    /// `None` if the member's release does not keep one.
    #[serde(rename = "standing")]
    pub data_status: Option<DataStatus>,
    /// Whether the member is about to stop for a repair.
    #[serde(default)]
    pub claims_turn: bool,
}

/// Response to a request to pin the state.
#[derive(Serialize, Deserialize)]
pub struct PinResponse {
    pub is_pinned: bool,
    pub applied: u64,
}

/// The other members that have responded.
pub struct Survey<'a> {
    dialer: &'a Dialer,
    identity: &'a Identity,
    /// URL and status, by member id.
    peers: BTreeMap<u64, (String, Status)>,
}

impl<'a> Survey<'a> {
    /// Asks `members` for their status, then the members that those list, because the own list may be damaged.
    pub async fn new(dialer: &'a Dialer, identity: &'a Identity, members: &[store::Member]) -> Survey<'a> {
        let mut survey = Survey { dialer, identity, peers: BTreeMap::new() };
        let known = survey.missing_urls(members);
        survey.ask(&known).await;
        let listed = survey.missing_urls(survey.statuses().flat_map(|status| &status.members));
        survey.ask(&(&listed - &known)).await;
        survey
    }

    fn missing_urls<'m>(&self, members: impl IntoIterator<Item = &'m store::Member>) -> BTreeSet<String> {
        let is_missing = |id| id != self.identity.id.0 && !self.peers.contains_key(&id);
        members
            .into_iter()
            .filter(|member| is_missing(member.id))
            .flat_map(|member| member.peer_urls.clone())
            .collect()
    }

    async fn ask(&mut self, urls: &BTreeSet<String>) {
        let statuses = join_all(urls.iter().map(|url| self.call::<Status>(url, "status", TIMEOUT))).await;
        let responses = urls.iter().zip(statuses);
        self.peers.extend(
            responses.filter_map(|(url, status)| status.map(|status| (status.id, (url.clone(), status)))),
        );
    }

    /// Returns whether the member at `urls` lacks the routes of Balsa, or `None` if it does not respond.
    pub async fn is_go_etcd(&self, urls: &[String]) -> Option<bool> {
        for url in urls {
            let Some(request) = self.request("status", Bytes::new()) else { continue };
            if let Ok(response) = self.dialer.request(url, request, RESPONSE_BYTES_MAX, TIMEOUT).await {
                return Some(response.status() == StatusCode::NOT_FOUND);
            }
        }
        None
    }

    /// Returns the status of each member that has responded.
    pub fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.peers.values().map(|(_, status)| status)
    }

    /// Returns the size of the largest database of the others.
    pub fn size_bytes(&self) -> u64 {
        self.statuses().map(|status| status.size_bytes).max().unwrap_or(0)
    }

    /// Returns the roster of all members. Without the status `own`, this member is stopped for a repair.
    pub fn roster(&self, own: Option<&Status>) -> Roster {
        let mut roster = Roster::default();
        if own.is_none() {
            roster.add(
                self.identity.id.0,
                DataStatus { condition: replica::Condition::Wrong, ..DataStatus::default() },
                [],
            );
        }

        // A member without a data status counts as an independent copy of the same history.
        let first_request = own
            .into_iter()
            .chain(self.statuses())
            .find_map(|status| status.data_status.as_ref()?.first_request);
        for status in self.statuses().chain(own) {
            let data_status =
                status.data_status.clone().unwrap_or(DataStatus { first_request, ..DataStatus::default() });
            roster.add_removed(status.removed.iter().copied());
            roster.add(status.id, data_status, &status.members);
        }
        roster
    }

    /// Lets the members hash their state at one index. Nobody hashes unless enough of them for a quorum reach that
    /// index. Without `local`, the others keep their databases ready for [`Survey::copy`].
    pub async fn compare(&self, local: Option<&Integrity>) -> Comparison {
        let own = local.map(Integrity::status);
        let mut roster = self.roster(own.as_ref());
        let highest = |value: fn(&Status) -> u64| self.statuses().chain(&own).map(value).max().unwrap_or(0);
        let Some(index) = self.pin(local, highest(|status| status.applied), &roster).await else {
            return Comparison::new(Index(0), roster);
        };

        let path = format!("digest/{index}");
        let timeout = digest_timeout(highest(|status| status.size_bytes));
        let (mut digests, own) = tokio::join!(self.call_all(&path, timeout), async {
            local?.digest_for(self.identity.id.0, index).await
        });

        // A member may have installed a snapshot since its first status.
        let statuses = self.call_all::<Status>("status", TIMEOUT).await;
        digests.retain(|id, _| statuses.contains_key(id));
        for (id, Status { data_status, members, .. }) in statuses {
            if let Some(data_status) = data_status {
                roster.add(id, data_status, &members);
            }
        }

        let mut comparison = Comparison::new(index, roster);
        for (id, digest) in digests {
            comparison.add(id, Ok(digest));
        }
        if let Some(digest) = own {
            comparison.add(self.identity.id.0, digest);
        }
        comparison
    }

    /// Requests a comparison from each member whose data status `comparison` has shown to be outdated. Tells the members
    /// that it has confirmed that they need none.
    pub async fn alert(&self, comparison: &Comparison) {
        let unaware: Vec<_> = comparison.unaware_members().filter_map(|id| self.peers.get(&id)).collect();
        join_all(unaware.iter().map(|(url, _)| self.call::<u64>(url, "compare", TIMEOUT))).await;
        let path = format!("confirmed/{}", comparison.index());
        let confirmed: Vec<_> = comparison.confirmed_members().filter_map(|id| self.peers.get(&id)).collect();
        join_all(confirmed.iter().map(|(url, _)| self.call::<()>(url, &path, TIMEOUT))).await;
    }

    /// Returns an index at which enough members for a quorum have pinned their state.
    async fn pin(&self, local: Option<&Integrity>, mut newest: u64, roster: &Roster) -> Option<Index> {
        let quorum = roster.quorum();
        let may_lag = roster.needs_digests(self.identity.id.0);
        if self.peers.is_empty() || self.peers.len() + usize::from(local.is_some()) < quorum {
            return None;
        }

        let mut rendezvous = Rendezvous::default();
        for _ in 0..ATTEMPTS_MAX {
            let index = rendezvous.next_index(newest);
            let path = format!("{}/{index}", if local.is_some() { "pin" } else { "pin-copy" });
            let others = self.call_all::<PinResponse>(&path, ENTRY_WAIT + APPLY_WAIT + TIMEOUT);
            let (others, own) =
                tokio::join!(others, async { Some(local?.pin_for(self.identity.id.0, index, false).await) });
            let all = || others.values().chain(&own);
            // Another attempt helps a member that was ahead, but not one that lags.
            let was_late = all().any(|response| !response.is_pinned && response.applied >= index.0);
            let is_own_ready = own.as_ref().is_none_or(|own| own.is_pinned || may_lag);
            let pinned_count = all().filter(|response| response.is_pinned).count();
            if !was_late && is_own_ready && pinned_count >= quorum {
                return Some(index);
            }
            newest = all().map(|response| response.applied).max()?;
        }
        self.release().await;
        None
    }

    /// Lets the members reuse the pages that they have pinned. A copy that is being sent continues.
    pub async fn release(&self) {
        self.call_all::<()>("release", TIMEOUT).await;
    }

    /// Requests the database that `member` has pinned at `index`.
    pub async fn copy(&self, member: u64, index: Index) -> Result<Incoming, String> {
        let (url, _) = self.peers.get(&member).ok_or("unknown member")?;
        let request = self.request(&format!("copy/{index}"), Body::Empty).ok_or("invalid request")?;
        let response = tokio::time::timeout(STALL_TIMEOUT, self.dialer.send(url, request)).await;
        let response = response.map_err(|_| "i/o timeout")?.map_err(|error| error.to_string())?;
        match response.status() {
            StatusCode::OK => Ok(response.into_body()),
            status => Err(format!("{url} responded with {status}")),
        }
    }

    async fn call_all<T: DeserializeOwned>(&self, path: &str, timeout: Duration) -> BTreeMap<u64, T> {
        let responses = join_all(self.peers.values().map(|(url, _)| self.call(url, path, timeout))).await;
        self.peers.keys().zip(responses).filter_map(|(id, response)| Some((*id, response?))).collect()
    }

    async fn call<T: DeserializeOwned>(&self, url: &str, path: &str, timeout: Duration) -> Option<T> {
        let request = self.request(path, Bytes::new())?;
        let response = self.dialer.request(url, request, RESPONSE_BYTES_MAX, timeout).await.ok()?;
        serde_json::from_slice(response.body()).ok().filter(|_| response.status() == StatusCode::OK)
    }

    fn request<B>(&self, path: &str, body: B) -> Option<Request<B>> {
        let mut request = Request::post(format!("{PREFIX}{path}?{WEIGHS_STATUS}")).body(body).ok()?;
        self.identity.add_headers(request.headers_mut());
        Some(request)
    }
}
