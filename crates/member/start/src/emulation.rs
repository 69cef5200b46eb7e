//! Compares the emulated release with those of the peers, while the operator switches or adds a member.
//!
//! Members with different checks diverge at a txn that only some permit. A member that has run is never stopped for that,
//! and neither is one that joins by itself.

use std::time::Duration;

use bytes::Bytes;
use engine::opened_member::OpenedMember;
use engine::peer::client::Dialer;
use engine::peer::rpc_client;
use engine::task::releases::advice;
use futures_util::future::join_all;
use golang::{Release, TxnChecks};
use logging as log;
use settings::Config;
use store::{Member, Store};

use crate::Error;
use crate::old_peers::others;

/// A member that is down, or starts too, delays the start by this time.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Limit on the length of the response to a read without a login.
const RESPONSE_BYTES_MAX: usize = 4096;

/// Checks the first start on the data of Go etcd.
pub(crate) async fn check_switch(store: &Store, config: &Config, dialer: &Dialer) -> Result<(), Error> {
    let reader = store.reader();
    if !reader.is_auth_enabled() || !reader.admits_older_members() || crate::forces(config) {
        return Ok(());
    }

    let peers = others(store.members().list.values(), config);
    let needed = needed_release(store.chosen_release(), &releases(&peers, dialer).await);
    needed.map_or(Ok(()), |release| Err(Error::Config(advice(release))))
}

/// Checks a new member. A mismatch is only a warning if it is unknown whether authentication is on, or if the member is
/// a learner, whose data is compared before it gets a vote.
pub(crate) async fn check_join(members: &[Member], config: &Config, dialer: &Dialer) -> Result<(), Error> {
    let peers = others(members, config);
    let Some(release) = needed_release(config.emulated_release(), &releases(&peers, dialer).await) else {
        return Ok(());
    };

    let is_learner = members.iter().any(|member| member.is_learner && !peers.contains(&member));
    let asked = peers.iter().flat_map(|peer| &peer.client_urls).map(|url| requires_login(url, dialer));
    match join_all(asked).await.into_iter().flatten().max() {
        Some(false) => {}
        Some(true) if !is_learner => return Err(Error::Config(advice(release))),
        Some(true) | None => log::warning!(advice(release)),
    }
    Ok(())
}

/// Gives a new member without a named release the choices of a peer, because it may get the whole log instead of a
/// snapshot.
pub(crate) async fn follow_peers(
    mut new: OpenedMember,
    config: &Config,
    dialer: &Dialer,
) -> Result<OpenedMember, Error> {
    if config.emulated_release().is_some() {
        return Ok(new);
    }

    let peers = others(&new.remotes, config);
    let asked = peers.iter().map(|peer| rpc_client::emulation(dialer, &peer.peer_urls, TIMEOUT));
    if let Some(emulation) = join_all(asked).await.into_iter().find_map(Result::ok) {
        new.store.set_emulation(emulation);
        new.store.commit().map_err(replica::DataDirError::from)?;
    }
    Ok(new)
}

async fn releases(peers: &[&Member], dialer: &Dialer) -> Vec<Release> {
    let asked = peers.iter().map(|peer| rpc_client::release(dialer, &peer.peer_urls, TIMEOUT));
    join_all(asked).await.into_iter().flatten().collect()
}

/// Returns the release to emulate, if all peers have the same checks and those of this member differ.
fn needed_release(own: Option<Release>, peers: &[Release]) -> Option<Release> {
    let oldest = *peers.iter().min()?;
    let do_peers_agree = peers.iter().all(|peer| peer.txn_checks() == oldest.txn_checks());
    let differs = own.map_or(TxnChecks::All, Release::txn_checks) != oldest.txn_checks();
    // `old_peers` has the advice for etcd 3.4.
    (do_peers_agree && differs && oldest.minor >= 5).then_some(oldest)
}

/// Reads without a login at a client URL, because the peer port of Go etcd does not tell whether authentication is on.
async fn requires_login(url: &str, dialer: &Dialer) -> Option<bool> {
    let range = Bytes::from_static(br#"{"key":"AA==","serializable":true,"count_only":true}"#);
    let request = http::Request::post("/v3/kv/range").body(range).ok()?;
    let response = dialer.request(url, request, RESPONSE_BYTES_MAX, TIMEOUT).await.ok()?;

    let text = String::from_utf8_lossy(response.body());
    let is_refused =
        ["user name is empty", "permission denied", "CommonName"].iter().any(|part| text.contains(part));
    (is_refused || response.status().is_success()).then_some(is_refused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_is_needed_only_if_it_matches_all_peers_and_the_own_one_does_not() {
        for (own, peers, needed) in [
            ("", "3.5.21 3.5.16", "3.5.16"),
            ("3.5.16", "3.5.33 3.6.14", "3.5.33"),
            ("3.5.16", "3.5.29", "3.5.29"),
            ("3.5.1", "3.5.16 3.6.8", ""),
            ("", "3.5.33", ""),
            ("", "3.5.16 3.5.29", ""),
            ("3.5.16", "", ""),
        ] {
            let releases = Vec::from_iter(peers.split(' ').filter_map(Release::parse));
            assert_eq!(
                needed_release(Release::parse(own), &releases),
                Release::parse(needed),
                "{own}, {peers}"
            );
        }
    }
}
