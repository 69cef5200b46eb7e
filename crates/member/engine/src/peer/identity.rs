//! The headers with which members identify themselves in requests to each other, and their checks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use raft::MemberId;
use replica::LogStatus;
use replica::bootstrap::{Beginning, Sameness};
use store::Version;

use super::{Peers, parse_id};
use logging as log;

/// Oldest cluster version that this member is compatible with.
const MIN_CLUSTER_VERSION: &str = "3.0.0";
/// Version of a member that sends no version.
const DEFAULT_VERSION: &str = "2.0.0";
const ORIGIN_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Header with the member id of the sender.
pub const SERVER_FROM: &str = "x-server-from";
/// Header with the version of the sender.
pub const SERVER_VERSION: &str = "x-server-version";
/// Header with the oldest cluster version that the sender is compatible with.
pub const MIN_VERSION: &str = "x-min-cluster-version";
/// Header with the cluster id of the sender.
pub const CLUSTER_ID: &str = "x-etcd-cluster-id";
/// Header with the peer URLs of the sender, separated by commas.
pub const PEER_URLS: &str = "x-peerurls";
/// Header with the member id of the intended receiver of a stream request.
pub const RAFT_TO: &str = "x-raft-to";
/// Header of a stream's response with a number that changes at each start of the member.
pub const INCARNATION: &str = "x-balsa-incarnation";
/// Header with the [`wal::origin`] of a restored sender.
pub const ORIGIN: &str = "x-balsa-restored";
/// Header of Raft's requests with the [`replica::DataStatus::first_request`] of its sender.
pub const HISTORY: &str = "x-balsa-history";
/// Header of Raft's requests with the [`replica::LogStatus::rewound_s`] of its sender.
const REWOUND: &str = "x-balsa-rewound";
/// Header of each response to `/members` with the name of the responding member.
const MEMBER_NAME: &str = "x-balsa-member";

/// Identity of this member, as it is sent to other members.
#[derive(Clone, Debug)]
pub struct Identity {
    /// Member id.
    pub id: MemberId,
    /// Cluster id.
    pub cluster_id: u64,
    /// Server version.
    pub version: &'static str,
    /// Advertised peer URLs.
    pub urls: Vec<String>,
    /// The state from which this member has begun its cluster.
    pub origin: Option<String>,
    /// When another origin was last logged.
    pub origin_logged: Arc<Mutex<Option<Instant>>>,
}

/// Why a request of another member is refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum Incompatible {
    #[error("incompatible version")]
    Version,
    #[error("cluster ID mismatch")]
    Cluster,
    #[error("the members were restored to different states")]
    Origin,
}

