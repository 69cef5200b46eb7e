//! `etcdutl snapshot restore`: flags, output and signals around the crate `restore`.

use std::io::{self, IsTerminal as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use bytes::Bytes;
use cli::failure::{Failure, code};
use cli::flag::{Flag, flag};
use cli::stdio::Blocking;
use cli::{Flags, Kind};
use golang::Url;
use restore::{Build, Cancel, Error, Event, Input, Options};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use store::Member;

use crate::progress::{self, Progress};
use crate::settings::{self, MemberSettings};
use crate::{Command, file, log};

const CALLER: &str = "cmd/restore.rs";

/// `etcdutl snapshot restore`
pub static COMMAND: Command = Command {
    usage: "restore <filename> --data-dir {output dir} [options]",
    about: "Creates the data directory of a member from a snapshot",
    details: "Creates the data directory of a member from a snapshot.\n\n\
              With the filename -, the snapshot is read from standard input.\n\n\
              By default, the revision is raised and the history compacted, so that clients read everything again, and\n\
              the cluster gets an ID that depends on the snapshot. With --bump-revision, the result is that of Go's\n\
              etcdutl. --bump-revision=0 keeps the revision and its history.",
    flags: FLAGS,
    run: Some(run),
    ..Command::DEFAULTS
};

/// The flags that describe the new member.
pub const FLAGS: &[Flag] = &[
    settings::CONFIG_FILE,
    flag("data-dir", Kind::Text, "", "data directory to create (default NAME.etcd)"),
    flag("wal-dir", Kind::Text, "", "WAL directory to create (default: in the data directory)"),
    flag(
        "initial-cluster",
        Kind::Text,
        "default=http://localhost:2380",
        "members of the new cluster with their peer URLs",
    ),
    flag("initial-cluster-token", Kind::Text, "etcd-cluster", "token of the new cluster"),
    flag(
        "initial-advertise-peer-urls",
        Kind::Text,
        "http://localhost:2380",
        "peer URLs of this member, separated by commas",
    ),
    flag("name", Kind::Text, "default", "name of this member"),
    flag(
        "skip-hash-check",
        Kind::Bool,
        "false",
        "accept a file without a hash, such as the database of a data directory, or with a wrong one",
    ),
    flag("initial-memory-map-size", Kind::Uint, "10737418240", "initial size of the memory map in bytes"),
    flag("bump-revision", Kind::Uint, "0", "amount to add to the latest revision; 0 keeps the history"),
    flag(
        "mark-compacted",
        Kind::Bool,
        "false",
        "compact all revisions up to the new one (required with a --bump-revision above 0)",
    ),
];

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let [arg] = args else { return Err(Failure::args("snapshot restore requires exactly one argument")) };
    if flags.changed("bump-revision") && (flags.uint("bump-revision") > 0) != flags.is_on("mark-compacted") {
        return Err(Failure::args("--mark-compacted required if --revision-bump > 0"));
    }

    let (flags, settings) = settings::complete(flags)?;
    let (path, input) = match &arg[..] {
        b"-" if io::stdin().is_terminal() => {
            return Err(Failure::args(
                "standard input is a terminal; add '< FILE', and give 'kubectl exec' the flag -i without -t",
            ));
        }
        b"-" => ("standard input".into(), Input::Stream(Box::new(Blocking(io::stdin())))),
        _ => (file::path(arg), Input::File),
    };

    let mut options = options(path, &flags, &settings)?;
    // A script for Go's tool can also ask for the history with `--mark-compacted=false`.
    let keeps_history = flags.changed("mark-compacted") && !flags.is_on("mark-compacted");
    if !flags.changed("bump-revision") && !keeps_history {
        options.revision_bump = restore::REVISION_BUMP;
        options.has_go_cluster_id = false;
    }
    execute(&options, &flags, input)?;
    if !options.has_go_cluster_id {
        eprintln!(
            "The revision was raised by {} and the history compacted, so that clients read everything again.\n\
             Restore all members with the same release. --bump-revision=0 keeps the history, and is needed beside Go's etcdutl.",
            options.revision_bump
        );
    }
    Ok(())
}

