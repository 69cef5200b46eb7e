//! Looks up names by the rules of Go's resolver, which are the same with every C library.
//!
//! Uses the order of `files` and `dns` in nsswitch.conf, /etc/hosts, and from resolv.conf three name servers, `search`,
//! `domain`, `ndots`, `timeout`, `attempts`, `use-vc` and `single-request`. If nsswitch.conf lists other sources,
//! builds with glibc ask the C library last; macOS always does.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

use hickory_proto::op::Query;
use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{Name, RData, RecordType};
use tokio::sync::{Notify, Semaphore};

use super::config::{Config, Source};
use super::{Hosts, literal, query};

const NO_SUCH_HOST: &str = "no such host";

/// Lookups in the C library cannot be canceled, and each takes a thread.
static SYSTEM_LOOKUPS: Semaphore = Semaphore::const_new(4);

/// A resolver without a cache.
pub struct Resolver(Config);

impl Resolver {
    /// Reads the current settings of the system. Missing files are not an error.
    #[must_use]
    pub fn of_system() -> Resolver {
        Resolver(Config::read())
    }

    /// Returns a resolver with default settings that asks `server`.
    #[must_use]
    pub fn with_server(server: SocketAddr) -> Resolver {
        Resolver(Config { servers: vec![server], ..Config::parse("", "", "") })
    }

    /// Returns the settings.
    #[must_use]
    pub fn into_config(self) -> Config {
        self.0
    }

    /// Returns at least one address of a host.
    ///
    /// # Errors
    /// Returns the reason, without the name of the host.
    pub async fn addresses(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
        if let Some(address) = literal::parse(host, port) {
            return Ok(vec![address]);
        }

        let mut failure = NO_SUCH_HOST.to_owned();
        for source in &self.0.sources {
            let mut found = match source {
                Source::Files => Hosts::read().addresses(host),
                Source::Dns => self.ask_dns(host).await.unwrap_or_else(|reason| {
                    failure = reason;
                    Vec::new()
                }),
                Source::System => ask_system(host.to_owned()).await.unwrap_or_default(),
            };
            if !found.is_empty() {
                for address in &mut found {
                    address.set_port(port);
                }
                return Ok(found);
            }
        }
        Err(failure)
    }

    /// Returns the SRV records of a name, as [`srv_records`] does.
    ///
    /// # Errors
    /// The lookup failed, or there are no records.
    pub async fn srv(&self, name: &str) -> Result<Vec<SRV>, String> {
        let found = self.search(name, |name| self.ask(name, RecordType::SRV)).await;
        srv_records(name, &found.map_err(|reason| format!("lookup {name}: {reason}"))?)
    }

    /// Returns the names in the PTR records of an address, without final dots.
    pub async fn names(&self, ip: IpAddr) -> Result<Vec<String>, String> {
        let name = Name::from(ip).to_ascii();
        let found = self.search(&name, |name| self.ask(name, RecordType::PTR)).await;
        let host = |data: &RData| match data {
            RData::PTR(host) => Some(host.to_ascii().trim_end_matches('.').to_owned()),
            _ => None,
        };
        Ok(found.map_err(|reason| self.describe(&name, &reason))?.iter().filter_map(host).collect())
    }

    /// Returns Go's text for a failed lookup.
    pub fn describe(&self, name: &str, reason: &str) -> String {
        format!("lookup {name} on {}: {reason}", self.0.servers[0])
    }

    async fn ask_dns(&self, host: &str) -> Result<Vec<SocketAddr>, String> {
        // A name server must not move the default listeners to another interface.
        if host.trim_end_matches('.').eq_ignore_ascii_case("localhost") {
            return Ok(vec![(Ipv4Addr::LOCALHOST, 0).into(), (Ipv6Addr::LOCALHOST, 0).into()]);
        }
        let found = Box::pin(self.search(host, |name| self.ask_both_families(name))).await?;
        Ok(found.iter().filter_map(RData::ip_addr).map(|ip| SocketAddr::new(ip.to_canonical(), 0)).collect())
    }

    /// Tries the search domains until one has records. No failure ends the search.
    async fn search<F>(&self, name: &str, ask: impl Fn(Name) -> F) -> Result<Vec<RData>, String>
    where
        F: Future<Output = Result<Vec<RData>, String>>,
    {
        let mut failure = NO_SUCH_HOST.to_owned();
        for candidate in self.0.candidates(name) {
            match ask(candidate).await {
                Ok(records) if records.is_empty() => {}
                Ok(records) => return Ok(records),
                Err(reason) => failure = reason,
            }
        }
        Err(failure)
    }

    async fn ask_both_families(&self, name: Name) -> Result<Vec<RData>, String> {
        let found = Notify::new();
        let ask = |kind| query::ask(&self.0, Query::query(name.clone(), kind), &found);
        let ipv4 = ask(RecordType::A);
        let ipv6 = ask(RecordType::AAAA);
        let results = if self.0.is_sequential { (ipv4.await, ipv6.await) } else { tokio::join!(ipv4, ipv6) };
        match results {
            (Ok(ipv4), Ok(ipv6)) => Ok([ipv4, ipv6].concat()),
            (Ok(records), Err(_)) | (Err(_), Ok(records)) if !records.is_empty() => Ok(records),
            (Err(reason), _) | (_, Err(reason)) => Err(reason),
        }
    }