impl Identity {
    /// Adds the headers that every request to another member needs.
    pub fn add_headers(&self, headers: &mut HeaderMap) {
        let values = [
            (SERVER_FROM, self.id.to_string()),
            (SERVER_VERSION, self.version.to_owned()),
            (MIN_VERSION, MIN_CLUSTER_VERSION.to_owned()),
            (CLUSTER_ID, format!("{:x}", self.cluster_id)),
            (PEER_URLS, self.urls.join(",")),
        ];
        for (name, value) in values.into_iter().chain(self.origin.clone().map(|origin| (ORIGIN, origin))) {
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
                headers.insert(name, value);
            }
        }
    }

    /// Limits the rate of the log lines about a member of another origin or history, which keeps retrying.
    fn may_log_origin(&self) -> bool {
        let mut logged = self.origin_logged.lock();
        let is_due = logged.is_none_or(|time| time.elapsed() >= ORIGIN_LOG_INTERVAL);
        if is_due {
            *logged = Some(Instant::now());
        }
        is_due
    }

    /// Checks that the sender of a request has the same cluster id and origin, and a compatible version.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), Incompatible> {
        let theirs = header_str(headers, SERVER_VERSION);
        let theirs_min = header_str(headers, MIN_VERSION);
        let version = |text: &str| Version::parse(if text.is_empty() { DEFAULT_VERSION } else { text });
        let own = Version::parse(self.version);
        let own_min = Version::parse(MIN_CLUSTER_VERSION);
        let is_compatible =
            version(theirs) >= own_min && version(theirs_min).is_some_and(|min| Some(min) <= own);

        let log_refusal = |text: &'static str| {
            log::warning!(
                text,
                "local-member-id" = self.id.to_string(),
                "local-member-cluster-id" = format!("{:x}", self.cluster_id),
                "local-member-server-version" = self.version,
                "local-member-server-minimum-cluster-version" = MIN_CLUSTER_VERSION,
                "remote-peer-server-name" = header_str(headers, SERVER_FROM).to_owned(),
                "remote-peer-server-version" = theirs.to_owned(),
                "remote-peer-server-minimum-cluster-version" = theirs_min.to_owned(),
                "remote-peer-cluster-id" = header_str(headers, CLUSTER_ID).to_owned()
            );
        };

        if !is_compatible {
            log_refusal("failed version compatibility check");
            return Err(Incompatible::Version);
        }

        if header_str(headers, CLUSTER_ID) != format!("{:x}", self.cluster_id) {
            log_refusal("request cluster ID mismatch");
            if self.may_log_origin() {
                log::warning!(
                    "refused a member of another cluster. After a restore, the two may come from different snapshots, tools \
                     or flags, or only one of them was restored: restore all members alike, and stop those of the old cluster",
                    "local-member-restored" = self.origin.clone().unwrap_or_default(),
                    "remote-peer-id" = header_str(headers, SERVER_FROM).to_owned(),
                    "remote-peer-restored" = header_str(headers, ORIGIN).to_owned()
                );
            }
            return Err(Incompatible::Cluster);
        }

        let own = self.origin.as_deref().unwrap_or_default();
        let theirs = Beginning::of_origin(header_str(headers, ORIGIN));
        if Beginning::of_origin(own).compare(&theirs) == Sameness::Different {
            if !self.may_log_origin() {
                return Err(Incompatible::Origin);
            }
            log::error!(
                "refused a member that was restored to a different state; restore one of the two again, with the \
                 source and the flags that this line shows for the other. If only one of them was restored, restore all members, \
                 or replace that one by giving its name to 'etcdctl member replace'. Keep the files of the other, which may have later writes",
                "local-member-id" = self.id.to_string(),
                "local-member-restored" = own.to_owned(),
                "remote-peer-id" = header_str(headers, SERVER_FROM).to_owned(),
                "remote-peer-restored" = header_str(headers, ORIGIN).to_owned()
            );
            return Err(Incompatible::Origin);
        }
        Ok(())
    }
}

/// Returns the value of a header, or an empty string if the header is missing or not text.
pub fn header_str<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("")
}

/// Names the member that gives a response.
pub fn add_member_name(headers: &mut HeaderMap, name: &str) {
    if let Ok(name) = HeaderValue::from_bytes(name.as_bytes()) {
        headers.insert(MEMBER_NAME, name);
    }
}

/// Returns the name that [`add_member_name`] has added, which need not be ASCII.
pub fn member_name(headers: &HeaderMap) -> Option<&str> {
    std::str::from_utf8(headers.get(MEMBER_NAME)?.as_bytes()).ok()
}

/// Returns the id and the peer URLs that the sender of a request claims.
pub fn sender_of(headers: &HeaderMap) -> Option<(MemberId, Vec<String>)> {
    let urls: Vec<String> = header_str(headers, PEER_URLS).split(',').map(str::to_owned).collect();
    let from = parse_id(header_str(headers, SERVER_FROM))?;
    urls.iter().all(|url| golang::Url::parse(url).is_ok()).then_some((from, urls))
}

/// Returns the URLs at which a member with the URLs `own` calls an unknown peer back: a few, and with TLS if it has that.
pub fn callable(own: &[String], claimed: Vec<String>) -> Vec<String> {
    const URLS_MAX: usize = 4;
    let is_secure = |url: &String| url.starts_with("https:") || url.starts_with("unixs:");
    let needs_tls = own.iter().all(is_secure);
    claimed.into_iter().filter(|url| is_secure(url) || !needs_tls).take(URLS_MAX).collect()
}

impl Peers {
    /// Adds the headers of a request for a stream, or with a message or a snapshot.
    pub(super) fn add_raft_headers(&self, headers: &mut HeaderMap) {
        self.identity().add_headers(headers);
        if let Some(history) = self.0.deps.files.database.data_status().first_request {
            headers.insert(HISTORY, history.into());
        }
        if let Some(time_s) = self.rewound_s() {
            headers.insert(REWOUND, time_s.into());
        }
    }

    /// Returns the Unix time of the cluster's last rollback to an earlier state, if this member or a peer knows it.
    pub fn rewound_s(&self) -> Option<u64> {
        let own = self.0.deps.files.database.data_status().log_status.rewound_s;
        let own =
            own.map(|time_s| if time_s == LogStatus::JUST_REWOUND { crate::unix_seconds() } else { time_s });
        own.max(*self.0.rewound_s.lock())
    }

