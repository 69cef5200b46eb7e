//! Compares the flags with the stored members. Warns of those that have no effect, and stores new peer URLs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use logging as log;
use raft::ConfChangeKind;

use crate::Engine;

const INTERVAL: Duration = Duration::from_secs(1);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Time without a leader after which the quorum counts as lost, in election timeouts.
const LOST_QUORUM_TIMEOUTS: u32 = 3;

/// Returns whether this member advertises other peer URLs than the cluster has stored for it.
pub fn has_other_peer_urls(engine: &Engine) -> bool {
    let members = engine.store().members();
    let advertised = &engine.peers().identity().urls;
    engine.config().has_own_peer_urls()
        && members
            .list
            .get(&engine.id())
            .is_some_and(|own| !replica::bootstrap::same_urls(&own.peer_urls, advertised))
}

/// Returns whether this is the only member, although its flags list several.
async fn is_unexpectedly_alone(engine: &Engine) -> bool {
    let config = engine.config();
    let lists_others = config.initial_members().is_ok_and(|listed| listed.len() > 1);
    if !lists_others || config.force_new_cluster || !config.members_file.is_empty() {
        return false;
    }

    // A first start applies its members one by one, but elects no leader before it has all.
    let is_alone = || engine.store().members().list.keys().eq([&engine.id()]);
    while is_alone() && !engine.leadership().has_leader() && !engine.is_stopping() {
        tokio::time::sleep(INTERVAL).await;
    }
    is_alone() && engine.leadership().is_leader()
}

/// Runs while a flag needs it.
pub async fn run(engine: Arc<Engine>) {
    let config = engine.config();
    if is_unexpectedly_alone(&engine).await {
        log::warning!(
            "this member is a cluster of one, and ignores --initial-cluster because it has data. To join the listed members, \
             stop it and move its data directory away, which gives up its keys. If they were removed, take them out of the flag",
            "initial-cluster" = &config.initial_cluster,
            "data-dir" = &config.data_dir
        );
    } else if has_other_peer_urls(&engine) && !config.update_peer_urls {
        log::warning!(
            "the cluster has other peer URLs for this member; if its address has changed, start all members with \
             --update-peer-urls, or run 'etcdctl member update' while there is a quorum",
            "initial-advertise-peer-urls" = log::Value::list(&config.advertise_peer_urls),
            "stored-peer-urls" = log::Value::list(
                engine.store().members().list.get(&engine.id()).iter().flat_map(|own| &own.peer_urls)
            )
        );
    }

    let patience = Duration::from_millis(config.election_ms) * LOST_QUORUM_TIMEOUTS;
    let mut next_warning = Instant::now() + patience;
    while (config.force_new_cluster || config.update_peer_urls) && !engine.is_stopping() {
        if engine.leadership().has_leader() {
            next_warning = Instant::now() + patience;
        } else if config.force_new_cluster && Instant::now() >= next_warning {
            log::warning!(
                "there is no quorum, and --force-new-cluster is ignored because it has had its effect; if the other members \
                 are lost for good, stop this one, and run 'etcdutl recover' on its data directory",
                "data-dir" = &config.data_dir
            );
            next_warning = Instant::now() + WARNING_INTERVAL;
        }
        if config.update_peer_urls && engine.leadership().is_leader() {
            store_urls(&engine).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Proposes the current peer URLs of each member whose stored ones differ.
async fn store_urls(engine: &Engine) {
    let members = engine.store().members();
    let peers = engine.peers();
    for &store::Member { id, peer_urls: ref stored, .. } in members.list.values() {
        let urls =
            if id == engine.id() { Some(peers.identity().urls.clone()) } else { peers.confirmed_urls(id) };
        let Some(mut peer_urls) = urls.filter(|urls| !replica::bootstrap::same_urls(urls, stored)) else {
            continue;
        };

        // If members have exchanged their addresses, one of them first gets a placeholder.
        let is_taken = members
            .list
            .values()
            .any(|other| other.id != id && other.peer_urls.iter().any(|url| peer_urls.contains(url)));
        if is_taken {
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
