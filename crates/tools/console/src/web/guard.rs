//! Decides which requests the console of one person serves.
//!
//! Calls need the token. The page keeps it in the storage of its origin, and removes it from the address. So that reloads
//! and bookmarks work, the embedded files are also served for a cookie. That cookie has a secret of its own and permits
//! nothing else, because browsers send it to all ports of a host.
use std::cell::Cell;
use std::net::IpAddr;

use http::StatusCode;
use http::header::{AUTHORIZATION, COOKIE, HOST, HeaderName, ORIGIN};
use http::request::Parts;
use http::uri::Authority;
use subtle::ConstantTimeEq;

use crate::problem::{Problem, Result};

const ADVICE: &str =
    "Open the address that `etcdctl console` has printed. It has a new token after each start.";

pub struct Guard {
    pub token: String,
    /// Stands for the token on the command line of the browser, which other users can read. It is valid once.
    pub ticket: String,
    is_ticket_used: Cell<bool>,
    cookie: String,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Permit<'a> {
    /// The request has the ticket, and gets the token.
    Login,
    File(&'a str),
    Call(&'a str),
}

impl Guard {
    pub fn new() -> Guard {
        let secret = || format!("{:032x}", rand::random::<u128>());
        Guard { token: secret(), ticket: secret(), is_ticket_used: Cell::new(false), cookie: secret() }
    }

    pub fn check<'a>(&self, request: &'a Parts) -> Result<Permit<'a>> {
        let host = loopback_host(request)
            .ok_or_else(|| Problem::new(StatusCode::FORBIDDEN, "The request is for another host.", ADVICE))?;
        if headers(request, ORIGIN)
            .any(|origin| origin.strip_prefix(b"http://") != Some(host.as_str().as_bytes()))
        {
            return Err(Problem::new(StatusCode::FORBIDDEN, "The request comes from another site.", ADVICE));
        }

        let query = request.uri.query().unwrap_or_default().as_bytes();
        let has_token = has_value(query, b'&', &self.token)
            || headers(request, AUTHORIZATION)
                .any(|value| value.ct_eq(format!("Bearer {}", self.token).as_bytes()).into());
        let has_cookie = headers(request, COOKIE).any(|list| has_value(list, b';', &self.cookie));
        let path = request.uri.path();

        match path.strip_prefix("/api/") {
            Some(name) if has_token => Ok(Permit::Call(name)),
            None if has_value(query, b'&', &self.ticket) && !self.is_ticket_used.replace(true) => {
                Ok(Permit::Login)
            }
            None if has_token || has_cookie => Ok(Permit::File(path)),
            _ => Err(Problem::new(StatusCode::UNAUTHORIZED, "The token is missing or outdated.", ADVICE)),
        }
    }

    /// Returns the value of `Set-Cookie`. The name has the port, so that several consoles can be open.
    pub fn cookie(&self, request: &Parts) -> String {
        let port = loopback_host(request).and_then(|host| host.port_u16()).unwrap_or(80);
        format!("balsa-console-{port}={}; Path=/; Max-Age=2592000; HttpOnly; SameSite=Lax", self.cookie)
    }
}

pub fn headers(request: &Parts, name: HeaderName) -> impl Iterator<Item = &[u8]> {
    request.headers.get_all(name).into_iter().map(http::HeaderValue::as_bytes)
}

/// Returns whether a list of `name=value` has the value `secret`.
fn has_value(list: &[u8], separator: u8, secret: &str) -> bool {
    let mut values =
        list.split(|byte| *byte == separator).filter_map(|pair| pair.splitn(2, |byte| *byte == b'=').nth(1));
    values.any(|value| value.ct_eq(secret.as_bytes()).into())
}

/// Returns `Host`, unless it is a name that another site could point to this machine. A tunnel may change the port.
pub fn loopback_host(request: &Parts) -> Option<Authority> {
    let [host] = headers(request, HOST).collect::<Vec<_>>()[..] else { return None };
    let host = Authority::try_from(host).ok().filter(|host| !host.as_str().contains('@'))?;
    let name = host.host().trim_matches(['[', ']']);
    let is_loopback =
        name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    (is_loopback && request.uri.authority().is_none_or(|target| *target == host)).then_some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: (&str, &str) = ("host", "127.0.0.1:2390");

    fn check(guard: &Guard, uri: &str, headers: &[(&str, &str)]) -> String {
        let request = headers
            .iter()
            .fold(http::Request::get(uri), |request, (name, value)| request.header(*name, value.as_bytes()));
        match guard.check(&request.body(()).unwrap().into_parts().0) {
            Ok(permit) => format!("{permit:?}"),
            Err(problem) => problem.status.as_str().to_owned(),
        }
    }

    #[test]
    fn calls_need_the_token_and_files_the_token_or_the_cookie() {
        let guard = Guard::new();
        let (bearer, cookie) = (format!("Bearer {}", guard.token), format!("a=ä; b={}", guard.cookie));
        for uri in ["/", "/app.js", "/api/keys", "/?token=", &format!("/?token={}", Guard::new().token)] {
            assert_eq!(check(&guard, uri, &[LOCAL]), "401", "{uri}");
        }
        assert_eq!(check(&guard, &format!("/?token={}", guard.token), &[LOCAL]), r#"File("/")"#);
        assert_eq!(check(&guard, "/", &[LOCAL, ("cookie", &cookie)]), r#"File("/")"#);
        assert_eq!(check(&guard, "/api/keys", &[LOCAL, ("cookie", &cookie)]), "401");
        assert_eq!(check(&guard, "/api/keys", &[LOCAL, ("authorization", &bearer)]), r#"Call("keys")"#);
    }

    #[test]
    fn ticket_is_valid_once() {
        let guard = Guard::new();
        let uri = format!("/?ticket={}", guard.ticket);
        assert_eq!([check(&guard, &uri, &[LOCAL]), check(&guard, &uri, &[LOCAL])], ["Login", "401"]);
    }

    #[test]
    fn foreign_hosts_and_origins_are_refused_despite_the_token() {
        let guard = Guard::new();
        let check = |headers: &[(&str, &str)]| check(&guard, &format!("/?token={}", guard.token), headers);
        for host in [
            "example.com",
            "localhost.example.com",
            "127.0.0.1.example.com:2390",
            "a@localhost",
            "10.0.0.1",
            "",
        ] {
            assert_eq!(check(&[("host", host)]), "403", "{host}");
        }
        assert_eq!([check(&[]), check(&[LOCAL, ("host", "example.com")])], ["403", "403"]);
        for origin in ["null", "http://example.com", "http://127.0.0.1:8080", "https://127.0.0.1:2390"] {
            assert_eq!(check(&[LOCAL, ("origin", origin)]), "403", "{origin}");
        }
        for host in ["localhost:9000", "[::1]:2390", "127.0.0.1"] {
            assert_eq!(check(&[("host", host), ("origin", &format!("http://{host}"))]), r#"File("/")"#);
        }
    }
}
