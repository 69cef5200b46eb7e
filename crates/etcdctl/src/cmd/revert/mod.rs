//! `etcdctl revert`: brings keys back to an earlier state.
mod backup;
mod changes;
mod moment;
mod write;

use bulk::{Backup, Error, Keys, Options, Plan, Selection, shell_word};
use bytes::Bytes;
use cli::Format;
use client::{Client, range};

use self::moment::Moment;
pub use self::write::{Ending, apply};
use crate::call::{self, Call};
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flags, Kind, flag, short};
use crate::global::{self, Global};
use crate::signals::Signals;
use crate::{help, past};

/// Part of the error with which a member refuses a request without a login. It is protocol.
const USER_NAME_EMPTY: &str = "user name is empty";

pub static COMMAND: Command = Command {
    usage: "revert [options] <key> [range_end]",
    group: help::KEY_VALUE,
    about: "Bring keys back to an earlier state",
    details: "Bring keys of a running cluster back to an earlier state. This also works with Go etcd.\n\n\
              Without a moment, the recent changes of the keys are listed. With one, the command shows what it\n\
              would write, and asks. It only creates missing keys, unless you add --overwrite or --delete:\n\n  \
              etcdctl revert app/ --prefix\n  \
              etcdctl revert app/ --prefix --rev=120\n  \
              etcdctl revert app/config --snapshot=backup.db --overwrite\n  \
              etcdctl revert --kubernetes-namespace=shop --at-time=\"15m ago\"\n\n\
              A time or a compacted revision needs the continuous backup. The defaults of --backup-url and\n\
              --backup-key-file are then ETCDUTL_BACKUP_URL and ETCDUTL_BACKUP_KEY_FILE.\n\n\
              A key that changes after the preview is left alone. To finish an interrupted run, run it again.\n\
              -w json lists all keys. -w yaml writes nothing to the cluster, and prints Kubernetes objects for\n\
              `kubectl apply` instead.",
    flags: &[
        flag("at-index", Kind::Uint, "0", "go back to this Raft entry of the backup"),
        flag(
            "at-time",
            Kind::Text,
            "",
            "go back to this time of the backup: RFC 3339, \"2026-03-01 17:00\" or \"15m ago\"",
        ),
        past::BACKUP_CLOUD_METADATA,
        past::BACKUP_KEY_FILE,
        past::BACKUP_URL,
        flag("delete", Kind::Bool, "false", "also delete keys that did not exist then"),
        flag("dry-run", Kind::Bool, "false", "only show what would be written"),
        flag("from-key", Kind::Bool, "false", "all keys at or after <key>"),
        flag("hex-keys", Kind::Bool, "false", "<key> and [range_end] are given in hexadecimal"),
        flag("keep-rev", Kind::List, "", "leave keys alone that were last written in these revisions"),
        flag("kubernetes-namespace", Kind::Text, "", "this namespace with all its objects, instead of <key>"),
        past::KUBERNETES_PREFIX,
        flag(
            "locks",
            Kind::Bool,
            "false",
            "also write keys that are named after their lease, like those of locks",
        ),
        flag("max-mod-rev", Kind::Int, "0", "leave keys alone that have changed after this revision"),
        flag(
            "old-encodings",
            Kind::Bool,
            "false",
            "also write objects whose encryption key or version no present one has",
        ),
        flag("other-cluster", Kind::Bool, "false", "accept objects from another Kubernetes cluster"),
        flag("overwrite", Kind::Bool, "false", "also replace values that are different now"),
        flag("prefix", Kind::Bool, "false", "all keys that begin with <key>"),
        flag("rev", Kind::Int, "0", "go back to this revision of the cluster, the snapshot or the backup"),
        flag("show", Kind::Uint, "20", "number of rows in each list (0: all)"),
        flag(
            "since",
            Kind::Text,
            "",
            "list changes from this revision on; for a backup, from this time on instead of 1h",
        ),
        flag("snapshot", Kind::Text, "", "go back to the state in this snapshot file"),
        flag("timeline", Kind::Uint, "0", "number of the timeline, if the backup has several"),
        flag(
            "without-leases",
            Kind::Bool,
            "false",
            "also write keys whose lease has ended; they never expire",
        ),
        short('y', flag("yes", Kind::Bool, "false", "write without asking")),
    ],
    run: Some(|call| Box::pin(run(call))),
    ..DEFAULTS
};

