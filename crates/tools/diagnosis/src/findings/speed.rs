//! Finds a slow network, slow requests, and members that are behind.
use std::time::Duration;

use super::{Finding, Warning, finding, list_matching_members, quantile_above, responding};
use crate::collect::{Latency, MemberReport, MemberResponses, Report};
use crate::text::seconds;

/// Above this round trip between members, etcd's default alerts fire.
const ROUND_TRIP_MAX_S: f64 = 0.150;
/// A probe that meets a restarting peer is slow too, so up to this many slow probes do not count.
const SLOW_PROBES_MAX: f64 = 8.0;
const ROUND_TRIPS: &str = "etcd_network_peer_round_trip_time_seconds";
const PROBE_MAX: Duration = Duration::from_millis(100);
/// Entries that a follower may be behind while the cluster is busy.
const LAG_MAX: u64 = 1000;

pub(super) fn round_trips(report: &Report) -> Vec<Finding> {
    let slow = |responses: &MemberResponses| {
        let peers = responses.health().peers;
        if peers.iter().any(|peer| peer.round_trip_ms.is_some()) {
            let recent = peers.iter().filter(|peer| peer.connected).filter_map(|peer| peer.round_trip_ms);
            return recent
                .map(|ms| ms / 1000.0)
                .reduce(f64::max)
                .filter(|s| *s > ROUND_TRIP_MAX_S)
                .map(seconds);
        }
        // Go etcd and older releases only have quantiles since their start.
        let slow_probes =
            responses.metrics.as_ref().ok()?.histogram(ROUND_TRIPS).count_above(ROUND_TRIP_MAX_S);
        quantile_above(responses, ROUND_TRIPS, ROUND_TRIP_MAX_S).filter(|_| slow_probes > SLOW_PROBES_MAX)
    };
    let problem = list_matching_members(report, slow)
        .map(|list| format!("The network between members is slow: {list}."));
    let advice = "If the members are far apart, set --heartbeat-interval of all of them to about the round trip, and \
                  --election-timeout to ten times as much.";
    problem.map(|problem| finding(Warning, problem, advice)).into_iter().collect()
}

pub(super) fn latency(report: &Report) -> Vec<Finding> {
    let slow = |latency: &Option<Latency>| {
        let median = latency.as_ref()?.median().filter(|median| *median > PROBE_MAX)?;
        Some(seconds(median.as_secs_f64()))
    };
    let reads = list_matching_members(report, |responses| slow(&responses.reads))
        .map(|list| format!("Reads are slow: {list}."));
    let writes = list_matching_members(report, |responses| slow(&responses.writes))
        .map(|list| format!("Writes are slow: {list}."));
    let advice = "These times include the network between this machine and the members. If other clients are fast, \
                  ignore this. Otherwise look for busy or slow members with `etcdctl debug`.";
    [reads, writes].into_iter().flatten().map(|problem| finding(Warning, problem, advice)).collect()
}

pub(super) fn lag(report: &Report) -> Vec<Finding> {
    let newest = responding(report).map(|(_, responses)| responses.status.raft_index).max().unwrap_or(0);
    let behind =
        report.members.iter().filter(|member| !super::faults::lacks_room(member)).filter_map(|member| {
            let lag = match &member.responses {
                Ok(responses) => newest.saturating_sub(responses.status.raft_applied_index),
                Err(_) => lag_known_to_leader(report, member).filter(|_| report.is_connected(member))?,
            };
            (lag > LAG_MAX).then(|| format!("{} ({lag} entries)", member.name))
        });
    let list = behind.collect::<Vec<_>>().join(", ");
    let problem = (!list.is_empty()).then(|| format!("Members are behind the others: {list}."));
    let advice = "They catch up by themselves, unless their disk, CPU or network is too slow. Watch them with `etcdctl debug`.";
    problem.map(|problem| finding(Warning, problem, advice)).into_iter().collect()
}

pub(super) fn lag_known_to_leader(report: &Report, member: &MemberReport) -> Option<u64> {
    let id = golang::hex(member.member.id);
    let peers = responding(report).flat_map(|(_, responses)| responses.health().peers);
    peers.filter(|peer| peer.member_id == id).find_map(|peer| peer.lag_entries)
}
