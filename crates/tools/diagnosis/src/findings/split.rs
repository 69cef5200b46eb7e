//! Explains why members that should be one cluster are several, and how to join them.
use std::collections::BTreeSet;

use proto::etcdserverpb::Member;

use super::outage::{flag, has_members_file, has_moved};
use super::remedy::{Remedy, offer};
use super::{Critical, Finding, Warning, finding, responding};
use crate::collect::Report;
use crate::survey::View;

const FLAGS_ARE_IGNORED: &str =
    "A member with data ignores all --initial-cluster flags, so correcting them is not enough.";
const START_ANEW: &str = "No member has served clients. Stop all members, move their data directories away, and start all with \
    the same --initial-cluster and --initial-cluster-token. If they were restored, restore all again with equal flags.";

/// The members of one cluster that were found. There is at least one.
#[derive(Clone, Copy)]
struct Cluster<'a>(&'a [View]);

pub(super) fn find(report: &Report) -> Vec<Finding> {
    if !report.survey.is_split() {
        return lone_member(report).into_iter().collect();
    }
    let clusters = Vec::from_iter(report.survey.clusters.iter().map(|views| Cluster(views)));
    let problem = format!(
        "The members are not one cluster, but {}: {}. {}",
        clusters.len(),
        Vec::from_iter(clusters.iter().map(|cluster| cluster.describe())).join("; "),
        cause(&clusters)
    );
    vec![finding(Critical, problem, format!("{FLAGS_ARE_IGNORED} {}", remedy(report, &clusters)))]
}

