//! The settings of the gRPC proxy, from its flags.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cli::Flags;
use client::{ConnectionCallback, ConnectionEvent};
use golang::Url;
use grpc::connections::Limits;
use parking_lot::Mutex;

use super::members::Identity;
use crate::discovery;

/// Memory for the incomplete requests and unread responses of all connections.
const CONNECTIONS_BYTES: usize = 1 << 30;
/// Time for the first bytes of a connection, and for the head of an HTTP/1.1 request, as on members.
const PROTOCOL_TIMEOUT: Duration = Duration::from_secs(30);
const HEAD_TIMEOUT: Duration = Duration::from_secs(300);

/// Refuses the flags that the proxy does not implement.
pub fn check_unsupported(flags: &Flags) -> Result<(), String> {
    if !flags.text("experimental-leasing-prefix").is_empty() {
        return Err(
            "--experimental-leasing-prefix is not supported: this proxy caches no keys. Remove the flag \
                    from all proxies of the cluster"
                .to_owned(),
        );
    }
    Ok(())
}

/// Returns the name of the host. It is only informative, and empty on systems other than Linux.
fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

pub fn identity(flags: &Flags) -> Result<Identity, String> {
    let identity = Identity {
        name: host_name(),
        url: flags.text("advertise-client-url").to_owned(),
        prefix: flags.text("resolver-prefix").to_owned(),
        ttl_seconds: flags.int("resolver-ttl"),
    };
    match (identity.prefix.is_empty(), identity.ttl_seconds) {
        (false, ttl @ ..=0) => Err(format!("invalid resolver-ttl {ttl}")),
        (true, 1..) => Err(r#"invalid resolver-prefix """#.to_owned()),
        (false, _) if identity.url.is_empty() => Err(r#"invalid advertise-client-url """#.to_owned()),
        _ => Ok(identity),
    }
}

/// Returns the value of a flag that limits the size of messages. As in etcd, values below 1 select the limit of its
/// client, `fallback_bytes`.
pub fn size_limit(flags: &Flags, name: &str, fallback_bytes: usize) -> usize {
    usize::try_from(flags.int(name)).ok().filter(|bytes| *bytes > 0).unwrap_or(fallback_bytes)
}

pub fn limits(flags: &Flags) -> Result<Limits, String> {
    let streams = flags.uint("max-concurrent-streams");
    let streams = u32::try_from(streams).map_err(|_| format!("invalid max-concurrent-streams {streams}"))?;
    Ok(Limits {
        connections_max: crate::descriptors_max(),
        memory_max_bytes: CONNECTIONS_BYTES,
        protocol_timeout: PROTOCOL_TIMEOUT,
        header_read_timeout: HEAD_TIMEOUT,
        idle_timeout: None,
        streams_max: Some(streams).filter(|streams| !matches!(*streams, 0 | u32::MAX)),
        keepalive_interval: flags.duration("grpc-keepalive-interval"),
        keepalive_timeout: flags.duration("grpc-keepalive-timeout"),
        ping_interval_min: flags.duration("grpc-keepalive-min-time"),
    })
}

pub fn metrics_url(flags: &Flags) -> Result<Option<Url>, String> {
    let text = Some(flags.text("metrics-addr")).filter(|text| !text.is_empty());
    let parse = |text| {
        Url::parse(text).map_err(|_| {
            format!(
                "cannot parse {}: --metrics-addr needs a URL such as http://127.0.0.1:23791",
                golang::quote(text)
            )
        })
    };
    text.map(parse).transpose()
}

/// Returns the TLS versions and cipher suites of the listeners.
pub fn protocols(flags: &Flags) -> Result<tls::Protocols, String> {
    let protocols = tls::Protocols {
        min_version: flags.text("tls-min-version").to_owned(),
        max_version: flags.text("tls-max-version").to_owned(),
        cipher_suites: flags.list("listen-cipher-suites"),
    };
    protocols.check().map_err(|error| error.to_string())?;

    if protocols.min_version == "TLS1.3" && !protocols.cipher_suites.is_empty() {
        return Err("cipher suites cannot be configured when only TLS1.3 is enabled".to_owned());
    }
    for suite in protocols.unsupported_suites() {
        logging::warning!("ignoring a cipher suite that is unknown or not supported", "cipher-suite" = suite);
    }
    Ok(protocols)
}

/// Returns the certificate files of the listeners, or `None` without TLS. Generates those of `--auto-tls`.
pub fn listener_files(flags: &Flags, listen: &Url) -> Result<Option<tls::Files>, String> {
    let years = u32::try_from(flags.uint("self-signed-cert-validity")).unwrap_or(u32::MAX);
    if years == 0 {
        return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
    }

    let mut files = tls::Files {
        cert_file: flags.text("cert-file").to_owned(),
        key_file: flags.text("key-file").to_owned(),
        trusted_ca_file: flags.text("trusted-ca-file").to_owned(),
        crl_file: flags.text("client-crl-file").to_owned(),
        ..Default::default()
    };

    if flags.is_on("auto-tls") && !files.is_empty() {
        logging::warning!("ignoring client auto TLS since certs given");
    } else if flags.is_on("auto-tls") {
        let dir = Path::new(flags.text("data-dir")).join("fixtures/proxy");
        let generated = tls::generate_self_signed(&dir, &[listen.host_name().to_owned()], years);
        let generated = generated.map_err(|error| error.to_string())?.files;
        files.cert_file = generated.cert_file;
        files.key_file = generated.key_file;
    }

    match files.is_empty() {
        false => Ok(Some(files)),
        true if files == tls::Files::default() => Ok(None),
        true => {
            Err("--trusted-ca-file and --client-crl-file need --cert-file and --key-file, or --auto-tls"
                .into())
        }
    }
}

/// Returns the settings for connections to members.
pub fn client_options(flags: &Flags, endpoints: Vec<String>) -> Result<client::Options, String> {
    let files = tls::ClientFiles {
        ca_file: flags.text("cacert").to_owned(),
        cert_file: flags.text("cert").to_owned(),
        key_file: flags.text("key").to_owned(),
        skip_verify: flags.is_on("insecure-skip-tls-verify"),
        server_name: discovery::verified_domain(flags),
        ..Default::default()
    };

    if !files.cert_file.is_empty() {
        // A member would take the name as the user of each call without a token.
        let name = tls::common_name(&files.cert_file).map_err(|error| error.to_string())?;
        if !name.is_empty() {
            return Err(format!("cert has non empty Common Name ({name}): {}", files.cert_file));
        }
    }
    if files.skip_verify {
        logging::warning!(
            "--insecure-skip-tls-verify was given, this grpc proxy process skips authentication of etcd server TLS certificates"
        );
    }

    Ok(client::Options {
        tls: Some(files).filter(|files| *files != tls::ClientFiles::default()),
        keepalive_time: flags.duration("dial-keepalive-time"),
        keepalive_timeout: flags.duration("dial-keepalive-timeout"),
        on_connection: Some(connection_logger()),
        ..client::Options::new(endpoints)
    })
}

/// Logs changes of the connection. An endpoint that keeps failing for the same reason is logged once.
fn connection_logger() -> Arc<ConnectionCallback> {
    let failures = Mutex::new(HashMap::new());
    Arc::new(move |endpoint: &str, event: &ConnectionEvent<'_>| match event {
        ConnectionEvent::Connecting => logging::debug!("connecting to endpoint", "endpoint" = endpoint),
        ConnectionEvent::Lost => logging::debug!("left endpoint", "endpoint" = endpoint),
        ConnectionEvent::Connected => {
            failures.lock().remove(endpoint);
            logging::info!("connected to endpoint", "endpoint" = endpoint);
        }
        ConnectionEvent::Failed(_, reason) => {
            let previous = failures.lock().insert(endpoint.to_owned(), (*reason).to_owned());
            if previous.as_deref() != Some(*reason) {
                logging::warning!("failed to connect to endpoint", "endpoint" = endpoint, "error" = *reason);
            }
        }
    })
}
