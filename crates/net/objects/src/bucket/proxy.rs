//! Selects the HTTP proxy for a request, by the rules of Go's `http.ProxyFromEnvironment`.

use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::HeaderMap;
use http::header::PROXY_AUTHORIZATION;
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use url::Url;

use super::environment::{Environment, Setting, with_scheme};
use super::transport::Server;

/// An invalid proxy is an error only for the requests that would use it.
#[derive(Clone, Debug, Default)]
pub struct Proxies {
    http: Option<Result<Proxy, String>>,
    https: Option<Result<Proxy, String>>,
    exceptions: String,
}

#[derive(Clone, Debug)]
pub struct Proxy {
    pub server: Server,
    /// The credentials, if there are any.
    pub headers: HeaderMap,
}

impl Proxies {
    pub fn new(environment: &Environment) -> Proxies {
        let get = |name: &str| environment.first(&[name, &name.to_lowercase()]);
        let parse = |url: Setting<'_>| {
            let expected = "http[s]://[USER:PASSWORD@]HOST:PORT, with special characters percent-encoded";
            Proxy::parse(url.value).ok_or_else(|| url.invalid(expected))
        };
        let exceptions = get("NO_PROXY").map_or("", |list| list.value).to_lowercase();
        Proxies { http: get("HTTP_PROXY").map(parse), https: get("HTTPS_PROXY").map(parse), exceptions }
    }

    pub fn select(&self, server: &Server) -> Result<Option<Proxy>, String> {
        let is_direct = server.host == "localhost"
            || address(&server.host).is_some_and(|address| address.is_loopback())
            || self.exceptions.split(',').any(|exception| covers(exception.trim(), server));
        let proxy = if server.has_tls { &self.https } else { &self.http };
        proxy.clone().filter(|_| !is_direct).transpose()
    }
}

impl Proxy {
    fn parse(text: &str) -> Option<Proxy> {
        // With an unescaped `/`, `?` or `#` in the password, the credentials would pass for the host.
        let url = Url::parse(&with_scheme(text))
            .ok()
            .filter(|url| !url[url::Position::BeforePath..].contains('@'))?;

        let mut headers = HeaderMap::new();
        if !url.username().is_empty() || url.password().is_some() {
            let user = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            let user = BASE64_STANDARD.encode(Vec::from_iter(percent_decode_str(&user)));
            let mut authorization = format!("Basic {user}").parse::<http::HeaderValue>().ok()?;
            authorization.set_sensitive(true);
            headers.insert(PROXY_AUTHORIZATION, authorization);
        }
        Some(Proxy { server: Server::of(&url)?, headers })
    }
}

/// Returns whether an entry of `NO_PROXY` applies to a server.
fn covers(exception: &str, server: &Server) -> bool {
    let host = match address(exception) {
        Some(_) => exception,
        None => exception.strip_suffix(&format!(":{}", server.port)).unwrap_or(exception),
    };
    match (host, address(&server.host)) {
        ("", _) => false,
        ("*", _) => true,
        (_, Some(ip)) => address(host) == Some(ip) || host.parse().is_ok_and(|net: IpNet| net.contains(&ip)),
        (_, None) => {
            let domain = host.trim_start_matches("*.").trim_start_matches('.');
            server.host == host || server.host.ends_with(&format!(".{domain}"))
        }
    }
}

fn address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok().map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exceptions_follow_the_rules_of_go() {
        for (exceptions, host, is_direct) in [
            ("", "s3.test.", false),
            ("", "localhost", true),
            ("", "[::1]", true),
            ("*", "192.0.2.1", true),
            ("other, S3.test", "s3.test", true),
            ("s3.test", "a.s3.test", true),
            ("s3.test", "as3.test", false),
            (".s3.test", "s3.test", false),
            ("*.s3.test", "a.s3.test", true),
            ("s3.test:443", "s3.test", true),
            ("s3.test:443", "s3.test:9000", false),
            ("192.0.2.0/24", "192.0.2.1", true),
            ("2.1", "192.0.2.1", false),
            ("2001:db8::443", "[2001:db8::443]", true),
            ("[2001:db8::1]:443", "[2001:db8::1]", true),
        ] {
            let variables =
                [("https_proxy".into(), "127.0.0.1:1".into()), ("no_proxy".into(), exceptions.into())];
            let proxies = Proxies::new(&Environment { variables: variables.into(), allows_metadata: false });
            let server = Server::of(&format!("https://{host}").parse().unwrap()).unwrap();
            assert_eq!(proxies.select(&server).unwrap().is_none(), is_direct, "{exceptions} {host}");
        }
    }
}
