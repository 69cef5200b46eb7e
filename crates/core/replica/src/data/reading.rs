//! What a data directory says about itself, and the one place that applies the table of [`Finding::action`] to it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use disk::Disk;
use wal::Wreck;

use crate::{Action, Database, Finding, Purpose};

/// A finding about one directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt {
    /// Its row in the table.
    pub finding: Finding,
    /// What exactly was found.
    pub text: String,
}

/// The findings about one directory.
#[derive(Clone, Debug, Default)]
pub struct Findings(Vec<Doubt>);

impl Findings {
    /// Returns what the member has found out in earlier runs.
    pub fn stored(database: &Database) -> io::Result<Findings> {
        let doubt = |finding: Finding| Doubt { finding, text: finding.to_string() };
        Ok(Findings(database.stored_findings()?.into_iter().map(doubt).collect()))
    }

    /// Adds a finding.
    pub fn add(&mut self, finding: Finding, text: impl Into<String>) {
        self.0.push(Doubt { finding, text: text.into() });
    }

    /// Returns the findings that call for `action`.
    pub fn calling_for(&self, purpose: Purpose, action: Action) -> impl Iterator<Item = &Doubt> {
        self.0.iter().filter(move |doubt| doubt.finding.action(purpose) == action)
    }

    /// Returns the warnings for a purpose, or the first finding that forbids it.
    pub fn admit(&self, purpose: Purpose) -> Result<Vec<Doubt>, Doubt> {
        match self.calling_for(purpose, Action::Stop).next() {
            Some(doubt) => Err(doubt.clone()),
            None => Ok(self.calling_for(purpose, Action::Warn).cloned().collect()),
        }
    }
}

/// A data directory as a tool sees it. Unlike a start, it reads on past any damage.
#[derive(Default)]
pub struct Reading {
    /// All that is left of the log.
    pub log: Wreck,
    /// The stored findings, and the damage at the end of the log.
    pub findings: Findings,
}

impl Reading {
    /// Reads the log in `wal_dir`, and the markers if `db` is the database in a data directory. Changes nothing.
    pub fn of(disk: Arc<dyn Disk>, db: &Path, wal_dir: Option<&Path>) -> io::Result<Reading> {
        let log = wal_dir.map(|dir| Wreck::read(&*disk, dir)).transpose().map_err(io::Error::other)?;
        let log = log.unwrap_or_default();

        let mut findings = Findings::default();
        let db = std::path::absolute(db)?;
        if db.ends_with("snap/db") {
            let database = Database::new(disk, disk::parent(&db).into(), backend::Options::default());
            findings = Findings::stored(&database)?;
        }
        if log.has_damaged_end {
            findings.add(Finding::DamagedLog, format!("the log is unreadable after entry {}", log.last().0));
        }
        if log.has_dropped_commits {
            findings.add(Finding::DamagedLog, "an earlier start has cut committed entries off the log");
        }
        Ok(Reading { log, findings })
    }
}
