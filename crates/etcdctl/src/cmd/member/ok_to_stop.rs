//! `etcdctl member ok-to-stop`: checks that the cluster keeps its quorum without one member.
use cli::printable;
use diagnosis::collect::{self, MemberReport, MemberResponses, Options, Report};
use diagnosis::members::Target;
use membership::checks::LAG_ENTRIES_MAX;
use proto::etcdserverpb::{Member, MemberListRequest, MemberListResponse, StatusResponse};
use serde_json::json;
use usage::health::Page;

use super::name;
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::{global, hints, members};

/// A member whose WAL sync has been running for so long cannot acknowledge writes in time.
const WAL_STALL_MS: f64 = 1000.0;
const DATABASE_STALL_MS: f64 = 10_000.0;
/// Reasons in Balsa's `/health` that concern the member itself, although it may answer reads.
const OWN_FAULTS: [&str; 4] = ["SICK", "DAMAGED", "LOST ENTRIES", "CONFLICT"];

pub static COMMAND: Command = Command {
    usage: "ok-to-stop <name or ID>",
    about: "Check that the cluster keeps its quorum without a member",
    details: "Succeed only if the other voters that are healthy and up to date are a quorum. A voter that this\n\
              command cannot reach does not count. The command reserves nothing, so stop one member at a time:\n\n  \
              until etcdctl member ok-to-stop m2; do sleep 2; done",
    flags: &[members::METRICS_URL],
    run: Some(|call| Box::pin(run(call))),
    ..DEFAULTS
};

/// A voter other than the member that is to be stopped.
struct Voter {
    id: u64,
    name: String,
    /// Why the voter does not count.
    problem: Option<String>,
    /// The peers to which it is connected, if its metrics tell.
    peers: Option<Vec<u64>>,
}

async fn run(mut call: Call) -> Result<(), Failure> {
    let given = call.text(0)?;
    if call.args.len() != 1 || given.is_empty() {
        return Err(Failure::args("give the name or ID of one member; see `etcdctl member list`"));
    }
    let is_json = global::is_json(&call.flags)?;
    let (client, login_error) = members::connect(&mut call).await?;
    if let Some(error) = login_error {
        return Err(unchecked(&format!("the cluster cannot check the password ({error})")));
    }

    let client = client.with_timeout(Some(members::sample_timeout(&call.flags)));
    let (targets, list_error) = diagnosis::members::find(&client).await;
    if let Some(error) = list_error {
        let causes = targets
            .iter()
            .filter_map(|target| Some(format!(" ({}: {})", target.endpoint, target.client.as_ref().err()?)));
        return Err(unchecked(&format!("cannot list the members: {error}{}", String::from_iter(causes))));
    }
    let options =
        Options { metrics_urls: call.flags.list("metrics-url"), probes_writes: false, hash_timeout: None };
    let report = collect::collect_from(&client, (targets.clone(), None), &options).await;

    let committed = committed_members(&targets, &report).await;
    let listed = match &committed {
        Some(list) => list.members.clone(),
        None => targets.iter().map(|target| target.member.clone()).collect(),
    };
    let Some(member) = name::find(&listed, &given)? else {
        let text = format!("no member has the name or ID {}", golang::quote(&given));
        return Err(Failure::args(text).with_hint(hints::MEMBER));
    };

    let cluster_id = committed.as_ref().map(|list| list.header.unwrap_or_default().cluster_id);
    let voters = listed.iter().filter(|voter| !voter.is_learner);
    let quorum = voters.clone().count() / 2 + 1;
    let others = voters.filter(|voter| voter.id != member.id);
    let others = Vec::from_iter(others.map(|voter| examine(voter, &report, cluster_id)));
    let obstacle = match committed {
        Some(_) => obstacle(&others, quorum),
        None => Some("no leader with a quorum responds".to_owned()),
    };

    if is_json {
        print_json(member, &others, quorum, obstacle.as_deref());
    } else {
        print_text(member, &others, quorum, obstacle.is_none());
    }
    let Some(obstacle) = obstacle else { return Ok(()) };
    let text = format!("{} is not OK to stop: {obstacle}", label(member));
    Err(Failure::new(code::GENERAL, printable(&text)))
}

fn unchecked(reason: &str) -> Failure {
    Failure::new(code::GENERAL, printable(&format!("nothing was checked, so stop no member: {reason}")))
}

fn label(member: &Member) -> String {
    if member.name.is_empty() { golang::hex(member.id) } else { member.name.clone() }
}

