//! A member that listens on `0.0.0.0` advertises the address of the default route instead of `localhost`.

use std::net::IpAddr;

use golang::Url;

use super::Config;
#[cfg(target_os = "linux")]
use super::default_route::address;
use crate::log::{self, Line};

/// Replaces the advertised URLs that have their defaults. Returns a line for the log if there are such URLs.
pub(super) fn advertise(config: &mut Config, uses_discovery: bool) -> Option<Line> {
    // If the initial cluster lists this member under `localhost`, another URL would only prevent the start.
    let is_listed_as_local = match config.initial_cluster.as_str() {
        _ if uses_discovery => false,
        "" => config.name == "default",
        cluster => cluster.split(',').any(|pair| pair == format!("{}=http://localhost:2380", config.name)),
    };

    let peers = (&config.listen_peer_urls, &mut config.advertise_peer_urls, 2380);
    let clients = (&config.listen_client_urls, &mut config.advertise_client_urls, 2379);
    let mut line = None;
    let peers = (!is_listed_as_local).then_some(peers);
    for (listen, advertised, port) in peers.into_iter().chain([clients]) {
        // Etcd does not do this for `[::]`, and the id of a member must not differ.
        let Some(wildcard) = listen.first().filter(|url| url.host_name() == "0.0.0.0") else { continue };
        if *advertised != [Url::http("localhost", port)] {
            continue;
        }

        line = Some(match address() {
            Ok(ip) => {
                advertised[0].host = match ip {
                    IpAddr::V4(ip) => format!("{ip}:{}", wildcard.port()),
                    IpAddr::V6(ip) => format!("[{ip}]:{}", wildcard.port()),
                };
                log::line!(Info, logger: "", "detected default host for advertise", "host" = ip.to_string())
            }
            Err(error) => log::line!(Info, logger: "", "failed to detect default host",
                "error" = format!("{error}; set --advertise-client-urls and --initial-advertise-peer-urls")),
        });
    }
    line
}

#[cfg(not(target_os = "linux"))]
fn address() -> std::io::Result<IpAddr> {
    Err(std::io::ErrorKind::Unsupported.into())
}
