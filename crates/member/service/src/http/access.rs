//! What a page of another web site may do with the browser of a visitor: the allowed hosts, CORS, and client
//! certificates. The rules are those of Go etcd, except that a common name does not block a login by password.

use grpc::listener::Client;
use grpc::response_body::Body;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

use super::{gateway, text_response};
use crate::member::Member;

/// Returns the response to a request that is not served at all.
pub fn refusal(member: &Member, headers: &HeaderMap, path: &str, client: &Client) -> Option<Response<Body>> {
    let config = member.config();
    if !client.is_encrypted {
        // This prevents DNS rebinding. With TLS, the certificate of the server does.
        let (allowed, host) = (&config.host_whitelist, host_of(headers));
        let is_host = |name: &String| name.trim_matches(['[', ']']) == host.trim_matches(['[', ']']);
        let is_allowed = allowed.is_empty() || allowed.iter().any(|name| name == "*" || is_host(name));
        return (!is_allowed).then(|| misdirected(host));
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

/// Returns the host of a request without its port.
fn host_of(headers: &HeaderMap) -> &str {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or("");
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) => name,
        _ => host,
    }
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
    let allowed = &member.config().cors;
    if allowed.is_empty() || allowed.iter().any(|origin| origin == "*") {
        return Some(HeaderValue::from_static("*"));
    }
    headers.get(header::ORIGIN).filter(|origin| allowed.iter().any(|listed| *origin == listed)).cloned()
}

/// Adds the headers that let a page of `origin` read the response.
pub fn add_cors_headers(headers: &mut HeaderMap, origin: HeaderValue) {
    let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
    let names = HeaderValue::from_static("accept, content-type, authorization");
    headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names);
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
}
