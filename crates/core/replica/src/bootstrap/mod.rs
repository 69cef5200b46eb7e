//! Bootstrap of a new cluster: the members from `--initial-cluster`, their ids, the cluster id and the first log
//! entries. All members must compute the same result, including those that run Go etcd.
//!
//! Used when a member starts for the first time, and when a snapshot is restored.

mod beginning;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use golang::Url;
use raft::{ConfChange, ConfChangeKind, Entry, EntryKind, HardState, Index, MemberId, Term};
use sha1::{Digest, Sha1};
use store::Member;
use wal::{Wal, codec};

pub use self::beginning::{Beginning, Sameness};

/// Why the members of a new cluster are invalid. The texts are etcd's, except the first.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An entry is only a name.
    #[error("{0:?} has no peer URL; write each member as NAME=URL, with a name that contains no comma")]
    NoUrl(String),
    /// A URL cannot be parsed.
    #[error("{0}")]
    InvalidUrl(String),
    /// A URL occurs twice in this list.
    #[error("initial cluster {0} has duplicate url")]
    DuplicateUrl(String),
    /// No member has this name.
    #[error("couldn't find local name {0:?} in the initial cluster configuration")]
    UnknownName(String),
    /// A member advertises other URLs than the list has for it.
    #[error("--initial-cluster has {listed} but missing from --initial-advertise-peer-urls={advertised}")]
    NotAdvertised {
        /// The name and the URLs in the list.
        listed: String,
        /// The advertised URLs, and any error of resolving them.
        advertised: String,
    },
}

/// Parses `name=url,name=url`. Returns the members with their sorted peer URLs. Spaces are part of the name.
///
/// # Errors
/// A name contains a comma, or a URL is invalid. The latter has etcd's message.
pub fn parse(cluster: &str) -> Result<BTreeMap<&str, Vec<Url>>, Error> {
    let mut members: BTreeMap<&str, Vec<Url>> = BTreeMap::new();
    let mut pairs = cluster.split(',').filter(|pair| !pair.is_empty()).peekable();
    while let Some(pair) = pairs.next() {
        if !pair.contains('=') && !pair.contains("://") && pairs.peek().is_some() {
            return Err(Error::NoUrl(pair.into()));
        }
        let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
        members.entry(name).or_default().push(Url::parse(url).map_err(Error::InvalidUrl)?);
    }

    for urls in members.values_mut() {
        urls.sort_by_key(Url::to_string);
    }
    Ok(members)
}

/// Returns the members of a new cluster, sorted by id.
///
/// # Errors
/// Returns an error if a URL occurs twice, in one member or in two.
pub fn members(named: BTreeMap<&str, Vec<Url>>, token: &str) -> Result<Vec<Member>, Error> {
    let member = |(name, urls): (&str, Vec<Url>)| {
        let peer_urls: Vec<String> = urls.iter().map(Url::to_string).collect();
        let id = member_id(&peer_urls, token, None);
        Member { id, name: name.to_owned(), peer_urls, ..Member::default() }
    };
    let mut members: Vec<Member> = named.into_iter().map(member).collect();

    let mut urls: Vec<&String> = members.iter().flat_map(|member| &member.peer_urls).collect();
    urls.sort_unstable();
    if urls.windows(2).any(|pair| pair[0] == pair[1]) {
        let pairs = members.iter().flat_map(|m| m.peer_urls.iter().map(|url| format!("{}={url}", m.name)));
        let sorted_pairs: Vec<String> = pairs.collect::<BTreeSet<_>>().into_iter().collect();
        return Err(Error::DuplicateUrl(sorted_pairs.join(",")));
    }

    members.sort_by_key(|m| m.id);
    Ok(members)
}

/// Returns the member with this name.
///
/// # Errors
/// Returns an error if there is no such member.
pub fn find_member<'a>(members: &'a [Member], name: &str) -> Result<&'a Member, Error> {
    members.iter().find(|member| member.name == name).ok_or_else(|| Error::UnknownName(name.into()))
}

/// Time for which etcd waits until the host names of peer URLs can be resolved.
pub const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between attempts to resolve a host name.
pub const RESOLVE_PAUSE: Duration = Duration::from_secs(1);

/// Returns the addresses of `host:port`.
pub type Lookup = fn(&str) -> io::Result<Vec<SocketAddr>>;

