//! Client of the requests between members that are not Raft messages: members, versions, leases, hashes, promotion of a
//! learner. They use HTTP on the peer URLs, as in etcd.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use prost::Message as _;
use proto::{etcdserverpb as pb, leasepb};
use serde::Deserialize;

use super::client::Dialer;
use logging as log;

/// Limit on the length of a response, such as a member list or a hash.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The keys of a lease may fill a gRPC message.
const LEASE_KEYS_BYTES_MAX: usize = i32::MAX as usize;
const TIME_TO_LIVE_PATH: &str = "/leases/internal";
/// The route that renews many leases. The request has their ids and the response their TTLs, each as 8 bytes in
/// big-endian order. A TTL is 0 for a lease that does not exist, and negative for one that needs a request of its own.
pub const RENEWALS_PATH: &str = "/balsa/leases";

/// Why a request to another member failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The member was not reached, or its response is malformed.
    #[error("{0}")]
    Failed(String),
    /// The member responded with this status and text.
    #[error("{0}: {text}", text = .1.trim_end())]
    Refused(StatusCode, String),
}

/// Members of a running cluster, as one member reports them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Id of the cluster.
    pub id: u64,
    /// Members, sorted by id.
    pub members: Vec<store::Member>,
}

/// Response of `/version`. The versions are texts like "3.7.1", "not_decided" or "unknown".
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Versions {
    /// Version of the server.
    #[serde(rename = "etcdserver", default)]
    pub server: String,
    /// Cluster version.
    #[serde(rename = "etcdcluster", default)]
    pub cluster: String,
}

/// Response of `/members/hashkv`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Hash {
    /// The revision in the header: the member's current revision.
    #[serde(default, deserialize_with = "revision")]
    header: i64,
    /// Hash of the key space.
    #[serde(default)]
    pub hash: u32,
    /// The member's compact revision.
    #[serde(default)]
    pub compact_revision: i64,
}

impl Hash {
    /// Returns the member's current revision.
    pub fn revision(&self) -> i64 {
        self.header
    }
}

fn revision<'de, D: serde::Deserializer<'de>>(from: D) -> Result<i64, D::Error> {
    #[derive(Deserialize)]
    struct Header {
        #[serde(default)]
        revision: i64,
    }
    Header::deserialize(from).map(|header| header.revision)
}

const NO_URL: &str = "the member has no peer URL";

/// A request that can be sent to several URLs.
struct PeerRequest<'a> {
    dialer: &'a Dialer,
    method: Method,
    path: &'a str,
    headers: Vec<(header::HeaderName, String)>,
    body: Bytes,
}

