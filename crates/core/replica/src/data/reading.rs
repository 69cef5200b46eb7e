//! What a data directory says about itself, and the one place that applies the table of [`Finding::action`] to it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use disk::Disk;
use store::Inspection;
use wal::LogScan;

use crate::{DataDir, Database, Finding, Purpose, Reaction};

/// A finding about one directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Its row in the table.
    pub finding: Finding,
    /// What exactly was found.
    pub text: String,
}

/// The findings about one directory.
#[derive(Clone, Debug, Default)]
pub struct Findings(Vec<Problem>);

impl Findings {
    /// Returns what the member has found out in earlier runs.
    pub fn stored(database: &Database) -> io::Result<Findings> {
        let problem = |finding: Finding| Problem { finding, text: finding.to_string() };
        Ok(Findings(database.stored_findings()?.into_iter().map(problem).collect()))
    }

    /// Adds a finding.
    pub fn add(&mut self, finding: Finding, text: impl Into<String>) {
        self.0.push(Problem { finding, text: text.into() });
    }

    /// Returns the findings that call for `reaction`.
    pub fn calling_for(&self, purpose: Purpose, reaction: Reaction) -> impl Iterator<Item = &Problem> {
        self.0.iter().filter(move |problem| problem.finding.reaction(purpose) == reaction)
    }

    /// Returns the warnings for a purpose, or the first finding that forbids it.
    pub fn admit(&self, purpose: Purpose) -> Result<Vec<Problem>, Problem> {
        match self.calling_for(purpose, Reaction::Stop).next() {
            Some(problem) => Err(problem.clone()),
            None => Ok(self.calling_for(purpose, Reaction::Warn).cloned().collect()),
        }
    }
}

/// A data directory as the recovery tools see it: what a start finds in the markers and the log, and what lies behind
/// the damage at which a start ends. The database is left to the caller, because a start maps it into memory, and a bad
/// sector would then end the process.
#[derive(Default)]
pub struct Reading {
    /// All that is left of the log.
    pub log: LogScan,
    /// The stored findings, and the damage of the log.
    pub findings: Findings,
}

impl Reading {
    /// Reads the log in `wal_dir`, and the markers if `db` is the database in a data directory. Changes nothing.
    pub fn of(disk: Arc<dyn Disk>, db: &Path, wal_dir: Option<&Path>) -> io::Result<Reading> {
        let log = wal_dir.map(|dir| LogScan::read(&*disk, dir)).transpose().map_err(io::Error::other)?;
        let log = log.unwrap_or_default();

        let mut findings = Findings::default();
        let db = std::path::absolute(db)?;
        let database = Database::new(disk, disk::parent(&db).into(), backend::Options::default());
        if db.ends_with("snap/db") {
            findings = Findings::stored(&database)?;
        }
        if let Some(dir) = wal_dir
            && let Err(error) = DataDir::new(database, dir.into(), wal::Options::default()).judge_log()
        {
            findings.add(Finding::DamagedLog, error.to_string());
        }
        if log.has_damaged_end {
            findings.add(Finding::DamagedLog, format!("the log is unreadable after entry {}", log.last().0));
        }
        if log.has_dropped_commits {
            findings.add(Finding::DamagedLog, "an earlier start has cut committed entries off the log");
        }
        Ok(Reading { log, findings })
    }

    /// Returns the last entry that the member would apply at its next start, and why there may have been more.
    pub fn last_to_apply(&self, database: &Inspection) -> (u64, Option<String>) {
        let log = &self.log;
        let applied = database.index;
        let member = log.ids.map_or(0, |(id, _)| id.0);
        let is_foreign =
            log.contradicts(applied, database.term) || (applied > 0 && !database.members.is_known_id(member));
        if is_foreign {
            return (applied, Some("the log does not belong to the database".into()));
        }

        let mut members = database.members.clone();
        for (_, change) in log.changes_after(applied).flat_map(|entry| wal::codec::conf_change_of(&entry)) {
            members.replay(&change);
        }
        // The only voter commits all that it has saved.
        let wanted = if members.voters().eq([member]) { log.known_index } else { log.commit };
        let reached = log.reach(applied);
        let problem = (reached < wanted).then(|| format!("the log lacks some of the entries up to {wanted}"));
        (reached.min(wanted).max(applied), problem)
    }
}
