//! The rows for each member that would begin a cluster: it would bootstrap, or it was restored as the only member and
//! has never served.
//!
//! Such a member asks the peers that its settings list, and those that call it. It waits while an answer contradicts it.
//! The first row that applies to a running cluster decides:
//!
//! | the member | the cluster | the member |
//! |---|---|---|
//! | any | is that of a listed peer, has a leader, and lacks its URLs | waits |
//! | was restored | any other | goes on, because an old cluster may run until all its members are restored |
//! | would bootstrap | is that of a listed peer, was restored, and has never seen it run | waits |
//! | | lacks its URLs | goes on |
//! | | is the one that it would bootstrap, and expects it | goes on |
//! | | is that of a caller that is not listed | waits, unless the member lists others, and their cluster gets another id |
//! | | has served, and has added it as a new member | waits |
//! | | has seen it run, under another id | goes on, because a cluster may be recreated one member at a time |
//!
//! A listed peer that was restored alone, and is still asking too, contradicts any member.
//!
//! Silence contradicts nothing. But a peer that has contradicted may just be restarting, so the wait outlasts the last
//! contradiction by a third of [`membership::HOLD_MS`].

use membership::{Listed, Running};
use replica::{replace_command, shell_word};
use store::Member;

use super::{Action, Files, Situation, Waiter};

/// How a running cluster contradicts a member.
#[derive(Clone, Copy)]
enum Contradiction {
    /// The cluster has had a leader, and lacks the URLs of the member.
    ServesWithoutIt,
    /// The cluster was restored, and has never seen the member run.
    WasRestored,
    /// Likewise, but the cluster has served, and lists the member.
    ExpectsItAfterRestore,
    /// The cluster of a caller lists the member.
    StillListsIt,
    /// The cluster has served, and has added the member, which has never run there.
    HasAddedIt,
}

/// A running cluster, as one peer describes it.
struct Cluster<'a> {
    peer: &'a Listed,
    /// Whether the settings list that peer. Otherwise it has called.
    is_listed: bool,
    running: &'a Running,
    /// This member in that cluster.
    own: Option<&'a Member>,
}

impl Waiter {
    /// Decides for a member that would bootstrap without `--auto-bootstrap`.
    pub(super) fn for_plain_bootstrap(&mut self, now_ms: u64, situation: &Situation) -> Action {
        let own_id = situation.new_cluster.as_ref().map(|new| new.own.id);
        let listed = clusters(situation).filter(|cluster| cluster.is_listed);
        let mut members = listed.flat_map(|cluster| &cluster.running.members);
        // The member may have voted, and must not vote again without its log. Go etcd exits too.
        match members.find(|member| Some(member.id) == own_id && has_run(member)) {
            Some(own) => Action::ExitAsBootstrapped(own.id),
            None => self.begin_unless_contradicted(now_ms, situation),
        }
    }

    /// Applies the rows.
    pub(super) fn begin_unless_contradicted(&mut self, now_ms: u64, situation: &Situation) -> Action {
        let with_leader = clusters(situation).filter(|cluster| situation.has_leader(cluster.peer));
        self.clusters_with_leader.extend(with_leader.map(|cluster| cluster.running.cluster));

        let reason = clusters(situation)
            .find_map(|cluster| Some(explain(self.judge(situation, &cluster)?, situation, &cluster)))
            .or_else(|| Some(explain_restored_peer(situation, situation.find_restored_peer()?)));
        if let Some(reason) = reason {
            self.contradicted_ms = Some(now_ms);
            return Action::Wait(reason);
        }

        let quiet_ms = self.hold_ms / 3;
        match self.contradicted_ms {
            Some(since_ms) if now_ms < since_ms + quiet_ms => Action::Wait(format!(
                "no peer contradicts it now, and it begins its cluster if that lasts for {} s",
                quiet_ms / 1000
            )),
            _ => Action::Begin,
        }
    }

    fn judge(&self, situation: &Situation, cluster: &Cluster<'_>) -> Option<Contradiction> {
        let Cluster { is_listed, running, own, .. } = *cluster;
        // A cluster that has had a leader is not over when it loses its quorum, as it does when it adds a second voter.
        if is_listed && own.is_none() && self.clusters_with_leader.contains(&running.cluster) {
            return Some(Contradiction::ServesWithoutIt);
        }
        if situation.files == Files::Restored {
            return None;
        }

        let has_served = running.members.iter().any(has_run);
        if is_listed && running.beginning.is_restored() && !own.is_some_and(has_run) {
            let expects_it = own.is_some() && has_served;
            return Some(if expects_it {
                Contradiction::ExpectsItAfterRestore
            } else {
                Contradiction::WasRestored
            });
        }

        let own = own?;
        let new_cluster = situation.new_cluster.as_ref().filter(|new| new.id == running.cluster);
        let is_alone = situation.others.is_empty();
        if new_cluster.is_some_and(|new| new.own.id == own.id) && !has_run(own) && !is_alone {
            return None;
        }

        if !is_listed {
            // Whether it has a leader does not matter, because its quorum may lack only this member. But a cluster may be
            // recreated with fewer members while the old ones still call.
            return (is_alone || new_cluster.is_some()).then_some(Contradiction::StillListsIt);
        }
        (!has_run(own) && has_served).then_some(Contradiction::HasAddedIt)
    }
}

