//! Cluster version, storage version and downgrades. The leader proposes the cluster version and ends downgrades; each
//! member updates the storage version of its database.

use std::sync::Arc;
use std::time::Duration;

use golang::hex;
use logging as log;
use proto::membershippb as pb;
use store::{Members, Version};

use crate::handle::{Engine, Field};
use crate::peer::rpc_client;

/// Interval at which versions are compared.
const INTERVAL: Duration = Duration::from_secs(4);

/// Keeps the versions up to date until the member stops.
pub async fn run(engine: Arc<Engine>) {
    let mut leader_starts = engine.applied().subscribe_leader_starts();
    let mut cluster_versions = engine.applied().subscribe_cluster_versions();
    let mut known = engine.store().members().cluster_version;
    let mut downgrade_checks =
        tokio::time::interval(engine.config().downgrade_check_time.max(Duration::from_millis(1)));
    loop {
        if engine.leadership().is_leader() {
            update_cluster_version(&engine).await;
        }
        let version = *cluster_versions.borrow_and_update();
        log_cluster_version(&engine, &mut known, version);
        migrate(&engine).await;
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            _ = leader_starts.changed() => {}
            _ = cluster_versions.changed() => {}
            _ = downgrade_checks.tick(), if !engine.config().downgrade_check_time.is_zero() => {
                finish_downgrade(&engine).await;
            }
            () = engine.wait_stopping() => return,
        }
    }
}

/// Logs the cluster version if it has changed, and updates `known`.
fn log_cluster_version(engine: &Engine, known: &mut Option<Version>, version: Option<Version>) {
    let Some(version) = version.filter(|_| version != *known) else { return };
    let cluster_id = hex(engine.cluster_id());
    let id = hex(engine.id());

    match known.replace(version) {
        None => log::info!(
            "set initial cluster version",
            "cluster-id" = cluster_id,
            "local-member-id" = id,
            "cluster-version" = version.short()
        ),
        Some(from) => log::info!(
            "updated cluster version",
            "cluster-id" = cluster_id,
            "local-member-id" = id,
            "from" = from.short(),
            "to" = version.short()
        ),
    }
    log::info!("enabled capabilities for version", "cluster-version" = version.short());
    log::info!("cluster version is updated", "cluster-version" = version.short());
}

/// Returns the lowest server version of all members. Returns `None` if a member did not respond.
async fn lowest_server(engine: &Engine, members: &Members) -> Option<Version> {
    let all = server_versions(engine, members).await;
    all.into_iter().collect::<Option<Vec<_>>>()?.into_iter().min()
}

/// Returns the server versions of all members, this one's first. The version is `None` if a member did not respond.
async fn server_versions(engine: &Engine, members: &Members) -> Vec<Option<Version>> {
    let own = crate::own_version(engine.config());
    let others = members.list.values().filter(|other| other.id != engine.id());
    let requests: Vec<_> = others.map(|other| server_version(engine, other)).collect();
    let versions = futures_util::future::join_all(requests).await;
    std::iter::once(Some(own)).chain(versions).collect()
}

/// Requests the server version of another member.
async fn server_version(engine: &Engine, other: &store::Member) -> Option<Version> {
    match rpc_client::versions(engine.peers().dialer(), &other.peer_urls, engine.request_timeout()).await {
        Ok(versions) => Version::parse(&versions.server),
        Err(error) => {
            log::warning!(
                "failed to get version",
                "remote-member-id" = hex(other.id),
                "error" = error.to_string()
            );
            None
        }
    }
}

/// Returns the cluster version that the leader should propose, if it must change. `lowest` is the lowest server
/// version.
fn next_cluster_version(members: &Members, lowest: Option<Version>) -> Option<Version> {
    let Some(cluster) = members.cluster_version else { return Some(lowest.unwrap_or(Version::V3_0)) };
    if members.downgrade.enabled {
        let target = Version::parse(&members.downgrade.target_version)?;
        let one_below = target.major == cluster.major && target.minor + 1 == cluster.minor;
        return one_below.then_some(target);
    }
    lowest.filter(|lowest| *lowest > cluster)
}

/// Proposes a new cluster version if the current one must change.
async fn update_cluster_version(engine: &Engine) {
    let members = engine.store().members();
    let Some(version) = next_cluster_version(&members, lowest_server(engine, &members).await) else { return };

    match members.cluster_version {
        None => {
            log::info!("setting up initial cluster version using v3 API", "cluster-version" = version.short())
        }
        Some(from) => {
            log::info!("updating cluster version using v3 API", "from" = from.short(), "to" = version.short())
        }
    }

    let request = pb::ClusterVersionSetRequest { ver: version.to_string() };
    if let Err(status) = engine.propose(&Default::default(), Field::ClusterVersionSet, &request).await {
        log::warning!("failed to update cluster version", "error" = status.message.as_ref());
    }
}

/// Updates the storage version in the database to the cluster version.
async fn migrate(engine: &Engine) {
    let cluster = engine.store().members().cluster_version;
    let storage = engine.store().storage_version();
    // etcd 3.5 can read all entries in the WAL, so the WAL permits any storage version from 3.5 on.
    let done = engine.with_store(|store| store.migrate_storage(Version::V3_5)).await;
    match done {
        Ok(Ok(Some(version))) => {
            log::info!(
                "cluster version differs from storage version.",
                "cluster-version" = format_version(cluster),
                "storage-version" = format_version(storage)
            );
            log::info!("updated storage version", "new-storage-version" = version.to_string());
        }
        Ok(Err(error)) => log::warning!("failed to update storage version", "error" = error.to_string()),
        Ok(Ok(None)) | Err(_) => {}
    }
}

fn format_version(version: Option<Version>) -> String {
    version.map_or_else(String::new, |version| version.to_string())
}

/// Ends a downgrade when all members run the target version. Only the leader does this.
async fn finish_downgrade(engine: &Engine) {
    let members = engine.store().members();
    let target = Version::parse(&members.downgrade.target_version);
    if !engine.leadership().is_leader() || !members.downgrade.enabled {
        return;
    }
    if target.is_none() || server_versions(engine, &members).await.iter().any(|version| *version != target) {
        return;
    }

    log::info!(
        "The server is ready to downgrade",
        "target-version" = members.downgrade.target_version.clone(),
        "server-version" = engine.version()
    );
    let request = pb::DowngradeInfoSetRequest { enabled: false, ver: String::new() };
    if engine.propose(&Default::default(), Field::DowngradeInfoSet, &request).await.is_ok() {
        log::info!(
            "the cluster has been downgraded",
            "cluster-version" = members.downgrade.target_version.clone()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_version_rises_to_the_lowest_server_version_and_falls_only_in_a_downgrade() {
        let mut members = Members::default();
        assert_eq!(next_cluster_version(&members, None), Some(Version::V3_0));
        assert_eq!(next_cluster_version(&members, Some(Version::V3_7)), Some(Version::V3_7));
        members.cluster_version = Some(Version::V3_5);
        assert_eq!(next_cluster_version(&members, Some(Version::V3_7)), Some(Version::V3_7));
        assert_eq!(next_cluster_version(&members, None), None);
        members.cluster_version = Some(Version::V3_7);
        assert_eq!(next_cluster_version(&members, Some(Version::V3_6)), None);
        members.downgrade = store::Downgrade { target_version: "3.6.0".into(), enabled: true };
        assert_eq!(next_cluster_version(&members, Some(Version::V3_7)), Some(Version::V3_6));
        members.cluster_version = Some(Version::V3_6);
        assert_eq!(next_cluster_version(&members, Some(Version::V3_7)), None);
    }
}
