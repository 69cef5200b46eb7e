//! Warns of Go members that check transactions differently from this member, for example after their security update.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use golang::{Release, TxnChecks, hex};
use logging as log;

use crate::handle::Engine;
use crate::peer::rpc_client;

const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(2);

/// Asks each Go member for its release after it has connected. Without authentication, all releases apply alike.
pub async fn run(engine: Arc<Engine>) {
    let mut connected_at = BTreeMap::new();
    let mut warned = BTreeSet::new();
    while !engine.is_stopping() {
        tokio::time::sleep(INTERVAL).await;
        if !engine.store().is_auth_enabled() || !engine.store().admits_older_members() {
            continue;
        }

        let members = engine.store().members();
        for (&id, member) in &members.list {
            let since = engine.peers().get(raft::MemberId(id)).and_then(|peer| peer.go_active_since());
            if since.is_none() || connected_at.get(&id) == Some(&since) {
                continue;
            }
            let asked = rpc_client::release(engine.peers().dialer(), &member.peer_urls, TIMEOUT);
            let Ok(release) = asked.await else { continue };
            connected_at.insert(id, since);

            let own = engine.store().emulation().latest().map_or(TxnChecks::All, Release::txn_checks);
            if release.txn_checks() != own && warned.insert((id, release)) {
                let text =
                    advice(release) + "; if the Go members run different releases, first bring them to one";
                log::warning!(text, "remote-peer-id" = hex(id));
            }
        }
    }
}

/// Tells the operator to emulate `release`.
pub fn advice(release: Release) -> String {
    let value = release.emulated_version();
    format!(
        "the other members check transactions as etcd {release} does, so with authentication this member could diverge: \
         start it with --emulated-version={value}, or with that value in ETCD_EMULATED_VERSION or its configuration file \
         (docs/switching.md#stricter-permissions)"
    )
}
