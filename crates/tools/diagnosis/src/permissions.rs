//! Finds out whether clients may depend on permission checks that older releases of Go etcd lack.
use client::Client;
use proto::etcdserverpb::AuthStatusRequest;

use crate::collect::{MemberResponses, Report};
use crate::error::QueryError;

/// Returns whether authentication is enabled, and a member runs such a release.
pub(crate) async fn are_lax(client: &Client, report: &Report) -> bool {
    let member = report.members.iter().find(|member| member.responses.as_ref().is_ok_and(should_ask));
    let Some(member) = member else { return false };
    let client = client.for_endpoint(&member.endpoint);
    match client.auth_status(AuthStatusRequest {}).await {
        Ok(status) => status.enabled,
        Err(error) => QueryError::from(error).is_denial(),
    }
}

fn should_ask(responses: &MemberResponses) -> bool {
    // Balsa may emulate an old version, but has the detailed health page.
    let is_go = responses.details.is_null();
    // Without a quorum, the request would wait for its timeout.
    let has_quorum = responses.reads.as_ref().is_some_and(|reads| reads.error.is_none());
    is_go && has_quorum && lacks_checks(&responses.status.version)
}

fn lacks_checks(version: &str) -> bool {
    let numbers: Vec<u32> = version.split(['.', '-', '+']).map_while(|part| part.parse().ok()).collect();
    matches!(numbers[..], [3, 5, 0..=29, ..] | [3, 6, 0..=10, ..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_complete_in_3_5_30_and_3_6_11() {
        assert!(["3.5.1", "3.5.27", "3.6.0-rc.1", "3.6.10"].into_iter().all(lacks_checks));
        assert!(!["3.5.30", "3.6.11", "3.7.1", ""].into_iter().any(lacks_checks));
    }
}
