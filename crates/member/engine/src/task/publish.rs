//! Publishes the name and the client URLs of this member to the cluster.

use std::sync::Arc;
use std::time::Duration;

use logging as log;
use proto::membershippb as pb;

use crate::handle::{AuthInfo, Engine, Field};

/// Pause before a failed proposal is repeated.
const RETRY: Duration = Duration::from_millis(100);

/// Returns after the entry was applied, or when the member stops.
pub async fn run(engine: Arc<Engine>) {
    let urls: Vec<String> = engine.config().advertise_client_urls.iter().map(ToString::to_string).collect();
    let request = pb::ClusterMemberAttrSetRequest {
        member_id: engine.id(),
        member_attributes: Some(pb::Attributes {
            name: engine.config().name.clone(),
            client_urls: urls.clone(),
        }),
    };
    let attributes_text = format!("{{Name:{} ClientURLs:[{}]}}", engine.config().name, urls.join(" "));

    let anonymous = AuthInfo::default();
    let mut restores = engine.applied().subscribe_restores();
    loop {
        let result = tokio::select! {
            biased;
            result = engine.propose(&anonymous, Field::ClusterMemberAttrSet, &request) => result,
            // If the snapshot covers the entry, its result never arrives.
            Ok(()) = restores.changed() => continue,
        };
        match result {
            Ok(_) => {
                log::info!(
                    "published local member to cluster through raft",
                    "local-member-id" = format!("{:x}", engine.id()),
                    "local-member-attributes" = attributes_text,
                    "cluster-id" = format!("{:x}", engine.cluster_id()),
                    "publish-timeout" = engine.request_timeout()
                );
                return;
            }
            Err(_) if engine.is_stopping() => return,
            Err(status) => log::warning!(
                "failed to publish local member to cluster through raft",
                "local-member-id" = format!("{:x}", engine.id()),
                "local-member-attributes" = attributes_text.clone(),
                "publish-timeout" = engine.request_timeout(),
                "error" = status.message.as_ref()
            ),
        }
        tokio::time::sleep(RETRY).await;
    }
}
