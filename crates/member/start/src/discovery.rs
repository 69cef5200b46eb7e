//! Finds the members of a new cluster without `--initial-cluster`: with DNS or with a discovery service.

use std::sync::Arc;

use logging as log;
use settings::Config;

use crate::initial::{check_advertised, initial_members, own_member};
use crate::{Error, dns, registry};

/// Whether the members are found with DNS or with a discovery service.
pub fn is_enabled(config: &Config) -> bool {
    uses_registry(config) || !config.discovery_srv.is_empty()
}

/// Whether the members are found with the discovery service of `--discovery-endpoints`.
pub fn uses_registry(config: &Config) -> bool {
    !config.discovery.endpoints.is_empty()
}

/// Fails if `--auto-bootstrap` is combined with a discovery service.
pub fn refuse_auto_bootstrap(config: &Config) -> Result<(), Error> {
    if config.auto_bootstrap && uses_registry(config) {
        return Err(Error::other(
            "--auto-bootstrap needs a list of members, and cannot use a discovery service; remove one of the two",
        ));
    }
    Ok(())
}

/// Returns the configuration for a first start. With DNS, it lists all members. With a discovery service, it lists only
/// this member, whose id is derived from the discovery token; [`complete`] adds the others.
///
/// # Errors
/// The DNS records are missing or do not contain this member.
pub async fn prepare(config: &Arc<Config>) -> Result<Arc<Config>, Error> {
    let mut prepared = Config::clone(config);
    if uses_registry(config) {
        let mut urls: Vec<String> = config.advertise_peer_urls.iter().map(ToString::to_string).collect();
        urls.sort();
        let own: Vec<String> = urls.iter().map(|url| format!("{}={url}", config.name)).collect();
        prepared.initial_cluster = own.join(",");
        prepared.initial_cluster_token.clone_from(&config.discovery.token);
    } else if !config.discovery_srv.is_empty() {
        let setup_error = |reason| Error::Config(format!("error setting up initial cluster: {reason}"));
        let resolver = nonblocking::net::Resolver::of_system();
        prepared.initial_cluster = dns::initial_cluster(config, &resolver).await.map_err(setup_error)?;
    } else {
        return Ok(config.clone());
    }
    Ok(Arc::new(prepared))
}

/// Registers this member with the discovery service, waits for the others, and returns the configuration with all
/// members.
///
/// # Errors
/// See [`registry::Error`]. Also fails if two members have the same URL.
pub async fn complete(prepared: &Arc<Config>) -> Result<Arc<Config>, Error> {
    if !uses_registry(prepared) {
        return Ok(prepared.clone());
    }
    let members = initial_members(prepared)?;
    let own = own_member(&members, prepared)?;
    check_advertised(prepared, own)?;
    log::info!("Bootstrapping cluster using v3 discovery.");
    let cluster = registry::join(&prepared.discovery, own.id, &prepared.initial_cluster).await?;
    Ok(Arc::new(with_members(prepared, own, cluster)?))
}

/// Returns the configuration with the members of the discovery service. `own` must be among them with the same id.
fn with_members(prepared: &Config, own: &store::Member, cluster: String) -> Result<Config, Error> {
    let mut urls: Vec<&str> = cluster.split(',').filter_map(|pair| Some(pair.split_once('=')?.1)).collect();
    let url_count = urls.len();
    urls.sort_unstable();
    urls.dedup();
    if urls.len() < url_count {
        return Err(Error::Config(format!("discovery cluster {cluster} has duplicate url")));
    }

    let mut complete = prepared.clone();
    complete.initial_cluster = cluster;
    if own_member(&initial_members(&complete)?, &complete)?.id != own.id {
        return Err(Error::Config(format!(
            "discovery cluster {} has another member named {}: each needs its own --name",
            complete.initial_cluster, own.name
        )));
    }
    Ok(complete)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn single_member_config() -> Arc<Config> {
        let url = |text| golang::Url::parse(text).unwrap();
        let mut config = Config { name: "a".into(), ..Config::default() };
        config.discovery.endpoints = vec!["http://registry:2379".into()];
        config.discovery.token = "tok".into();
        config.advertise_peer_urls = vec![url("http://h:2"), url("http://h:1")];
        prepare(&Arc::new(config)).await.unwrap()
    }

    fn with_cluster(prepared: &Config, cluster: &str) -> Result<Config, String> {
        let members = initial_members(prepared).unwrap();
        with_members(prepared, &members[0], cluster.into()).map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn prepared_configuration_has_only_this_member_and_the_discovery_token() {
        let config = single_member_config().await;
        assert_eq!(config.initial_cluster, "a=http://h:1,a=http://h:2");
        assert_eq!(config.initial_cluster_token, "tok");
        let untouched = Arc::new(Config::default());
        assert!(Arc::ptr_eq(&prepare(&untouched).await.unwrap(), &untouched));
    }

    #[tokio::test]
    async fn duplicate_urls_and_names_are_refused() {
        let config = single_member_config().await;
        let good = "b=http://h:3,a=http://h:1,a=http://h:2";
        assert_eq!(with_cluster(&config, good).unwrap().initial_cluster, good);
        let same_url = with_cluster(&config, "b=http://h:1,a=http://h:1,a=http://h:2").unwrap_err();
        assert!(same_url.ends_with("has duplicate url"), "{same_url}");
        let same_name = with_cluster(&config, "a=http://h:3,a=http://h:1,a=http://h:2").unwrap_err();
        assert!(same_name.contains("has another member named a"), "{same_name}");
    }
}
