//! `etcdutl backup`: reads a continuous backup (docs/backup.md). This file opens it for the subcommands.

mod changes;
mod coverage;
mod export;
mod keygen;
mod list;
mod moment;
mod restore;
mod verify;
pub(super) mod work;

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use backup::{Archive, Catalog, Error, Keys, Span, Target};
use bytes::Bytes;
use cli::failure::{Failure, code};
use cli::flag::{Flag, flag};
use cli::stdio::Blocking;
use cli::{Flags, Format, Kind, printable};
use objects::{Environment, Remote};
use offline::backup_defaults;
use terminal::progress;

use crate::Command;

pub static COMMAND: Command = Command {
    usage: "backup <subcommand>",
    about: "Inspects and restores continuous backups (point-in-time recovery)",
    details: "Inspects and restores continuous backups (point-in-time recovery).\n\n\
              The defaults of the URL, --key-file and --cloud-metadata are ETCDUTL_BACKUP_URL,\n\
              ETCDUTL_BACKUP_KEY_FILE and ETCDUTL_BACKUP_CLOUD_METADATA.",
    shared: ACCESS_FLAGS,
    subcommands: &[
        &coverage::COMMAND,
        &export::COMMAND,
        &keygen::COMMAND,
        &list::COMMAND,
        &changes::COMMAND,
        &restore::COMMAND,
        &verify::COMMAND,
    ],
    ..Command::DEFAULTS
};

/// The flags that [`Backup::open`] reads.
pub(super) const ACCESS_FLAGS: &[Flag] = &[KEY_FILE, CLOUD_METADATA];
pub(super) const KEY_FILE: Flag =
    flag("key-file", Kind::Text, "", "file with the keys of an encrypted backup, or - for standard input");
pub(super) const CLOUD_METADATA: Flag =
    flag("cloud-metadata", Kind::Bool, "false", "permit asking the cloud's metadata service for credentials");
pub(super) const TIMELINE: Flag =
    flag("timeline", Kind::Uint, "0", "number of the timeline, if the backup has several");
/// Number of problems that commands other than `verify` print.
const WARNINGS_MAX: usize = 5;

/// An open backup.
pub(super) struct Backup {
    remote: Remote,
    keys: Keys,
    pub catalog: Catalog,
}

impl Backup {
    pub fn open(flags: &Flags, url: &Bytes) -> Result<Backup, Error> {
        let url = String::from_utf8_lossy(url);
        let keys = match flags.text("key-file") {
            "-" => objects::read_keys_from(Blocking(std::io::stdin())).map_err(|what| {
                Error::Failed(format!(
                    "keys on standard input: {what}; add '< KEY-FILE', and give 'kubectl exec' the flag -i"
                ))
            })?,
            path => objects::read_keys(path)?,
        };

        let environment = Environment::of_process(flags.is_on("cloud-metadata"));
        let remote = Remote::open(&url, environment)?;

        let _spinner = progress::spinner("listing");
        let catalog = Catalog::read(Archive { objects: &remote, keys: &keys }).map_err(|error| {
            match (error, url.strip_prefix("file://")) {
                (Error::Denied(_), Some(dir)) => Error::Denied(describe_denial(Path::new(dir))),
                (error, _) => error,
            }
        })?;
        Ok(Backup { remote, keys, catalog })
    }

