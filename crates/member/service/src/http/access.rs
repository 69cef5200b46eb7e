//! What a page of another web site may do with the browser of a visitor: its origin, the allowed hosts, CORS, and client
//! certificates. Unlike Go etcd, a member without authentication refuses foreign origins, and a common name does not
//! block a login by password.

use std::net::SocketAddr;

use golang::Url;
use grpc::listener::Client;
use grpc::response_body::Body;
use http::{HeaderMap, HeaderValue, Response, StatusCode, Uri, header};
use settings::Config;

use super::host::{Host, is_loopback};
use super::{gateway, text_response};
use crate::member::Member;

const FOREIGN_ORIGIN: &str = "this request comes from a web page of another origin, and authentication is off. Add that \
                              origin with its port to --cors, or enable authentication. --cors=* admits all pages, as Go etcd does";
const UNKNOWN_NAME: &str = "this member does not know the name in the header Host, which a web page may have pointed at \
                            it. Use its address or an advertised name, or admit the name with --host-whitelist=*,NAME";

/// Returns the response to a request that is not served at all.
pub fn refusal(member: &Member, headers: &HeaderMap, path: &str, client: &Client) -> Option<Response<Body>> {
    let config = member.config();
    if is_foreign(config, headers, &client.local) && !member.store().is_auth_enabled() {
        return Some(foreign_origin(headers));
    }

    // With TLS, the certificate of the server prevents DNS rebinding.
    if !client.is_encrypted {
        let host = Host::of(headers);
        let allowed = &config.host_whitelist;
        if !allowed.is_empty() && !allowed.iter().any(|name| name == "*" || host.is(name)) {
            return Some(misdirected(host.name));
        }

        // Only these pages need the check. A call has an origin, and the other pages reveal nothing to a foreign site.
        let is_rebound = ["/metrics", "/debug/"].iter().any(|page| path.starts_with(page))
            && is_page(headers)
            && !admits_all_pages(config)
            && host.names_loopback_listener(&client.local)
            && !host.is_known(member);
        return is_rebound.then(|| unknown_name(host.name));
    }

    let has_common_name = client.certificate.as_ref().is_some_and(|cert| !cert.common_name.is_empty());
    let expects_login =
        has_common_name && config.client_tls.client_cert_auth && member.store().is_auth_enabled();
    let is_call = config.enable_grpc_gateway && path.starts_with(gateway::PREFIX);
    (expects_login && is_call && !gateway::has_credentials(headers, path)).then(|| {
        let text = "CommonName of client sending a request against gateway will be ignored and not used as expected\n";
        text_response(StatusCode::BAD_REQUEST, text)
    })
}

/// Returns the response to a request of a web page to the peer port, which no login protects. Members send no origin.
pub fn peer_refusal(
    member: &Member,
    headers: &HeaderMap,
    path: &str,
    client: &Client,
) -> Option<Response<Body>> {
    if headers.contains_key(header::ORIGIN) {
        return Some(text_response(
            StatusCode::FORBIDDEN,
            "the peer port serves no web pages; use a client URL\n",
        ));
    }

    let host = Host::of(headers);
    // A new member asks for these under the names in its own settings. All other requests go to a stored peer URL.
    let is_public = matches!(path, "/members" | "/version" | "/raft/probing" | "/downgrade/enabled");
    let may_be_page = is_page(headers) || (!is_public && host.names_loopback_listener(&client.local));
    let is_rebound = !client.is_encrypted && may_be_page && !host.is_known(member);
    is_rebound.then(|| unknown_name(host.name))
}

/// Returns whether a request comes from a web page. A page can replace the `User-Agent` of its browser, but cannot remove
/// `Accept-Language`.
fn is_page(headers: &HeaderMap) -> bool {
    is_browser(headers) || headers.contains_key(header::ACCEPT_LANGUAGE)
}

fn is_browser(headers: &HeaderMap) -> bool {
    headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"))
}

/// Returns whether a request comes from a web page of an origin that is not admitted. Browsers send `Origin` with each POST
/// and each WebSocket. `local` is the address that the request has reached.
fn is_foreign(config: &Config, headers: &HeaderMap, local: &str) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    if admits_all_pages(config) || is_listed(config, origin) {
        return false;
    }

    // Local files and sandboxed frames have the origin `null`, which parses as a host.
    let Ok(origin) = Uri::try_from(origin.as_bytes()) else { return true };

    let mut own_urls =
        [&config.advertise_client_urls, &config.listen_client_urls, &config.listen_client_http_urls]
            .into_iter()
            .flatten();
    let is_known =
        is_loopback(origin.host().unwrap_or_default()) || own_urls.any(|url| is_same_address(url, &origin));
    !is_known && !is_websocket_library(headers, &origin, local)
}

fn admits_all_pages(config: &Config) -> bool {
    config.cors.iter().any(|listed| listed == "*")
}

