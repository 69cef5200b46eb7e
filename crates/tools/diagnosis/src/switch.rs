//! Collects what matters for a switch from Go etcd: the permission checks of each member, and the use of the v2 API.
use client::Client;
use futures_util::future::join_all;
use golang::{Release, TxnChecks};
use proto::authpb::Permission;
use proto::etcdserverpb::{AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest};
use serde_json::Value;

use crate::collect::{MemberReport, MemberResponses, Report};
use crate::error::QueryError;

/// Reading a role takes an entry of the log.
const ROLES_MAX: usize = 50;
/// Go's sort keeps the order of equal items only in a list of up to this length.
const GO_STABLE_SORT_LEN_MAX: usize = 12;

#[derive(Default)]
pub struct Compatibility {
    /// The members that respond with a known version.
    pub members: Vec<MemberRelease>,
    /// Only queried if a member lacks permission checks.
    pub is_auth_enabled: bool,
    /// The roles whose permissions Go etcd may order otherwise than Balsa. Only queried in a mixed cluster.
    pub unstable_roles: Vec<String>,
}

impl Compatibility {
    /// Returns whether a transaction can have different results on the members.
    pub(crate) fn are_checks_different(&self) -> bool {
        let differ = |pair: &[MemberRelease]| pair[0].release.txn_checks() != pair[1].release.txn_checks();
        self.is_auth_enabled && self.members.windows(2).any(differ)
    }
}

pub struct MemberRelease {
    pub name: String,
    pub is_go: bool,
    /// The release with whose permission checks the member applies transactions.
    pub release: Release,
    pub v2_api: V2Api,
}

impl MemberRelease {
    pub(crate) fn lacks_checks(&self) -> bool {
        self.release.txn_checks() != TxnChecks::All
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum V2Api {
    Disabled,
    Enabled,
    HasKeys,
}

impl V2Api {
    /// Interprets the response to `GET /v2/keys`.
    fn from_listing(body: &str) -> V2Api {
        let page: Value = serde_json::from_str(body).unwrap_or_default();
        if page["node"]["nodes"][0].is_object() {
            V2Api::HasKeys
        } else if page["node"].is_object() || page["errorCode"].is_number() {
            V2Api::Enabled
        } else {
            V2Api::Disabled
        }
    }
}

pub(crate) async fn collect(client: &Client, report: &Report) -> Compatibility {
    let members = join_all(report.members.iter().map(|member| query_member(client, member))).await;
    let members = Vec::from_iter(members.into_iter().flatten());
    let lacks_checks = members.iter().any(MemberRelease::lacks_checks);
    let is_mixed = members.iter().any(|member| member.is_go) && members.iter().any(|member| !member.is_go);
    let mut compatibility = Compatibility { members, ..Compatibility::default() };

    // Without a quorum, the requests would wait for their timeout.
    let member = report.members.iter().find(|member| member.responses.as_ref().is_ok_and(has_quorum));
    let Some(member) = member else { return compatibility };
    let client = client.for_endpoint(&member.endpoint);
    compatibility.is_auth_enabled = lacks_checks && is_auth_enabled(&client).await;
    if is_mixed {
        compatibility.unstable_roles = unstable_roles(&client).await.unwrap_or_default();
    }
    compatibility
}

/// Only root may read the roles.
async fn unstable_roles(client: &Client) -> Result<Vec<String>, client::Error> {
    let mut found = Vec::new();
    for role in client.role_list(AuthRoleListRequest {}).await?.roles.into_iter().take(ROLES_MAX) {
        let permissions = client.role_get(AuthRoleGetRequest { role: role.clone() }).await?.perm;
        if has_unstable_order(&permissions) {
            found.push(role);
        }
    }
    Ok(found)
}

/// Go sorts the permissions by their first key, and keeps the order of equal ones only in a short list.
fn has_unstable_order(permissions: &[Permission]) -> bool {
    permissions.len() > GO_STABLE_SORT_LEN_MAX
        && permissions.windows(2).any(|pair| pair[0].key == pair[1].key)
}

async fn query_member(client: &Client, member: &MemberReport) -> Option<MemberRelease> {
    let responses = member.responses.as_ref().ok().filter(|responses| !responses.is_health_unknown)?;
    let client = client.for_endpoint(&member.endpoint);
    let mut release = Release::parse(&responses.status.version)?;
    let mut v2_api = V2Api::Disabled;

    // Balsa may emulate an old version, but has the detailed health page.
    let is_go = responses.details.is_null();
    if !is_go {
        let response = client.http_get("/version").await.ok()?;
        if let Some(header) = response.headers().get(Release::HEADER) {
            release = Release::parse(header.to_str().ok()?)?;
        }
    } else if release.minor <= 5
        && let Ok(response) = client.http_get("/v2/keys").await
    {
        v2_api = V2Api::from_listing(response.body());
    }
    Some(MemberRelease { name: member.name.clone(), is_go, release, v2_api })
}

async fn is_auth_enabled(client: &Client) -> bool {
    match client.auth_status(AuthStatusRequest {}).await {
        Ok(status) => status.enabled,
        Err(error) => QueryError::from(error).is_denial(),
    }
}

fn has_quorum(responses: &MemberResponses) -> bool {
    responses.reads.as_ref().is_some_and(|reads| reads.error.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_is_unstable_from_13_permissions_with_equal_starts() {
        let is_unstable = |keys: &str| {
            let permission = |key| Permission { key: vec![key].into(), ..Default::default() };
            has_unstable_order(&Vec::from_iter(keys.bytes().map(permission)))
        };
        assert_eq!(["aabcdefghijk", "aabcdefghijkl", "abcdefghijklm"].map(is_unstable), [false, true, false]);
    }

    #[test]
    fn listing_shows_whether_the_v2_api_is_enabled_and_has_keys() {
        for (body, expected) in [
            ("404 page not found", V2Api::Disabled),
            (r#"{"action":"get","node":{"dir":true}}"#, V2Api::Enabled),
            (r#"{"errorCode":110}"#, V2Api::Enabled),
            (r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/a"}]}}"#, V2Api::HasKeys),
        ] {
            assert_eq!(V2Api::from_listing(body), expected, "{body}");
        }
    }
}
