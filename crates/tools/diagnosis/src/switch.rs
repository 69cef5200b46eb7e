//! Collects what matters for a switch from Go etcd: the permission checks of each member, and the use of the v2 API.
use client::Client;
use futures_util::future::join_all;
use golang::{Release, TxnChecks};
use proto::etcdserverpb::AuthStatusRequest;
use serde_json::Value;

use crate::collect::{MemberReport, MemberResponses, Report};
use crate::error::QueryError;

#[derive(Default)]
pub struct Compatibility {
    /// The members that respond with a known version.
    pub members: Vec<MemberRelease>,
    /// Only queried if a member lacks permission checks.
    pub is_auth_enabled: bool,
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
    Compatibility { members, is_auth_enabled: lacks_checks && is_auth_enabled(client, report).await }
}

async fn query_member(client: &Client, member: &MemberReport) -> Option<MemberRelease> {
    let responses = member.responses.as_ref().ok()?;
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

async fn is_auth_enabled(client: &Client, report: &Report) -> bool {
    // Without a quorum, the request would wait for its timeout.
    let member = report.members.iter().find(|member| member.responses.as_ref().is_ok_and(has_quorum));
    let Some(member) = member else { return false };
    let client = client.for_endpoint(&member.endpoint);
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
