//! Finds clients and peers whose TLS handshakes fail.
use usage::connections::{FailedHandshakes, Reason};

use super::{Finding, Warning, finding, list_matching_members, responding};
use crate::collect::{MemberReport, MemberResponses, Report};

/// A program that is locked out tries again at least every two minutes.
const CLIENT_RETRY_S: u64 = 150;
/// Members try again at least every few seconds.
const PEER_RETRY_S: u64 = 10;
/// Fewer failures are probably a mistyped command.
const COUNT_MIN: u64 = 5;
const PEER_ADVICE: &str = "`etcdctl clients` and the logs have the error. Each member needs a current peer certificate for \
    its address, for both server and client use, from a CA in the others' --peer-trusted-ca-file. New files need no restart.";

fn lasting(failed: Vec<FailedHandshakes>, reason: Reason, retry_s: u64) -> Option<String> {
    let failed = failed.into_iter().find(|failed| failed.reason == reason)?;
    let is_lasting = failed.count >= COUNT_MIN && failed.last_s_ago <= retry_s;
    is_lasting.then(|| format!("{} times, last {} s ago", failed.count, failed.last_s_ago))
}

pub(super) fn clients(report: &Report) -> Vec<Finding> {
    let describe = |reason: Reason| {
        let list = list_matching_members(report, |responses| {
            lasting(responses.health().failed_handshakes.clients, reason, CLIENT_RETRY_S)
        })?;

        let remedy = match reason {
            Reason::Refused => {
                "If they use a name that the certificate lists, give them the current CA file. Restart kube-apiserver, which \
                 does not reload that file."
            }
            Reason::NoCertificate | Reason::UntrustedCertificate | Reason::ExpiredCertificate => {
                "Give them a current certificate from a CA in --trusted-ca-file."
            }
            Reason::NotTls => "Give them endpoints with https.",
            Reason::InvalidCertificate | Reason::Other => "Correct or stop them.",
        };

        let why = reason.describe("the member", "the client");
        Some(finding(
            Warning,
            format!("TLS handshakes of clients fail, and {why}: {list}."),
            format!("`etcdctl clients` shows their addresses and errors. {remedy}"),
        ))
    };
    Reason::ALL.into_iter().filter_map(describe).collect()
}

/// Returns why `responses` cannot connect to `peer`, if TLS is the cause.
fn failure(responses: &MemberResponses, peer: &MemberReport) -> Option<Reason> {
    responses.health().peers.iter().find(|other| other.member_id == golang::hex(peer.member.id))?.tls_failure
}

/// Returns whether TLS fails between two members, in either direction.
pub(super) fn fails_between(one: &MemberReport, other: &MemberReport) -> bool {
    let fails = |from: &MemberReport, to| {
        from.responses.as_ref().is_ok_and(|responses| failure(responses, to).is_some())
    };
    fails(one, other) || fails(other, one)
}

pub(super) fn peers(report: &Report) -> Vec<Finding> {
    let mut links = Vec::new();
    for (member, responses) in responding(report) {
        let failures = report.members.iter().filter_map(|peer| Some((peer, failure(responses, peer)?)));
        links.extend(failures.map(|(peer, reason)| reason.describe(&member.name, &peer.name)));
    }
    if links.is_empty() {
        links.extend(Reason::ALL.into_iter().filter_map(|reason| incoming(report, reason)));
    }

    links.sort();
    links.dedup();
    let problem =
        (!links.is_empty()).then(|| format!("TLS handshakes between members fail: {}.", links.join("; ")));
    Vec::from_iter(problem.map(|problem| finding(Warning, problem, PEER_ADVICE)))
}

/// Describes failures on the peer ports. They show a Go member, or one that has not joined yet, which reports none itself.
fn incoming(report: &Report, reason: Reason) -> Option<String> {
    let is_missing =
        |member: &MemberReport| member.responses.as_ref().is_ok_and(|responses| responses.status.leader == 0);
    let list = list_matching_members(report, |responses| {
        let health = responses.health();
        let is_affected =
            health.peers.iter().any(|peer| !peer.connected) || report.members.iter().any(is_missing);
        lasting(health.failed_handshakes.peers, reason, PEER_RETRY_S).filter(|_| is_affected)
    })?;
    Some(format!("{}, at {list}", reason.describe("the member", "a peer")))
}
