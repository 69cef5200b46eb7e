//! The endpoints of the members, from `--endpoints` or from SRV records.

use cli::Flags;
use client::srv;

/// A member to forward to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// `host:port`, optionally with a scheme.
    pub endpoint: String,
    /// Priority of the SRV record; lower ones are preferred.
    pub priority: u16,
    /// Weight of the SRV record among those of its priority.
    pub weight: u16,
}

/// Returns the domain for which the certificates of members must be valid. DNS is not authenticated, so only such a
/// certificate shows that a host from an SRV record belongs to the cluster.
pub fn verified_domain(flags: &Flags) -> Option<String> {
    let domain = flags.text("discovery-srv").trim_end_matches('.');
    (!domain.is_empty() && !flags.is_on("insecure-discovery")).then(|| domain.to_owned())
}

/// Returns at least one target. Those from SRV records use TLS, unless `--insecure-discovery` is set.
pub async fn targets(flags: &Flags) -> Result<Vec<Target>, String> {
    let domain = flags.text("discovery-srv");
    let mut targets: Vec<Target> = match domain {
        "" => {
            let target = |endpoint| Target { endpoint, priority: 0, weight: 0 };
            flags.list("endpoints").into_iter().map(target).collect()
        }
        _ => lookup(domain, flags.text("discovery-srv-name")).await?,
    };

    if verified_domain(flags).is_some() {
        targets.retain(|target| target.endpoint.starts_with("https://"));
        if targets.is_empty() {
            return Err(format!(
                "no SRV record of {domain} uses TLS; --insecure-discovery accepts the others"
            ));
        }
    }
    if targets.is_empty() { Err("no endpoints found".to_owned()) } else { Ok(targets) }
}

async fn lookup(domain: &str, name: &str) -> Result<Vec<Target>, String> {
    let resolver = nonblocking::net::Resolver::of_system();
    let mut targets = Vec::new();
    let mut errors = Vec::new();
    for (scheme, service) in [("https", "etcd-client-ssl"), ("http", "etcd-client")] {
        match resolver.srv(&format!("_{}._tcp.{domain}", srv::service_name(service, name))).await {
            Ok(records) => targets.extend(records.iter().map(|record| {
                let host = record.target.to_ascii();
                let endpoint = format!("{scheme}://{}:{}", host.trim_end_matches('.'), record.port);
                Target { endpoint, priority: record.priority, weight: record.weight }
            })),
            Err(error) => errors.push(error),
        }
    }

    if targets.is_empty() {
        return Err(format!("dns lookup errors: {}", errors.join(" and ")));
    }
    logging::info!("discovered cluster from SRV", "srv-server" = domain, "endpoints" = endpoints(&targets));
    Ok(targets)
}

/// Returns the endpoints of `targets`.
pub fn endpoints(targets: &[Target]) -> Vec<String> {
    targets.iter().map(|target| target.endpoint.clone()).collect()
}
