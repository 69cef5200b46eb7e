//! `etcdctl member ok-to-stop`: checks that the cluster keeps its quorum without one member.
use cli::printable;
use client::Client;
use diagnosis::collect::{self, MemberReport, MemberResponses, Options, Report};
use diagnosis::findings::link_faults;
use diagnosis::members::Target;
use futures_util::future::select_ok;
use membership::checks::LAG_ENTRIES_MAX;
use proto::etcdserverpb::{Member, MemberListRequest, MemberListResponse, StatusResponse};
use serde_json::json;
use usage::connections::{Port, exclusive_clients};
use usage::health::Page;

use super::name;
use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::{global, hints, members};

/// A member whose WAL sync has been running for longer than this cannot acknowledge writes in time.
const WAL_STALL_MS: f64 = 1000.0;
const DATABASE_STALL_MS: f64 = 10_000.0;
/// Reasons in Balsa's `/health` that concern the member itself, although it may answer reads.
const OWN_FAULTS: [&str; 4] = ["SICK", "DAMAGED", "LOST ENTRIES", "CONFLICT"];

pub static COMMAND: Command = Command {
    usage: "ok-to-stop <name or ID>",
    about: "Check that the cluster keeps its quorum without a member",
    details: "Succeed only if the other voters that are healthy and up to date are a quorum. Each has to sync a new entry,\n\
              which changes no revision, and must report no fault of its disk or of its links to the others. A voter\n\
              that does not answer within two seconds does not count; for distant members, set a longer\n\
              --command-timeout. The command reserves nothing, so stop one member at a time:\n\n  \
              until etcdctl member ok-to-stop m2; do sleep 2; done",
    flags: &[members::METRICS_URL],
    run: Some(|call| Box::pin(run(call))),
    ..DEFAULTS
};

/// A voter other than the member that is to be stopped.
#[derive(Default)]
struct Voter {
    id: u64,
    name: String,
    /// Why the voter does not count.
    problem: Option<String>,
    /// What could not be checked, because the voter does not report it.
    unchecked: Option<&'static str>,
    /// The peers to which it is connected, if its metrics show them.
    peers: Option<Vec<u64>>,
    /// The peers to which it reports a faulty link, each with the fault.
    bad_links: Vec<(u64, String)>,
}

struct Verdict<'a> {
    member: &'a Member,
    others: Vec<Voter>,
    quorum: usize,
    /// Why the member must not be stopped.
    obstacle: Option<String>,
    /// The clients that the stop would cut off.
    stranded: Vec<String>,
}

async fn run(mut call: Call) -> Result<(), Failure> {
    let given = call.text(0)?;
    if call.args.len() != 1 || given.is_empty() {
        return Err(Failure::args("give the name or ID of one member; see `etcdctl member list`"));
    }

    let is_json = global::is_json(&call.flags)?;
    let (client, login_error) = members::connect_with_deadline(&mut call).await?;
    if let Some(error) = login_error {
        let failure = unchecked(&format!("the cluster cannot check the password ({error})"));
        return Err(crate::hints::quoting(failure, &error));
    }

    let options =
        Options { metrics_urls: call.flags.list("metrics-url"), proves_sync: true, ..Options::default() };
    let (targets, report) = collect::query_all(&client, &options).await;
    if let Some(error) = &report.list_error {
        let causes = targets
            .iter()
            .filter_map(|target| Some(format!(" ({}: {})", target.endpoint, target.client.as_ref().err()?)));
        let failure = unchecked(&format!("cannot list the members: {error}{}", String::from_iter(causes)));
        return Err(if report.has_timeouts() {
            failure.with_hint(members::DISTANCE_HINT)
        } else {
            crate::hints::quoting(failure, error)
        });
    }

    let committed = committed_members(&client, &targets, &report).await;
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
    let mut others = Vec::from_iter(others.map(|voter| examine(voter, &report, cluster_id)));
    exclude_bad_links(&mut others);
    let obstacle = match committed {
        Some(_) => obstacle(&others, quorum),
        None => Some("no leader with a quorum responds".to_owned()),
    };

    let verdict =
        Verdict { member, others, quorum, obstacle, stranded: stranded_clients(member.id, &report) };
    if is_json {
        verdict.print_json();
    } else {
        verdict.print_text();
    }

    let Some(obstacle) = verdict.obstacle else { return Ok(()) };
    let text = format!("{} is not OK to stop: {obstacle}", label(member));
    let failure = Failure::new(code::GENERAL, printable(&text));
    let has_late_sync = report
        .members
        .iter()
        .flat_map(|member| &member.responses)
        .any(|voter| matches!(voter.sync, Some(Err(_))));
    Err(if report.has_timeouts() || has_late_sync {
        failure.with_hint(members::DISTANCE_HINT)
    } else {
        failure
    })
}

