//! Describes the connections and certificates of a member, for `etcdctl clients` and `etcdutl init`.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use engine::Engine;
use grpc::listener::{Client, Remote};
use settings::Side;
use usage::connections::{CONNECTIONS_MAX, Certificate, Connection, Port, Report};

use super::meter::NAME_CHARS_MAX;

/// Returns the report, without the connection from `asking`. Reads files, and may block.
pub fn report(engine: &Engine, asking: Remote) -> Report {
    let stats = engine.stats();
    let port = |side| {
        let (tracker, handshakes) = match side {
            Side::Client => (&stats.client_connections, &stats.refusals.client_handshakes),
            Side::Peer => (&stats.peer_connections, &stats.refusals.peer_handshakes),
        };
        let mut clients = tracker.get().map(|tracker| tracker.clients()).unwrap_or_default();
        clients.retain(|(client, _)| client.remote != asking);

        let files = engine.config().tls_files(side);
        let own = tls::own_certificate(files);
        Port {
            omitted: clients.len().saturating_sub(CONNECTIONS_MAX),
            open: sample(clients, CONNECTIONS_MAX).into_iter().map(describe).collect(),
            failed: handshakes.recent(Instant::now()),
            trusted_key_ids: tls::key_ids(&files.trusted_ca_file),
            own_certificate: own.as_ref().map(certificate),
            has_unusable_certificate: own.is_none() && !files.cert_file.is_empty(),
            has_revocation_list: Some(!files.crl_file.is_empty()),
        }
    };
    Report { clients: port(Side::Client), peers: port(Side::Peer) }
}

/// Takes connections from each user and issuer in turn, so that a client with thousands hides no other.
fn sample(mut clients: Vec<(Client, Duration)>, max: usize) -> Vec<(Client, Duration)> {
    let mut seen: HashMap<_, usize> = HashMap::new();
    clients.sort_by_cached_key(|(client, _)| {
        let issuer = client.certificate.as_ref().map(|certificate| certificate.issuer_key_id.clone());
        let count = seen.entry((user(client), issuer)).or_default();
        *count += 1;
        *count
    });
    clients.truncate(max);
    clients
}

fn user(client: &Client) -> String {
    let user = client.user.lock();
    let name = client.certificate.as_ref().filter(|_| user.is_empty());
    cut(name.map_or(&user, |certificate| &certificate.common_name))
}

fn describe((client, age): (Client, Duration)) -> Connection {
    Connection {
        user: user(&client),
        address: client.remote.to_string(),
        age_s: age.as_secs(),
        certificate: client.certificate.as_deref().map(certificate),
    }
}

fn certificate(certificate: &tls::ClientCertificate) -> Certificate {
    Certificate {
        common_name: cut(&certificate.common_name),
        serial: cut(&certificate.serial),
        issuer: cut(&certificate.issuer),
        issuer_key_id: cut(&certificate.issuer_key_id),
        not_after: certificate.not_after,
    }
}

fn cut(text: &str) -> String {
    text.chars().take(NAME_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_with_many_connections_hides_no_other() {
        let client = |name: &str| Client {
            remote: Remote::Unix(0),
            local: "".into(),
            is_encrypted: false,
            certificate: None,
            uses_gateway: false,
            memory: grpc::memory::Account::unlimited(),
            user: std::sync::Arc::new(name.to_owned().into()),
        };
        let clients = ["busy", "busy", "busy", "quiet"].map(|name| (client(name), Duration::ZERO));
        let users = Vec::from_iter(sample(clients.into(), 2).iter().map(|(client, _)| user(client)));
        assert_eq!(users, ["busy", "quiet"]);
    }
}
