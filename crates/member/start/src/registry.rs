//! Client of the v3 discovery service: an etcd cluster with which the members of a new cluster register.
//!
//! The operator writes the size of the new cluster to the key `/_etcd/registry/TOKEN/_config/size`. Each member writes
//! its URLs to `/_etcd/registry/TOKEN/members/ID`, and waits until there are as many members as the size. If there are
//! more, those with the lowest create revisions form the cluster, and the others are refused. A member that restarts
//! finds its own key again, because its id is derived from its URLs.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, Options, range};
use golang::Url;
use logging::{self as log, REMOVED};
use proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest};
use proto::mvccpb::KeyValue;
use settings::Discovery;
use thiserror::Error;
use tls::ClientFiles;

/// Why discovery failed. The texts are etcd's.
#[derive(Debug, Error)]
#[allow(missing_docs)]
pub enum Error {
    #[error("discovery: invalid peer URL")]
    InvalidUrl,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: cluster is full")]
    Full,
    /// The discovery service refuses the user name and password, or a certificate file is invalid. All other failures
    /// are retried.
    #[error(transparent)]
    Registry(#[from] client::Error),
}

/// The pause between attempts doubles with each failure, at most this many times.
const DOUBLINGS_MAX: u32 = 8;
/// Replaces a timeout or interval of 0, which means that it is disabled.
const NEVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Limit on the length of a response, to bound the memory that a faulty discovery service can take.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Limit on the size of the new cluster.
const MEMBERS_MAX: usize = 1000;
/// Limit on the length of the name and the URLs of a member.
const INFO_BYTES_MAX: usize = 64 << 10;

/// Writes a log line with the endpoints of the discovery service. The token, which etcd logs, is a secret.
macro_rules! log_discovery {
    ($level:ident, $keys:expr, $message:expr $(, $($rest:tt)*)?) => {
        log::$level!(
            $message,
            "discovery-token" = REMOVED,
            "discovery-endpoints" = &$keys.endpoints
            $(, $($rest)*)?
        )
    };
}

/// Registers this member (`own` is `name=url[,name=url]`) and waits for the others. Has no timeout: also waits while
/// the discovery service cannot be reached.
///
/// # Errors
/// The cluster is full or its size is not configured; a registered URL is invalid; the discovery service refuses the
/// user name and password; a certificate file is invalid.
pub(crate) async fn join(registry: &Discovery, member_id: u64, own: &str) -> Result<String, Error> {
    let keys = Keys::new(registry, member_id);
    let joined = match Registry::open(registry, keys.clone()).await {
        Ok(mut registry) => registry.join(own).await,
        Err(error) => Err(error),
    };
    match &joined {
        Ok(joined) => {
            log_discovery!(info, keys, "discovery joined cluster successfully", "cluster" = joined);
        }
        Err(error) => log_discovery!(
            error,
            keys,
            "discovery failed to join cluster",
            "cluster" = "",
            "error" = error.to_string()
        ),
    }
    joined
}

/// Keys in the discovery service.
#[derive(Clone)]
struct Keys {
    /// Prefix of all keys, which contains the token.
    cluster: String,
    endpoints: String,
    size: String,
    /// Prefix of all members.
    members: String,
    own: String,
}

impl Keys {
    fn new(registry: &Discovery, member_id: u64) -> Keys {
        let cluster = path(&format!("/_etcd/registry/{}", registry.token));
        let members = format!("{cluster}/members");
        Keys {
            endpoints: registry.endpoints.join(","),
            size: format!("{cluster}/_config/size"),
            own: format!("{members}/{member_id:x}"),
            members,
            cluster,
        }
    }

