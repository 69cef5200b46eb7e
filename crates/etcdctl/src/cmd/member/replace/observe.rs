//! Reads the state of the cluster on which the next step of a replacement depends.
use std::collections::BTreeMap;

use client::{Client, Error, ErrorKind};
use diagnosis::members::{self, Target};
use futures_util::future::join_all;
use proto::etcdserverpb::{MemberListRequest, StatusRequest};
use serde_json::Value;

use super::plan::{Cluster, Obstacle};

/// The default of `--max-learners`.
const LEARNERS_MAX_DEFAULT: usize = 1;

/// Returns the state of the cluster, and a client of its leader.
pub async fn cluster(client: &Client) -> Result<(Cluster, Client), Obstacle> {
    let (targets, list_error) = members::find(client).await;
    if let Some(error) = list_error {
        return Err(Obstacle::Temporary(format!(
            "cannot list the members: {error}{}; check --endpoints and the credentials",
            unreachable(&targets)
        )));
    }

    let statuses = targets.iter().map(|target| async move {
        let status = target.client.as_ref().ok()?.status(StatusRequest {}).await;
        Some(status.map(|status| (target.member.id, status)))
    });
    let statuses: BTreeMap<_, _> =
        join_all(statuses).await.into_iter().flatten().collect::<Result<_, _>>()?;

    let leaders = targets.iter().filter_map(|target| {
        let status = statuses.get(&target.member.id).filter(|status| status.leader == target.member.id)?;
        Some((status.clone(), target.client.clone().ok()?))
    });
    let Some((leader, client)) = leaders.max_by_key(|(status, _)| status.raft_term) else {
        return Err(no_quorum(&targets));
    };

    let list = match client.member_list(MemberListRequest { linearizable: true }).await {
        Err(error) if members::is_unavailable(&error) => return Err(no_quorum(&targets)),
        list => list?,
    };
    // The targets come from a list that may be stale. A member that was not asked must not count as stopped.
    if !list.members.iter().all(|member| targets.iter().any(|target| target.member == *member)) {
        let text = "the first endpoint lags behind; if this lasts, remove it from --endpoints";
        return Err(Obstacle::Temporary(text.to_owned()));
    }

    let variables = client.http_get("/debug/vars").await.ok();
    let learners_max =
        variables.and_then(|response| learners_max(response.body())).unwrap_or(LEARNERS_MAX_DEFAULT);
    let metrics = client.http_get("/metrics").await.ok();
    let connected = metrics.map(|response| active_peers(response.body())).unwrap_or_default();
    let id = list.header.unwrap_or_default().cluster_id;
    Ok((Cluster { id, members: list.members, statuses, leader, learners_max, connected }, client))
}

fn no_quorum(targets: &[Target]) -> Obstacle {
    Obstacle::Temporary(format!(
        "no leader with a quorum responds{}; start the members that still have their data, or see \
         \"A lost quorum\" in docs/recovery.md",
        unreachable(targets)
    ))
}

fn unreachable(targets: &[Target]) -> String {
    let describe = |target: &Target| Some(format!(" ({}: {})", target.name(), target.client.as_ref().err()?));
    targets.iter().filter_map(describe).collect()
}

fn active_peers(metrics: &str) -> Vec<u64> {
    let active =
        metrics.lines().filter(|line| line.starts_with("etcd_network_active_peers{") && line.ends_with(" 1"));
    let id = |line: &str| u64::from_str_radix(line.split_once("Remote=\"")?.1.split_once('"')?.0, 16).ok();
    active.filter_map(id).collect()
}

/// Finds `--max-learners` in `/debug/vars`: in the settings of Balsa, or in the command line of Go etcd.
fn learners_max(variables: &str) -> Option<usize> {
    let variables: Value = serde_json::from_str(variables).ok()?;
    let from_command_line = || {
        let args = variables["cmdline"].as_array()?.iter().filter_map(Value::as_str);
        let words: Vec<_> = args.flat_map(|arg| arg.splitn(2, '=')).collect();
        words.windows(2).rfind(|pair| pair[0].ends_with("-max-learners")).map(|pair| pair[1])
    };
    variables["config"]["max-learners"].as_str().or_else(from_command_line)?.parse().ok()
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Obstacle {
        let reason = members::reason(&error);
        match error.kind() {
            ErrorKind::UnhealthyCluster => Obstacle::Temporary(
                "the members must have been connected to each other for five seconds".to_owned(),
            ),
            // The change comes too early, or an earlier request has made it already.
            ErrorKind::MembershipConflict | ErrorKind::NotLeader | ErrorKind::TooManyRequests => {
                Obstacle::Temporary(reason)
            }
            ErrorKind::PermissionDenied => {
                Obstacle::Permanent(format!("{reason}; run the command as a user with the role root"))
            }
            _ if members::is_unavailable(&error) => Obstacle::Temporary(reason),
            _ => Obstacle::Permanent(format!("{reason}; correct this, and run the command again")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn active_peers_are_read_from_the_metrics() {
        let line = |id, value| format!("etcd_network_active_peers{{Local=\"1\",Remote=\"{id}\"}} {value}\n");
        assert_eq!(active_peers(&(line("a", 1) + &line("b", 0))), [10]);
    }

    #[test]
    fn limit_of_learners_is_read_from_the_settings_or_the_command_line() {
        assert_eq!(learners_max(r#"{"config":{"max-learners":"0"}}"#), Some(0));
        assert_eq!(learners_max(r#"{"cmdline":["etcd","--max-learners=2"]}"#), Some(2));
        assert_eq!(learners_max(r#"{"cmdline":["etcd","--experimental-max-learners","3"]}"#), Some(3));
        assert_eq!(learners_max(r#"{"cmdline":["etcd"]}"#), None);
    }
}
