//! Compares the members of this member with those that others list, also members of Go etcd. [`Finding`] decides.

use std::sync::atomic::Ordering;
use std::time::Duration;

use engine::Engine;
use engine::peer::{identity, rpc_client};
use futures_util::future::join_all;
use logging as log;
use replica::{Bootstrapped, Finding, OtherCluster, Purpose, Reaction};
use tokio::time::sleep;

use super::Integrity;

const TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two calls back. Members ask for a stream ten times a second.
const CALL_PAUSE: Duration = Duration::from_millis(250);
const CONFLICT_INTERVAL: Duration = Duration::from_secs(5);
const LEARNERS_INTERVAL: Duration = Duration::from_secs(10);

/// Returns a finding as soon as the member lists of other members show that this member must stop.
pub async fn watch(integrity: &Integrity) -> Finding {
    tokio::select! {
        finding = watch_unknown_peers(integrity) => finding,
        finding = watch_learners(&integrity.engine) => finding,
    }
}

/// Fails while the cluster to which the last run has yielded has a leader, and lists this member.
pub async fn ask_last_cluster(engine: &Engine) -> Result<(), String> {
    let Ok(urls) = engine.database().other_cluster_urls() else { return Ok(()) };
    if engine.database().data_status().log_status.bootstrapped == Bootstrapped::Alone {
        let answers = join_all(urls.chunks(1).map(|url| cluster_at(engine, url))).await;
        if answers.iter().flatten().any(|other| other.has_leader) {
            return Err(Finding::SecondCluster.explain(engine.database().member_name()).to_string());
        }
    }

    // If the file stays, the next start asks again.
    let _ = engine.database().set_other_cluster_urls(&[]);
    Ok(())
}

/// Looks for a second cluster among the unknown peers that call this member. A request alone proves nothing, so each
/// caller is called back.
async fn watch_unknown_peers(integrity: &Integrity) -> Finding {
    let engine = &*integrity.engine;
    let own_urls = &engine.peers().identity().urls;
    loop {
        let Some((caller, urls)) = engine.peers().next_unknown_peer().await else { continue };
        let urls = identity::callable(own_urls, urls);
        while let Some((finding, other)) = judge(engine, caller.0, &urls).await {
            let others = other
                .members
                .into_iter()
                .flat_map(|member| member.peer_urls)
                .filter(|url| !own_urls.contains(url));
            let others = identity::callable(own_urls, urls.iter().take(1).cloned().chain(others).collect());
            log::error!(
                "found a second cluster",
                "reason" = finding.explain(engine.database().member_name()).to_string(),
                "remote-peer-urls" = &urls
            );

            if finding.reaction(Purpose::Serve) == Reaction::Stop {
                // Without the file, the next run waits to be called.
                let _ = engine.database().set_other_cluster_urls(&others);
                return finding;
            }
            integrity.has_conflict.store(true, Ordering::Relaxed);
            integrity.update_metrics();
            sleep(CONFLICT_INTERVAL).await;
        }
        integrity.has_conflict.store(false, Ordering::Relaxed);
        sleep(CALL_PAUSE).await;
    }
}

async fn judge(engine: &Engine, caller: u64, urls: &[String]) -> Option<(Finding, OtherCluster)> {
    let other = cluster_at(engine, urls).await?;
    engine.linearize().await.ok()?;
    let bootstrapped = engine.database().data_status().log_status.bootstrapped;
    let has_data = engine.store().kv().current_revision() > 1;
    let finding =
        Finding::of_other_cluster(&other, caller, &engine.store().members(), bootstrapped, has_data)?;
    Some((finding, other))
}

/// Returns the cluster at `urls`, if it lists this member.
async fn cluster_at(engine: &Engine, urls: &[String]) -> Option<OtherCluster> {
    let dialer = engine.peers().dialer();
    // All releases answer this after a linearizable read.
    let has_leader = rpc_client::downgrade_enabled(dialer, urls, TIMEOUT).await.is_ok();
    let cluster = rpc_client::cluster(dialer, urls, TIMEOUT, false, |_| true).await.ok()?;
    let other =
        OtherCluster { has_same_id: cluster.id == engine.cluster_id(), has_leader, members: cluster.members };
    other.lists(engine.id(), &engine.peers().identity().urls).then_some(other)
}

async fn watch_learners(engine: &Engine) -> Finding {
    loop {
        let own = engine.store().members();
        if own.learners().next().is_some() {
            let others = own.list.values().filter(|member| member.id != engine.id());
            let lists = join_all(others.map(|member| members_at(engine, &member.peer_urls))).await;
            let lists = Vec::from_iter(lists.into_iter().flatten());
            if Finding::of_learners(&own, &lists).is_some()
                && engine.linearize().await.is_ok()
                && let Some(finding) = Finding::of_learners(&engine.store().members(), &lists)
            {
                engine.failure().record(|log_status| log_status.has_false_members = true);
                return finding;
            }
        }
        sleep(LEARNERS_INTERVAL).await;
    }
}

async fn members_at(engine: &Engine, urls: &[String]) -> Option<Vec<store::Member>> {
    let cluster = rpc_client::cluster(engine.peers().dialer(), urls, TIMEOUT, false, |_| true).await.ok()?;
    (cluster.id == engine.cluster_id()).then_some(cluster.members)
}
