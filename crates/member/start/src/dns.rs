//! `--discovery-srv`: finds the members of a new cluster in the SRV records of a domain.

use std::net::SocketAddr;

use client::srv::service_name;
use golang::Url;
use logging as log;
use nonblocking::net::Resolver;
use settings::Config;

/// Returns the members in the SRV records, in the form of `--initial-cluster`. The member with an address of
/// `--initial-advertise-peer-urls` gets the name of this member. The others are numbered.
///
/// # Errors
/// There are no records, or no record belongs to this member.
pub(crate) async fn initial_cluster(config: &Config, resolver: &Resolver) -> Result<String, String> {
    let mut found = Vec::new();
    let mut failed = Vec::new();
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let service = service_name(service, &config.discovery_srv_name);
        let members = members(config, resolver, scheme, &service).await;
        log_lookup(config, scheme, &service, &members);
        match members {
            Ok(mut members) => found.append(&mut members),
            Err(reason) => failed.push(reason),
        }
    }

    let failed = failed.join("\n");
    if !failed.is_empty() {
        log::warning!("failed to resolve during SRV discovery", "error" = &failed);
    }

    if found.is_empty() {
        return Err(failed);
    }
    for node in &found {
        log::info!("got bootstrap from DNS for etcd-server", "node" = node);
    }

    if !found.iter().any(|node| node.split_once('=').is_some_and(|(name, _)| name == config.name)) {
        return Err(format!("cannot find local etcd member {} in SRV records", golang::quote(&config.name)));
    }
    Ok(found.join(","))
}

/// Logs the members that were found for one service.
fn log_lookup(config: &Config, scheme: &str, service: &str, members: &Result<Vec<String>, String>) {
    let base_name = if scheme == "https" { "etcd-server-ssl" } else { "etcd-server" };
    let mut line = log::line!(Info, logger: "", format!("get cluster for {base_name} SRV"),
        "service-scheme" = scheme,
        "service-name" = service,
        "server-name" = &config.name,
        "discovery-srv" = &config.discovery_srv,
        "advertise-peer-urls" = &config.advertise_peer_urls,
        "found-cluster" = members.as_deref().unwrap_or_default());
    if let Err(reason) = members {
        line.fields.push(("error".into(), reason.into()));
    }
    if log::enabled(line.level) {
        log::write(&line);
    }
}

/// Returns `name=scheme://target:port` for each record of one service. Targets that cannot be resolved are skipped.
async fn members(
    config: &Config,
    resolver: &Resolver,
    scheme: &str,
    service: &str,
) -> Result<Vec<String>, String> {
    let own = own_addresses(config, resolver).await?;
    let query_error = |reason: String| format!("error querying DNS SRV records for _{service} {reason}");
    let name = format!("_{service}._tcp.{}", config.discovery_srv);
    let records = resolver.srv(&name).await.map_err(query_error)?;

    let mut members = Vec::new();
    let mut next_number = 0_u32;
    let mut failure = String::new();
    for record in records {
        let target = record.target.to_ascii();
        let target = target.trim_end_matches('.');
        let target_addresses = match addresses(resolver, target, &record.port.to_string()).await {
            Ok(addresses) => addresses,
            Err(reason) => {
                failure = reason;
                continue;
            }
        };

        let url = format!("{scheme}://{target}:{}", record.port);
        let own_url = own.iter().find(|(address, _)| target_addresses.contains(address)).map(|(_, url)| *url);
        let name = match own_url {
            Some(_) if !config.name.is_empty() => config.name.clone(),
            _ => {
                let number = next_number;
                next_number += 1;
                number.to_string()
            }
        };
        match own_url.filter(|own_url| !own_url.to_string().starts_with(&format!("{scheme}://"))) {
            Some(own_url) => {
                failure = format!(
                    "bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {own_url}"
                );
            }
            None => members.push(format!("{name}={url}")),
        }
    }
    if members.is_empty() { Err(query_error(failure)) } else { Ok(members) }
}

/// Resolves the addresses of `--initial-advertise-peer-urls`.
async fn own_addresses<'a>(
    config: &'a Config,
    resolver: &Resolver,
) -> Result<Vec<(SocketAddr, &'a Url)>, String> {
    let mut own = Vec::new();
    for url in &config.advertise_peer_urls {
        let resolved = addresses(resolver, url.host_name(), url.port()).await?;
        own.extend(resolved.into_iter().map(|address| (address, url)));
    }
    Ok(own)
}