/// Runs a restore that a signal cancels, and reports its progress.
pub fn execute(options: &Options, flags: &Flags, input: Input<'_>) -> Result<(), Failure> {
    // The member's user owns a data directory that was prepared for it, or the parent of the one in its configuration.
    let places = options.data_dir.ancestors().take(if flags.changed("config-file") { 2 } else { 1 });
    let owner = places.flat_map(Path::metadata).next();
    execute_with(options, input, |_| true)?;

    if flags.changed("config-file") {
        eprintln!(
            "The new cluster is {}. Each member must be restored with this same list.",
            flags.text("initial-cluster")
        );
    }

    let is_root = rustix::process::geteuid().is_root();
    if flags.changed("config-file") && is_root && owner.as_ref().is_none_or(|owner| owner.uid() == 0) {
        eprintln!(
            "Warning: root owns the new files. Unless the member runs as root, run: chown -R USER: {:?}",
            options.data_dir
        );
    }
    if let Some(owner) = owner {
        for dir in options.wal_dir.iter().chain([&options.data_dir]) {
            settings::inherit_owner(dir, &owner)?;
        }
    }
    Ok(())
}

/// Like [`execute`], without etcd's log lines.
pub fn execute_quietly(options: &Options, build: Build<'_>) -> Result<(), Failure> {
    execute_with(options, Input::Built(build), |event| {
        matches!(event, Event::CheckStarted { .. } | Event::CheckFinished)
    })
}