/// Called with the URL and the error after a failed lookup. Waits, and returns whether to repeat the lookup.
pub type Retry<'a> = &'a dyn Fn(&Url, &io::Error) -> bool;

/// Checks that a member advertises the URLs under which the initial cluster lists it.
///
/// # Errors
/// Returns an error if the member advertises other URLs.
pub fn check_advertised(
    member: &Member,
    advertised: &[Url],
    lookup: Lookup,
    retry: Retry<'_>,
) -> Result<(), Error> {
    let mut advertised: Vec<String> = advertised.iter().map(ToString::to_string).collect();
    advertised.sort();
    let cause = match same_addresses(&advertised, &member.peer_urls, lookup, retry) {
        Ok(true) => return Ok(()),
        Ok(false) => String::new(),
        Err(unresolved) => format!(" ({unresolved})"),
    };
    Err(Error::NotAdvertised {
        listed: format!("{}={}", member.name, member.peer_urls.join(",")),
        advertised: advertised.join(",") + &cause,
    })
}

/// Returns whether two lists contain literally the same URLs.
pub fn same_urls(a: &[String], b: &[String]) -> bool {
    a.len() == b.len() && a.iter().collect::<BTreeSet<_>>() == b.iter().collect()
}

/// Returns whether each URL of one list is in the other, either literally or with another name of the same address.
///
/// # Errors
/// Returns an error if the result depends on a host name that cannot be resolved.
pub fn same_addresses(a: &[String], b: &[String], lookup: Lookup, retry: Retry<'_>) -> Result<bool, String> {
    if a.len() != b.len() {
        return Ok(false);
    }

    let resolve_missing = |urls: &[String], others: &[String]| -> Result<Vec<_>, String> {
        urls.iter().filter(|url| !others.contains(url)).map(|url| resolve(url, lookup, retry)).collect()
    };
    let only_in_a = resolve_missing(a, b)?;
    let only_in_b = resolve_missing(b, a)?;

    let covers = |a: &[BTreeSet<String>], b: &[BTreeSet<String>]| {
        a.iter().all(|url| b.iter().any(|other| !url.is_disjoint(other)))
    };
    Ok(covers(&only_in_a, &only_in_b) && covers(&only_in_b, &only_in_a))
}

/// Returns a URL once for each IP address of its host.
fn resolve(text: &str, lookup: Lookup, retry: Retry<'_>) -> Result<BTreeSet<String>, String> {
    let url = Url::parse(text)?;
    if url.is_socket_file() {
        return Ok(BTreeSet::from([url.to_string()]));
    }
    let with_address = |address: SocketAddr| {
        let host = SocketAddr::new(address.ip().to_canonical(), address.port()).to_string();
        Url { host, ..url }.to_string()
    };
    loop {
        match lookup(&url.host) {
            Ok(addresses) => return Ok(addresses.into_iter().map(with_address).collect()),
            Err(error) if error.kind() != io::ErrorKind::InvalidInput && retry(&url, &error) => {}
            Err(error) => return Err(format!("failed to resolve {text:?} ({error})")),
        }
    }
}

/// Returns the id of a member: the first 8 bytes of the SHA-1 hash of its sorted peer URLs, the cluster token and, for
/// a member added to a running cluster, the time.
pub fn member_id(urls: &[String], token: &str, unix_seconds: Option<u64>) -> u64 {
    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url);
    }
    hash.update(token);
    if let Some(seconds) = unix_seconds {
        hash.update(seconds.to_string());
    }
    id_from_hash(&hash.finalize())
}

/// Returns the id of the cluster with these initial members, which must be sorted by id.
pub fn cluster_id(members: &[Member]) -> u64 {
    let mut hash = Sha1::new();
    for member in members {
        hash.update(member.id.to_be_bytes());
    }
    id_from_hash(&hash.finalize())
}

/// Returns the id of a cluster of these members that is restored with these `contents`. Go etcd takes [`cluster_id`]
/// there, so that it cannot tell the restored members from the old ones, or from those of another snapshot.
pub fn restored_cluster_id(members: &[Member], contents: &[u8]) -> u64 {
    id_from_hash(
        &Sha1::new().chain_update(cluster_id(members).to_be_bytes()).chain_update(contents).finalize(),
    )
}