/// Members publish their client URLs at their first start, and a restore forgets them.
fn has_run(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

/// Returns the clusters of the listed peers, and then those of other callers.
fn clusters(situation: &Situation) -> impl Iterator<Item = Cluster<'_>> {
    let is_unlisted = |caller: &&Listed| {
        !situation.others.iter().any(|other| other.peer_urls.iter().any(|url| caller.peer_urls.contains(url)))
    };
    let listed = situation.others.iter().map(|peer| (peer, true));
    let callers = situation.callers.iter().filter(is_unlisted).map(|peer| (peer, false));

    listed.chain(callers).filter_map(|(peer, is_listed)| {
        let running = situation.cluster_of(peer)?;
        Some(Cluster { peer, is_listed, running, own: situation.find_self(running) })
    })
}

const JOIN: &str = "start this member with --initial-cluster-state=existing";
const COPY: &str = "For a deliberate copy or a separate cluster, take the members of that cluster out of --initial-cluster \
                    or the members file";

fn explain(contradiction: Contradiction, situation: &Situation, cluster: &Cluster<'_>) -> String {
    let peer = &cluster.peer.name;
    let name = shell_word(&situation.name);
    let urls = situation.peer_urls.join(",");
    let add = format!("'etcdctl member add {name} --peer-urls={urls}'");

    match contradiction {
        Contradiction::ServesWithoutIt if situation.files == Files::Restored => {
            // A restore without URLs stores localhost. Nobody can join that, and the attempt would end its quorum.
            let is_peer =
                |member: &Member| member.peer_urls.iter().any(|url| cluster.peer.peer_urls.contains(url));
            let join = if cluster.running.members.iter().any(is_peer) {
                format!(" To join {peer} instead, run {add} there, move this data away, and {JOIN}.")
            } else {
                String::new()
            };
            format!(
                "it was restored as a cluster of one, but {peer} already serves in a cluster without {urls}. {}.{join} {COPY}",
                restore_all(situation)
            )
        }
        Contradiction::ServesWithoutIt => format!(
            "it would bootstrap a second cluster, because {peer} already serves in one without {urls}. To join that, run \
             {add} there, and {JOIN} and the list that the command prints. {COPY}"
        ),
        Contradiction::WasRestored => format!(
            "{}. If the restored members have a quorum, you can instead {JOIN}",
            restore_here(situation, peer)
        ),
        Contradiction::ExpectsItAfterRestore => format!(
            "it would bootstrap an empty cluster, but that of {peer} was restored, has served, and expects this member; {JOIN}"
        ),
        Contradiction::HasAddedIt => format!(
            "it would bootstrap a second cluster, although that of {peer} has added it; {JOIN}, and with the members of \
             that cluster in --initial-cluster"
        ),
        Contradiction::StillListsIt => {
            let others = cluster.running.members.iter().filter(|member| Some(*member) != cluster.own);
            format!(
                "it would bootstrap a second cluster, because a running one lists it beside {}. Mount the volume with its \
                 data. If that is lost, run '{}' on the endpoints of the others, and start with the settings that it \
                 prints. If those members only remember this address, stop them, or remove this member there",
                Vec::from_iter(others.flat_map(|member| member.peer_urls.clone())).join(", "),
                replace_command(&situation.name)
            )
        }
    }
}

fn explain_restored_peer(situation: &Situation, peer: &Listed) -> String {
    let problem = match situation.files {
        Files::Restored => "it was restored as a cluster of one, and so was",
        _ => "it would bootstrap an empty cluster, but a snapshot was restored on",
    };
    format!("{problem} {}, whose cluster has no other member. {}. {COPY}", peer.name, restore_all(situation))
}

fn restore_here(situation: &Situation, peer: &str) -> String {
    format!(
        "it would bootstrap an empty cluster, but {peer} was restored. Stop this member, move its data directory away, and \
         restore the same snapshot with '{}' and the token of {peer}",
        restore_command(situation)
    )
}

fn restore_all(situation: &Situation) -> String {
    format!(
        "To restore one cluster, stop the members that wait, and only then the others. Move their data away, and run '{}' \
         on each, with its own name and URL. All need the same --initial-cluster, so add any member that is missing here",
        restore_command(situation)
    )
}

/// Returns the command that restores this member into the cluster that its settings list.
fn restore_command(situation: &Situation) -> String {
    let own = Listed { name: situation.name.clone(), peer_urls: situation.peer_urls.clone() };
    let mut pairs = Vec::new();
    for Listed { name, peer_urls } in situation.others.iter().chain([&own]) {
        pairs.extend(peer_urls.iter().map(|url| format!("{}={url}", shell_word(name))));
    }
    pairs.sort();

    format!(
        "etcdutl snapshot restore SNAPSHOT --data-dir={} --name={} --initial-advertise-peer-urls={} --initial-cluster={}",
        shell_word(&situation.data_dir),
        shell_word(&own.name),
        own.peer_urls.join(","),
        pairs.join(",")
    )
}

#[cfg(test)]
mod tests;
