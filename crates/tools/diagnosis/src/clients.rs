//! Asks members for their connections.
use client::Client;
use usage::connections::Report;

use crate::error::QueryError;

/// Returns `None` if the member does not report its connections, like Go etcd.
pub async fn report(client: &Client) -> Result<Option<Report>, QueryError> {
    let report = client.connections_report().await?.map(|json| serde_json::from_str(&json)).transpose();
    report
        .map_err(|error| format!("its report cannot be read ({error}); use a newer etcdctl").as_str().into())
}

/// Returns the names of the certificates whose files a member cannot use.
pub(crate) fn unusable_certificates(report: &Report) -> impl Iterator<Item = &'static str> {
    let ports = [("server", &report.clients), ("peer", &report.peers)];
    ports.into_iter().filter(|(_, port)| port.has_unusable_certificate).map(|(name, _)| name)
}