    async fn ask(&self, name: Name, kind: RecordType) -> Result<Vec<RData>, String> {
        query::ask(&self.0, Query::query(name, kind), &Notify::new()).await
    }
}

async fn ask_system(host: String) -> Option<Vec<SocketAddr>> {
    crate::task::run(ask_system_with_permit(host)).await?
}

async fn ask_system_with_permit(host: String) -> Option<Vec<SocketAddr>> {
    let permit = SYSTEM_LOOKUPS.acquire().await;
    let lookup = crate::blocking::run_alone("lookup", move || {
        let _permit = permit;
        (host, 0).to_socket_addrs()
    });
    Some(lookup.ok()?.await.ok()?.ok()?.map(literal::canonical).collect())
}

/// Returns the valid SRV records among the answers for `name`, ordered by priority, host and port.
///
/// # Errors
/// There are none.
pub fn srv_records<'a>(name: &str, answers: impl IntoIterator<Item = &'a RData>) -> Result<Vec<SRV>, String> {
    let srv = |data: &RData| match data {
        RData::SRV(record) if is_host_name(&record.target.to_ascii()) => Some(record.clone()),
        _ => None,
    };
    let mut records: Vec<SRV> = answers.into_iter().filter_map(srv).collect();
    records.sort_by_key(|record| (record.priority, record.target.to_ascii(), record.port));
    if records.is_empty() { Err(format!("lookup {name}: {NO_SUCH_HOST}")) } else { Ok(records) }
}

/// Returns whether `target` has only characters of host names. Targets end up in comma-separated lists.
fn is_host_name(target: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    target.trim_end_matches('.').chars().all(is_allowed) && target != "."
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{Message, ResponseCode};
    use hickory_proto::rr::Record;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, UdpSocket};

    use super::*;

    /// Knows the IPv4 address of `m.good`, and refuses all other questions.
    fn respond(query: &[u8]) -> Message {
        let query = Message::from_vec(query).unwrap();
        let (mut response, question) =
            (Message::response(query.metadata.id, query.metadata.op_code), &query.queries[0]);
        if question.name().to_ascii() == "m.good." && question.query_type() == RecordType::A {
            response.add_answer(Record::from_rdata(question.name().clone(), 1, Ipv4Addr::LOCALHOST.into()));
        } else {
            response.metadata.response_code = ResponseCode::Refused;
        }
        response.add_query(question.clone());
        response
    }

    /// Starts a name server whose responses over UDP pass through `alter`.
    async fn server(alter: fn(&mut Message)) -> SocketAddr {
        let (tcp, udp) = loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
                break (tcp, udp);
            }
        };
        let (address, mut buffer) = (udp.local_addr().unwrap(), [0; 512]);
        tokio::spawn(async move {
            while let Ok((length, from)) = udp.recv_from(&mut buffer).await {
                let mut response = respond(&buffer[..length]);
                alter(&mut response);
                udp.send_to(&response.to_vec().unwrap(), from).await.unwrap();
            }
        });
        tokio::spawn(async move {
            while let Ok((mut socket, _)) = tcp.accept().await {
                let mut query = vec![0; socket.read_u16().await.unwrap().into()];
                socket.read_exact(&mut query).await.unwrap();
                let response = respond(&query).to_vec().unwrap();
                socket.write_u16(response.len().try_into().unwrap()).await.unwrap();
                socket.write_all(&response).await.unwrap();
            }
        });
        address
    }

    fn resolver(servers: Vec<SocketAddr>) -> Resolver {
        Resolver(Config {
            servers,
            ..Config::parse("search refused good\noptions timeout:600", "hosts: dns", "")
        })
    }

    #[tokio::test]
    async fn lookup_survives_refused_domains_failing_servers_and_truncation() {
        let failing = server(|response| response.metadata.response_code = ResponseCode::ServFail).await;
        let truncating =
            server(|response| (response.metadata.truncation, response.answers) = (true, Vec::new())).await;
        let resolver = resolver(vec![failing, truncating]);
        assert_eq!(resolver.addresses("m", 1).await.unwrap(), [(Ipv4Addr::LOCALHOST, 1).into()]);
        assert_eq!(resolver.addresses("other", 1).await.unwrap_err(), "server misbehaving");
        assert_eq!(resolver.addresses("localhost", 1).await.unwrap().len(), 2);
    }

    #[tokio::test]
    async fn response_with_another_id_is_ignored_and_the_next_server_is_asked() {
        let wrong = server(|response| {
            response.metadata.id ^= 1;
            response.metadata.response_code = ResponseCode::NXDomain;
        });
        let resolver = resolver(vec![wrong.await, server(|_| {}).await]);
        let found = resolver.ask(Name::from_ascii("m.good.").unwrap(), RecordType::A).await;
        assert_eq!(found.unwrap().len(), 1);
    }

    #[tokio::test]
    async fn name_with_one_family_does_not_wait_for_a_silent_server() {
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let second = server(|response| {
            response.metadata.response_code = ResponseCode::NoError;
            response.metadata.authoritative = true;
        });
        let resolver = resolver(vec![silent.local_addr().unwrap(), second.await]);
        let found = tokio::time::timeout(resolver.0.timeout / 2, resolver.addresses("m.good", 1)).await;
        assert_eq!(found.unwrap().unwrap().len(), 1);
    }
}
