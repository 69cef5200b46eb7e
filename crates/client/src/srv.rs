//! Discovery of members by DNS SRV records.

use hickory_resolver::TokioResolver;
use hickory_resolver::net::NetError;
use hickory_resolver::proto::rr::Name;
use hickory_resolver::proto::rr::rdata::SRV;
use tls::net::Resolver;

/// Returns a resolver with the system's configuration.
///
/// # Errors
/// The configuration cannot be used.
pub fn resolver() -> Result<TokioResolver, String> {
    Resolver::of_system().into_hickory().map_err(|error| format!("cannot use /etc/resolv.conf: {error}"))
}

/// Returns the client endpoints of the cluster in `domain`, those with TLS first. `name` distinguishes several clusters
/// in one domain, and may be empty.
///
/// # Errors
/// There are no records.
pub async fn endpoints(domain: &str, name: &str) -> Result<Vec<String>, String> {
    lookup_endpoints(&Resolver::of_system(), domain, name).await
}

async fn lookup_endpoints(resolver: &Resolver, domain: &str, name: &str) -> Result<Vec<String>, String> {
    let (mut endpoints, mut errors) = (Vec::new(), Vec::new());
    for (scheme, service) in [("https", "etcd-client-ssl"), ("http", "etcd-client")] {
        match resolver.srv(&format!("_{}._tcp.{domain}", service_name(service, name))).await {
            Ok(records) => endpoints.extend(records.iter().map(|record| {
                let target = record.target.to_ascii();
                format!("{scheme}://{}:{}", target.trim_end_matches('.'), record.port)
            })),
            Err(error) => errors.push(error),
        }
    }
    if endpoints.is_empty() {
        Err(format!("dns lookup errors: {}", errors.join(" and ")))
    } else {
        Ok(endpoints)
    }
}

/// Returns the name of a DNS service, followed by the name of the cluster if there is one.
#[must_use]
pub fn service_name(service: &str, name: &str) -> String {
    if name.is_empty() { service.to_owned() } else { format!("{service}-{name}") }
}

/// Returns the SRV records of a name, ordered by priority, host and port.
///
/// # Errors
/// The lookup failed, or there are no records.
pub async fn records(resolver: &TokioResolver, name: &str) -> Result<Vec<SRV>, String> {
    let response = async { resolver.srv_lookup(Name::from_str_relaxed(name)?).await }.await;
    let response = response.map_err(|error| lookup_error(name, &error))?;
    tls::net::srv_records(name, response.answers().iter().map(|record| &record.data))
}

/// Formats an error of the resolver in the same way as Go.
#[must_use]
pub fn lookup_error(name: &str, error: &NetError) -> String {
    match error.is_no_records_found() {
        true => format!("lookup {name}: no such host"),
        false => format!("lookup {name}: {error}"),
    }
}

#[cfg(test)]
#[allow(dead_code, reason = "shared with the tests of the server")]
#[path = "../../server/tests/harness/name_server.rs"]
mod name_server;

#[cfg(test)]
mod tests {
    use super::*;
    use name_server::{NameServer, srv};

    #[tokio::test]
    async fn domain_and_targets_may_contain_underscores() {
        let mut record = srv("etcd-client", 0, "etcd_1.my_net.test.", 2379);
        record.name = name_server::name("_etcd-client._tcp.my_net.test.");
        let server = NameServer::start(([127, 0, 0, 1], 0).into(), vec![record]).unwrap();
        let found = lookup_endpoints(&name_server::resolver(&server), "my_net.test", "").await;
        assert_eq!(found.unwrap(), ["http://etcd_1.my_net.test:2379"]);
        let exported = name_server::resolver(&server).into_hickory().unwrap();
        assert_eq!(records(&exported, "_etcd-client._tcp.my_net.test").await.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn endpoints_with_tls_come_first() {
        let zone = vec![
            srv("etcd-client", 0, "m1.example.com.", 2379),
            srv("etcd-client-ssl", 1, "m1.example.com.", 2379),
            srv("etcd-client-ssl", 0, "m2.example.com.", 2379),
            srv("etcd-client-blue", 0, "m3.example.com.", 2379),
        ];
        let server = NameServer::start(([127, 0, 0, 1], 0).into(), zone).unwrap();
        let resolver = name_server::resolver(&server);
        let all =
            ["https://m2.example.com:2379", "https://m1.example.com:2379", "http://m1.example.com:2379"];
        assert_eq!(lookup_endpoints(&resolver, "example.com", "").await.unwrap(), all);
        assert_eq!(
            lookup_endpoints(&resolver, "example.com", "blue").await.unwrap(),
            ["http://m3.example.com:2379"]
        );
        assert_eq!(
            lookup_endpoints(&resolver, "example.com", "red").await.unwrap_err(),
            "dns lookup errors: lookup _etcd-client-ssl-red._tcp.example.com: no such host and lookup \
             _etcd-client-red._tcp.example.com: no such host"
        );
    }
}