    /// Refuses a Raft request from another cluster that merely has the same ids. Raft would accept that cluster's
    /// snapshot, and would join the two logs wherever their terms happen to be equal.
    pub fn check_history(&self, headers: &HeaderMap) -> Result<(), replica::Finding> {
        let theirs = header_str(headers, HISTORY).parse().ok();
        let database = &self.0.deps.files.database;
        if database.data_status().compare_history(theirs) == Sameness::Different {
            let finding = replica::Finding::OtherBeginning;
            if self.identity().may_log_origin() {
                log::error!(
                    "refused a member of another history",
                    "remote-peer-id" = header_str(headers, SERVER_FROM).to_owned(),
                    "reason" = finding.explain(database.member_name()).to_string()
                );
            }
            return Err(finding);
        }

        // Members that join after a recovery learn its time from this header.
        let theirs = header_str(headers, REWOUND).parse().ok().min(Some(crate::unix_seconds()));
        let mut known = self.0.rewound_s.lock();
        *known = known.max(theirs);
        Ok(())
    }

    /// Adds the sender of a request as a remote peer, so that this member can respond to its messages.
    pub fn add_sender(&self, headers: &HeaderMap) {
        if let Some((from, urls)) = sender_of(headers) {
            self.add_remote(from, &urls);
        }
    }

    /// Notes the sender of a request for a stream that this member has refused. It may belong to another cluster.
    pub fn note_unknown_peer(&self, headers: &HeaderMap) {
        if let Some(sender) = sender_of(headers) {
            self.0.unknown_peer.send_replace(Some(sender));
        }
    }

    /// Waits for a call of [`Peers::note_unknown_peer`]. Returns the id and the URLs that it claims.
    pub async fn next_unknown_peer(&self) -> Option<(MemberId, Vec<String>)> {
        // `self` owns the sender, so the wait cannot fail.
        let _ = self.0.unknown_peer.subscribe().wait_for(Option::is_some).await;
        self.0.unknown_peer.send_replace(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(version: &'static str) -> Identity {
        Identity {
            id: MemberId(0xa),
            cluster_id: 0xc,
            version,
            urls: vec!["http://a:1".into(), "http://b:2".into()],
            origin: None,
            origin_logged: Arc::default(),
        }
    }

    fn headers_of(identity: &Identity) -> HeaderMap {
        let mut headers = HeaderMap::new();
        identity.add_headers(&mut headers);
        headers
    }

    #[test]
    fn versions_since_3_0_are_compatible() {
        for (own, other) in [("3.7.1", "3.5.1"), ("3.5.33", "3.7.1"), ("3.7.1", "3.0.0")] {
            assert_eq!(identity(own).check(&headers_of(&identity(other))), Ok(()));
        }
    }

    #[test]
    fn other_clusters_and_incompatible_versions_are_refused() {
        let own = identity("3.7.1");
        let other_cluster = headers_of(&Identity { cluster_id: 0xd, ..own.clone() });
        assert_eq!(own.check(&other_cluster), Err(Incompatible::Cluster));
        assert_eq!(own.check(&HeaderMap::new()), Err(Incompatible::Version));
        for (name, value) in [(SERVER_VERSION, "2.3.0"), (MIN_VERSION, "4.0.0"), (MIN_VERSION, "x")] {
            let mut headers = headers_of(&own);
            headers.insert(name, HeaderValue::from_static(value));
            assert_eq!(own.check(&headers), Err(Incompatible::Version), "{name}: {value}");
        }
    }

    #[test]
    fn member_that_go_has_restored_refuses_only_one_that_was_never_restored() {
        use wal::origin::{EMPTY, UNRECORDED};
        let with = |origin: Option<&str>| Identity { origin: origin.map(Into::into), ..identity("3.7.1") };
        for origin in [None, Some(UNRECORDED), Some("12ab a snapshot"), Some(EMPTY)] {
            let (own, other) = (with(Some(UNRECORDED)), with(origin));
            assert_eq!(own.check(&headers_of(&other)).is_err(), origin == Some(EMPTY));
            assert_eq!(other.check(&headers_of(&own)).is_err(), origin == Some(EMPTY));
        }
    }

    #[test]
    fn headers_have_the_names_and_values_of_etcd() {
        let headers = headers_of(&identity("3.7.1"));
        let value = |name| header_str(&headers, name);
        assert_eq!([value("X-Server-From"), value("X-Server-Version")], ["a", "3.7.1"]);
        assert_eq!([value("X-Min-Cluster-Version"), value("X-Etcd-Cluster-ID")], ["3.0.0", "c"]);
        assert_eq!(value("X-PeerURLs"), "http://a:1,http://b:2");
    }
}
