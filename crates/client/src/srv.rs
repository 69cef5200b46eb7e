//! Discovery of members by DNS SRV records.

use nonblocking::net::Resolver;

/// No SRV record lists a client endpoint of the cluster.
#[derive(Debug, thiserror::Error)]
#[error("dns lookup errors: {}", .causes.join(" and "))]
pub struct LookupError {
    /// Why each lookup has failed.
    causes: Vec<String>,
}

/// Returns the client endpoints of the cluster in `domain`, those with TLS first. `name` distinguishes several clusters
/// in one domain, and may be empty.
///
/// # Errors
/// There are no records.
pub async fn endpoints(domain: &str, name: &str) -> Result<Vec<String>, LookupError> {
    lookup_endpoints(&Resolver::of_system(), domain, name).await
}

async fn lookup_endpoints(resolver: &Resolver, domain: &str, name: &str) -> Result<Vec<String>, LookupError> {
    let mut endpoints = Vec::new();
    let mut causes = Vec::new();
    for (scheme, service) in [("https", "etcd-client-ssl"), ("http", "etcd-client")] {
        match resolver.srv(&format!("_{}._tcp.{domain}", service_name(service, name))).await {
            Ok(records) => endpoints.extend(records.iter().map(|record| {
                let target = record.target.to_ascii();
                format!("{scheme}://{}:{}", target.trim_end_matches('.'), record.port)
            })),
            Err(error) => causes.push(error),
        }
    }

    if endpoints.is_empty() { Err(LookupError { causes }) } else { Ok(endpoints) }
}

/// Returns the name of a DNS service, followed by the name of the cluster if there is one.
#[must_use]
pub fn service_name(service: &str, name: &str) -> String {
    if name.is_empty() { service.to_owned() } else { format!("{service}-{name}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::name_server::{NameServer, srv};

    #[tokio::test]
    async fn domain_and_targets_may_contain_underscores() {
        let mut record = srv("etcd-client", 0, "etcd_1.my_net.test.", 2379);
        record.name = fixtures::name_server::name("_etcd-client._tcp.my_net.test.");
        let server = NameServer::start(([127, 0, 0, 1], 0).into(), vec![record]).unwrap();
        let found = lookup_endpoints(&fixtures::name_server::resolver(&server), "my_net.test", "").await;
        assert_eq!(found.unwrap(), ["http://etcd_1.my_net.test:2379"]);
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
        let resolver = fixtures::name_server::resolver(&server);
        let all =
            ["https://m2.example.com:2379", "https://m1.example.com:2379", "http://m1.example.com:2379"];
        assert_eq!(lookup_endpoints(&resolver, "example.com", "").await.unwrap(), all);
        assert_eq!(
            lookup_endpoints(&resolver, "example.com", "blue").await.unwrap(),
            ["http://m3.example.com:2379"]
        );
        assert_eq!(
            lookup_endpoints(&resolver, "example.com", "red").await.unwrap_err().to_string(),
            "dns lookup errors: lookup _etcd-client-ssl-red._tcp.example.com: no such host and lookup \
             _etcd-client-red._tcp.example.com: no such host"
        );
    }
}