impl<'a> PeerRequest<'a> {
    fn get(dialer: &'a Dialer, path: &'a str) -> PeerRequest<'a> {
        PeerRequest { dialer, method: Method::GET, path, headers: Vec::new(), body: Bytes::new() }
    }

    fn post(dialer: &'a Dialer, path: &'a str, body: Vec<u8>) -> PeerRequest<'a> {
        let kind = (header::CONTENT_TYPE, "application/protobuf".to_owned());
        PeerRequest { dialer, method: Method::POST, path, headers: vec![kind], body: body.into() }
    }

    /// Sends the request to one URL. Any status but 200 is an error.
    async fn send(&self, url: &str, timeout: Duration) -> Result<http::Response<Bytes>, RequestError> {
        let mut request = Request::builder().method(self.method.clone()).uri(self.path);
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }

        let failed = |error: &dyn std::fmt::Display| RequestError::Failed(error.to_string());
        let request = request.body(self.body.clone()).map_err(|error| failed(&error))?;
        let bytes_max =
            if self.path == TIME_TO_LIVE_PATH { LEASE_KEYS_BYTES_MAX } else { RESPONSE_BYTES_MAX };
        let sent = self.dialer.request(url, request, bytes_max, timeout);
        let response = sent.await.map_err(|error| failed(&error))?;

        if response.status() == StatusCode::OK {
            return Ok(response);
        }
        let text = String::from_utf8_lossy(response.body()).into_owned();
        Err(RequestError::Refused(response.status(), text))
    }

    /// Sends the request to one URL after another until `decode` accepts a response.
    async fn send_any<T>(
        &self,
        urls: &[String],
        timeout: Duration,
        decode: impl Fn(&http::Response<Bytes>) -> Option<T>,
    ) -> Result<T, RequestError> {
        let mut failed = RequestError::Failed(NO_URL.into());
        for url in urls {
            match self.send(url, timeout).await {
                Ok(response) => match decode(&response) {
                    Some(decoded) => return Ok(decoded),
                    None => {
                        failed =
                            RequestError::Failed(format!("{url}{} returned a malformed response", self.path));
                    }
                },
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }
}

/// Requests the members of the cluster from `urls` in order. Returns the first response that `fits`, or the first one
/// if none fits: if the caller was just added to the cluster, members that have not applied this change do not list it.
/// A response without members ends the search, as in etcd. `log_errors` enables log lines for failed requests.
pub async fn cluster(
    dialer: &Dialer,
    urls: &[String],
    timeout: Duration,
    log_errors: bool,
    fits: impl Fn(&Cluster) -> bool,
) -> Result<Cluster, RequestError> {
    let mut first = None;
    for url in urls {
        match cluster_at(dialer, url, timeout, log_errors).await {
            None => {}
            Some(cluster) if cluster.members.is_empty() => {
                let failed = "failed to get raft cluster member(s) from the given URLs";
                return first.ok_or_else(|| RequestError::Failed(failed.into()));
            }
            Some(cluster) if fits(&cluster) => return Ok(cluster),
            Some(cluster) => {
                first.get_or_insert(cluster);
            }
        }
    }
    first.ok_or_else(|| {
        RequestError::Failed("could not retrieve cluster information from the given URLs".into())
    })
}

/// Requests the members of the cluster from one URL. Returns `None` if that fails.
async fn cluster_at(dialer: &Dialer, url: &str, timeout: Duration, log_errors: bool) -> Option<Cluster> {
    let address = format!("{url}/members");
    let response = match PeerRequest::get(dialer, "/members").send(url, timeout).await {
        Ok(response) => response,
        Err(error) => {
            if log_errors {
                log::warning!(
                    "failed to get cluster response",
                    "address" = address,
                    "error" = error.to_string()
                );
            }
            return None;
        }
    };

    let id = response.headers().get("x-etcd-cluster-id").and_then(|id| id.to_str().ok());
    let Some(id) = id.and_then(|id| u64::from_str_radix(id, 16).ok()) else {
        log::warning!("failed to parse cluster ID", "address" = address);
        return None;
    };

    match serde_json::from_slice::<Option<Vec<store::Member>>>(response.body()) {
        Ok(members) => {
            let mut members = members.unwrap_or_default();
            members.sort_by_key(|member| member.id);
            Some(Cluster { id, members })
        }
        Err(error) => {
            log::warning!(
                "failed to unmarshal cluster response",
                "address" = address,
                "error" = error.to_string()
            );
            None
        }
    }
}

/// Requests the server version of a member and the cluster version that it knows.
pub async fn versions(dialer: &Dialer, urls: &[String], timeout: Duration) -> Result<Versions, RequestError> {
    PeerRequest::get(dialer, "/version").send_any(urls, timeout, decode_json).await
}

/// Requests the release whose checks a member applies to txns.
pub async fn release(
    dialer: &Dialer,
    urls: &[String],
    timeout: Duration,
) -> Result<golang::Release, RequestError> {
    let decode = |response: &http::Response<Bytes>| {
        let emulated = super::identity::header_str(response.headers(), golang::Release::HEADER);
        golang::Release::parse(emulated)
            .or_else(|| golang::Release::parse(&decode_json::<Versions>(response)?.server))
    };
    PeerRequest::get(dialer, "/version").send_any(urls, timeout, decode).await
}

/// Requests the releases that a member has emulated. Fails if there are none.
pub async fn emulation(
    dialer: &Dialer,
    urls: &[String],
    timeout: Duration,
) -> Result<store::Emulation, RequestError> {
    let decode = |response: &http::Response<Bytes>| {
        store::Emulation::parse(response.headers().get(store::Emulation::HEADER)?.as_bytes())
    };
    PeerRequest::get(dialer, "/version").send_any(urls, timeout, decode).await
}

/// Requests whether the cluster is being downgraded.
pub async fn downgrade_enabled(
    dialer: &Dialer,
    urls: &[String],
    timeout: Duration,
) -> Result<bool, RequestError> {
    let decode = |response: &http::Response<Bytes>| match response.body().trim_ascii() {
        b"true" => Some(true),
        b"false" => Some(false),
        _ => None,
    };
    PeerRequest::get(dialer, "/downgrade/enabled").send_any(urls, timeout, decode).await
}

/// Renews a lease at the leader. Returns the TTL in seconds, or `None` if the lease does not exist.
pub async fn renew(
    dialer: &Dialer,
    urls: &[String],
    id: i64,
    timeout: Duration,
) -> Result<Option<i64>, RequestError> {
    let request = PeerRequest::post(dialer, "/leases", pb::LeaseKeepAliveRequest { id }.encode_to_vec());
    let decode =
        |response: &http::Response<Bytes>| pb::LeaseKeepAliveResponse::decode(response.body().clone()).ok();
    none_if_not_found(request.send_any(urls, timeout, decode).await.map(|response| response.ttl))
}

/// Renews many leases at the leader; see [`RENEWALS_PATH`]. Returns `None` if the leader lacks that route.
pub async fn renew_all(
    dialer: &Dialer,
    urls: &[String],
    ids: &[i64],
    timeout: Duration,
) -> Result<Option<Vec<i64>>, RequestError> {
    let request = PeerRequest::post(dialer, RENEWALS_PATH, encode_numbers(ids));
    let decode = |response: &http::Response<Bytes>| {
        decode_numbers(response.body()).filter(|ttls| ttls.len() == ids.len())
    };
    none_if_not_found(request.send_any(urls, timeout, decode).await)
}

/// Encodes a body for [`RENEWALS_PATH`].
pub fn encode_numbers(numbers: &[i64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

/// Decodes a body of [`RENEWALS_PATH`].
pub fn decode_numbers(body: &[u8]) -> Option<Vec<i64>> {
    let (numbers, rest) = body.as_chunks();
    rest.is_empty().then(|| numbers.iter().copied().map(i64::from_be_bytes).collect())
}

/// Requests the remaining time of a lease from the leader. Returns `None` if the lease does not exist.
pub async fn time_to_live(
    dialer: &Dialer,
    urls: &[String],
    request: pb::LeaseTimeToLiveRequest,
    timeout: Duration,
) -> Result<Option<pb::LeaseTimeToLiveResponse>, RequestError> {
    let request = leasepb::LeaseInternalRequest { lease_time_to_live_request: Some(request) };
    let request = PeerRequest::post(dialer, TIME_TO_LIVE_PATH, request.encode_to_vec());
    let decode = |response: &http::Response<Bytes>| {
        leasepb::LeaseInternalResponse::decode(response.body().clone()).ok()?.lease_time_to_live_response
    };
    none_if_not_found(request.send_any(urls, timeout, decode).await)
}

fn none_if_not_found<T>(result: Result<T, RequestError>) -> Result<Option<T>, RequestError> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(RequestError::Refused(StatusCode::NOT_FOUND, _)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Requests the leader to promote a learner, with the auth token of the caller. Returns the new member list.
pub async fn promote(
    dialer: &Dialer,
    urls: &[String],
    id: u64,
    token: Option<&str>,
    timeout: Duration,
) -> Result<Vec<store::Member>, RequestError> {
    let path = format!("/members/promote/{id}");
    let headers = token.map(|token| (header::AUTHORIZATION, token.to_owned())).into_iter().collect();
    let request = PeerRequest { dialer, method: Method::POST, path: &path, headers, body: Bytes::new() };

    let mut failed = RequestError::Failed(NO_URL.into());
    for url in urls {
        match request.send(url, timeout).await {
            Ok(response) => match serde_json::from_slice(response.body()) {
                Ok(members) => return Ok(members),
                Err(error) => failed = RequestError::Failed(error.to_string()),
            },
            // Another URL of the leader would give the same response.
            Err(
                refused @ RequestError::Refused(StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED, _),
            ) => {
                return Err(refused);
            }
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Requests a member's hash of the key space at a revision.
pub async fn hash_kv(
    dialer: &Dialer,
    urls: &[String],
    cluster_id: u64,
    revision: i64,
    timeout: Duration,
) -> Result<Hash, RequestError> {
    let headers = vec![
        (header::CONTENT_TYPE, "application/json".to_owned()),
        (header::HeaderName::from_static("x-etcd-cluster-id"), format!("{cluster_id:x}")),
    ];
    let body = format!("{{\"revision\":{revision}}}");
    let request =
        PeerRequest { dialer, method: Method::GET, path: "/members/hashkv", headers, body: body.into() };
    request.send_any(urls, timeout, decode_json).await
}

fn decode_json<T: serde::de::DeserializeOwned>(response: &http::Response<Bytes>) -> Option<T> {
    serde_json::from_slice(response.body()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::client::tests::serve_once;
    use settings::Config;

    #[tokio::test]
    async fn cluster_returns_the_first_response_that_fits_or_else_the_first() {
        let serve = |response: &'static [u8]| async move { serve_once(response).await.0 };
        let stale = b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: 7\r\nContent-Length: 10\r\n\r\n[{\"id\":1}]";
        let fresh =
            b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: 7\r\nContent-Length: 19\r\n\r\n[{\"id\":2},{\"id\":1}]";
        let dialer = Dialer::new(&Config::default()).unwrap();
        let empty = b"HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: 7\r\nContent-Length: 2\r\n\r\n[]";
        for (fitting_len, second, expected) in
            [(2, &fresh[..], &[1, 2][..]), (3, &fresh[..], &[1]), (2, &empty[..], &[1])]
        {
            let urls = [serve(stale).await, serve(second).await];
            let fits = |cluster: &Cluster| cluster.members.len() == fitting_len;
            let found = cluster(&dialer, &urls, Duration::from_secs(5), true, fits).await.unwrap();
            assert_eq!(found.members.iter().map(|member| member.id).collect::<Vec<_>>(), expected);
        }
        let urls = [serve(empty).await, serve(fresh).await];
        cluster(&dialer, &urls, Duration::from_secs(5), true, |_| true)
            .await
            .expect_err("a response without members ends the search");
    }

    #[test]
    fn hash_is_decoded_from_the_json_of_etcd() {
        let text =
            r#"{"header":{"cluster_id":1,"revision":7},"hash":123,"compact_revision":4,"hash_revision":5}"#;
        let hash: Hash = serde_json::from_str(text).unwrap();
        assert_eq!((hash.revision(), hash.hash, hash.compact_revision), (7, 123, 4));
        // Etcd omits fields that are zero.
        let hash: Hash = serde_json::from_str(r#"{"header":{}}"#).unwrap();
        assert_eq!(hash, Hash::default());
    }

    #[test]
    fn versions_are_decoded_from_the_json_of_every_release() {
        let old: Versions = serde_json::from_str(r#"{"etcdserver":"3.5.1","etcdcluster":"3.5.0"}"#).unwrap();
        let new: Versions =
            serde_json::from_str(r#"{"etcdserver":"3.7.1","etcdcluster":"3.7.0","storage":"3.7.0"}"#)
                .unwrap();
        assert_eq!((old.server.as_str(), new.cluster.as_str()), ("3.5.1", "3.7.0"));
    }
}