fn cause(clusters: &[Cluster<'_>]) -> String {
    let first = clusters[0];
    if clusters.iter().all(|cluster| cluster.id() == first.id()) {
        return format!(
            "They have the same IDs but separate data, because each has a data directory from a start with the peer URL {}, \
             or a copy of one.",
            Vec::from_iter(first.peer_urls()).join(", ")
        );
    }

    let mistake = if clusters.iter().all(|cluster| cluster.peer_urls() == first.peer_urls()) {
        "All list the same members, so their first starts had different values of --initial-cluster-token, an added member \
         was started without --initial-cluster-state=existing, a data directory is from an earlier cluster, or they were \
         restored from different snapshots or with different tools or flags."
    } else {
        "They list different members, so their first starts had different values of --initial-cluster, a data directory is \
         from an earlier cluster, or --endpoints names unrelated clusters."
    };
    format!("They refuse each other with \"cluster ID mismatch\". {mistake}")
}

fn remedy(report: &Report, clusters: &[Cluster<'_>]) -> String {
    // Only the operator knows whose data is right, so the steps take the largest cluster as an example. The reversal makes
    // `max_by_key` choose the first among equals.
    let candidates = clusters.iter().enumerate().rev().filter(|(_, cluster)| cluster.has_served());
    let Some((at, &kept)) = candidates.max_by_key(|(_, cluster)| (cluster.0.len(), cluster.revision()))
    else {
        return START_ANEW.to_owned();
    };
    let others = Vec::from_iter(clusters[..at].iter().chain(&clusters[at + 1..]));

    let mut steps = Vec::new();
    if others.iter().any(|cluster| cluster.has_served()) {
        steps.push(
            "Data cannot be merged: keep clients away, run `etcdctl snapshot save` for each cluster, and choose the one to keep."
                .to_owned(),
        );
    }
    if clusters.iter().any(|cluster| cluster.has_served() && cluster.lacks_leader()) {
        steps.push(
            "A cluster without a quorum needs its other members, or what `etcdutl recover --help` describes, to go on.".to_owned(),
        );
    }
    steps.push(format!(
        "To keep the cluster of {}, stop the members of the others, move their data directories away, and take them out of \
         --endpoints.",
        name(&kept.0[0])
    ));
    if has_members_file(report) {
        steps.push(
            "Give all the same members file, and start the emptied members. The leader adds them.".to_owned(),
        );
        return steps.join(" ");
    }

    steps.extend(kept.0.iter().filter_map(|view| correct_peer_url(report, view)));
    let mut unlisted = Vec::new();
    for view in others.iter().flat_map(|cluster| cluster.0) {
        let name = name(view);
        match kept.entry_for(view) {
            Some(entry) if entry.client_ur_ls.is_empty() => steps.push(format!(
                "Start {name} with --initial-cluster-state=existing, and with all members in --initial-cluster."
            )),
            Some(entry) => steps.push(offer(report, [Remedy::Rejoin { cluster: kept.id(), name, id: entry.id }])),
            None => unlisted.push(name),
        }
    }
    if !unlisted.is_empty() {
        steps.push(offer(report, [Remedy::AddAgain { cluster: kept.id(), names: unlisted.join(" and ") }]));
    }
    steps.dedup();
    steps.join(" ")
}

/// Returns the step for a kept member that new members would not reach at its stored peer URL.
fn correct_peer_url(report: &Report, view: &View) -> Option<String> {
    let entry = view.own_entry()?;
    let is_default = view.members.len() == 1 && entry.peer_ur_ls == ["http://localhost:2380"];
    let is_outdated = responding(report)
        .any(|(member, responses)| view.addresses.contains(&member.endpoint) && has_moved(responses));
    let remedy = Remedy::StorePeerUrl { cluster: view.cluster_id, name: name(view), id: entry.id };
    (is_default || is_outdated).then(|| offer(report, [remedy]))
}

/// Finds a cluster of one whose flags describe a larger one. The endpoints may include none of the others.
fn lone_member(report: &Report) -> Option<Finding> {
    let [member] = &report.members[..] else { return None };
    let responses = member.responses.as_ref().ok().filter(|responses| responses.members.len() == 1)?;
    let initial = flag(responses, "initial-cluster").filter(|_| !has_members_file(report))?;
    let names = BTreeSet::from_iter(initial.split(',').filter_map(|entry| Some(entry.split_once('=')?.0)));

    let problem = format!(
        "{} is a cluster of one, although its --initial-cluster has {} members.",
        member.name,
        names.len()
    );
    let advice = format!(
        "{FLAGS_ARE_IGNORED} If the others run, repeat this command with all of them in --endpoints. If they were removed, \
         take them out of the flag."
    );
    (names.len() > 1).then(|| finding(Warning, problem, advice))
}

/// Returns the name of a member with its address, because the names of separate clusters can be equal.
fn name(view: &View) -> String {
    let address = view.addresses.first().map_or("", String::as_str);
    match view.own_entry().filter(|entry| !entry.name.is_empty()) {
        Some(entry) => format!("{} at {address}", entry.name),
        None => address.to_owned(),
    }
}

impl<'a> Cluster<'a> {
    fn id(self) -> u64 {
        self.0[0].cluster_id
    }

    fn members(self) -> &'a [Member] {
        &self.0[0].members
    }

    fn peer_urls(self) -> BTreeSet<&'a str> {
        self.members().iter().flat_map(|member| &member.peer_ur_ls).map(String::as_str).collect()
    }

    /// Members publish their client URLs when they first have a quorum.
    fn has_served(self) -> bool {
        self.0.iter().flat_map(|view| &view.members).any(|member| !member.client_ur_ls.is_empty())
    }

    fn lacks_leader(self) -> bool {
        let leaders = self.0.iter().filter_map(|view| Some(view.status.as_ref()?.leader));
        leaders.max() == Some(0)
    }

    fn revision(self) -> Option<i64> {
        self.0.iter().filter_map(|view| Some(view.status.as_ref()?.header?.revision)).max()
    }

    fn names(self) -> String {
        Vec::from_iter(self.0.iter().map(name)).join(", ")
    }

    fn describe(self) -> String {
        let state = match self.revision() {
            _ if !self.has_served() => ", has never had a quorum".to_owned(),
            Some(revision) => format!(", revision {revision}"),
            None => String::new(),
        };
        format!("{} (cluster ID {:x}, size {}{state})", self.names(), self.id(), self.members().len())
    }

    /// Returns the entry that this cluster has for the address of a member of another one.
    fn entry_for(self, outsider: &View) -> Option<&'a Member> {
        let own_urls = outsider.own_entry().into_iter().flat_map(|entry| &entry.peer_ur_ls);
        let urls = BTreeSet::from_iter(own_urls.chain(&outsider.addresses));
        // A member that runs in this cluster can have the same URL, such as the default.
        let is_absent = |member: &&Member| self.0.iter().all(|view| view.member_id != Some(member.id));
        let mut absent = self.members().iter().filter(is_absent);
        absent.find(|member| member.peer_ur_ls.iter().any(|url| urls.contains(url)))
    }
}
