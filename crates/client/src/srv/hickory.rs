//! Lookups with the resolver of hickory. The rest of the client has a resolver that follows the rules of Go.

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::Name;
use hickory_resolver::proto::rr::rdata::SRV;
use system::net::{Config, Resolver};

/// Returns a resolver with the system's configuration.
///
/// # Errors
/// The configuration cannot be used.
pub fn resolver() -> Result<TokioResolver, String> {
    build(Resolver::of_system().into_config())
        .map_err(|error| format!("cannot use /etc/resolv.conf: {error}"))
}

fn build(settings: Config) -> Result<TokioResolver, NetError> {
    let servers = settings.servers.iter().map(|server| {
        let mut config = NameServerConfig::udp_and_tcp(server.ip());
        for connection in &mut config.connections {
            connection.port = server.port();
        }
        config
    });
    let config = ResolverConfig::from_parts(None, settings.search, servers.collect());

    let mut builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
    let options = builder.options_mut();
    options.ndots = settings.ndots;
    options.timeout = settings.timeout;
    options.attempts = settings.attempts;
    builder.build()
}

/// Returns the SRV records of a name, ordered by priority, host and port.
///
/// # Errors
/// The lookup failed, or there are no records.
pub async fn records(resolver: &TokioResolver, name: &str) -> Result<Vec<SRV>, String> {
    let response = async { resolver.srv_lookup(Name::from_str_relaxed(name)?).await }.await;
    let response = response.map_err(|error| lookup_error(name, &error))?;
    system::net::srv_records(name, response.answers().iter().map(|record| &record.data))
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
mod tests {
    use super::*;
    use crate::srv::name_server::{self, NameServer, srv};

    #[tokio::test]
    async fn domain_and_targets_may_contain_underscores() {
        let mut record = srv("etcd-client", 0, "etcd_1.my_net.test.", 2379);
        record.name = name_server::name("_etcd-client._tcp.my_net.test.");
        let server = NameServer::start(([127, 0, 0, 1], 0).into(), vec![record]).unwrap();
        let resolver = build(name_server::resolver(&server).into_config()).unwrap();
        assert_eq!(records(&resolver, "_etcd-client._tcp.my_net.test").await.unwrap().len(), 1);
    }
}
