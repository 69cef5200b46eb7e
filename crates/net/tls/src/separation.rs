//! Finds settings with which the certificate of a client is also accepted as that of a peer.

use crate::Files;
use crate::chain::Certificate;
use crate::trust::authorities;

/// Returns whether a listener with the files `peer` accepts the certificates of a CA that `client` trusts.
///
/// The check of a peer's address does not prevent this, because certificates without alternative names pass it. Files
/// that cannot be read count as empty; the listeners report them.
pub fn peers_trust_client_ca(peer: &Files, client: &Files) -> bool {
    if !peer.allowed_cn.is_empty() || !peer.allowed_hostname.is_empty() {
        return false;
    }
    let [peer_cas, client_cas] =
        [peer, client].map(|files| authorities(&files.trusted_ca_file).unwrap_or_default());
    let is_trusted = |ca: &Certificate| peer_cas.iter().any(|trusted| ca.is_same_or_issued_by(trusted));
    client_cas.iter().any(is_trusted)
}
