//! Membership: the proxies that clients see as members, the registration of this proxy, and the endpoints of the real
//! members.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use grpc::status::{Code, Status};
use http::HeaderMap;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::methods::Method;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Proxy, pages, upstream};

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How this proxy appears to clients.
pub struct Identity {
    /// The name of the host.
    pub name: String,
    /// `--advertise-client-url`. If it is empty, clients see the real members.
    pub url: String,
    /// `--resolver-prefix`. If it is empty, the proxy does not register.
    pub prefix: String,
    /// `--resolver-ttl`.
    pub ttl_seconds: i64,
}

impl Identity {
    /// Returns the value of the registration, in the format of etcd's package `naming/endpoints`.
    fn record(&self) -> String {
        let metadata = json!({ "name": self.name }).to_string();
        format!(r#"{{"Op":0,"Addr":{},"Metadata":{}}}"#, json!(self.url), json!(metadata))
    }
}

fn parse_record(value: &[u8]) -> Option<pb::Member> {
    let record: Value = serde_json::from_slice(value).ok()?;
    let metadata: Value = serde_json::from_str(record["Metadata"].as_str().unwrap_or("")).unwrap_or_default();
    Some(member(metadata["name"].as_str().unwrap_or(""), record["Addr"].as_str()?))
}

fn member(name: &str, url: &str) -> pb::Member {
    pb::Member { name: name.to_owned(), client_ur_ls: vec![url.to_owned()], ..Default::default() }
}

/// Cluster/MemberList: returns the registered proxies, or else this one. Clients that take their endpoints from the
/// list then keep using proxies.
pub async fn list(proxy: &Proxy, metadata: &HeaderMap) -> Result<Bytes, Status> {
    let identity = &proxy.identity;
    let mut list = pb::MemberListResponse { header: Some(Default::default()), members: Vec::new() };
    if !identity.prefix.is_empty() {
        let (key, range_end) = client::range::prefix(format!("{}/", identity.prefix).as_bytes());
        let request = pb::RangeRequest { key, range_end, serializable: true, ..Default::default() };
        let request = proxy.namespace.request(Method::KvRange, request.encode_to_vec().into())?;
        let found: pb::RangeResponse = match proxy.upstream.unary(Method::KvRange, metadata, &request).await {
            // A user who may not read the registrations sees this proxy.
            Err(status) if status.code == Code::PermissionDenied => Default::default(),
            response => upstream::decode(response?)?,
        };
        list.header = found.header.or(list.header);
        list.members.extend(found.kvs.iter().filter_map(|record| parse_record(&record.value)));
    }

    if list.members.is_empty() {
        list.members.push(member(&identity.name, &identity.url));
    }
    Ok(list.encode_to_vec().into())
}

/// Keeps this proxy registered.
pub async fn register(proxy: Arc<Proxy>) {
    let mut last_error = None;
    loop {
        match create_registration(&proxy).await {
            Ok(lease) => {
                last_error = None;
                logging::info!(
                    "registered session with lease",
                    "addr" = &proxy.identity.url,
                    "lease-ttl" = lease.ttl
                );
                renew(&proxy, &lease).await;
                logging::warning!("session expired; registering again", "addr" = &proxy.identity.url);
            }
            Err(status) if last_error.as_ref() == Some(&status) => {}
            Err(status) => {
                logging::warning!("failed to register the proxy; retrying", "error" = status.to_string());
                last_error = Some(status);
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn create_registration(proxy: &Proxy) -> Result<pb::LeaseGrantResponse, Status> {
    let identity = &proxy.identity;
    let grant = pb::LeaseGrantRequest { ttl: identity.ttl_seconds, id: 0 };
    let lease: pb::LeaseGrantResponse =
        proxy.upstream.own_call(Method::LeaseGrant, &grant, CALL_TIMEOUT).await?;

    let mut key = format!("{}/{}", identity.prefix, identity.url).into();
    proxy.namespace.add(&mut key);
    let put = pb::PutRequest { key, value: identity.record().into(), lease: lease.id, ..Default::default() };
    proxy.upstream.own_call::<pb::PutResponse>(Method::KvPut, &put, CALL_TIMEOUT).await?;
    Ok(lease)
}

/// Renews a lease until a member reports that it has expired.
async fn renew(proxy: &Proxy, lease: &pb::LeaseGrantResponse) {
    let interval = Duration::from_secs(lease.ttl.unsigned_abs().max(1)) / 3;
    let request = pb::LeaseKeepAliveRequest { id: lease.id };
    let mut pause = interval;
    loop {
        sleep(pause).await;
        pause = match proxy.upstream.own_call(Method::LeaseKeepAlive, &request, CALL_TIMEOUT).await {
            Ok(pb::LeaseKeepAliveResponse { ttl: ..=0, .. }) => return,
            Ok(_) => interval,
            Err(_) => interval.min(RETRY_PAUSE),
        };
    }
}

/// Checks the member after a call that it has not answered, and moves on if it is frozen or has no leader. Such a member
/// reports no error before the deadlines of most clients.
pub async fn leave_stuck_members(proxy: Arc<Proxy>) {
    loop {
        proxy.upstream.unanswered.notified().await;
        if proxy.upstream.relay.leave_unless(pages::member_answers(&proxy)).await {
            proxy.upstream.left_stuck_member.send_replace(());
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Replaces the endpoints by the client URLs of the voting members, at each interval.
pub async fn sync_endpoints(proxy: Arc<Proxy>, interval: Duration) {
    let request = pb::MemberListRequest { linearizable: true };
    let mut last_error = None;
    loop {
        sleep(interval).await;
        match proxy.upstream.own_call(Method::ClusterMemberList, &request, CALL_TIMEOUT).await {
            Ok(pb::MemberListResponse { members, .. }) => {
                last_error = None;
                let urls = members
                    .into_iter()
                    .filter(|member| !member.is_learner)
                    .flat_map(|member| member.client_ur_ls);
                if let Some(endpoints) = proxy.upstream.relay.set_endpoints(urls.collect()) {
                    logging::info!("set etcd endpoints by autoSync", "endpoints" = endpoints);
                }
            }
            Err(status) if last_error.as_ref() == Some(&status) => {}
            Err(status) => {
                logging::warning!("Auto sync endpoints failed.", "error" = status.to_string());
                last_error = Some(status);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registration_has_the_format_of_etcd() {
        let identity =
            Identity { name: "vm".into(), url: "127.0.0.1:1".into(), prefix: "p".into(), ttl_seconds: 1 };
        assert_eq!(identity.record(), r#"{"Op":0,"Addr":"127.0.0.1:1","Metadata":"{\"name\":\"vm\"}"}"#);
        assert_eq!(parse_record(identity.record().as_bytes()), Some(member("vm", "127.0.0.1:1")));
        assert_eq!(parse_record(br#"{"Addr":"a:1"}"#), Some(member("", "a:1")));
        assert_eq!((parse_record(b"[]"), parse_record(b"text")), (None, None));
    }
}
