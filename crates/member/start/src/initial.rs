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
    with_dns_wait(|retry| {
        replica::bootstrap::check_advertised(
            own,
            &config.advertise_peer_urls,
            nonblocking::net::lookup_blocking,
            retry,
        )
        .map_err(Error::InitialCluster)
    })
}

/// Runs a check that resolves host names. If its last lookup got no thread, the error [says so](Error::lacks_threads).
pub(crate) fn with_dns_wait<T>(
    check: impl FnOnce(replica::bootstrap::Retry<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let wait = wait_for_dns();
    let lacks_threads = std::cell::Cell::new(false);
    let result = check(&|url, error| {
        let is_repeated = wait(url, error);
        lacks_threads.set(!is_repeated && nonblocking::blocking::is_lack_of_threads(error));
        is_repeated
    });

    result.map_err(|error| match lacks_threads.get() {
        true => Error::other(std::io::Error::new(std::io::ErrorKind::WouldBlock, error.to_string())),
        false => error,
    })
}

/// Returns an [`replica::bootstrap::Retry`] that waits for host names as long as etcd does. The name of a new pod appears in DNS
/// only some time after its start. Blocks the thread, which has no other work during the start.
fn wait_for_dns() -> impl Fn(&golang::Url, &std::io::Error) -> bool {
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
