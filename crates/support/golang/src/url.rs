//! URLs of listeners and members: `scheme://host:port`.

use std::fmt;
use std::net::Ipv6Addr;

use crate::quote;

/// Transport of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// TCP without TLS.
    Http,
    /// TLS.
    Https,
    /// A Unix socket named `host:port`.
    Unix,
    /// A Unix socket with TLS.
    Unixs,
}

impl Scheme {
    /// Returns whether connections use TLS.
    pub fn is_secure(self) -> bool {
        matches!(self, Scheme::Https | Scheme::Unixs)
    }
}

/// One URL of a member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// Transport.
    pub scheme: Scheme,
    /// `host:port` as given, or the path of a Unix socket.
    pub host: String,
}

impl Url {
    /// Creates the URL `http://host:port`.
    pub fn http(host: &str, port: u16) -> Url {
        Url { scheme: Scheme::Http, host: format!("{host}:{port}") }
    }

    /// Parses a URL by the rules of Go's `net/url` and of etcd: surrounding whitespace is ignored, a port is required,
    /// and a path is not allowed. User, query and fragment are dropped. The port and path rules do not apply to Unix
    /// sockets.
    ///
    /// # Errors
    /// etcd's text for an invalid URL.
    pub fn parse(text: &str) -> Result<Url, String> {
        let text = text.trim();
        let (before_fragment, _) = text.split_once('#').unwrap_or((text, ""));
        let (scheme, host, path) =
            split(before_fragment).map_err(|reason| format!("parse {}: {reason}", quote(before_fragment)))?;

        let scheme = match scheme.to_ascii_lowercase().as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => return Ok(Url { scheme: Scheme::Unix, host: format!("{host}{path}") }),
            "unixs" => return Ok(Url { scheme: Scheme::Unixs, host: format!("{host}{path}") }),
            _ => return Err(format!("URL scheme must be http, https, unix, or unixs: {text}")),
        };

        if split_host_port(host).is_none() {
            return Err(format!("URL address does not have the form \"host:port\": {text}"));
        }
        if !path.is_empty() {
            return Err(format!("URL must not contain a path: {text}"));
        }
        Ok(Url { scheme, host: host.into() })
    }

    /// Parses URLs separated by commas. Returns them sorted and without duplicates.
    ///
    /// # Errors
    /// See [`Url::parse`].
    pub fn parse_list(text: &str) -> Result<Vec<Url>, String> {
        let mut urls = text.split(',').map(Url::parse).collect::<Result<Vec<_>, _>>()?;
        urls.sort_by_key(Url::to_string);
        urls.dedup();
        Ok(urls)
    }

    /// Returns whether this is the URL of a Unix socket.
    pub fn is_socket_file(&self) -> bool {
        matches!(self.scheme, Scheme::Unix | Scheme::Unixs)
    }

    /// Returns the host without port and brackets.
    pub fn host_name(&self) -> &str {
        split_host_port(&self.host).map_or(&self.host, |(host, _)| host)
    }

    /// Returns the port as given. It is empty for a Unix socket without port.
    pub fn port(&self) -> &str {
        split_host_port(&self.host).map_or("", |(_, port)| port)
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.scheme {
            Scheme::Http => "http",
            Scheme::Https => "https",
            Scheme::Unix => "unix",
            Scheme::Unixs => "unixs",
        };
        write!(f, "{scheme}://{}", self.host)
    }
}