/// Returns the members as a quorum confirms them. The first list may have come from a member that lags.
async fn committed_members(targets: &[Target], report: &Report) -> Option<MemberListResponse> {
    for (target, member) in targets.iter().zip(&report.members) {
        let (Ok(client), Ok(responses)) = (&target.client, &member.responses) else { continue };
        let serves_reads = responses.reads.as_ref().is_some_and(|reads| reads.error.is_none());
        if serves_reads && let Ok(list) = client.member_list(MemberListRequest { linearizable: true }).await {
            return Some(list);
        }
    }
    None
}

fn examine(member: &Member, report: &Report, cluster_id: Option<u64>) -> Voter {
    let found = report.members.iter().find(|found| found.member.id == member.id);
    let responses = found.and_then(|found| found.responses.as_ref().ok());
    let problem = match found {
        None => Some("the first endpoint does not know it yet".to_owned()),
        Some(MemberReport { responses: Err(error), .. }) => Some(format!("no status: {error}")),
        Some(MemberReport { responses: Ok(responses), .. }) => problem(responses, report, cluster_id),
    };
    Voter { id: member.id, name: label(member), problem, peers: responses.and_then(connected_peers) }
}

/// Returns why a voter that responds is not healthy, or not up to date.
fn problem(responses: &MemberResponses, report: &Report, cluster_id: Option<u64>) -> Option<String> {
    let status = &responses.status;
    if cluster_id.is_some_and(|id| id != status.header.unwrap_or_default().cluster_id) {
        return Some("a member of another cluster responds there".to_owned());
    }
    let own_problem =
        members::status_problem(status).map(str::to_owned).or_else(|| fault(responses.health()));
    if own_problem.is_some() {
        return own_problem;
    }

    let all = report.members.iter().flat_map(|member| &member.responses);
    let leaders =
        all.filter(|other| other.status.leader == other.status.header.unwrap_or_default().member_id);
    let leader = leaders.max_by_key(|leader| leader.status.raft_term);
    let lag = leader.map_or(0, |leader| lag_entries(status, &leader.status, &leader.health()));
    if lag > LAG_ENTRIES_MAX {
        return Some(format!("it is {lag} entries behind the leader"));
    }

    // A linearizable read succeeds only when the member has applied all that was committed before.
    let error = responses.reads.as_ref()?.error.as_ref()?;
    Some(format!("a linearizable read fails: {error}"))
}

/// Returns what a Balsa member reports against itself. The page of Go etcd is empty.
fn fault(page: Page) -> Option<String> {
    if let Some(fault) = page.faults.iter().find(|fault| fault.is_sick) {
        return Some(format!("it is sick: {}", fault.problem));
    }
    if OWN_FAULTS.iter().any(|start| page.reason.starts_with(start)) {
        return Some(page.reason);
    }
    let has_wal_stall = page.syncs.wal.running_ms.is_some_and(|ms| ms > WAL_STALL_MS);
    let has_database_stall = page.syncs.database.running_ms.is_some_and(|ms| ms > DATABASE_STALL_MS);
    (has_wal_stall || has_database_stall).then(|| "its disk hangs".to_owned())
}

/// Returns the number of committed entries that a member has not applied, or not acknowledged to a Balsa leader.
fn lag_entries(status: &StatusResponse, leader: &StatusResponse, leader_page: &Page) -> u64 {
    let id = golang::hex(status.header.unwrap_or_default().member_id);
    let peer = leader_page.peers.iter().find(|peer| peer.member_id == id);
    let unacknowledged = peer.and_then(|peer| peer.lag_entries).unwrap_or(0);
    let unapplied = leader.raft_index.saturating_sub(status.raft_applied_index);
    unapplied.max(unacknowledged)
}

fn connected_peers(responses: &MemberResponses) -> Option<Vec<u64>> {
    let peers = responses.metrics.as_ref().ok()?.by_label("etcd_network_active_peers", "Remote");
    let active = peers.iter().filter(|(_, active)| *active > 0.0);
    let ids = active.filter_map(|(id, _)| golang::parse_uint(id, 16).ok());
    (!peers.is_empty()).then(|| ids.collect())
}