    /// Returns a key without the token, for log lines.
    fn redact(&self, key: &str) -> String {
        key.replacen(&self.cluster, &format!("/_etcd/registry/{REMOVED}"), 1)
    }
}

/// Cleans a path like etcd: resolves `.`, `..` and empty segments.
fn path(text: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in text.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

struct Registry {
    client: Client,
    keys: Keys,
    failures: u32,
}

impl Registry {
    async fn open(registry: &Discovery, keys: Keys) -> Result<Registry, Error> {
        let mut failures = 0;
        let client = loop {
            match Client::connect(options(registry)).await {
                Ok(client) => break client,
                // Connecting with a user name includes the authentication.
                Err(error) if is_final(&error) => return Err(error.into()),
                Err(error) => {
                    let error = error.to_string();
                    log_discovery!(warning, keys, "failed to connect to discovery service", "error" = error);
                    back_off(&keys, &mut failures, "authentication").await;
                }
            }
        };
        let client = client.with_timeout(Some(registry.request_timeout));
        Ok(Registry { client, keys, failures: 0 })
    }

    async fn join(&mut self, own: &str) -> Result<String, Error> {
        // Checked before registering, so that no member is added to a full cluster.
        self.check().await?;
        self.register(own).await;
        let mut listed = self.check().await?;
        while !self.wait(&mut listed).await {
            back_off(&self.keys, &mut self.failures, "waiting for peers").await;
            listed = self.check().await?;
        }
        listed.initial_cluster()
    }

    /// Reads the registered members, and retries until this succeeds. Fails if the cluster is full without this member.
    async fn check(&mut self) -> Result<List, Error> {
        loop {
            match self.read().await {
                Ok(list) if list.has_space_for(&self.keys.own) => {
                    self.failures = 0;
                    return Ok(list);
                }
                Ok(_) => return Err(Error::Full),
                Err(Error::Registry(_)) => {
                    back_off(&self.keys, &mut self.failures, "cluster status check").await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn read(&self) -> Result<List, Error> {
        let keys = &self.keys;
        let response = self.client.range(range::key(keys.size.clone())).await.inspect_err(|error| {
            log_discovery!(
                warning,
                keys,
                "failed to get cluster size from discovery service",
                "clusterSizeKey" = keys.redact(&keys.size),
                "error" = error.to_string()
            );
        })?;

        let mut list = List::with_size(size(response.kvs.first())?);
        let (key, range_end) = range::prefix(keys.members.as_bytes());
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        let response = self.client.range(request).await.inspect_err(|error| {
            log_discovery!(
                warning,
                keys,
                "failed to get cluster members from discovery service",
                "membersKeyPrefix" = keys.redact(&keys.members),
                "error" = error.to_string()
            );
        })?;

        list.revision = response.header.map_or(0, |header| header.revision);
        for record in &response.kvs {
            self.add(&mut list, record);
        }
        Ok(list)
    }

    async fn register(&mut self, own: &str) {
        let key = Bytes::from(self.keys.own.clone());
        let value = Bytes::from(own.to_owned());
        let put = PutRequest { key, value, ..PutRequest::default() };
        while let Err(error) = self.client.put(put.clone()).await {
            log_discovery!(
                warning,
                self.keys,
                "failed to register members itself to the discovery service",
                "memberKey" = self.keys.redact(&self.keys.own),
                "error" = error.to_string()
            );
            // The put can be repeated, because it does not change the create revision.
            back_off(&self.keys, &mut self.failures, "register member itself").await;
        }
        self.failures = 0;

        log_discovery!(
            info,
            self.keys,
            "register member itself successfully",
            "memberKey" = self.keys.redact(&self.keys.own),
            "memberInfo" = own
        );
    }

    /// Waits until all members are registered. Returns false if the watch ends first; the members must then be read
    /// again.
    async fn wait(&self, list: &mut List) -> bool {
        if list.is_complete() {
            return true;
        }

        let (key, range_end) = range::prefix(self.keys.members.as_bytes());
        let start_revision = list.revision + 1;
        let mut watcher = self.client.watch(WatchCreateRequest {
            key,
            range_end,
            start_revision,
            ..WatchCreateRequest::default()
        });

        log_discovery!(
            info,
            self.keys,
            "waiting for peers from discovery service",
            "clusterSize" = list.size,
            "found-peers" = list.members.len()
        );

        while !list.is_complete() {
            let Ok(Some(response)) = watcher.next().await else { return false };
            for record in response.events.iter().filter_map(|event| event.kv.as_ref()) {
                // Members that register after the cluster is complete are ignored.
                if !list.is_complete() {
                    self.add(list, record);
                }
            }
        }

        log_discovery!(
            info,
            self.keys,
            "found all needed peers from discovery service",
            "clusterSize" = list.size,
            "found-peers" = list.members.len()
        );
        true
    }

    fn add(&self, list: &mut List, record: &KeyValue) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        let key = text(&record.key);
        let info = text(&record.value);
        match list.add(&key, &info, record.create_revision) {
            Ok(()) => log_discovery!(
                info,
                self.keys,
                "found peer from discovery service",
                "memberKey" = self.keys.redact(&key),
                "memberInfo" = info
            ),
            Err(reason) => log_discovery!(
                warning,
                self.keys,
                reason,
                "memberKey" = self.keys.redact(&key),
                "memberInfo" = info
            ),
        }
    }
}

/// Reads the TLS files for the discovery service.
pub(crate) fn check_files(registry: &Discovery) -> Result<(), tls::Error> {
    let connector =
        options(registry).tls.map(|files| tls::Connector::new(&files, &tls::Protocols::default(), &[]));
    connector.transpose().map(drop)
}

fn options(registry: &Discovery) -> Options {
    let or_never = |time: Duration| if time.is_zero() { NEVER } else { time };
    let user = match registry.user.split_once(':') {
        Some((name, password)) if registry.password.is_empty() => (name, password),
        _ => (registry.user.as_str(), registry.password.as_str()),
    };

    let files = ClientFiles {
        ca_file: registry.cacert.clone(),
        cert_file: registry.cert.clone(),
        key_file: registry.key.clone(),
        skip_verify: registry.insecure_skip_tls_verify,
        ..ClientFiles::default()
    };
    let uses_tls = files != ClientFiles::default() || !registry.insecure_transport;

    Options {
        endpoints: registry.endpoints.clone(),
        tls: uses_tls.then_some(files),
        flag_prefix: "--discovery-",
        dial_timeout: or_never(registry.dial_timeout),
        keepalive_time: or_never(registry.keepalive_time),
        keepalive_timeout: or_never(registry.keepalive_timeout),
        max_recv_bytes: RESPONSE_BYTES_MAX,
        // As in etcd, a user name without a password is ignored.
        user: Some(user)
            .filter(|(name, password)| !name.is_empty() && !password.is_empty())
            .map(|(name, password)| (name.to_owned(), password.to_owned())),
        ..Options::default()
    }
}

/// Whether connecting again would fail with the same error.
fn is_final(error: &client::Error) -> bool {
    match error {
        client::Error::NoEndpoints | client::Error::Files(_) => true,
        client::Error::Server(status) => matches!(
            client::code_name(status.code()).as_str(),
            "InvalidArgument" | "FailedPrecondition" | "PermissionDenied" | "Unauthenticated"
        ),
        // The certificate of the discovery service may be renewed.
        client::Error::Tls(_)
        | client::Error::Deadline
        | client::Error::WatchRefused(_)
        | client::Error::SessionExpired => false,
    }
}

async fn back_off(keys: &Keys, failures: &mut u32, step: &'static str) {
    *failures += 1;
    let pause = pause(*failures);
    log_discovery!(
        warning,
        keys,
        "retry connecting to discovery service",
        "reason" = step,
        "backoff" = pause
    );
    tokio::time::sleep(pause).await;
}

/// Returns the pause before the next attempt after this many consecutive failures.
fn pause(failures: u32) -> Duration {
    Duration::from_secs(1 << failures.min(DOUBLINGS_MAX))
}

fn size(record: Option<&KeyValue>) -> Result<usize, Error> {
    let record = record.ok_or(Error::NoSize)?;
    let size = std::str::from_utf8(&record.value).ok().and_then(|text| text.parse().ok());
    size.filter(|size| (1..=MEMBERS_MAX).contains(size)).ok_or(Error::BadSize)
}

/// Registered members, sorted by create revision.
#[derive(Default)]
struct List {
    size: usize,
    members: Vec<Registration>,
    /// Revision of the discovery service at which the members were read.
    revision: i64,
}

struct Registration {
    /// Contains the token, which is a secret.
    key: String,
    /// `name=url[,name=url]`.
    info: String,
    create_revision: i64,
}

impl List {
    fn with_size(size: usize) -> List {
        List { size, ..List::default() }
    }

    fn add(&mut self, key: &str, info: &str, create_revision: i64) -> Result<(), &'static str> {
        if !info.contains('=') || info.len() > INFO_BYTES_MAX {
            return Err("invalid peer info returned from discovery service");
        }
        if self.members.iter().any(|member| member.key == key) {
            return Err("found duplicate peer from discovery service");
        }
        self.members.push(Registration { key: key.to_owned(), info: info.to_owned(), create_revision });
        self.members.sort_by_key(|member| member.create_revision);
        Ok(())
    }

    fn is_complete(&self) -> bool {
        self.members.len() >= self.size
    }

    /// Whether the member with this key is among the first `size` members.
    fn contains(&self, key: &str) -> bool {
        self.members.iter().take(self.size).any(|member| member.key == key)
    }

    fn has_space_for(&self, key: &str) -> bool {
        !self.is_complete() || self.contains(key)
    }

    /// Returns the first `size` members in the form of `--initial-cluster`.
    fn initial_cluster(&self) -> Result<String, Error> {
        let infos: Vec<&str> =
            self.members.iter().take(self.size).map(|member| member.info.as_str()).collect();
        let cluster = infos.join(",");
        let is_url = |pair: &str| pair.split_once('=').is_some_and(|(_, url)| Url::parse(url).is_ok());
        let is_valid = cluster.split(',').filter(|pair| !pair.is_empty()).all(is_url);
        if is_valid { Ok(cluster) } else { Err(Error::InvalidUrl) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(size: usize, members: &[(&str, &str, i64)]) -> List {
        let mut list = List::with_size(size);
        for (key, info, revision) in members {
            list.add(key, info, *revision).unwrap();
        }
        list
    }

    #[test]
    fn cluster_consists_of_the_members_that_registered_first() {
        let list =
            list(2, &[("k3", "c=http://c:1", 30), ("k1", "a=http://a:1", 10), ("k2", "b=http://b:1", 20)]);
        assert_eq!(list.initial_cluster().unwrap(), "a=http://a:1,b=http://b:1");
        assert!(list.has_space_for("k1") && list.has_space_for("k2"));
        assert!(!list.has_space_for("k3"), "k3 registered after the cluster was full");
        assert!(!list.has_space_for("k4"));
    }

    #[test]
    fn members_can_register_until_the_cluster_is_complete() {
        let mut list = list(2, &[("k1", "a=http://a:1", 10)]);
        assert!(list.has_space_for("k2") && !list.is_complete());
        list.add("k2", "b=http://b:1", 20).unwrap();
        assert!(list.is_complete() && list.has_space_for("k2") && !list.has_space_for("k3"));
    }

    #[test]
    fn invalid_and_duplicate_records_are_ignored() {
        let mut list = list(2, &[("k1", "a=http://a:1", 10)]);
        assert_eq!(list.add("k2", "", 20).unwrap_err(), "invalid peer info returned from discovery service");
        let long = format!("a=http://{}:1", "a".repeat(INFO_BYTES_MAX));
        assert!(list.add("k3", &long, 20).is_err(), "the record is too long");
        let again = list.add("k1", "z=http://z:1", 30);
        assert_eq!(again.unwrap_err(), "found duplicate peer from discovery service");
        assert_eq!(list.initial_cluster().unwrap(), "a=http://a:1");
    }

    #[test]
    fn members_may_have_several_urls_and_invalid_urls_are_refused() {
        let good = list(1, &[("k1", "a=http://a:1,a=http://a:2", 10)]);
        assert_eq!(good.initial_cluster().unwrap(), "a=http://a:1,a=http://a:2");
        for info in ["a=", "a=http://a", "a=ftp://a:1", "a=http://a:1,b"] {
            let text = list(1, &[("k1", info, 10)]).initial_cluster().unwrap_err().to_string();
            assert_eq!(text, "discovery: invalid peer URL", "{info}");
        }
    }

    #[test]
    fn cluster_size_must_be_between_1_and_the_limit() {
        let record = |value: &'static str| KeyValue { value: value.into(), ..KeyValue::default() };
        assert_eq!(size(Some(&record("3"))).unwrap(), 3);
        assert_eq!(size(Some(&record("1000"))).unwrap(), MEMBERS_MAX);
        assert_eq!(size(None).unwrap_err().to_string(), "discovery: size key not found");
        for bad in ["", "0", "-1", "three", "3 ", "1001", "99999999999999999999"] {
            let text = size(Some(&record(bad))).unwrap_err().to_string();
            assert_eq!(text, "discovery: size key is bad", "{bad:?}");
        }
    }

    #[test]
    fn keys_are_equal_to_those_of_etcd() {
        let registry = Discovery { token: "/a//b/../c".into(), ..Discovery::default() };
        let keys = Keys::new(&registry, 0xab);
        assert_eq!(keys.size, "/_etcd/registry/a/c/_config/size");
        assert_eq!(keys.own, "/_etcd/registry/a/c/members/ab");
    }

    #[test]
    fn pauses_double_up_to_256_seconds() {
        let pauses: Vec<u64> = [1, 2, 3, 7, 8, 9, 1000].map(|failures| pause(failures).as_secs()).into();
        assert_eq!(pauses, [2, 4, 8, 128, 256, 256, 256]);
    }

    #[test]
    fn tls_is_used_if_a_flag_requires_it() {
        let tls = |change: fn(&mut Discovery)| {
            let mut registry = Discovery::default();
            change(&mut registry);
            options(&registry).tls
        };
        assert_eq!(tls(|_| {}), None);
        assert_eq!(tls(|registry| registry.insecure_transport = false), Some(ClientFiles::default()));
        assert!(tls(|registry| registry.insecure_skip_tls_verify = true).unwrap().skip_verify);
        let files = tls(|registry| {
            registry.cacert = "ca".into();
            registry.cert = "cert".into();
            registry.key = "key".into();
        });
        let files = files.unwrap();
        assert_eq!((&*files.ca_file, &*files.cert_file, &*files.key_file), ("ca", "cert", "key"));
    }

    #[tokio::test]
    async fn missing_certificate_file_ends_the_start() {
        let registry = Discovery {
            endpoints: vec!["https://127.0.0.1:1".into()],
            cacert: "/missing/ca.pem".into(),
            ..Discovery::default()
        };
        let error = crate::Error::from(join(&registry, 1, "a=http://a:1").await.err().unwrap());
        let text = "failed to join discovery cluster (open /missing/ca.pem: no such file or directory)";
        assert_eq!(error.to_string(), text);
    }

    #[test]
    fn user_flag_may_contain_the_password() {
        let user = |user: &str, password: &str| {
            let registry = Discovery { user: user.into(), password: password.into(), ..Discovery::default() };
            options(&registry).user
        };
        assert_eq!(user("root:pw", ""), Some(("root".into(), "pw".into())));
        assert_eq!(user("ro:ot", "pw"), Some(("ro:ot".into(), "pw".into())));
        assert_eq!(user("root", ""), None);
        assert_eq!(user("", "pw"), None);
    }
}
