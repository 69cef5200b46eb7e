//! Parses endpoints.

/// Address of a server, and whether it uses TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// `host:port`, or `unix:` followed by the path of a socket.
    pub address: String,
    pub security: Security,
}

/// Whether to use TLS, according to the scheme of the endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Security {
    /// `http`
    Plain,
    /// `https`, `unixs`
    Tls,
    /// No scheme or `unix`: TLS if the client has TLS settings.
    Unspecified,
}

impl Endpoint {
    /// Parses an endpoint. Ignores surrounding spaces, a user and password before the host, and everything after the port.
    pub fn parse(text: &str) -> Endpoint {
        let text = text.trim();
        if text.starts_with("unix:") {
            return Endpoint { address: text.to_owned(), security: Security::Unspecified };
        }
        if let Some(path) = text.strip_prefix("unixs:") {
            return Endpoint { address: format!("unix:{path}"), security: Security::Tls };
        }

        let (security, bare) = match text.split_once("://") {
            Some((scheme, bare)) if scheme.eq_ignore_ascii_case("https") => (Security::Tls, bare),
            Some((scheme, bare)) if scheme.eq_ignore_ascii_case("http") => (Security::Plain, bare),
            _ => (Security::Unspecified, text),
        };

        let host =
            bare.split(['/', '?', '#']).next().filter(|host| !host.is_empty() && !bare.contains("://"));
        let host = host.and_then(|host| host.rsplit('@').next());
        Endpoint { address: host.unwrap_or(bare).to_owned(), security }
    }

    /// Returns the path of the Unix socket, or `None` for a TCP endpoint.
    pub fn socket_path(&self) -> Option<&str> {
        let path = self.address.strip_prefix("unix:")?;
        Some(path.strip_prefix("//").unwrap_or(path))
    }

    /// Returns the name or IP address that the server's certificate must be valid for.
    pub fn host(&self) -> &str {
        let last = match self.socket_path() {
            Some(path) => path.rsplit('/').next().unwrap_or(path),
            None => &self.address,
        };
        match last.rsplit_once(':') {
            Some(("", _)) => "localhost",
            Some((host, _)) if !last.ends_with(']') => host,
            _ => last,
        }
    }

    /// Returns the endpoint with its scheme, as it would be configured.
    pub fn url(&self, is_tls: bool) -> String {
        match (self.address.strip_prefix("unix:"), is_tls) {
            (Some(path), true) => format!("unixs:{path}"),
            (Some(_), false) => self.address.clone(),
            (None, true) => format!("https://{}", self.address),
            (None, false) => format!("http://{}", self.address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scheme_spaces_user_and_path_are_optional() {
        for (text, security) in [
            ("127.0.0.1:2379", Security::Unspecified),
            (" 127.0.0.1:2379 ", Security::Unspecified),
            ("http://127.0.0.1:2379", Security::Plain),
            ("https://127.0.0.1:2379/path", Security::Tls),
            ("HTTPS://127.0.0.1:2379?query#fragment", Security::Tls),
            ("https://user:password@127.0.0.1:2379", Security::Tls),
        ] {
            let endpoint = Endpoint::parse(text);
            assert_eq!(
                (endpoint.address.as_str(), endpoint.security),
                ("127.0.0.1:2379", security),
                "{text:?}"
            );
        }
    }

    #[test]
    fn certificate_must_be_valid_for_the_host_or_the_file_name_of_the_socket() {
        for (text, host) in [
            ("https://m1.example.com:2379", "m1.example.com"),
            ("[::1]:2379", "[::1]"),
            (":2379", "localhost"),
            ("https://[::1]", "[::1]"),
            ("unixs:///run/x.sock", "x.sock"),
            ("unixs://localhost:123", "localhost"),
        ] {
            assert_eq!(Endpoint::parse(text).host(), host, "{text}");
        }
    }

    #[test]
    fn socket_paths_may_be_relative() {
        for (text, path) in
            [("unix:///run/x", "/run/x"), ("unixs://localhost:1", "localhost:1"), ("unix:x", "x")]
        {
            assert_eq!(Endpoint::parse(text).socket_path(), Some(path), "{text}");
        }
    }
}