/// Returns why the `others` cannot keep the cluster running.
fn obstacle(others: &[Voter], quorum: usize) -> Option<String> {
    if others.len() < quorum {
        return Some("a cluster with fewer than three voters needs all of them".to_owned());
    }
    let ready = Vec::from_iter(others.iter().filter(|voter| voter.problem.is_none()));
    if ready.len() < quorum {
        return Some(format!(
            "a quorum needs {quorum} voters, and the others that are healthy and up to date number {}; wait, or run \
             'etcdctl diagnostic'",
            ready.len()
        ));
    }

    // Followers can be healthy although they reach only the leader.
    let can_lead = |candidate: &&Voter| {
        let Some(peers) = &candidate.peers else { return true };
        ready.iter().filter(|voter| voter.id == candidate.id || peers.contains(&voter.id)).count() >= quorum
    };
    let text = "none of the other voters is connected to a quorum without it; run 'etcdctl diagnostic'";
    (!ready.iter().any(can_lead)).then(|| text.to_owned())
}

fn print_text(member: &Member, others: &[Voter], quorum: usize, is_ok: bool) {
    for voter in others {
        let state = voter.problem.as_deref().unwrap_or("healthy and up to date");
        println!("{}", printable(&format!("{}: {state}", voter.name)));
    }
    if is_ok {
        let ready = others.iter().filter(|voter| voter.problem.is_none()).count();
        println!(
            "{} is OK to stop. Voters that remain: {ready}. Quorum: {quorum}.",
            printable(&label(member))
        );
    }
}

fn print_json(member: &Member, others: &[Voter], quorum: usize, obstacle: Option<&str>) {
    let voter =
        |voter: &Voter| json!({"name": voter.name, "id": golang::hex(voter.id), "problem": voter.problem});
    let result = json!({
        "name": label(member),
        "id": golang::hex(member.id),
        "ok": obstacle.is_none(),
        "reason": obstacle,
        "quorum": quorum,
        "other_voters": Vec::from_iter(others.iter().map(voter)),
    });
    println!("{}", printable(&result.to_string()));
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::ResponseHeader;

    use super::*;

    fn voter(id: u64, is_ready: bool, peers: Option<&[u64]>) -> Voter {
        let problem = (!is_ready).then(|| "down".to_owned());
        Voter { id, name: String::new(), problem, peers: peers.map(<[u64]>::to_vec) }
    }

    #[test]
    fn others_must_be_a_connected_quorum() {
        assert_eq!(obstacle(&[voter(2, true, None), voter(3, true, None)], 2), None);
        assert_eq!(obstacle(&[voter(2, true, Some(&[1, 3])), voter(3, true, Some(&[1, 2]))], 2), None);
        for (others, quorum, part) in [
            (vec![], 1, "fewer than three"),
            (vec![voter(2, true, None)], 2, "fewer than three"),
            (vec![voter(2, true, None), voter(3, false, None)], 2, "number 1"),
            (vec![voter(2, true, None), voter(3, true, None), voter(4, false, None)], 3, "number 2"),
            (vec![voter(2, true, Some(&[1])), voter(3, true, Some(&[1]))], 2, "connected to a quorum"),
        ] {
            assert!(obstacle(&others, quorum).unwrap().contains(part), "{part}");
        }
    }

    fn page(json: serde_json::Value) -> Page {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn sick_member_does_not_count_but_a_slow_or_full_one_does() {
        for (json, expected) in [
            (json!({}), None),
            (json!({"reason": "ALARM NOSPACE"}), None),
            (json!({"reason": "DEGRADED", "faults": [{}], "syncs": {"wal": {"running_ms": 50}}}), None),
            (json!({"faults": [{"is_sick": true, "problem": "no link"}]}), Some("it is sick: no link")),
            (json!({"reason": "LOST ENTRIES"}), Some("LOST ENTRIES")),
            (json!({"syncs": {"wal": {"running_ms": 1500}}}), Some("its disk hangs")),
        ] {
            assert_eq!(fault(page(json)).as_deref(), expected);
        }
    }

    #[test]
    fn lag_counts_entries_that_are_not_applied_or_not_acknowledged() {
        let header = Some(ResponseHeader { member_id: 0xa, ..ResponseHeader::default() });
        let status = StatusResponse { header, raft_applied_index: 4000, ..StatusResponse::default() };
        let leader = StatusResponse { raft_index: 4100, ..StatusResponse::default() };
        assert_eq!(lag_entries(&status, &leader, &Page::default()), 100);
        let peers = json!([{"member_id": "b", "lag_entries": 9000}, {"member_id": "a", "lag_entries": 3000}]);
        assert_eq!(lag_entries(&status, &leader, &page(json!({"peers": peers}))), 3000);
    }
}
