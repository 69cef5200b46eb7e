//! The hosts file.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};

use super::literal;
use crate::Reloadable;

const PATH: &str = "/etc/hosts";

/// Addresses with port 0, and their names without final dots.
#[derive(Default)]
pub struct Hosts(Vec<(SocketAddr, String)>);

impl Hosts {
    /// Returns the current entries. The file can be large, so it is only parsed when it has changed.
    pub fn read() -> Arc<Hosts> {
        static FILE: LazyLock<Arc<Reloadable<Arc<Hosts>, String>>> = LazyLock::new(|| {
            Reloadable::new(vec![PATH.to_owned()], || {
                let bytes = std::fs::read(PATH).map_err(|error| error.to_string())?;
                Ok(Arc::new(Hosts::parse(&String::from_utf8_lossy(&bytes))))
            })
        });
        FILE.get().unwrap_or_default()
    }

    fn parse(text: &str) -> Hosts {
        let lines = text.lines().filter_map(|line| {
            let mut words = line.split('#').next()?.split_whitespace();
            let address = literal::parse(words.next()?, 0)?;
            Some(words.map(move |name| (address, name.trim_end_matches('.').to_owned())))
        });
        Hosts(lines.flatten().collect())
    }

    /// Returns the names of an address.
    pub fn names(&self, ip: IpAddr) -> Vec<String> {
        self.0.iter().filter(|(address, _)| address.ip() == ip).map(|(_, name)| name.clone()).collect()
    }

    pub(super) fn addresses(&self, host: &str) -> Vec<SocketAddr> {
        let host = host.trim_end_matches('.');
        self.0
            .iter()
            .filter(|(_, name)| name.eq_ignore_ascii_case(host))
            .map(|(address, _)| *address)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_file_is_searched_by_address_and_by_name() {
        let address = |text| literal::parse(text, 0).unwrap();
        let hosts =
            Hosts::parse("127.0.0.1 localhost # 10.0.0.1 no\n10.0.0.1\tm_1.example.com. M1\n::1 localhost\n");
        assert_eq!(hosts.names(address("10.0.0.1").ip()), ["m_1.example.com", "M1"]);
        assert_eq!(hosts.addresses("localhost."), [address("127.0.0.1"), address("::1")]);
        assert_eq!(hosts.addresses("m1"), [address("10.0.0.1")]);
        assert!(hosts.addresses("no").is_empty());
        assert_eq!(Hosts::parse("fe80::1%lo m2").addresses("m2")[0].to_string(), "[fe80::1%1]:0");
    }
}
