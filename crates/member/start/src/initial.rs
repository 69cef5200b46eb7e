//! The members that `--initial-cluster` lists.

use std::time::Instant;

use logging as log;
use settings::Config;

use crate::Error;

/// Returns the members of a new cluster, and the id of this member. Fails unless this member is among them with the
/// URLs that it advertises.
pub fn new_cluster(config: &Config) -> Result<(Vec<store::Member>, u64), Error> {
    let initial = initial_members(config)?;
    let own = own_member(&initial, config)?;
    check_advertised(config, own)?;
    let own_id = own.id;
    Ok((initial, own_id))
}

pub(crate) fn own_member<'a>(
    initial: &'a [store::Member],
    config: &Config,
) -> Result<&'a store::Member, Error> {
    replica::bootstrap::find_member(initial, &config.name).map_err(Error::InitialCluster)
}

/// Returns the members of `--initial-cluster` with their ids, sorted by id.
///
/// # Errors
/// A URL is invalid or given twice.
pub fn initial_members(config: &Config) -> Result<Vec<store::Member>, Error> {
    let named = config.initial_members().map_err(Error::InvalidList)?;
    Ok(replica::bootstrap::members(named, &config.initial_cluster_token)?)
}

pub(crate) fn check_advertised(config: &Config, own: &store::Member) -> Result<(), Error> {
    replica::bootstrap::check_advertised(
        own,
        &config.advertise_peer_urls,
        nonblocking::net::lookup_blocking,
        &wait_for_dns(),
    )
    .map_err(Error::InitialCluster)
}

/// Returns an [`replica::bootstrap::Retry`] that waits for host names as long as etcd does. The name of a new pod appears in DNS
/// only some time after its start. Blocks the thread, which has no other work during the start.
pub(crate) fn wait_for_dns() -> impl Fn(&golang::Url, &std::io::Error) -> bool {
    let deadline = Instant::now() + replica::bootstrap::RESOLVE_TIMEOUT;
    move |url, error| {
        let is_repeated = Instant::now() < deadline;
        log::warning!(
            if is_repeated { "failed to resolve URL Host" } else { "failed to resolve URL Host; returning" },
            "url" = url.to_string(),
            "host" = &url.host,
            "retry-interval" = replica::bootstrap::RESOLVE_PAUSE,
            "error" = error.to_string()
        );
        if is_repeated {
            std::thread::sleep(replica::bootstrap::RESOLVE_PAUSE);
        }
        is_repeated
    }
}
