//! Compares the members of this member with those that others list, also members of Go etcd. [`Ban`] decides.

use std::time::Duration;

use engine::Engine;
use engine::peer::rpc_client;
use futures_util::future::join_all;
use replica::Ban;
use tokio::time::sleep;

const TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between two calls back. Members ask for a stream ten times a second.
const CALL_PAUSE: Duration = Duration::from_millis(250);
/// Number of URLs at which a caller is tried.
const URLS_MAX: usize = 4;
const LEARNERS_INTERVAL: Duration = Duration::from_secs(10);

/// Returns when other members contradict this one.
pub async fn find_ban(engine: &Engine) -> Ban {
    tokio::select! {
        ban = watch_strangers(engine), if engine.database().standing().is_founder => ban,
        ban = watch_learners(engine) => ban,
    }
}

/// A request proves nothing, so the caller is called back, with peer TLS if this member has it.
async fn watch_strangers(engine: &Engine) -> Ban {
    let is_secure = |url: &String| url.starts_with("https:") || url.starts_with("unixs:");
    let needs_tls = engine.peers().identity().urls.iter().all(is_secure);
    loop {
        let Some((caller, urls)) = engine.peers().next_stranger().await else { continue };
        let urls = Vec::from_iter(urls.into_iter().filter(|url| is_secure(url) || !needs_tls).take(URLS_MAX));
        if let Some(theirs) = members_at(engine, &urls).await
            && engine.linearize().await.is_ok()
            && let Some(ban) = Ban::of_founder(engine.id(), &engine.store().members(), caller.0, &theirs)
        {
            return ban;
        }
        sleep(CALL_PAUSE).await;
    }
}

async fn watch_learners(engine: &Engine) -> Ban {
    loop {
        let own = engine.store().members();
        if own.learners().next().is_some() {
            let others = own.list.values().filter(|member| member.id != engine.id());
            let lists = join_all(others.map(|member| members_at(engine, &member.peer_urls))).await;
            let lists = Vec::from_iter(lists.into_iter().flatten());
            if Ban::of_learners(&own, &lists).is_some()
                && engine.linearize().await.is_ok()
                && let Some(ban) = Ban::of_learners(&engine.store().members(), &lists)
            {
                return ban;
            }
        }
        sleep(LEARNERS_INTERVAL).await;
    }
}

async fn members_at(engine: &Engine, urls: &[String]) -> Option<Vec<store::Member>> {
    let cluster = rpc_client::cluster(engine.peers().dialer(), urls, TIMEOUT, false, |_| true).await.ok()?;
    (cluster.id == engine.cluster_id()).then_some(cluster.members)
}