    pub fn archive(&self) -> Archive<'_> {
        Archive { objects: &self.remote, keys: &self.keys }
    }

    pub fn warn_of_problems(&self) {
        for problem in self.catalog.problems.iter().take(WARNINGS_MAX) {
            eprintln!("Warning: {}", printable(&problem.to_string()));
        }
        note_retired(&self.catalog.retired);
    }

    /// Returns a failure with the spans from which the operator can choose.
    pub fn ask(&self, question: impl std::fmt::Display) -> Failure {
        Failure::new(code::GENERAL, format!("{question}\n{}", list::columns(&self.catalog.spans).trim_end()))
    }

    /// Lists the spans if there are other timelines than that of `span`.
    pub fn note_choice(&self, span: &Span) {
        if self.catalog.spans.iter().any(|other| other.timeline != span.timeline) {
            eprint!("Using timeline {} of these:\n{}", span.timeline, list::columns(&self.catalog.spans));
        }
    }

    /// Warns about problems. Fails if nothing can be restored.
    fn usable(self) -> Result<Backup, Failure> {
        self.warn_of_problems();
        if self.catalog.spans.is_empty() {
            let text = "found no usable base; check the URL and --key-file (etcdctl: --backup-key-file), or wait for the first upload";
            return Err(Failure::new(code::GENERAL, text));
        }
        Ok(self)
    }

    /// Returns the span with `target`. An error lists the spans.
    fn select(&self, flags: &Flags, target: Target) -> Result<&Span, Failure> {
        let timeline = flags.changed("timeline").then(|| flags.uint("timeline"));
        let span = self.catalog.select(timeline, target).map_err(|error| self.ask(error))?;

        let soon = chrono::Utc::now() + chrono::TimeDelta::minutes(1);
        if matches!(target, Target::TimeMs(_)) && span.last.time_ms > soon.timestamp_millis().unsigned_abs() {
            eprintln!(
                "Warning: the backup ends in the future, so a clock is wrong; check with 'etcdutl backup log'"
            );
        }

        if timeline.is_none() {
            self.note_choice(span);
        }
        Ok(span)
    }
}

/// Returns the error text for a directory that this user may not read, with the user who has written it.
fn describe_denial(dir: &Path) -> String {
    let written = dir.join("timelines").ancestors().find_map(|path| path.metadata().ok());
    let owner = written.map(|found| found.uid()).filter(|uid| *uid != 0);
    let user = owner.map_or("USER".into(), |uid| format!("'#{uid}'"));
    format!(
        "{}: permission denied; run this command as the member's user, by putting \"sudo -u {user}\" before it. \
         On NFS, even root has no access by default (root_squash). If that fails too, check the permissions and the mount",
        dir.display()
    )
}

fn note_retired(timelines: &BTreeSet<u64>) {
    for timeline in timelines {
        eprintln!(
            "Note: timeline {timeline} needs another key or is archived. It has ended before the retention period, \
             and is left out."
        );
    }
}

/// Returns whether the output is JSON instead of text.
pub(super) fn wants_json(flags: &Flags) -> Result<bool, Failure> {
    Format::from_flags(flags)?.is_json()
}

/// Returns the URL in `args` or else in the environment, and the flags with the environment's defaults for access.
fn locate(flags: &Flags, args: &[Bytes]) -> Result<(Flags, Bytes), Failure> {
    let url = match args {
        [url] => Some(url.clone()),
        [] => backup_defaults::value(backup_defaults::URL)?.map(Bytes::from),
        _ => return Err(Failure::args("too many arguments; give at most the URL of the backup")),
    };
    let url = url.ok_or_else(|| {
        Failure::args(format!("give the URL of the backup, or set {}", backup_defaults::URL))
    })?;

    let mut flags = flags.clone();
    backup_defaults::fill(&mut flags, KEY_FILE.name, backup_defaults::KEY_FILE)?;
    backup_defaults::fill(&mut flags, CLOUD_METADATA.name, backup_defaults::CLOUD_METADATA)?;
    Ok((flags, url))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_names_the_owner_of_the_backup() {
        let dir = tempfile::tempdir().unwrap();
        if dir.path().metadata().unwrap().uid() == 0 {
            std::os::unix::fs::chown(dir.path(), Some(1234), None).unwrap();
        }
        let owner = dir.path().metadata().unwrap().uid();
        assert!(describe_denial(dir.path()).contains(&format!("sudo -u '#{owner}'")));
    }
}