fn unchecked(reason: &str) -> Failure {
    Failure::new(code::GENERAL, printable(&format!("nothing was checked, so stop no member: {reason}")))
}

fn label(member: &Member) -> String {
    if member.name.is_empty() { golang::hex(member.id) } else { member.name.clone() }
}

/// Returns the members as a quorum confirms them. The first list may have come from a member that lags.
async fn committed_members(
    cluster: &Client,
    targets: &[Target],
    report: &Report,
) -> Option<MemberListResponse> {
    let lists = Vec::from_iter(targets.iter().zip(&report.members).filter_map(|(target, member)| {
        let reads = member.responses.as_ref().ok()?.reads.as_ref()?;
        if reads.error.is_some() {
            return None;
        }
        let client = target.client.clone().ok()?.with_deadline(cluster.deadline());
        Some(Box::pin(async move { client.member_list(MemberListRequest { linearizable: true }).await }))
    }));
    if lists.is_empty() {
        return None;
    }
    select_ok(lists).await.ok().map(|(list, _)| list)
}

fn examine(member: &Member, report: &Report, cluster_id: Option<u64>) -> Voter {
    let voter = Voter { id: member.id, name: label(member), ..Voter::default() };
    let Some(found) = report.members.iter().find(|found| found.member.id == member.id) else {
        return Voter { problem: Some("the first endpoint does not know it yet".to_owned()), ..voter };
    };
    let responses = match &found.responses {
        Ok(responses) => responses,
        Err(error) => return Voter { problem: Some(format!("no status: {error}")), ..voter },
    };

    let bad_link =
        |peer: &MemberReport| Some((peer.member.id, link_faults(report, found, peer).pop()?.problem));
    let unchecked = match responses.sync {
        Some(_) => None,
        None if responses.details.is_null() => Some("its disk and the quality of its links"),
        None => Some("whether its disk syncs now"),
    };
    Voter {
        problem: problem(responses, report, cluster_id),
        unchecked,
        peers: connected_peers(responses),
        bad_links: report.members.iter().filter_map(bad_link).collect(),
        ..voter
    }
}

/// Stops counting voters until no link between the rest has a fault. The voter with the most faulty links goes first.
fn exclude_bad_links(voters: &mut [Voter]) {
    loop {
        let ready = || voters.iter().enumerate().filter(|(_, voter)| voter.problem.is_none());
        let problems = ready().map(|(position, voter)| {
            let problems = Vec::from_iter(ready().filter_map(|(_, peer)| link_problem(voter, peer)));
            (position, problems)
        });
        let Some((worst, mut problems)) = problems.max_by_key(|(_, problems)| problems.len()) else { return };
        let Some(problem) = problems.pop() else { return };
        voters[worst].problem = Some(problem);
    }
}

fn link_problem(voter: &Voter, peer: &Voter) -> Option<String> {
    let reported = |from: &Voter, to: &Voter| {
        from.bad_links.iter().find(|(id, _)| *id == to.id).map(|(_, fault)| fault.clone())
    };
    let fault = reported(voter, peer).or_else(|| reported(peer, voter))?;
    Some(format!("its link to {} has a fault: {fault}", peer.name))
}

/// Returns the clients that are connected only to the member `id`, and have just failed their handshakes at another.
fn stranded_clients(id: u64, report: &Report) -> Vec<String> {
    let mut leaving: Vec<&Port> = Vec::new();
    let mut staying: Vec<&Port> = Vec::new();
    for member in &report.members {
        let ports = if member.member.id == id { &mut leaving } else { &mut staying };
        ports.extend(
            member.responses.iter().flat_map(|responses| &responses.connections).map(|all| &all.clients),
        );
    }

    let failures = staying.iter().flat_map(|port| &port.failed).filter(|failed| failed.is_recent());
    let failing_hosts = Vec::from_iter(failures.map(|failed| failed.host()));
    let exclusive = exclusive_clients(&leaving, &staying).into_iter();
    exclusive.filter(|client| failing_hosts.contains(&client.host())).map(|client| client.client()).collect()
}