/// One run of the command.
struct Revert {
    flags: Flags,
    client: Client,
    selection: Selection,
    backup: Option<Backup>,
    /// The flags that each printed command repeats.
    connection: Vec<String>,
    is_json: bool,
}

async fn run(Call { mut flags, args, .. }: Call) -> Result<(), Failure> {
    let is_yaml = flags.text("write-out") == "yaml";
    if let Some(format) = flags.by_name("write-out").filter(|_| is_yaml) {
        flags.set(format, "simple").map_err(Failure::args)?;
    }

    let has_moment = moment::is_given(&flags)?;
    if !has_moment && (is_yaml || flags.is_on("yes")) {
        return Err(Failure::args(
            "give a moment with --rev, --snapshot or --at-time; without --yes and -w yaml, the recent changes are listed",
        ));
    }
    if is_yaml && flags.is_on("delete") {
        return Err(Failure::args("a file for `kubectl apply` cannot delete; leave out --delete or -w yaml"));
    }

    let mut revert = Revert::connect(flags, &args).await?;
    let mut signals = Signals::with_hangup()?;
    unless_interrupted(&mut signals, backup::use_default(&mut revert)).await?;

    if !has_moment {
        return unless_interrupted(&mut signals, changes::list(&revert)).await;
    }
    let (moment, plan) = unless_interrupted(&mut signals, revert.plan(is_yaml)).await?;
    if is_yaml {
        revert.print_manifests(&plan)
    } else {
        write::run(&revert, &moment, plan, &mut signals).await
    }
}

/// Drops `work` at a signal, which removes its temporary files.
async fn unless_interrupted<T>(
    signals: &mut Signals,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    tokio::select! {
        biased;
        () = signals.next() => Err(Failure::new(code::INTERRUPTED, "interrupted")),
        result = work => result,
    }
}

impl Revert {
    async fn connect(mut flags: Flags, args: &[Bytes]) -> Result<Revert, Failure> {
        let selection = Selection { keys: keys(&flags, args)?, registry: past::registry(&flags) };
        let backup = if backup::has_default(&flags)? { None } else { backup::of_flags(&mut flags)? };
        let connection = global::repeat(&flags);
        let Global { style, options, command_timeout } = Global::resolve(&mut flags, "client").await?;
        if !matches!(style.format, Format::Simple | Format::Json) {
            return Err(Failure::new(
                code::BAD_FEATURE,
                "unsupported output format; use simple, json or yaml",
            ));
        }
        let client = call::connect_bulk(options, &flags).await?.with_timeout(Some(command_timeout));
        Ok(Revert { flags, client, selection, backup, connection, is_json: style.format == Format::Json })
    }

    async fn plan(&self, is_yaml: bool) -> Result<(Moment, Plan), Failure> {
        let flags = &self.flags;
        let kept: Result<_, _> = flags.list("keep-rev").iter().map(|text| text.parse::<i64>()).collect();
        let options = Options {
            locks: flags.is_on("locks"),
            old_encodings: flags.is_on("old-encodings"),
            other_cluster: is_yaml || flags.is_on("other-cluster"),
            kept_revisions: kept.map_err(|_| Failure::args("--keep-rev needs revisions, such as 12,15"))?,
            overwrite: flags.is_on("overwrite"),
            delete: flags.is_on("delete"),
            without_leases: flags.is_on("without-leases"),
            max_mod_revision: Some(flags.int("max-mod-rev")).filter(|revision| *revision > 0),
        };

        let (moment, past) = moment::open(self).await?;
        let _progress = terminal::progress::spinner("comparing");
        let plan =
            Plan::make(&self.client, &past, self.selection.clone(), &options).await.map_err(explain)?;

        if plan.unchanged == 0 && plan.steps.is_empty() && !options.delete {
            let advice = match &self.selection.keys {
                Keys::Range((_, end)) if end.is_empty() => "add --prefix for all keys that begin with it",
                Keys::Range(_) => "check the keys",
                Keys::Namespace(_) => "check the name and --kubernetes-prefix",
            };
            let text = format!(
                "no such key exists at {}; {advice}, or choose a moment before the deletion",
                moment.name
            );
            return Err(Failure::new(code::GENERAL, text));
        }
        Ok((moment, plan))
    }