async fn addresses(resolver: &Resolver, host: &str, port: &str) -> Result<Vec<SocketAddr>, String> {
    let port: u16 = port.parse().map_err(|_| format!("lookup tcp/{port}: unknown port"))?;
    resolver.addresses(host, port).await.map_err(|reason| format!("lookup {host}: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use fixtures::name_server::{NameServer, name, resolver, srv};
    use hickory_proto::rr::rdata::SRV;
    use hickory_proto::rr::{Name, RData, Record};

    fn host(text: &str, last: u8) -> Record {
        fixtures::name_server::host(text, [10, 0, 0, last])
    }

    /// Three hosts; the first two are members of a cluster over plain HTTP.
    fn zone() -> Vec<Record> {
        vec![
            host("infra0.example.com.", 10),
            host("infra1.example.com.", 11),
            host("infra2.example.com.", 12),
            srv("etcd-server", 0, "infra0.example.com.", 2380),
            srv("etcd-server", 0, "infra1.example.com.", 2380),
        ]
    }

    fn config(own: &str) -> Config {
        Config {
            name: "me".into(),
            discovery_srv: "example.com".into(),
            advertise_peer_urls: vec![Url::parse(own).unwrap()],
            ..Config::default()
        }
    }

    async fn discover_with(config: &Config, zone: Vec<Record>) -> Result<String, String> {
        let server = NameServer::start(([127, 0, 0, 1], 0).into(), zone).unwrap();
        initial_cluster(config, &resolver(&server)).await
    }

    async fn discover(own: &str, zone: Vec<Record>) -> Result<String, String> {
        discover_with(&config(own), zone).await
    }

    #[tokio::test]
    async fn this_member_keeps_its_name_and_the_others_are_numbered() {
        let expected = "me=http://infra0.example.com:2380,0=http://infra1.example.com:2380";
        assert_eq!(discover("http://infra0.example.com:2380", zone()).await.unwrap(), expected);
        assert_eq!(discover("http://10.0.0.10:2380", zone()).await.unwrap(), expected);
        let expected = "0=http://infra0.example.com:2380,me=http://infra1.example.com:2380";
        assert_eq!(discover("http://10.0.0.11:2380", zone()).await.unwrap(), expected);
    }

    #[tokio::test]
    async fn host_names_may_contain_underscores() {
        let zone = vec![
            host("etcd_0.my_net.example.com.", 10),
            srv("etcd-server", 0, "etcd_0.my_net.example.com.", 2380),
        ];
        let url = "http://etcd_0.my_net.example.com:2380";
        assert_eq!(discover(url, zone).await.unwrap(), format!("me={url}"));
    }

    #[tokio::test]
    async fn records_with_and_without_tls_are_combined() {
        let mut zone = zone();
        zone.push(srv("etcd-server-ssl", 0, "infra2.example.com.", 2380));
        let expected = "0=https://infra2.example.com:2380,me=http://infra0.example.com:2380,\
                   0=http://infra1.example.com:2380";
        assert_eq!(discover("http://infra0.example.com:2380", zone).await.unwrap(), expected);
    }

    #[tokio::test]
    async fn records_have_the_suffix_and_are_sorted_by_priority() {
        let mut config = config("http://infra2.example.com:2380");
        config.discovery_srv_name = "blue".into();
        let mut zone = zone();
        zone.push(srv("etcd-server-blue", 2, "infra2.example.com.", 2380));
        zone.push(srv("etcd-server-blue", 1, "infra1.example.com.", 2381));
        let expected = "0=http://infra1.example.com:2381,me=http://infra2.example.com:2380";
        assert_eq!(discover_with(&config, zone).await.unwrap(), expected);
    }

    #[tokio::test]
    async fn member_without_a_record_is_refused() {
        let refused = discover("http://infra2.example.com:2380", zone()).await.unwrap_err();
        assert_eq!(refused, r#"cannot find local etcd member "me" in SRV records"#);
        let refused = discover("http://infra0.example.com:2381", zone()).await.unwrap_err();
        assert_eq!(refused, r#"cannot find local etcd member "me" in SRV records"#);
    }

    #[tokio::test]
    async fn error_for_missing_records_names_both_services() {
        let zone = vec![host("infra0.example.com.", 10)];
        let refused = discover("http://infra0.example.com:2380", zone).await.unwrap_err();
        let error = |service: &str| {
            format!(
                "error querying DNS SRV records for _{service} lookup _{service}._tcp.example.com: no such host"
            )
        };
        assert_eq!(refused, format!("{}\n{}", error("etcd-server-ssl"), error("etcd-server")));
        let refused = discover("http://nowhere.example.com:2380", Vec::new()).await.unwrap_err();
        let error = "lookup nowhere.example.com: no such host";
        assert_eq!(refused, format!("{error}\n{error}"));
    }

    #[tokio::test]
    async fn targets_without_an_address_or_with_another_scheme_are_skipped() {
        let mut with_bad_target = zone();
        with_bad_target.push(srv("etcd-server", 0, "gone.example.com.", 2380));
        let expected = "me=http://infra0.example.com:2380,0=http://infra1.example.com:2380";
        assert_eq!(discover("http://infra0.example.com:2380", with_bad_target).await.unwrap(), expected);
        let error = discover("https://infra0.example.com:2380", zone()).await.unwrap_err();
        assert_eq!(error, r#"cannot find local etcd member "me" in SRV records"#);
        let single_member: Vec<Record> = zone().into_iter().take(4).collect();
        let error = discover("https://infra0.example.com:2380", single_member).await.unwrap_err();
        let reason = "bootstrap at http://infra0.example.com:2380 from DNS for etcd-server has scheme mismatch with \
                   expected peer https://infra0.example.com:2380";
        assert!(error.ends_with(reason), "{error}");
    }

    #[tokio::test]
    async fn target_that_is_no_host_name_is_ignored() {
        let mut zone = zone();
        let evil = Name::from_labels([&b"a,evil=http://b"[..], b"example", b"com"]).unwrap();
        let data = SRV::new(0, 0, 1, evil);
        zone.push(Record::from_rdata(name("_etcd-server._tcp.example.com."), 60, RData::SRV(data)));
        let expected = "me=http://infra0.example.com:2380,0=http://infra1.example.com:2380";
        assert_eq!(discover("http://infra0.example.com:2380", zone).await.unwrap(), expected);
    }
}