/// Returns the first 8 bytes of a hash as a big-endian number.
fn id_from_hash(sum: &[u8]) -> u64 {
    sum.iter().take(8).fold(0, |acc, byte| acc << 8 | u64::from(*byte))
}

/// Writes and syncs the first log entries, which add the members. They have term 1 and are already committed. `vote` is
/// the vote of this member in term 1.
///
/// # Errors
/// See [`Wal::sync`].
pub fn seed(
    wal: &mut Wal,
    members: &[Member],
    vote: MemberId,
) -> Result<(HardState, Vec<Entry>), wal::Error> {
    let entries = entries(members);
    let hard_state = HardState { term: Term(1), vote, commit: Index(entries.len() as u64) };
    wal.append(Some(&hard_state), &entries)?;
    wal.sync()?;
    Ok((hard_state, entries))
}

fn entries(members: &[Member]) -> Vec<Entry> {
    let entry = |(at, member): (usize, &Member)| {
        let change = ConfChange {
            id: 0,
            kind: ConfChangeKind::AddNode,
            node_id: MemberId(member.id),
            context: member.to_json().into(),
        };
        Entry {
            term: Term(1),
            index: Index(at as u64 + 1),
            kind: EntryKind::ConfChange,
            data: codec::encode_conf_change(&change),
        }
    };
    members.iter().enumerate().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(address: &str) -> io::Result<Vec<SocketAddr>> {
        std::net::ToSocketAddrs::to_socket_addrs(address).map(Iterator::collect)
    }

    fn cluster(text: &str, token: &str) -> Vec<Member> {
        members(parse(text).unwrap(), token).unwrap()
    }

    #[test]
    fn ids_match_etcd() {
        let one = cluster("default=http://localhost:2380", "etcd-cluster");
        assert_eq!(format!("{:x}", one[0].id), "8e9e05c52164694d");
        assert_eq!(format!("{:x}", cluster_id(&one)), "cdf818194e3a8c32");
        let three = "a=http://127.0.0.1:61112,b=http://127.0.0.1:61122,c=http://127.0.0.1:61132";
        let three = cluster(three, "tok");
        let ids: Vec<String> = three.iter().map(|m| format!("{:x}", m.id)).collect();
        assert_eq!(ids, ["23c1e410bf81210", "60243695b11bcea4", "efc313178f6b4a85"]);
        assert_eq!(format!("{:x}", cluster_id(&three)), "5b69c23afe278758");
        let added = member_id(&["http://127.0.0.1:61999".into()], "", Some(1_795_311_160));
        assert_eq!(format!("{added:x}"), "f5cd627e05132a6d");
    }

    #[test]
    fn members_with_the_same_url_are_refused() {
        let error = members(parse("b=http://h:1,a=http://h:1").unwrap(), "").unwrap_err();
        assert_eq!(error.to_string(), "initial cluster a=http://h:1,b=http://h:1 has duplicate url");
    }

    #[test]
    fn member_may_advertise_the_address_of_its_host_name() {
        let one = cluster("default=http://localhost:2380", "");
        let check = |url| check_advertised(&one[0], &[Url::parse(url).unwrap()], lookup, &|_, _| false);
        assert_eq!(check("http://127.0.0.1:2380"), Ok(()));
        assert!(matches!(check("http://127.0.0.2:2380"), Err(Error::NotAdvertised { .. })));
        assert!(matches!(check("https://127.0.0.1:2380"), Err(Error::NotAdvertised { .. })));
    }

    #[test]
    fn only_names_that_differ_are_resolved_and_failed_lookups_are_repeated() {
        // The resolver refuses an empty label without asking a name server.
        let urls = |other: &str| ["http://a..b:1".to_owned(), other.to_owned()];
        let failures = std::cell::Cell::new(0);
        let retry = |_: &Url, _: &io::Error| failures.replace(failures.get() + 1) < 2;
        let compare = |other| same_addresses(&urls("http://127.0.0.1:2"), &urls(other), lookup, &retry);
        assert_eq!((compare("http://localhost:2"), failures.get()), (Ok(true), 0));
        let error = compare("http://c..d:2").unwrap_err();
        assert!(error.starts_with(r#"failed to resolve "http://c..d:2" ("#), "{error}");
        assert_eq!(failures.get(), 3);
    }
}
