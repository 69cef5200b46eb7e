//! What a member that does not serve knows, and what it tells the others.

use std::collections::BTreeSet;

use membership::rescue::Approval;
use membership::{Answers, Bootstrap, History, List, Listed, Report, Running, State};
use replica::Finding;
use store::Member;

/// What a [restored](Files::Restored) member tells the others.
const RESTORED: &str = "it was restored as a cluster of one, and has not served yet";

/// What a member has on its disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Files {
    /// Neither a log nor a database.
    #[default]
    Empty,
    /// A database, but no log.
    Incomplete,
    /// A restore that has made it the only member, and on which it has never served.
    Restored,
    /// Files on which it cannot run.
    Unusable(Finding, History),
}

impl Files {
    /// Describes files that have `finding`, and the `stored` findings of earlier runs.
    pub fn unusable(finding: Finding, stored: &[Finding], history: History) -> Files {
        // Damage must not lead to the replacement of files that may be the right ones.
        let is_conflict = stored.iter().any(|stored| stored.may_have_unique_writes());
        match finding {
            Finding::DamagedDatabase | Finding::DamagedLog | Finding::LeaderExpectsEntries if is_conflict => {
                Files::Unusable(Finding::Conflict, history)
            }
            _ => Files::Unusable(finding, history),
        }
    }
}

/// The cluster that the settings of a member would create.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// Its id.
    pub id: u64,
    /// This member in it.
    pub own: Member,
}

/// A member's own reason against a new cluster.
#[derive(Clone, Debug)]
pub enum Blocker {
    /// It can end without a change of this member's settings or files.
    Temporary(String),
    /// Only the operator or a running cluster can end it.
    Lasting(String),
}

impl Blocker {
    pub(super) fn text(&self) -> &str {
        match self {
            Blocker::Temporary(text) | Blocker::Lasting(text) => text,
        }
    }
}

/// A backup that has the history of a cluster.
#[derive(Clone, Debug)]
pub struct Restorable {
    /// `--backup-url`
    pub url: String,
    /// Its last timeline.
    pub timeline: u64,
}

/// All that the [table](super) decides by.
#[derive(Clone, Debug, Default)]
pub struct Situation {
    /// `--name`
    pub name: String,
    /// `--initial-advertise-peer-urls`
    pub peer_urls: Vec<String>,
    /// `--data-dir`
    pub data_dir: String,
    /// Whether it bootstraps although listed members are silent, as it does without `--auto-bootstrap`.
    pub trusts_silence: bool,
    /// `--update-peer-urls`
    pub updates_peer_urls: bool,
    /// `--auto-repair`
    pub repairs: bool,
    /// What the member has.
    pub files: Files,
    /// The contents of `--members-file`, if that is set.
    pub list: Option<Result<List, String>>,
    /// The Unix time, for [`List::forbids_bootstrap`].
    pub now_s: u64,
    /// The contents of `--rescue-file`, if that is set.
    pub approval: Option<Result<Approval, String>>,
    /// Known if the member would begin a cluster, and its list or `--initial-cluster` has it.
    pub new_cluster: Option<NewCluster>,
    /// What speaks against that cluster.
    pub blocker: Option<Blocker>,
    /// Its backup, if that is known to have a history.
    pub backup: Option<Restorable>,
    /// What a new database and log would lack beside the old files.
    pub lacks_space: Option<String>,
    /// The code of a recent preview of a salvage, or why that has failed.
    pub salvage: Option<Result<String, String>>,
    /// The other members of the list or of `--initial-cluster`.
    pub others: Vec<Listed>,
    /// The members that call this one, named by their ids.
    pub callers: Vec<Listed>,
    /// The answers of both.
    pub answers: Answers,
    /// The peers that have answered a linearizable read, among those that are [in doubt](Situation::unknown_leaders).
    pub with_leader: BTreeSet<Vec<String>>,
}

impl Situation {
    /// Returns the list, if it is usable and has this member.
    pub fn own_list(&self) -> Option<&List> {
        self.list.as_ref()?.as_ref().ok().filter(|list| list.has(&self.name))
    }

