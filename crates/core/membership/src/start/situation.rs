//! What a member that does not serve knows, and what it tells the others.

use store::Member;

use crate::rescue::Approval;
use crate::{Answers, Bootstrap, History, List, Listed, Report, State};

/// What a member has on its disk.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Files {
    /// Neither a log nor a database.
    #[default]
    Empty,
    /// A database, but no log.
    Incomplete,
    /// Files on which it cannot run.
    Unusable(Fault, History),
}

/// Why a member cannot run on its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The database is damaged, and `--auto-repair` is off or has failed.
    DamagedDatabase,
    /// The log is damaged.
    DamagedLog,
    /// The log lacks entries that the member has acknowledged.
    Outdated,
    /// The cluster has removed the member.
    Removed,
    /// The files may have writes that the cluster lacks.
    Conflict,
    /// The volume that should have them is not mounted.
    Unmounted,
    /// They belong to a member with other peer URLs, and may be a copy.
    Moved,
    /// Only a person can tell what is wrong, as after an interrupted rescue.
    Unclear,
}

impl Fault {
    /// Returns whether a new member may take the place of one with this fault.
    pub(super) fn is_replaceable(self) -> bool {
        match self {
            Fault::DamagedDatabase | Fault::DamagedLog | Fault::Outdated | Fault::Removed => true,
            Fault::Conflict | Fault::Unmounted | Fault::Moved | Fault::Unclear => false,
        }
    }

    /// Returns the fault in words, without keys or paths.
    pub fn text(self) -> &'static str {
        match self {
            Fault::DamagedDatabase => "its database is damaged",
            Fault::DamagedLog => "its log is damaged",
            Fault::Outdated => "its data directory is an older copy",
            Fault::Removed => "it was removed from its cluster",
            Fault::Conflict => "its history conflicts with that of the other members",
            Fault::Unmounted => "its volume is not mounted",
            Fault::Moved => "its peer URLs differ from those in its data",
            Fault::Unclear => "a check has refused its files",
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
pub enum Objection {
    /// It can end without a change of this member's settings or files.
    Temporary(String),
    /// Only the operator or a running cluster can end it.
    Lasting(String),
}

impl Objection {
    pub(super) fn text(&self) -> &str {
        match self {
            Objection::Temporary(text) | Objection::Lasting(text) => text,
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
    /// `--update-peer-urls`
    pub updates_peer_urls: bool,
    /// `--auto-repair`
    pub repairs: bool,
    /// What the member has.
    pub files: Files,
    /// The contents of `--members-file`, if that is set.
    pub list: Option<Result<List, String>>,
    /// The contents of `--rescue-file`, if that is set.
    pub approval: Option<Result<Approval, String>>,
    /// Known if the member has no log, and its list or `--initial-cluster` has it.
    pub new_cluster: Option<NewCluster>,
    /// What speaks against that cluster.
    pub objection: Option<Objection>,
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
}

impl Situation {
    /// Returns the list, if it is usable and has this member.
    pub fn own_list(&self) -> Option<&List> {
        self.list.as_ref()?.as_ref().ok().filter(|list| list.has(&self.name))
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
            Files::Unusable(fault, _) => State::Unusable { reason: fault.text().into(), replace },
        };
        let bootstrap = match (&self.files, &self.new_cluster, &self.objection) {
            (Files::Unusable(fault, _), _, _) => Bootstrap::Objects(format!("{}; see its log", fault.text())),
            (_, None, _) => Bootstrap::Objects(self.explain_list()),
            (_, Some(_), Some(objection)) => Bootstrap::Objects(objection.text().into()),
            (Files::Incomplete, Some(_), None) => Bootstrap::Objects("it has a database, but no log".into()),
            (Files::Empty, Some(new), None) => Bootstrap::Ready(new.id),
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
            && crate::rescue::not_empty(&self.name, list, &self.answers).is_none()
    }
}
