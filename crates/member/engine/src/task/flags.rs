//! Compares the flags with the stored members. Warns of those that can end the cluster, and stores new peer URLs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use logging as log;
use raft::ConfChangeKind;

use crate::Engine;

const INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Returns whether this member advertises other peer URLs than the cluster has stored for it.
pub fn has_other_peer_urls(engine: &Engine) -> bool {
    let (members, advertised) = (engine.store().members(), &engine.peers().identity().urls);
    engine.config().has_own_peer_urls()
        && members.list.get(&engine.id()).is_some_and(|own| !initial::same_urls(&own.peer_urls, advertised))
}

/// Runs while a flag needs it.
pub async fn run(engine: Arc<Engine>) {
    let (config, mut warned) = (engine.config(), None::<(Instant, usize)>);
    if has_other_peer_urls(&engine) && !config.update_peer_urls {
        log::warning!(
            "the cluster has other peer URLs for this member; if its address has changed, start all members with \
             --update-peer-urls, or run 'etcdctl member update' while there is a quorum",
            "initial-advertise-peer-urls" = log::Value::list(&config.advertise_peer_urls),
            "stored-peer-urls" = log::Value::list(
                engine.store().members().list.get(&engine.id()).iter().flat_map(|own| &own.peer_urls)
            )
        );
    }
    while (config.force_new_cluster || config.update_peer_urls) && !engine.is_stopping() {
        let count = engine.store().members().list.len();
        if config.force_new_cluster
            && warned.is_none_or(|(at, known)| count > known || at.elapsed() > WARNING_INTERVAL)
        {
            log::warning!(
                "remove --force-new-cluster from the settings now; with it, the next start removes all other members again"
            );
            warned = Some((Instant::now(), count));
        }
        warned = warned.map(|(at, _)| (at, count));
        if config.update_peer_urls && engine.leadership().is_leader() {
            store_urls(&engine).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn store_urls(engine: &Engine) {
    let (members, peers) = (engine.store().members(), engine.peers());
    for &store::Member { id, peer_urls: ref stored, .. } in members.list.values() {
        let urls =
            if id == engine.id() { Some(peers.identity().urls.clone()) } else { peers.confirmed_urls(id) };
        let Some(mut peer_urls) = urls.filter(|urls| !initial::same_urls(urls, stored)) else { continue };
        // If members have exchanged their addresses, one must first make way.
        if members
            .list
            .values()
            .any(|other| other.id != id && other.peer_urls.iter().any(|url| peer_urls.contains(url)))
        {
            peer_urls = vec![format!("http://{id:x}.moving.invalid:2380")];
        }
        let updated = store::Member { id, peer_urls, ..Default::default() };
        // After a failure, the next round tries again.
        if updated.peer_urls != *stored
            && engine.propose_conf_change(ConfChangeKind::UpdateNode, id, updated.to_json()).await.is_ok()
        {
            log::info!(
                "stored new peer URLs",
                "member-id" = golang::hex(id),
                "peer-urls" = log::Value::list(&updated.peer_urls)
            );
        }
    }
}
