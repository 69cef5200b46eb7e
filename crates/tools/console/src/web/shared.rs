//! Decides which requests a shared console serves. Its files are public, and each call needs the cookie of a session.
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use http::header::{COOKIE, HOST, HeaderName, ORIGIN};
use http::request::Parts;
use http::uri::Authority;
use http::{Method, StatusCode};
use hyper::body::Incoming;
use serde_json::json;
use tokio::sync::Notify;

use super::guard::{headers, loopback_host};
use super::response::{self, Response};
use super::{BODY_BYTES_MAX, read_body, wrong_method};
use crate::api::Reply;
use crate::key::Key;
use crate::login::{Sessions, Visitor};
use crate::past::Past;
use crate::problem::{Problem, Result};
use crate::source::Cluster;

const LOGIN_BYTES_MAX: usize = 4 << 10;

/// How a team reaches a console.
pub struct Sharing {
    /// The certificate of the console, if it provides TLS.
    pub tls: Option<tls::Acceptor>,
    /// Whether all visitors come through a proxy that provides TLS.
    pub is_behind_proxy: bool,
    /// A session ends when it has not been used for this long.
    pub idle_timeout: Duration,
}

pub struct Shared {
    pub sharing: Sharing,
    pub sessions: Sessions,
}

impl Shared {
    pub fn new(cluster: Cluster, past: Past, sharing: Sharing) -> Shared {
        Shared { sessions: Sessions::new(cluster, Rc::new(past), sharing.idle_timeout), sharing }
    }

    /// `hang_up` closes the connection of the request.
    pub async fn respond(
        &self,
        peer: IpAddr,
        hang_up: &Rc<Notify>,
        head: &Parts,
        body: Incoming,
    ) -> Result<Response> {
        // Without TLS, another site could point its name to this machine.
        if !self.is_secure() && loopback_host(head).is_none() {
            let advice = "Open the address that `etcdctl console` has printed.";
            return Err(Problem::new(StatusCode::FORBIDDEN, "The request is for another host.", advice));
        }
        let name = match (head.uri.path().strip_prefix("/api/"), &head.method) {
            (None, &Method::GET | &Method::HEAD) => return response::file(head.uri.path()),
            (Some(name), &Method::POST) => name,
            _ => return Err(wrong_method()),
        };
        if !is_same_origin(head, self.is_secure()) {
            let advice = "Open the console at its own address.";
            return Err(Problem::new(StatusCode::FORBIDDEN, "The request comes from another site.", advice));
        }

        match (name, self.visitor(head)) {
            ("login", former) => {
                let body = read_body(body, LOGIN_BYTES_MAX).await?;
                // The error of the parser could quote the password.
                let credentials = serde_json::from_slice(&body)
                    .map_err(|_| Problem::bad_request("a login needs a name and a password"))?;
                // Behind a proxy, many visitors share an address, and no header tells them apart reliably.
                let address = (!self.sharing.is_behind_proxy).then_some(peer);
                let secret = self.sessions.log_in(address, credentials).await?;
                self.replace_session(head, former, &secret)
            }
            ("logout", former) => self.replace_session(head, former, ""),
            (_, Some(visitor)) if is_page_of_another(head, &visitor.name) => {
                Err(Problem::needs_login("Another user has logged in with this browser."))
            }
            (_, Some(visitor)) => {
                let idle_s = text(head, HeaderName::from_static("balsa-idle-seconds"))
                    .and_then(|text| text.parse().ok());
                visitor.note_use(Duration::from_secs(idle_s.unwrap_or(0)));
                visitor.call(name, read_body(body, BODY_BYTES_MAX), hang_up).await.map(response::answer)
            }
            (_, None) => Err(Problem::needs_login("You are not logged in.")),
        }
    }

    fn is_secure(&self) -> bool {
        self.sharing.tls.is_some() || self.sharing.is_behind_proxy
    }

    fn visitor(&self, head: &Parts) -> Option<Rc<Visitor>> {
        let name = self.cookie_name(head);
        let cookies = headers(head, COOKIE).flat_map(|list| list.split(|byte| *byte == b';'));
        cookies
            .filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().strip_prefix(&name)?.strip_prefix('='))
            .find_map(|secret| self.sessions.find(secret))
    }

    /// Ends the `former` session, and sets the cookie. An empty `secret` removes it.
    fn replace_session(&self, head: &Parts, former: Option<Rc<Visitor>>, secret: &str) -> Result<Response> {
        if let Some(visitor) = former {
            visitor.end();
        }
        self.sessions.forget_ended();
        let secure = if self.is_secure() { "; Secure" } else { "" };
        let expiry = if secret.is_empty() { "; Max-Age=0" } else { "" };
        let cookie =
            format!("{}={secret}; Path=/; HttpOnly; SameSite=Strict{secure}{expiry}", self.cookie_name(head));
        response::with_cookie(response::reply(Reply::Single(json!({}))), cookie)
    }

    /// With the prefix, browsers let no other host set the cookie. With the port, one host can have several consoles.
    fn cookie_name(&self, head: &Parts) -> String {
        let prefix = if self.is_secure() { "__Host-" } else { "" };
        let port = text(head, HOST).and_then(|host| host.parse::<Authority>().ok()?.port_u16());
        format!("{prefix}balsa-session-{}", port.unwrap_or(0))
    }
}

/// All tabs share the cookie, so a page names the user whose data it shows, in Base64.
fn is_page_of_another(head: &Parts, user: &str) -> bool {
    text(head, HeaderName::from_static("balsa-user"))
        .is_some_and(|shown| shown != BASE64_STANDARD.encode(Key::copy(user.as_bytes()).to_string()))
}

/// Returns the last value of a header.
fn text(head: &Parts, name: HeaderName) -> Option<&str> {
    str::from_utf8(headers(head, name).last()?).ok()
}

/// Browsers report in `Sec-Fetch-Site` where a request comes from. That header is also right behind a proxy that
/// changes `Host`.
fn is_same_origin(head: &Parts, is_secure: bool) -> bool {
    if let Some(site) = text(head, HeaderName::from_static("sec-fetch-site")) {
        return site == "same-origin";
    }
    let own =
        format!("{}://{}", if is_secure { "https" } else { "http" }, text(head, HOST).unwrap_or_default());
    headers(head, ORIGIN).all(|origin| origin == own.as_bytes())
}
