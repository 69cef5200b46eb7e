//! Keeps a copy of a member with `--members-file` from joining the cluster of its original. The copy has the same ids and
//! peers, so only its own peer URLs tell the two apart.

use engine::peer::client::Dialer;
use settings::Config;
use store::Members;

use crate::Error;

/// Checks the start or the repair of the member `id`, whose files have the `stored` members. With `--update-peer-urls`,
/// it restricts `dialer` to the listed URLs.
///
/// # Errors
/// [`Error::Moved`], if the member may be a copy.
pub fn check(config: &Config, id: u64, stored: &Members, dialer: &Dialer) -> Result<(), Error> {
    if config.members_file.is_empty() {
        return Ok(());
    }

    let advertised = Vec::from_iter(config.advertise_peer_urls.iter().map(ToString::to_string));
    let listed = super::initial_members(config).unwrap_or_default();
    let is_listed = listed.iter().any(|member| {
        member.name == config.name && replica::bootstrap::same_urls(&member.peer_urls, &advertised)
    });
    if config.update_peer_urls && is_listed {
        dialer.restrict_to(listed.into_iter().flat_map(|member| member.peer_urls));
        return Ok(());
    }

    // A member that has just joined has not stored itself yet.
    let Some(own) = stored.list.get(&id) else { return Ok(()) };
    if is_at(config, &own.peer_urls) {
        return Ok(());
    }
    Err(Error::Moved { advertised: advertised.join(","), stored: own.peer_urls.join(",") })
}

/// Returns whether `urls` lead to this member, as far as its settings tell. Blocks to resolve names.
pub(crate) fn is_at(config: &Config, urls: &[String]) -> bool {
    let advertised = Vec::from_iter(config.advertise_peer_urls.iter().map(ToString::to_string));
    !config.has_own_peer_urls()
        || advertised.iter().any(|url| urls.contains(url))
        || replica::bootstrap::same_addresses(
            &advertised,
            urls,
            nonblocking::net::lookup_blocking,
            &|_, _| false,
        ) == Ok(true)
}