/// Returns whether `--cors` names an origin. The origin of a browser extension or a desktop program is not a URL, so it is
/// compared as text.
fn is_listed(config: &Config, origin: &HeaderValue) -> bool {
    config.cors.iter().any(|listed| match Url::parse(listed) {
        Ok(url) => Uri::try_from(origin.as_bytes()).is_ok_and(|origin| {
            url.scheme.is_secure() == is_secure(&origin) && is_same_address(&url, &origin)
        }),
        Err(_) => listed.as_bytes().eq_ignore_ascii_case(origin.as_bytes()),
    })
}

fn is_secure(origin: &Uri) -> bool {
    matches!(origin.scheme_str(), Some("https" | "wss"))
}

/// Compares host and port. An origin leaves out the default port, whereas the URLs of the settings always have a port.
fn is_same_address(url: &Url, origin: &Uri) -> bool {
    let port = origin.port_u16().unwrap_or(if is_secure(origin) { 443 } else { 80 });
    url.host.eq_ignore_ascii_case(&format!("{}:{port}", origin.host().unwrap_or_default()))
}

/// Returns whether a request comes from a WebSocket library that sends its own target as the origin. A page does the same
/// after DNS rebinding, so requests from browsers do not count. Neither do requests that reach a loopback address, because
/// only DNS rebinding leads there under a foreign name.
fn is_websocket_library(headers: &HeaderMap, origin: &Uri, local: &str) -> bool {
    let is_local = local.parse().is_ok_and(|local: SocketAddr| local.ip().to_canonical().is_loopback());
    let is_own_target = origin.host().is_some_and(|host| host.eq_ignore_ascii_case(Host::of(headers).name));
    gateway::is_websocket(headers) && is_own_target && !is_browser(headers) && !is_local
}

/// Refuses a request from a foreign origin. Browsers do not show the response to the page, so the reason is logged too.
fn foreign_origin(headers: &HeaderMap) -> Response<Body> {
    let origin = headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok()).unwrap_or_default();
    logging::warning!("rejecting HTTP request", "origin" = origin, "error" = FOREIGN_ORIGIN);
    text_response(StatusCode::FORBIDDEN, format!("{FOREIGN_ORIGIN}\n"))
}

fn unknown_name(host: &str) -> Response<Body> {
    logging::warning!(
        "rejecting HTTP request to prevent DNS rebinding attacks",
        "host" = host,
        "error" = UNKNOWN_NAME
    );
    text_response(StatusCode::MISDIRECTED_REQUEST, format!("{UNKNOWN_NAME}\n"))
}

fn misdirected(host: &str) -> Response<Body> {
    logging::warning!("rejecting HTTP request to prevent DNS rebinding attacks", "host" = host);
    let text = format!(
        "etcd received your request, but the Host header was unrecognized.\n\nTo fix this, choose one of the following \
         options:\n- Enable TLS, then any HTTPS request will be allowed.\n- Add the hostname you want to use to the \
         whitelist in settings.\n  - e.g. etcd --host-whitelist {host:?}\n\nThis requirement has been added to help \
         prevent \"DNS Rebinding\" attacks (CVE-2018-5702).\n"
    );
    text_response(StatusCode::MISDIRECTED_REQUEST, text)
}

/// Returns the value of `Access-Control-Allow-Origin`, if `--cors` permits the origin of a request.
pub fn allowed_origin(member: &Member, headers: &HeaderMap) -> Option<HeaderValue> {
    let config = member.config();
    if config.cors.is_empty() || admits_all_pages(config) {
        return Some(HeaderValue::from_static("*"));
    }
    headers.get(header::ORIGIN).filter(|origin| is_listed(config, origin)).cloned()
}

/// Adds the headers that let a page of `origin` read the response.
pub fn add_cors_headers(headers: &mut HeaderMap, origin: HeaderValue) {
    let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
    let names = HeaderValue::from_static("accept, content-type, authorization");
    headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names);
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn websocket_may_name_its_target_as_its_origin_unless_it_is_rebound() {
        let is_refused = |local: &str, origin: &str, agent: &str| {
            let headers = [
                (header::CONNECTION, "Upgrade"),
                (header::UPGRADE, "websocket"),
                (header::HOST, "etcd.test:2379"),
                (header::ORIGIN, origin),
                (header::USER_AGENT, agent),
            ];
            let headers = HeaderMap::from_iter(headers.map(|(name, value)| (name, value.parse().unwrap())));
            is_foreign(&Config::default(), &headers, local)
        };
        assert!(!is_refused("10.0.0.1:2379", "http://etcd.test:2379", "Python/3.11"));
        assert!(is_refused("10.0.0.1:2379", "http://other.test", "Python/3.11"));
        assert!(is_refused("10.0.0.1:2379", "http://etcd.test:2379", "Mozilla/5.0"));
        assert!(is_refused("127.0.0.1:2379", "http://etcd.test:2379", "Python/3.11"));
    }
}