fn execute_with(
    options: &Options,
    input: Input<'_>,
    is_shown: fn(&Event<'_>) -> bool,
) -> Result<(), Failure> {
    let cancel = Cancel::default();
    let on_signal = cancel.clone();
    let signal_thread = cancel_on_signal(move || on_signal.cancel())?;

    let mut bar = None;
    let restored = restore::restore_with(
        options,
        input,
        &mut |event| {
            if is_shown(&event) {
                report(event, options, &mut bar)
            }
        },
        &cancel,
    );

    restored.map_err(|error| match error {
        Error::Canceled => {
            // The signal thread ends the process, so that the exit status shows the signal.
            let _ = signal_thread.join();
            Failure::silent(code::INTERRUPTED)
        }
        Error::MissingHash => {
            Failure::new(code::GENERAL, "snapshot missing hash but --skip-hash-check=false").with_hint(
                "if the file is compressed, unpack it; for the database of a data directory, add --skip-hash-check; \
                 otherwise the snapshot is incomplete or was changed, so copy it again",
            )
        }
        Error::BrokenStream { bytes: 0 } => Failure::new(
            code::GENERAL,
            "standard input is empty; add '< FILE', and give 'kubectl exec' the flag -i",
        ),
        Error::BrokenStream { .. } => Failure::new(
            code::GENERAL,
            format!("{error}; nothing was restored. Send it again if the file is longer, or else use another snapshot"),
        ),
        Error::BumpTooHigh { bump, latest } => {
            Failure::args(format!("--bump-revision {bump} is too high for revision {latest}"))
        }
        error => error.into(),
    })
}

/// Converts the flags to options, and checks that they agree on the URLs of this member.
pub fn options(snapshot: PathBuf, flags: &Flags, settings: &MemberSettings) -> Result<Options, Failure> {
    let invalid = |text: String| Failure::new(code::GENERAL, text);
    let urls = flags.text("initial-advertise-peer-urls").split(',');
    let advertised = urls.map(Url::parse).collect::<Result<Vec<Url>, _>>().map_err(invalid)?;
    let urls_by_name = replica::bootstrap::parse(flags.text("initial-cluster"))?;

    let options = Options {
        snapshot,
        data_dir: match flags.text("data-dir") {
            "" => format!("{}.etcd", flags.text("name")).into(),
            dir => dir.into(),
        },
        wal_dir: Some(flags.text("wal-dir")).filter(|dir| !dir.is_empty()).map(PathBuf::from),
        name: flags.text("name").to_owned(),
        members: urls_by_name.into_iter().map(|(name, urls)| (name.to_owned(), urls)).collect(),
        token: flags.text("initial-cluster-token").to_owned(),
        revision_bump: flags.uint("bump-revision"),
        compacts_new_revision: flags.uint("bump-revision") > 0,
        identity: None,
        has_go_cluster_id: true,
        has_stored_members: settings.has_initial_members,
        skip_hash_check: flags.is_on("skip-hash-check"),
        map_min_bytes: flags.uint("initial-memory-map-size"),
    };

    check_advertised(&options.local_member()?, &advertised)?;
    Ok(options)
}

/// Checks that `local` has the advertised URLs. Waits for host names that cannot be resolved yet.
fn check_advertised(local: &Member, advertised: &[Url]) -> Result<(), replica::bootstrap::Error> {
    let deadline = std::time::Instant::now() + replica::bootstrap::RESOLVE_TIMEOUT;
    let retry = |url: &Url, error: &io::Error| {
        let fields = [("url", url.to_string().into()), ("error", error.to_string().into())];
        log::warn(CALLER, "failed to resolve URL Host", &fields);
        std::thread::sleep(replica::bootstrap::RESOLVE_PAUSE);
        std::time::Instant::now() < deadline
    };
    replica::bootstrap::check_advertised(local, advertised, nonblocking::net::lookup_blocking, &retry)
}

/// Starts a thread that calls `cancel` and ends the process when the process is interrupted.
pub fn cancel_on_signal(cancel: impl FnOnce() + Send + 'static) -> Result<JoinHandle<()>, Failure> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    cli::signals::take_over();
    Ok(std::thread::spawn(move || {
        if let Some(signal) = signals.forever().next() {
            cancel();
            cli::signals::end(signal);
        }
    }))
}

/// Writes the log lines of an event, or updates the progress bar.
fn report(event: Event<'_>, options: &Options, bar: &mut Option<Progress>) {
    match event {
        Event::Started { wal_dir } => log::info(CALLER, "restoring snapshot", &fields(options, wal_dir)),
        Event::CopyStarted { total_bytes } => *bar = Some(progress::bytes("copying", total_bytes)),
        Event::Copied { bytes } => bar.iter().for_each(|bar| bar.add(bytes)),
        Event::CheckStarted { total_bytes } => *bar = Some(file::scan("checking pages", total_bytes)),
        Event::CopyFinished | Event::CheckFinished => *bar = None,
        Event::Warning { text } => {
            let warning = "the restored data may lack the last writes";
            let dir = options.snapshot.parent().unwrap_or(&options.snapshot).with_file_name("wal");
            log::warn(
                CALLER,
                warning,
                &[("wal-dir", dir.display().to_string().into()), ("reason", text.into())],
            );
        }
        Event::ApplyingLog { dir, entries } => {
            let fields = [("wal-dir", dir.display().to_string().into()), ("entries", entries.into())];
            log::info(CALLER, "applying the log beside the database", &fields);
        }
        Event::BetterSource { text } => {
            log::warn(CALLER, "there is a better source", &[("reason", text.into())])
        }
        Event::RemovingMembers => {
            log::info(CALLER, "Trimming membership information from the backend...", &[])
        }
        Event::KeptNospace => log::warn(
            CALLER,
            "the snapshot has the alarm NOSPACE, so the new cluster refuses puts; when it runs and has room, run 'etcdctl alarm disarm'",
            &[],
        ),
        Event::KeptCorrupt => log::warn(
            CALLER,
            "the snapshot has the alarm CORRUPT, so the new cluster refuses writes; if its data is right, run 'etcdctl alarm disarm' there",
            &[],
        ),
        Event::BumpingRevision { latest, bumped, compacted } => {
            let fields = [
                ("latest-revision", latest.into()),
                ("bump-amount", options.revision_bump.into()),
                ("new-latest-revision", bumped.into()),
            ];
            log::info(CALLER, "bumping latest revision", &fields);
            log::info(CALLER, "marking revision compacted", &[("revision", compacted.into())]);
        }
        Event::MemberAdded { cluster_id, member } => {
            let fields = [
                ("cluster-id", format!("{cluster_id:x}").into()),
                ("local-member-id", "0".into()),
                ("added-peer-id", format!("{:x}", member.id).into()),
                ("added-peer-peer-urls", member.peer_urls.clone().into()),
                ("added-peer-is-learner", member.is_learner.into()),
            ];
            log::info(CALLER, "added member", &fields);
        }
        Event::Finished { wal_dir } => log::info(CALLER, "restored snapshot", &fields(options, wal_dir)),
    }
}

/// Returns the fields of the first and the last log line.
fn fields(options: &Options, wal_dir: &Path) -> [(&'static str, serde_json::Value); 5] {
    let text = |path: &Path| path.display().to_string().into();
    [
        ("path", text(&options.snapshot)),
        ("wal-dir", text(wal_dir)),
        ("data-dir", text(&options.data_dir)),
        ("snap-dir", text(&file::snap_dir(&options.data_dir))),
        ("initial-memory-map-size", options.map_min_bytes.into()),
    ]
}