/// Returns why a voter that responds is not healthy, or not up to date.
fn problem(responses: &MemberResponses, report: &Report, cluster_id: Option<u64>) -> Option<String> {
    let status = &responses.status;
    if cluster_id.is_some_and(|id| id != status.header.unwrap_or_default().cluster_id) {
        return Some("a member of another cluster responds there".to_owned());
    }
    if responses.is_health_unknown {
        return Some("it does not report its health in time".to_owned());
    }
    if let Some(problem) = members::status_problem(status) {
        return Some(problem.to_owned());
    }
    if let Some(problem) = fault(responses.health()) {
        return Some(problem);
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
    if let Some(error) = responses.reads.as_ref().and_then(|reads| reads.error.as_ref()) {
        return Some(format!("a linearizable read fails: {error}"));
    }
    responses.sync.clone()?.err()
}

/// Returns what a Balsa member reports against itself. The page of Go etcd is empty.
fn fault(page: Page) -> Option<String> {
    if let Some(fault) = page.faults.iter().find(|fault| fault.is_sick) {
        return Some(format!("it is sick: {}", fault.problem));
    }
    if OWN_FAULTS.iter().any(|start| page.reason.starts_with(start)) {
        return Some(page.reason);
    }
    if let Some(fault) = page.faults.iter().find(|fault| fault.peer_id.is_none()) {
        return Some(format!("it reports that {}", fault.problem));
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

impl Verdict<'_> {
    fn print_text(&self) {
        let name = label(self.member);
        let mut lines =
            Vec::from_iter(self.others.iter().map(|voter| match (&voter.problem, voter.unchecked) {
                (Some(problem), _) => format!("{}: {problem}", voter.name),
                (None, None) => format!("{}: healthy and up to date", voter.name),
                (None, Some(what)) => {
                    format!("{}: up to date; not checked, because it does not tell: {what}", voter.name)
                }
            }));
        lines.extend(self.stranded.iter().map(|client| {
            format!(
                "Warning: {client} is connected only to {name}, and its TLS handshakes with other members fail. The stop \
                 would cut it off; see 'etcdctl clients'."
            )
        }));
        if self.obstacle.is_none() {
            let ready = self.others.iter().filter(|voter| voter.problem.is_none()).count();
            lines
                .push(format!("{name} is OK to stop. Voters that remain: {ready}. Quorum: {}.", self.quorum));
        }
        for line in &lines {
            println!("{}", printable(line));
        }
    }

    fn print_json(&self) {
        let voter = |voter: &Voter| {
            let id = golang::hex(voter.id);
            json!({"name": voter.name, "id": id, "problem": voter.problem, "unchecked": voter.unchecked})
        };
        let result = json!({
            "name": label(self.member),
            "id": golang::hex(self.member.id),
            "ok": self.obstacle.is_none(),
            "reason": self.obstacle,
            "quorum": self.quorum,
            "other_voters": Vec::from_iter(self.others.iter().map(voter)),
            "stranded_clients": self.stranded,
        });
        println!("{}", printable(&result.to_string()));
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::ResponseHeader;

    use super::*;

    fn voter(id: u64, is_ready: bool, peers: Option<&[u64]>) -> Voter {
        let problem = (!is_ready).then(|| "down".to_owned());
        Voter { id, problem, peers: peers.map(<[u64]>::to_vec), ..Voter::default() }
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

    #[test]
    fn faulty_link_excludes_one_end_unless_the_other_does_not_count_anyway() {
        let counted = |down: u64, links: &[(u64, u64)]| {
            let mut voters = [2, 3, 4, 5].map(|id| Voter {
                bad_links: links
                    .iter()
                    .filter(|(from, _)| *from == id)
                    .map(|(_, to)| (*to, "cut".into()))
                    .collect(),
                ..voter(id, id != down, None)
            });
            exclude_bad_links(&mut voters);
            Vec::from_iter(voters.iter().filter(|voter| voter.problem.is_none()).map(|voter| voter.id))
        };
        assert_eq!(counted(0, &[(2, 1), (3, 1)]), [2, 3, 4, 5], "1 is the member that stops");
        assert_eq!(counted(5, &[(2, 5), (3, 5), (4, 5)]), [2, 3, 4]);
        assert_eq!(counted(0, &[(3, 2), (4, 2), (5, 2)]), [3, 4, 5]);
        assert_eq!(counted(5, &[(2, 3)]), [2, 4]);
    }

    fn page(json: serde_json::Value) -> Page {
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn sick_member_or_one_with_a_bad_disk_does_not_count_but_a_full_one_does() {
        for (json, expected) in [
            (json!({}), None),
            (json!({"reason": "ALARM NOSPACE"}), None),
            (json!({"faults": [{"peer_id": "a"}], "syncs": {"wal": {"running_ms": 50}}}), None),
            (json!({"faults": [{"problem": "the disk is slow"}]}), Some("it reports that the disk is slow")),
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
