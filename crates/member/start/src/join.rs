//! Finds the running cluster that a member joins at its first start.

use std::time::Duration;

use engine::own_version;
use engine::peer::client::Dialer;
use engine::peer::rpc_client::{self, Cluster};
use logging as log;
use nonblocking::net::lookup_blocking;
use replica::bootstrap::{Retry, same_addresses, same_urls};
use settings::Config;
use store::{Member, Version};

use crate::Error;
use crate::initial::{initial_members, own_member, with_dns_wait};

/// Timeout of a request for the members of a running cluster.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the running cluster that this member joins with `--initial-cluster-state=existing`.
///
/// # Errors
/// No member of the cluster responds, or the cluster differs from `--initial-cluster` or has an incompatible version.
pub async fn find(config: &Config, dialer: &Dialer) -> Result<Cluster, Error> {
    let local = initial_members(config)?;
    own_member(&local, config)?;
    let others = other_urls(&local, &config.name);
    if !config.discovery.endpoints.is_empty() {
        let reason = "discovery URL should not be set when joining existing initial cluster";
        return Err(Error::Config(reason.into()));
    }
    if others.is_empty() {
        log::warning!(
            "this member has no data, and --initial-cluster names no other member to join",
            "data-dir" = &config.data_dir,
            "advice" = "if the data is lost, replace the member (etcdctl member replace); a new cluster needs \
                        --initial-cluster-state=new"
        );
    }

    let is_acceptable = |cluster: &Cluster| is_expected(&local, cluster, &config.name);
    let found = rpc_client::cluster(dialer, &others, CLUSTER_TIMEOUT, true, is_acceptable).await;
    let cluster = found.map_err(|error| Error::NoAnswer(error.to_string()))?;
    let own = with_dns_wait(|retry| match_members(&local, &cluster, &config.name, retry))?;
    if !is_compatible(&cluster, own.id, config, dialer).await {
        return Err(Error::Incompatible);
    }
    Ok(cluster)
}

/// Returns the sorted peer URLs of all members except the one named `name`.
fn other_urls(members: &[Member], name: &str) -> Vec<String> {
    let mut urls: Vec<String> =
        members.iter().filter(|m| m.name != name).flat_map(|m| m.peer_urls.clone()).collect();
    urls.sort();
    urls
}

/// Returns this member with the id that it has in the cluster. Fails unless the members of the cluster are those of
/// `--initial-cluster`.
pub fn match_members(
    local: &[Member],
    cluster: &Cluster,
    name: &str,
    retry: Retry<'_>,
) -> Result<Member, Error> {
    let mismatch = |reason: String, is_unresolved| {
        Err(Error::OtherMembers { cluster: format_cluster(cluster), reason, is_unresolved })
    };
    if cluster.members.len() != local.len() {
        return mismatch("member count is unequal".into(), false);
    }

    // Members that match literally are not resolved, because the name of a member that is down may be missing in DNS.
    let is_listed =
        |m: &Member| cluster.members.iter().any(|listed| same_urls(&m.peer_urls, &listed.peer_urls));
    let spelled_differently: Vec<&Member> = local.iter().filter(|m| !is_listed(m)).collect();

    let mut own = None;
    for member in &cluster.members {
        let mut cause = String::new();
        let has_same_addresses = |m: &&Member| {
            same_addresses(&m.peer_urls, &member.peer_urls, lookup_blocking, retry).unwrap_or_else(
                |unresolved| {
                    cause = format!(", last resolver error ({unresolved})");
                    false
                },
            )
        };

        let literal = local.iter().find(|m| same_urls(&m.peer_urls, &member.peer_urls));
        let Some(configured) =
            literal.or_else(|| spelled_differently.iter().copied().find(has_same_addresses))
        else {
            let urls = member.peer_urls.join(" ");
            let reason =
                format!("PeerURLs: no match found for existing member ({:x}, [{urls}]){cause}", member.id);
            return mismatch(reason, !cause.is_empty());
        };
        if configured.name == name {
            own = Some(Member { name: name.to_owned(), ..member.clone() });
        }
    }

    match own {
        Some(own) => Ok(own),
        None => mismatch(format!("no member of the cluster has the peer URLs given for {name}"), false),
    }
}

/// Whether the member list of a cluster contains this member without client URLs: it was added and has never been
/// started. A list with client URLs may be outdated and show an earlier member that was removed.
fn is_expected(local: &[Member], cluster: &Cluster, name: &str) -> bool {
    match_members(local, cluster, name, &|_, _| false).is_ok_and(|own| own.client_urls.is_empty())
}

fn format_cluster(cluster: &Cluster) -> String {
    let member = |m: &Member| format!("{:x}={}", m.id, m.peer_urls.join(","));
    let members: Vec<String> = cluster.members.iter().map(member).collect();
    format!("{{ClusterID:{:x} Members:[{}]}}", cluster.id, members.join(" "))
}

