//! TLS on listeners, and the log lines of rejected and revoked connections.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use tls::{Acceptor, ClientCertificate, Event, Rejected, Role};

use super::handshakes;
use super::listener::{Remote, Socket};
use super::refusals::Refusals;
use logging as log;

/// The first byte of a TLS connection: a handshake record.
const TLS_HANDSHAKE_RECORD: u8 = 22;

/// The transport security of a listener.
#[derive(Clone)]
pub enum Security {
    /// Plain connections only.
    Plain,
    /// TLS connections only.
    Tls(Arc<Acceptor>, Role),
    /// Both, because the same address was configured with `http` and with `https`.
    PlainOrTls(Arc<Acceptor>, Role),
}

impl Security {
    /// Performs the TLS handshake if necessary. Returns `None` if the connection was rejected, which is logged and
    /// counted, or if the client sent nothing within `timeout`.
    pub async fn accept(
        &self,
        socket: Socket,
        remote: Remote,
        timeout: Duration,
        refusals: &Refusals,
    ) -> Option<(Socket, Option<ClientCertificate>)> {
        let (acceptor, role) = match self {
            Security::Plain => return Some((socket, None)),
            Security::Tls(acceptor, role) => (acceptor, *role),
            Security::PlainOrTls(acceptor, role) => {
                let first = tokio::time::timeout(timeout, socket.peek()).await.ok()?.ok()?;
                if first != Some(TLS_HANDSHAKE_RECORD) {
                    return Some((socket, None));
                }
                (acceptor, *role)
            }
        };

        // Box the future, because the handshake needs much more memory than the connection afterwards.
        match Box::pin(acceptor.accept(tls::LongReads::new(socket), remote.address())).await {
            Ok((stream, certificate)) => Some((Socket::Tls(Box::new(stream)), certificate)),
            Err(rejected) => {
                count_rejection(role, remote, &rejected, refusals);
                log_rejection(role, remote, rejected);
                None
            }
        }
    }
}

fn count_rejection(role: Role, remote: Remote, rejected: &Rejected, refusals: &Refusals) {
    let Some(reason) = handshakes::reason(&rejected.kind) else { return };
    let failed = if role == Role::Peer { &refusals.peer_handshakes } else { &refusals.client_handshakes };
    let host = remote.ip().map_or_else(|| "local".into(), |ip| ip.to_string());
    failed.add(host, reason, &rejected.error, Instant::now());
}

fn log_rejection(role: Role, remote: Remote, rejected: Rejected) {
    let side = match role {
        // etcd does not log these either.
        Role::GrpcOnly => return,
        Role::Client | Role::Metrics => "client",
        Role::Peer => "peer",
    };

    let mut line = log::line!(Warn, logger: "", format!("rejected connection on {side} endpoint"),
        "remote-addr" = remote.to_string(),
        "server-name" = rejected.server_name);
    if rejected.is_silent {
        line.level = log::Level::Debug;
    }

    let lists = [("ip-addresses", rejected.ip_addresses), ("dns-names", rejected.dns_names)];
    let lists = lists.into_iter().filter_map(|(name, list)| Some((name.into(), log::Value::from(list?))));
    line.fields.extend(lists);
    line.fields.extend(rejected.files.map(|files| ("files".into(), files.into())));
    line.fields.push(("error".into(), rejected.error.into()));
    log::write(&line);
}

/// Logs what a change of a certificate, a revocation list or a CA file has caused.
pub fn log_tls_event(event: Event<'_>) {
    match event {
        Event::Reloaded { path, certificate } => log::info!(
            "reloaded certificate",
            "path" = path,
            "serial" = &certificate.serial,
            "not-after" = golang::timestamp(
                UNIX_EPOCH + Duration::from_secs(certificate.not_after.max(0).unsigned_abs())
            )
        ),
        Event::Untrusted { path, remote, error } => log::warning!(
            "closed connection because its CA is no longer trusted",
            "remote-addr" = remote,
            "trusted-ca-file" = path,
            "error" = error.to_string()
        ),
        Event::SkippedCa { path } => log::warning!(
            "skipped a damaged block of the CA file; remove it, or changes of this file apply only after a restart",
            "trusted-ca-file" = path
        ),
        Event::UnreadableCas { path, error } => log::warning!(
            "failed to reload the CA file, and its previous CAs stay trusted; before a restart, make it a file of whole PEM certificates in UTF-8",
            "trusted-ca-file" = path,
            "error" = error.to_string()
        ),
        Event::Revoked { path, remote, error } => log::warning!(
            "closed connection because its certificate is revoked",
            "remote-addr" = remote,
            "crl-file" = path,
            "error" = error.to_string()
        ),
        Event::UnreadableList { path, error } => log::warning!(
            "failed to read revocation list; new connections are refused until the file is repaired",
            "crl-file" = path,
            "error" = error.to_string()
        ),
    }
}
