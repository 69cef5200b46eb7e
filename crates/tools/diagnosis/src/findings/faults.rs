//! Turns the faults that members of Balsa currently observe into findings with the names of the members.
use usage::health::Fault;

use super::restarts::has_seen_restart;
use super::{Critical, Finding, Warning, finding, handshakes, responding};
use crate::collect::{MemberReport, MemberResponses, Report};

/// Replaces the member's own advice, which begins with the case of different clusters. This report has ruled that out.
const CUT_ADVICE: &str = "Both members run, so check the network and the firewalls between their peer URLs.";

fn faults(responses: &MemberResponses) -> impl Iterator<Item = Fault> {
    responses.health().faults.into_iter()
}

pub(super) fn has_bad_disk(responses: &MemberResponses) -> bool {
    faults(responses).any(|fault| fault.cause == "slow_disk" || fault.cause == "hung_disk")
}

/// Returns whether a member is behind because its volume cannot take a snapshot.
pub(super) fn lacks_room(member: &MemberReport) -> bool {
    member.responses.as_ref().is_ok_and(|responses| faults(responses).any(|fault| fault.cause == "no_room"))
}

pub(super) fn is_sick(responses: &MemberResponses) -> bool {
    faults(responses).any(|fault| fault.is_sick)
}

pub(super) fn has_lagging_peer(responses: &MemberResponses, peer: &MemberReport) -> bool {
    faults(responses)
        .any(|fault| fault.cause == "lagging_peer" && fault.peer_id == Some(golang::hex(peer.member.id)))
}

pub(super) fn find(report: &Report) -> Vec<Finding> {
    let mut found = Vec::new();
    for (member, responses) in responding(report) {
        for new in faults(responses).filter_map(|fault| describe(report, member, &fault)) {
            // Both ends report a bad link.
            if !found.contains(&new) {
                found.push(new);
            }
        }
    }
    found
}

/// Returns whether what `member` reports about `peer` may be from the downtime of that peer. If the link is still bad, a
/// Balsa peer reports it too, and a Go peer is not connected.
fn is_left_from_restart(report: &Report, member: &MemberReport, peer: &MemberReport) -> bool {
    let is_sound = |responses: &MemberResponses| {
        !responses.details.is_null() || responses.is_connected_to(member) == Some(true)
    };
    has_seen_restart(report, member, peer) && peer.responses.as_ref().is_ok_and(is_sound)
}

/// Returns the faults that `member` reports of its link to `peer`, unless they are left from a restart of that peer.
pub fn link_faults(report: &Report, member: &MemberReport, peer: &MemberReport) -> Vec<Fault> {
    let id = golang::hex(peer.member.id);
    let is_current = |fault: &Fault| match fault.cause.as_str() {
        // This is a fault of the peer, and not of the link.
        "lagging_peer" => false,
        "silent_peer" | "lossy_link" => !is_left_from_restart(report, member, peer),
        _ => true,
    };
    let reported = member.responses.iter().flat_map(faults);
    reported.filter(|fault| fault.peer_id.as_ref() == Some(&id)).filter(is_current).collect()
}

/// Returns `None` if another finding explains the fault.
fn describe(report: &Report, member: &MemberReport, fault: &Fault) -> Option<Finding> {
    let name = &member.name;
    let text = &fault.problem;
    let is_sick = fault.is_sick;
    let peer = report.members.iter().find(|peer| fault.peer_id == Some(golang::hex(peer.member.id)));
    let link = |peer: &MemberReport| {
        format!("The link between {} and {}", name.min(&peer.name), name.max(&peer.name))
    };

    let problem = match (fault.cause.as_str(), peer) {
        ("no_quorum", _) if member.responses.as_ref().ok()?.status.leader == 0 => return None,
        ("no_room", _) => {
            return Some(finding(
                Critical,
                format!("{name} cannot catch up: {text}."),
                fault.advice.as_str(),
            ));
        }
        ("peer_tls", _) => return None,
        (_, Some(peer)) if !is_sick && handshakes::fails_between(member, peer) => return None,
        ("lagging_peer", Some(peer)) if lacks_room(peer) => return None,
        (_, Some(peer)) if is_sick => format!("{name} cannot serve: {text} ({}).", peer.name),
        _ if is_sick => format!("{name} cannot serve: {text}."),
        (_, Some(peer)) if peer.responses.is_err() => return None,
        (_, Some(peer)) if is_left_from_restart(report, member, peer) => return None,
        ("silent_peer", Some(peer)) => {
            return Some(finding(Warning, format!("{} is cut.", link(peer)), CUT_ADVICE));
        }
        ("wrong_mtu", Some(peer)) => format!("{} loses large packets.", link(peer)),
        ("lossy_link", Some(peer)) => format!("{} is slow or loses packets.", link(peer)),
        ("lagging_peer", Some(peer)) if peer.responses.as_ref().is_ok_and(has_bad_disk) => return None,
        ("lagging_peer", Some(peer)) => format!("{} lags behind the leader {name}.", peer.name),
        _ => format!("{name} reports that {text}."),
    };
    Some(finding(if is_sick { Critical } else { Warning }, problem, fault.advice.as_str()))
}