/// Whether at least one member reports a cluster version, and no member reports an incompatible one.
pub(crate) async fn is_compatible(cluster: &Cluster, own_id: u64, config: &Config, dialer: &Dialer) -> bool {
    let timeout = config.request_timeout();
    let mut lowest = Version::V3_0;
    let mut highest = own_version(config);
    if is_downgrading(cluster, own_id, dialer, timeout).await {
        highest.minor += 1;
        lowest = highest;
    }

    let mut has_version = false;
    for member in cluster.members.iter().filter(|m| m.id != own_id) {
        let id = format!("{:x}", member.id);
        let versions = match rpc_client::versions(dialer, &member.peer_urls, timeout).await {
            Ok(versions) => versions,
            Err(error) => {
                log::warning!("failed to get version", "remote-member-id" = id, "error" = error.to_string());
                continue;
            }
        };

        let Some(version) = Version::parse(&versions.cluster) else {
            log::warning!(
                "failed to parse cluster version of remote member",
                "remote-member-id" = id,
                "remote-member-cluster-version" = versions.cluster
            );
            continue;
        };

        if version < lowest {
            log::warning!(
                "cluster version of remote member is not compatible; too low",
                "remote-member-id" = id,
                "remote-member-cluster-version" = version.to_string(),
                "minimum-cluster-version-supported" = lowest.to_string()
            );
            return false;
        }
        if version > highest {
            log::warning!(
                "cluster version of remote member is not compatible; too high",
                "remote-member-id" = id,
                "remote-member-cluster-version" = version.to_string(),
                "maximum-cluster-version-supported" = highest.to_string()
            );
            return false;
        }
        has_version = true;
    }
    has_version
}

/// Whether the cluster is being downgraded, according to the first member that responds.
async fn is_downgrading(cluster: &Cluster, own_id: u64, dialer: &Dialer, timeout: Duration) -> bool {
    // The answer needs a quorum. The second voter would wait for itself, and all writes with it.
    let voters = Vec::from_iter(cluster.members.iter().filter(|m| !m.is_learner).map(|m| m.id));
    if voters.len() <= 2 && voters.contains(&own_id) {
        return false;
    }

    for member in cluster.members.iter().filter(|m| m.id != own_id) {
        match rpc_client::downgrade_enabled(dialer, &member.peer_urls, timeout).await {
            Ok(enabled) => return enabled,
            Err(error) => log::warning!(
                "failed to get downgrade enabled status",
                "remote-member-id" = format!("{:x}", member.id),
                "error" = error.to_string()
            ),
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configured_members(cluster: &str) -> Vec<Member> {
        let config = Config { initial_cluster: cluster.into(), ..Config::default() };
        initial_members(&config).unwrap()
    }

    /// Fails the test if a host name cannot be resolved.
    fn match_members(local: &[Member], cluster: &Cluster, name: &str) -> Result<Member, Error> {
        super::match_members(local, cluster, name, &|url, _| panic!("waited for {url}"))
    }

    fn running_cluster(members: &[(u64, &str)]) -> Cluster {
        let member = |(id, url): &(u64, &str)| Member {
            id: *id,
            peer_urls: vec![(*url).to_owned()],
            ..Member::default()
        };
        Cluster { id: 7, members: members.iter().map(member).collect() }
    }

    #[test]
    fn joining_member_has_the_id_that_the_cluster_assigned() {
        let local = configured_members("a=http://127.0.0.1:1,b=http://127.0.0.1:2");
        let cluster = running_cluster(&[(11, "http://127.0.0.1:1"), (22, "http://127.0.0.1:2")]);
        let own = match_members(&local, &cluster, "b").unwrap();
        assert_eq!((own.id, own.name.as_str()), (22, "b"));
        // A host name matches its IP address.
        let cluster = running_cluster(&[(11, "http://localhost:1"), (22, "http://127.0.0.1:2")]);
        assert_eq!(match_members(&local, &cluster, "b").unwrap().id, 22);
    }

    #[test]
    fn joining_member_waits_only_for_names_that_are_spelled_differently() {
        // The resolver refuses an empty label without asking a name server.
        let local = configured_members("a=http://a..down:1,b=http://localhost:2");
        let cluster = running_cluster(&[(11, "http://a..down:1"), (22, "http://127.0.0.1:2")]);
        assert_eq!(match_members(&local, &cluster, "b").unwrap().id, 22);
        let cluster = running_cluster(&[(11, "http://a..down:1"), (22, "http://b..new:2")]);
        let lookups = std::cell::Cell::new(0);
        let error =
            super::match_members(&local, &cluster, "b", &|_, _| lookups.replace(lookups.get() + 1) == 0);
        let error = error.unwrap_err().to_string();
        assert!(error.contains(r#"last resolver error (failed to resolve "http://b..new:2""#), "{error}");
        assert_eq!(lookups.get(), 2);
    }

    #[test]
    fn member_list_with_client_urls_of_this_member_is_not_expected() {
        let local = configured_members("a=http://127.0.0.1:1,b=http://127.0.0.1:2");
        let mut cluster = running_cluster(&[(11, "http://127.0.0.1:1"), (22, "http://127.0.0.1:2")]);
        assert!(is_expected(&local, &cluster, "b"));
        cluster.members[0].client_urls = vec!["http://127.0.0.1:3".into()];
        assert!(is_expected(&local, &cluster, "b"), "client URLs of other members are allowed");
        cluster.members[1].client_urls = vec!["http://127.0.0.1:4".into()];
        assert!(!is_expected(&local, &cluster, "b"));
    }

    #[test]
    fn cluster_that_differs_from_initial_cluster_is_refused() {
        let local = configured_members("a=http://127.0.0.1:1,b=http://127.0.0.1:2");
        let error_for = |cluster: &Cluster| match_members(&local, cluster, "b").unwrap_err().to_string();
        let text = error_for(&running_cluster(&[(11, "http://127.0.0.1:1")]));
        assert!(text.ends_with("member count is unequal"), "{text}");
        let text = error_for(&running_cluster(&[(11, "http://127.0.0.1:1"), (22, "http://127.0.0.1:3")]));
        assert!(text.contains("no match found for existing member (16, [http://127.0.0.1:3])"), "{text}");
    }

    #[test]
    fn other_urls_are_sorted() {
        let local = configured_members("b=http://h:2,a=http://h:3,c=http://h:1");
        assert_eq!(other_urls(&local, "b"), ["http://h:1", "http://h:3"]);
    }
}