/// Splits a URL into scheme, host with port, and path.
fn split(text: &str) -> Result<(&str, &str, &str), String> {
    if text.bytes().any(|byte| byte < 0x20 || byte == 0x7f) {
        return Err("net/url: invalid control character in URL".into());
    }

    let (scheme, rest) = match text.find(|c: char| !c.is_ascii_alphanumeric() && !"+-.".contains(c)) {
        Some(0) if text.starts_with(':') => return Err("missing protocol scheme".into()),
        Some(at) if text[at..].starts_with(':') && text.starts_with(|c: char| c.is_ascii_alphabetic()) => {
            (&text[..at], &text[at + 1..])
        }
        _ => ("", text),
    };

    let (rest, _) = rest.split_once('?').unwrap_or((rest, ""));
    if !rest.starts_with('/') {
        let segment = rest.split('/').next().unwrap_or_default();
        return match scheme.is_empty() && segment.contains(':') {
            true => Err("first path segment in URL cannot contain colon".into()),
            // Go stores the rest of such a URL as opaque data, not as host or path.
            false => Ok((scheme, "", "")),
        };
    }

    let Some(authority) = rest.strip_prefix("//") else {
        check_escapes(rest, Component::Other)?;
        return Ok((scheme, "", rest));
    };

    let (authority, path) = authority.split_at(authority.find('/').unwrap_or(authority.len()));
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    check_host(scheme, host)?;
    if user.bytes().any(|byte| !byte.is_ascii_alphanumeric() && !b"-._:~!$&'()*+,;=%@".contains(&byte)) {
        return Err("net/url: invalid userinfo".into());
    }
    check_escapes(user, Component::Other)?;
    check_escapes(path, Component::Other)?;
    Ok((scheme, host, path))
}

fn check_host(scheme: &str, host: &str) -> Result<(), String> {
    let check_port = |port: &str| match port.strip_prefix(':') {
        Some(digits) if digits.bytes().all(|byte| byte.is_ascii_digit()) => Ok(()),
        None if port.is_empty() => Ok(()),
        _ => Err(format!("invalid port {} after host", quote(port))),
    };

    if let Some(at) = host.rfind('[') {
        if at > 0 {
            return Err("invalid IP-literal".into());
        }
        let end = host.rfind(']').ok_or("missing ']' in host")?;
        check_port(&host[end + 1..])?;
        let address = &host[1..end];
        let (address, zone) = address.split_once("%25").unwrap_or((address, "none"));
        check_escapes(address, Component::Host)?;
        return match address.parse::<Ipv6Addr>() {
            Ok(_) if !zone.is_empty() => Ok(()),
            _ if address.parse::<std::net::Ipv4Addr>().is_ok() => Err("invalid IP-literal".into()),
            _ => Err(format!("invalid host: ParseAddr({}): unable to parse IP", quote(address))),
        };
    }

    let is_http = matches!(scheme.to_ascii_lowercase().as_str(), "http" | "https");
    if let Some(at) = if is_http { host.find(':') } else { host.rfind(':') } {
        check_port(&host[at..])?;
    }
    check_escapes(host, Component::Host)
}

/// The part of a URL whose escape sequences are checked.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Component {
    Host,
    Other,
}

/// Checks the escape sequences. In a host, they are only allowed for bytes beyond ASCII and for `%`, and some
/// characters are not allowed at all.
fn check_escapes(text: &str, component: Component) -> Result<(), String> {
    let is_host = component == Component::Host;
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        if c == '%' {
            let is_hex = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_hexdigit());
            match rest.get(1..3).filter(|digits| is_hex(digits)) {
                Some(digits) if !is_host || digits.starts_with(|c: char| c > '7') || digits == "25" => {}
                _ => {
                    return Err(format!(
                        "invalid URL escape {}",
                        quote(rest.chars().take(3).collect::<String>())
                    ));
                }
            }
        } else if is_host && " ^`{|}\\".contains(c) {
            return Err(format!("invalid character {} in host name", quote(c.to_string())));
        }
        rest = &rest[c.len_utf8()..];
    }
    Ok(())
}

/// Splits `host:port` or `[IPv6 address]:port`.
fn split_host_port(text: &str) -> Option<(&str, &str)> {
    let (host, port) = text.rsplit_once(':')?;
    match host.strip_prefix('[') {
        Some(inner) => inner.strip_suffix(']').map(|h| (h, port)),
        None => (!host.contains([':', ']'])).then_some((host, port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_like_in_etcd() {
        let mut wrong = Vec::new();
        for row in include_str!("../testdata/urls.tsv").lines().filter(|row| !row.starts_with("# ")) {
            let Some((text, wanted)) = row.split_once('\t') else { panic!("{row}") };
            let parsed = Url::parse(text).map_or_else(|reason| reason, |url| format!("= {url}"));
            if parsed != wanted {
                wrong.push(format!("{text}\n  etcd: {wanted}\n  ours: {parsed}"));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