    /// Returns this member in a running cluster, by its URLs. Restores on several machines can give all the same id.
    pub(super) fn find_self<'a>(&self, running: &'a Running) -> Option<&'a Member> {
        let listed_urls = self.new_cluster.as_ref().map_or(&[][..], |new| &new.own.peer_urls);
        let is_own = |url: &String| self.peer_urls.contains(url) || listed_urls.contains(url);
        running.members.iter().find(|member| member.peer_urls.iter().any(is_own))
    }

    /// Returns the cluster in which `peer` runs. A peer that has only just started knows no members yet, and tells nothing.
    pub(super) fn cluster_of(&self, peer: &Listed) -> Option<&Running> {
        self.answers.report(&peer.peer_urls)?.running().filter(|running| !running.members.is_empty())
    }

    /// Returns a listed peer that was [restored](Files::Restored), and has not begun its cluster yet.
    pub(super) fn find_restored_peer(&self) -> Option<&Listed> {
        self.others.iter().find(|peer| {
            let bootstrap = self.answers.report(&peer.peer_urls).and_then(|report| report.bootstrap.as_ref());
            matches!(bootstrap, Some(Bootstrap::Objects(reason)) if reason.trim_end() == RESTORED)
        })
    }

    /// Returns the listed peers whose leader would matter, but who do not report it. Only a member with a members file
    /// reports its leader.
    pub fn unknown_leaders(&self) -> impl Iterator<Item = &Listed> {
        let may_begin = !matches!(self.files, Files::Unusable(..));
        self.others.iter().filter(move |peer| {
            let running = self.cluster_of(peer);
            may_begin && running.is_some_and(|running| running.id == 0 && self.find_self(running).is_none())
        })
    }

    /// Returns whether the cluster of `peer` is known to have a leader.
    pub(super) fn has_leader(&self, peer: &Listed) -> bool {
        self.cluster_of(peer).is_some_and(|running| running.leader != 0)
            || self.with_leader.contains(&peer.peer_urls)
    }

    /// Explains why there is no [own list](Situation::own_list).
    pub(super) fn explain_list(&self) -> String {
        match &self.list {
            Some(Err(error)) => format!("it cannot use {error}"),
            Some(Ok(_)) | None => {
                format!(
                    "the members file does not list {}; add it on all members, or stop this one",
                    self.name
                )
            }
        }
    }

    /// Returns what the member answers. `replace` is the id of its last action, if that has asked for a replacement.
    pub fn report(&self, replace: Option<u64>) -> Report {
        let state = match &self.files {
            Files::Empty => State::Empty,
            Files::Incomplete => State::Incomplete,
            Files::Restored => State::Unusable { reason: RESTORED.into(), replace: None },
            Files::Unusable(finding, _) => State::Unusable { reason: finding.summary().into(), replace },
        };
        let bootstrap = match (&self.files, &self.new_cluster, &self.blocker) {
            (Files::Unusable(finding, _), _, _) => {
                Bootstrap::Objects(format!("{}; see its log", finding.summary()))
            }
            (Files::Restored, _, _) => Bootstrap::Objects(RESTORED.into()),
            (_, None, _) => Bootstrap::Objects(self.explain_list()),
            (_, Some(_), Some(blocker)) => Bootstrap::Objects(blocker.text().into()),
            (Files::Incomplete, Some(_), None) => Bootstrap::Objects("it has a database, but no log".into()),
            (Files::Empty, Some(new), None) => {
                match self.own_list().and_then(|list| list.forbids_bootstrap(self.now_s)) {
                    Some(reason) => Bootstrap::Objects(reason),
                    None => Bootstrap::Ready(new.id),
                }
            }
        };
        let list = self.list.as_ref().and_then(|list| list.as_ref().ok()).map(List::to_string);
        Report { name: self.name.clone(), list, state, bootstrap: Some(bootstrap) }
    }

    /// Returns whether the member would bootstrap a cluster, and knows of nobody who has data.
    pub fn awaits_bootstrap(&self) -> bool {
        let mut reports = self.answers.0.keys().filter_map(|urls| self.answers.report(urls));
        self.report(None).is_ready_to_bootstrap() && reports.all(|report| report.state == State::Empty)
    }

    /// Returns what a running cluster waits for, if one has answered with a members file.
    pub(super) fn explain_cluster(&self) -> Option<String> {
        let reporting = self.answers.running().filter(|(_, running)| running.id != 0);
        let (report, running) = reporting.max_by_key(|(_, running)| {
            (running.is_leader(), running.leader != 0, running.log_end, running.id)
        })?;
        let name = &report.name;
        Some(match (running.leader, &running.waits_for) {
            (0, Some(reason)) => format!("the cluster has no quorum: {reason}"),
            (0, None) => format!("the cluster of {name} has no quorum; start the other members"),
            (_, Some(reason)) => format!("the leader will add it, but for now {reason}"),
            (_, None) => format!("the cluster of {name} will add it, once its members have the same list"),
        })
    }

    /// Returns whether no other member is known to run, and all of the list say that they are empty.
    pub(super) fn has_only_copy(&self, list: &List) -> bool {
        self.answers.running().next().is_none()
            && membership::rescue::not_empty(&self.name, list, &self.answers).is_none()
    }
}
