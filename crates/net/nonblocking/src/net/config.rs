//! The settings in `/etc/resolv.conf` and `/etc/nsswitch.conf`. Invalid parts are ignored.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::rr::Name;

use super::literal;

const DNS_PORT: u16 = 53;
const SERVERS_MAX: usize = 3;
const NDOTS_MAX: u16 = 15;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Source {
    Files,
    Dns,
    /// The C library, for sources such as mDNS.
    System,
}

/// The settings of a resolver.
pub struct Config {
    pub(super) sources: Vec<Source>,
    /// The name servers. Never empty.
    pub servers: Vec<SocketAddr>,
    /// The domains that are appended to a relative name.
    pub search: Vec<Name>,
    /// A name with this many dots is first tried without a domain.
    pub ndots: usize,
    /// The time limit of one query.
    pub timeout: Duration,
    /// How often each server is asked.
    pub attempts: usize,
    pub(super) uses_tcp: bool,
    /// Whether the query for IPv6 addresses is only sent after the query for IPv4 addresses has ended.
    pub(super) is_sequential: bool,
}

impl Config {
    pub(super) fn read() -> Config {
        // Comments need not be in UTF-8.
        let read = |path| String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned();
        Config::parse(
            &read("/etc/resolv.conf"),
            &read("/etc/nsswitch.conf"),
            &read("/proc/sys/kernel/hostname"),
        )
    }

    pub(super) fn parse(resolv_conf: &str, nsswitch_conf: &str, host_name: &str) -> Config {
        let domain = |text: &str| Name::from_ascii(text).ok().filter(|name| name.num_labels() > 0);
        let mut config = Config {
            sources: sources(nsswitch_conf),
            servers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            uses_tcp: false,
            is_sequential: false,
        };

        for line in resolv_conf.lines() {
            let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    config.servers.extend(words.next().and_then(|ip| literal::parse(ip, DNS_PORT)))
                }
                Some("search" | "domain") => config.search = words.filter_map(domain).collect(),
                Some("options") => words.for_each(|option| config.set(option)),
                _ => {}
            }
        }

        config.servers.truncate(SERVERS_MAX);
        if config.servers.is_empty() {
            config.servers =
                vec![(Ipv4Addr::LOCALHOST, DNS_PORT).into(), (Ipv6Addr::LOCALHOST, DNS_PORT).into()];
        }
        if config.search.is_empty() {
            config.search.extend(host_name.trim().split_once('.').and_then(|(_, rest)| domain(rest)));
        }
        config
    }

    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        let number: u16 = value.parse().unwrap_or(0);
        match name {
            "ndots" => self.ndots = number.min(NDOTS_MAX).into(),
            "timeout" => self.timeout = Duration::from_secs(number.max(1).into()),
            "attempts" => self.attempts = number.max(1).into(),
            "use-vc" | "usevc" | "tcp" => self.uses_tcp = true,
            "single-request" | "single-request-reopen" => self.is_sequential = true,
            _ => {}
        }
    }

    /// Returns the absolute names to ask for, in order. There are none if `text` is not a name.
    pub(super) fn candidates(&self, text: &str) -> Vec<Name> {
        let Ok(mut name) = Name::from_ascii(text) else { return Vec::new() };
        let search = self.search.iter().filter(|_| !name.is_fqdn());
        let mut names: Vec<Name> =
            search.filter_map(|domain| name.clone().append_domain(domain).ok()).collect();

        name.set_fqdn(true);
        let has_enough_dots = text.matches('.').count() >= self.ndots;
        names.insert(if has_enough_dots { 0 } else { names.len() }, name);
        names
    }
}

/// Returns the sources of host names. As in Go, an unknown source stands for DNS unless that is listed, too.
fn sources(nsswitch_conf: &str) -> Vec<Source> {
    let line = nsswitch_conf.lines().find_map(|line| line.split('#').next()?.trim().strip_prefix("hosts:"));
    let line = line.filter(|line| !line.is_empty()).unwrap_or("files dns");
    // Actions are in brackets.
    let words: Vec<&str> = line.split(['[', ']']).step_by(2).flat_map(str::split_whitespace).collect();
    let is_known = |word: &&str| matches!(*word, "files" | "dns");

    let mut sources = Vec::new();
    for word in words.iter().filter(|word| is_known(word) || !words.contains(&"dns")) {
        let source = if *word == "files" { Source::Files } else { Source::Dns };
        if !sources.contains(&source) {
            sources.push(source);
        }
    }

    let can_load_modules = || cfg!(target_env = "gnu") && crate::linkage::is_dynamic();
    if cfg!(target_vendor = "apple") || (can_load_modules() && !words.iter().all(is_known)) {
        sources.push(Source::System);
    }
    sources
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_resolv_conf_is_usable() {
        for (file, server, search) in [
            ("", "127.0.0.1:53", ""),
            ("# nameserver 10.0.0.1\nnameserver dns\nsearch a.test", "127.0.0.1:53", "a.test"),
            (
                "nameserver 10.0.0.1 # first\nsearch a,b my_corp.test\noptions new",
                "10.0.0.1:53",
                "my_corp.test",
            ),
        ] {
            let config = Config::parse(file, "", "");
            let domains: String = config.search.iter().map(Name::to_ascii).collect();
            assert_eq!(
                (config.servers[0].to_string().as_str(), domains.as_str()),
                (server, search),
                "{file}"
            );
        }
    }

    #[test]
    fn search_follows_ndots_and_defaults_to_the_domain_of_the_host() {
        for (file, name, expected) in [
            ("search a . b", "m", "m.a. m.b. m."),
            ("search a", "m.x", "m.x. m.x.a."),
            ("search a\noptions ndots:5", "m.x", "m.x.a. m.x."),
            ("search a", "m.", "m."),
            ("", "m", "m.own. m."),
            ("", "a..b", ""),
        ] {
            let names = Config::parse(file, "", "host.own\n").candidates(name);
            assert_eq!(names.iter().map(Name::to_ascii).collect::<Vec<_>>().join(" "), expected);
        }
    }

    #[test]
    fn nsswitch_conf_orders_the_sources() {
        assert_eq!(sources(""), [Source::Files, Source::Dns]);
        assert_eq!(sources("hosts: dns [ NOTFOUND=continue ] files # nis"), [Source::Dns, Source::Files]);
        assert_eq!(sources("hosts: files resolve")[..2], [Source::Files, Source::Dns]);
        assert_eq!(sources("hosts: mymachines files dns")[..2], [Source::Files, Source::Dns]);
    }
}