    fn print_manifests(&self, plan: &Plan) -> Result<(), Failure> {
        let mut count = 0;
        let print = |document: String| {
            count += 1;
            print!("{document}");
        };
        for line in plan.manifests(self.limit(), print)? {
            eprintln!("{line}");
        }
        for warning in plan.warnings.iter().take(self.limit()) {
            eprintln!("Warning: {warning}");
        }
        eprintln!(
            "Objects printed: {count}, unchanged in the cluster: {}. Nothing was written to the cluster.",
            plan.unchanged
        );

        if count == 0 && plan.writes().next().is_some() {
            return Err(Failure::new(
                code::GENERAL,
                "none of the keys is an object for `kubectl apply`; leave out -w yaml",
            ));
        }
        Ok(())
    }

    /// Returns the number of rows in a list.
    fn limit(&self) -> usize {
        rows_max(&self.flags)
    }

    /// Returns this command with the flags of a fixed moment.
    fn command(&self, words: Vec<String>) -> String {
        self.selection.command(&self.with_flags(words))
    }

    /// Adds the flags of this command that name neither the keys nor the moment.
    fn with_flags(&self, mut words: Vec<String>) -> Vec<String> {
        let flags = &self.flags;
        for name in [
            "overwrite",
            "delete",
            "without-leases",
            "locks",
            "old-encodings",
            "other-cluster",
            "backup-cloud-metadata",
        ] {
            if flags.is_on(name) {
                words.push(format!("--{name}"));
            }
        }

        if flags.changed("max-mod-rev") {
            words.push(format!("--max-mod-rev={}", flags.int("max-mod-rev")));
        }
        if flags.changed("keep-rev") {
            words.push(format!("--keep-rev={}", shell_word(flags.list("keep-rev").join(",").as_bytes())));
        }
        for name in ["snapshot", "backup-url", "backup-key-file"] {
            if flags.changed(name) {
                words.push(format!("--{name}={}", shell_word(flags.text(name).as_bytes())));
            }
        }
        [&words[..], &self.connection].concat()
    }
}

/// Returns the limit that `--show` sets.
pub fn rows_max(flags: &Flags) -> usize {
    usize::try_from(flags.uint("show")).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX)
}

fn from_hex(text: &Bytes) -> Option<Bytes> {
    data_encoding::HEXLOWER_PERMISSIVE.decode(text).ok().map(Bytes::from)
}

fn keys(flags: &Flags, args: &[Bytes]) -> Result<Keys, Failure> {
    let decoded: Option<Vec<Bytes>> =
        if flags.is_on("hex-keys") { args.iter().map(from_hex).collect() } else { Some(args.to_vec()) };
    let args = &decoded
        .ok_or_else(|| Failure::args("with --hex-keys, write each byte as two digits, as in 2f61"))?[..];
    let namespace = flags.changed("kubernetes-namespace").then(|| flags.text("kubernetes-namespace"));
    Ok(match (namespace, args, flags.is_on("prefix"), flags.is_on("from-key")) {
        (Some(name), [], false, false) if !name.is_empty() && !name.contains('/') => {
            Keys::Namespace(name.to_owned())
        }
        (Some(_), ..) => {
            return Err(Failure::args(
                "--kubernetes-namespace needs the name of a namespace, and no key, --prefix or --from-key",
            ));
        }
        (None, [key], true, false) => Keys::Range(range::prefix(key)),
        (None, [key], false, true) => Keys::Range(range::from_key(key)),
        (None, [key], false, false) if !key.is_empty() => Keys::Range((key.clone(), Bytes::new())),
        (None, [key, end], false, false) if key < end => Keys::Range((range::from_key(key).0, end.clone())),
        _ => {
            return Err(Failure::args(
                "revert command needs a key, optionally with one of --prefix, --from-key and a greater range_end; or \
                 --kubernetes-namespace",
            ));
        }
    })
}

/// Adds what to do to an error of the cluster.
pub fn explain(error: Error) -> Failure {
    let advice = match error {
        Error::Reported => return Failure::silent(code::GENERAL),
        _ if error.is_denied() => {
            "the user must be permitted to read all chosen keys, and to write those that differ. Choose fewer keys or \
             another --user; --dry-run and -w yaml only read"
        }
        _ if error.has(USER_NAME_EMPTY) => "give --user, or --cert and --key",
        _ if error.is_compacted() => "use --backup-url or --snapshot",
        _ if error.is_transient() => {
            "check --endpoints and `etcdctl endpoint health`, or raise --command-timeout"
        }
        // The client's error gets the hint that it has in other commands.
        Error::Cluster(error) => return error.into(),
        _ => return error.into(),
    };

    // Wrapped in this source, the client's error gets no second advice from the hints.
    Failure::new(code::GENERAL, format!("{error}; {advice}")).with_source(error)
}
