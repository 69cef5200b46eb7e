//! `etcdutl salvage`
use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use cli::flag::flag;
use cli::{Failure, Flags, Kind};
use kubernetes::registry::{Place, Registry};
use offline::cmd::restore::{FLAGS, execute_quietly, options};
use offline::settings::{MemberSettings, inherit_owner};
use salvage::{Evidence, Finding, Input, Report, Verdict};
use serde_json::json;

use super::exchange::Exchange;
use super::newest::{self, Newest};
use super::{failure, others};
use crate::Command;
use crate::cmd::backup::{CLOUD_METADATA, KEY_FILE, TIMELINE, wants_json, work};
use restore::REVISION_BUMP;

/// Length of each list in the text.
const LISTED_MAX: usize = 20;

pub static COMMAND: Command = Command {
    usage: "salvage <data dir or snapshot> --data-dir {output dir} [options]",
    about: "Builds a working data directory from a damaged one",
    details: "Builds a working data directory from a damaged one of Balsa or Go etcd, or from a damaged snapshot.\n\
              By default, the result is a cluster of one, with the name and the peer URLs of the old member.\n\
              --in-place sets the old files aside in the directory. With --data-dir, they are not touched.\n\n  \
              etcdutl salvage /var/lib/etcd --in-place\n\n\
              If writes may be missing, the command lists them and stops. With --accept-loss, it goes on and raises\n\
              the revision. A dry run exits with 0 for every verdict. With -w json, the verdict is exact, complete\n\
              or lossy, and keys are in base64.",
    flags: FLAGS,
    shared: &[
        flag("accept-loss", Kind::Bool, "false", "go on although writes may be missing"),
        newest::BACKUP_INTERVAL,
        newest::BACKUP_URL,
        CLOUD_METADATA,
        flag("dry-run", Kind::Bool, "false", "only report what can be salvaged; needs space in TMPDIR"),
        flag("in-place", Kind::Bool, "false", "put the result in the place of the old files, which are kept"),
        KEY_FILE,
        others::LOST,
        flag("old-wal-dir", Kind::Text, "", "the --wal-dir of the damaged member, if it has one"),
        flag("snapshot", Kind::Text, "", "an older snapshot of the same cluster, to fill what is lost"),
        TIMELINE,
        flag(
            "without-auth",
            Kind::Bool,
            "false",
            "accept a result without authentication, although it may have been on",
        ),
        others::YES,
    ],
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let settings = MemberSettings::read(flags)?;
    let mut flags = flags.clone();
    settings.fill(&mut flags, "old-wal-dir", "wal-dir")?;
    settings.fill_backup(&mut flags)?;
    let flags = &flags;

    let Some(old) = super::source(args, &settings) else {
        return Err(Failure::args("salvage requires the damaged data directory or snapshot"));
    };

    let is_json = wants_json(flags)?;
    let is_in_place = is_in_place(flags, args)?;
    let exchange = is_in_place.then(|| Exchange::open(&old, flags.text("old-wal-dir"))).transpose()?;
    if let Some(exchange) = &exchange
        && exchange.resume(flags)?
    {
        return Ok(());
    }

    let (mut input, _lock) = super::open(&old, flags.text("old-wal-dir"))?;
    let mut options = options(old.clone(), flags, &settings)?;
    check_options(flags, &options, is_in_place)?;
    input.snapshot = flags.changed("snapshot").then(|| flags.text("snapshot").into());
    input.drops_lost_auth = flags.is_on("without-auth");

    let evidence = Evidence::read_any(input.clone()).map_err(failure)?;
    let backup = Newest::find(flags, &evidence)?;
    if let Some(backup) = &backup {
        eprintln!("The backup ends with {}.", backup.end());
    }
    let copies = Copies { input, evidence: &evidence, backup: backup.as_ref() };
    if copies.newer_backup().is_none() {
        evidence.check_has_data().map_err(failure)?;
    }

    if flags.is_on("dry-run") {
        return dry_run(&copies, &old, is_json);
    }

    choose_identity(&evidence, flags, settings.get("name"), is_in_place, &mut options)?;
    let members = evidence.members();
    let own = evidence.member().map(|own| own.id);
    let lost = flags.list("lost");
    let is_guarded = is_in_place || options.identity.is_some();
    if is_guarded {
        guard_against_running_members(flags, &copies, is_in_place)?;
    }
    let check_members = |later: &store::Members| match is_guarded {
        true => others::refuse_later_members(later, &members, own, &lost),
        false => Ok(()),
    };

    if options.identity.is_none() && members.list.len() > 1 && evidence.cluster_id().is_none() {
        eprintln!(
            "Warning: without the log, the other members cannot be removed. Keep them off, because a majority of them \
             would go on as a second cluster."
        );
    }

    let mut build = |db: &Path, bump: &mut u64| {
        let report = copies.salvage(db, check_members).map_err(|error| error.to_string())?;
        print(&report, is_json);
        if report.verdict == Verdict::Lossy && !flags.is_on("accept-loss") {
            return Err("nothing was written; to go on with this result, add --accept-loss".into());
        }
        if report.verdict != Verdict::Exact && *bump == 0 {
            *bump =
                REVISION_BUMP + copies.newer_backup().map_or(0, |backup| backup.revisions_behind(&evidence));
        }
        Ok("a salvage".into())
    };

    if let Some(exchange) = exchange {
        exchange.run(options, &members, own, &mut build)?;
        eprintln!(
            "Done. The old files are in {}. Start the member with its usual flags. Keep any other members off, and add them again.",
            exchange.kept.display()
        );
        return Ok(());
    }

    execute_quietly(&options, &mut build)?;
    if let Ok(owner) = old.join("member").metadata() {
        for dir in options.wal_dir.iter().chain([&options.data_dir]) {
            inherit_owner(dir, &owner)?;
        }
    }
    print_next_steps(&options)
}

/// Without a source and a target, the directory of the member's settings is salvaged in place.
fn is_in_place(flags: &Flags, args: &[Bytes]) -> Result<bool, Failure> {
    let has_target = flags.changed("data-dir") || flags.changed("wal-dir");
    if flags.is_on("in-place") && has_target {
        return Err(Failure::args(
            "--in-place creates no directory; leave out --data-dir and --wal-dir, and name the log with --old-wal-dir",
        ));
    }
    Ok(flags.is_on("in-place") || (args.is_empty() && !has_target))
}

fn check_options(flags: &Flags, options: &restore::Options, is_in_place: bool) -> Result<(), Failure> {
    if flags.is_on("mark-compacted") && options.revision_bump == 0 {
        return Err(Failure::args("--mark-compacted needs --bump-revision"));
    }
    let lacks_new_wal_dir = flags.changed("old-wal-dir") && options.wal_dir.is_none();
    if lacks_new_wal_dir && !is_in_place && !flags.is_on("dry-run") {
        return Err(Failure::args(
            "the member must not start with its old log; add --wal-dir with a new directory",
        ));
    }
    Ok(())
}

fn dry_run(copies: &Copies<'_>, old: &Path, is_json: bool) -> Result<(), Failure> {
    let dir = work::temporary_dir(&std::env::temp_dir())?;
    print(&copies.salvage(&dir.path().join("db"), |_| Ok(())).map_err(failure)?, is_json);
    if old.is_dir() {
        eprintln!(
            "If no other copy is newer or has more keys, run the command again with --in-place instead of --dry-run."
        );
    }
    Ok(())
}

/// Guards against split brain: the result keeps the identity of its member, and the other members may still run.
fn guard_against_running_members(
    flags: &Flags,
    copies: &Copies<'_>,
    is_in_place: bool,
) -> Result<(), Failure> {
    if let Some(backup) = copies.newer_backup() {
        backup.refuse_growth(flags)?;
    }
    let members = copies.evidence.members();
    if members.list.len() > 1 {
        // A script has to answer with --accept-loss, which such a result always needs.
        eprintln!("If the other members are merely unreachable, the result becomes a second cluster.");
        let needs_confirmation = is_in_place && flags.is_on("accept-loss") && !flags.is_on("yes");
        if needs_confirmation && std::io::stdin().is_terminal() {
            others::confirm_loss(&members, copies.evidence.member().map(|own| own.id), &flags.list("lost"))?;
        }
    }
    Ok(())
}

fn print_next_steps(options: &restore::Options) -> Result<(), Failure> {
    let member = options.local_member()?;
    let dir = options.data_dir.display();
    let identity = format!("{} at {}", member.name, member.peer_urls.join(","));
    eprintln!(
        "Created {dir} for the member {}. Move it to the place of the old directory, and start the member. For another name or URL, give the flags of a restore.",
        identity.escape_debug()
    );
    if let Some(dir) = &options.wal_dir {
        eprintln!(
            "Before the start, also put {} in the place of its --wal-dir. The old log would spoil the result.",
            dir.display()
        );
    }
    if options.identity.is_some() {
        eprintln!(
            "The other members are removed. Keep them off, move their data directories away, and add them again. Keep those files, which may have later writes."
        );
    }
    Ok(())
}

/// The files of the member, and its backup.
struct Copies<'a> {
    input: Input,
    evidence: &'a Evidence,
    backup: Option<&'a Newest>,
}

impl Copies<'_> {
    fn newer_backup(&self) -> Option<&Newest> {
        self.backup.filter(|backup| backup.replaces_member())
    }

    /// Writes the best possible database to `db`. `check_members` can refuse those of a newer backup.
    fn salvage(
        &self,
        db: &Path,
        check_members: impl FnOnce(&store::Members) -> salvage::Result<()>,
    ) -> salvage::Result<Report> {
        if let Some(backup) = self.newer_backup() {
            return backup.write(db, |store| {
                let own = self.evidence.members().list;
                if !own.is_empty() && !own.keys().any(|id| store.members().is_known_id(*id)) {
                    return Err(
                        "the backup belongs to another cluster; to go on without it, add --backup-url="
                            .into(),
                    );
                }
                check_members(store.members())?;
                Report::of_backup(store, backup.end(), self.evidence.end())
            });
        }
        let alone = self.evidence.salvage(db);
        let verdict = alone.as_ref().map_or(Verdict::Lossy, |report| report.verdict);
        // A database that passes all checks can still have a stale page, so only an exact result needs no backup.
        let Some(backup) = self.backup.filter(|_| verdict != Verdict::Exact) else { return alone };

        let _ = std::fs::remove_file(db);
        let error = match self.continue_backup(db, backup) {
            // The operator's snapshot may fill gaps that the backup cannot.
            Ok(report) if report.verdict == Verdict::Lossy && self.input.snapshot.is_some() => None,
            Ok(report) => return Ok(report),
            Err(error) => Some(error),
        };
        if let Some(error) = &error {
            // An outage must not cost keys that a dry run has promised.
            let is_outage =
                error.downcast_ref::<backup::Error>().is_some_and(|error| !error.is_of_one_object());
            if is_outage {
                return Err(format!(
                    "the backup cannot be used: {error}. To go on without it, add --backup-url="
                )
                .into());
            }
            eprintln!(
                "Warning: the backup cannot be used: {}.",
                kubernetes::printable_line(error.to_string().as_bytes())
            );
        }

        let _ = std::fs::remove_file(db);
        let mut report = self.evidence.salvage(db)?;
        // The error can name a temporary file, and repeated dry runs must give the same report.
        report
            .doubts
            .extend(error.map(|_| "The backup could not fill the gaps; run 'etcdutl backup verify'.".into()));
        Ok(report)
    }

    /// Salvages the files with an older backup. If the log continues the backup, the member's database is not needed.
    fn continue_backup(&self, db: &Path, backup: &Newest) -> salvage::Result<Report> {
        let older = db.with_extension("backup");
        let report = backup.write_for_replay(&older).and_then(|snapshot_origin| {
            let input = Input { snapshot: Some(older.clone()), snapshot_origin, ..self.input.clone() };
            Evidence::read(input)?.salvage(db)
        });
        let _ = std::fs::remove_file(older);
        // The base of a backup is a copy of a member's database, and may have inherited a stale page.
        report.map(|report| Report { verdict: report.verdict.max(Verdict::Complete), ..report })
    }
}

/// Gives the result the identity of the old member, unless the flags name another. Fails if that risks split brain.
fn choose_identity(
    evidence: &Evidence,
    flags: &Flags,
    name: Option<&str>,
    is_in_place: bool,
    options: &mut restore::Options,
) -> Result<(), Failure> {
    let members = evidence.members();
    let lost = flags.list("lost");
    let is_named = flags.changed("initial-cluster") || flags.changed("initial-advertise-peer-urls");
    let own = evidence
        .member()
        .or_else(|| members.list.values().find(|member| Some(member.name.as_str()) == name).cloned());
    let own_id = own.as_ref().map(|own| own.id);
    if let Some(member) =
        own.filter(|member| !is_named && !member.name.is_empty() && !member.peer_urls.is_empty())
        && let Ok(urls) = member.peer_urls.iter().map(|url| golang::Url::parse(url)).collect()
    {
        options.members = [(member.name.clone(), urls)].into();
        options.name = member.name;
    }

    // The old members need not be down for a snapshot, or for a copy that gets a new address.
    let local = options.local_member()?;
    let has_old_address = members.list.values().any(|member| member.peer_urls == local.peer_urls);
    let is_of_member = options.snapshot.is_dir() || options.snapshot.ends_with("snap/db");
    if is_in_place || has_old_address || (is_of_member && !is_named) {
        if members.list.is_empty() && !evidence.is_only_voter() && lost.is_empty() {
            return Err(failure(
                "the files do not tell whether there are other members; if none runs, add --lost=all",
            ));
        }
        others::refuse_living_quorum(&members, own_id, &lost)?;
    }
    if is_in_place && !is_named && own_id.is_none() {
        return Err(failure(
            "the files do not tell which member this is; add --name, --initial-cluster and --initial-advertise-peer-urls for it alone",
        ));
    }

    // The old members know this address, and might take the result for their own cluster.
    if let Ok(survivor) = evidence.survivor() {
        let had_other_members = survivor.members.list.len() > 1 || !survivor.members.removed.is_empty();
        let is_alone_at_old_address =
            options.members.len() == 1 && survivor.member.peer_urls == local.peer_urls;
        let has_other_token = flags.changed("initial-cluster-token") && local.id != survivor.member.id;
        if had_other_members && is_alone_at_old_address && !has_other_token {
            options.identity = Some(others::exclude(survivor));
        }
    }
    Ok(())
}

/// Returns the resource and the name of an object of Kubernetes.
fn object(key: &[u8]) -> Option<String> {
    let Place { resource, namespace, name } = Registry::new("/registry").place(key)?;
    Some(namespace.map_or(format!("{resource} {name}"), |namespace| format!("{resource} {namespace}/{name}")))
}

fn print(report: &Report, is_json: bool) {
    let Report {
        verdict,
        keys,
        unchecked_values,
        revision,
        index,
        term,
        last_revision,
        doubts,
        findings,
        is_pieced_together,
    } = report;

    if is_json {
        let row = |(key, finding): (&Bytes, &Finding)| {
            json!({
                "key": BASE64_STANDARD.encode(key),
                "key_text": String::from_utf8_lossy(key),
                "object": object(key),
                "finding": finding,
            })
        };
        let page = json!({
            "verdict": verdict,
            "keys": keys,
            "unchecked_values": unchecked_values,
            "revision": revision,
            "index": index,
            "pieced_together": is_pieced_together,
            "term": term,
            "last_revision": last_revision,
            "doubts": doubts,
            "findings": Vec::from_iter(findings.iter().map(row)),
        });
        println!("{}", kubernetes::printable_line(page.to_string().as_bytes()));
        return;
    }

    let state = format!("{keys} keys at revision {revision}, with all writes up to entry {index}");
    match verdict {
        Verdict::Exact => println!(
            "The result is exact: {state}.\n\
             A disk that ignores flushes can lose later ones without a trace. If yours does, add --bump-revision=1000000000."
        ),
        Verdict::Complete => println!(
            "The result is complete: {state}. {unchecked_values} values are not in the log, and have no checksum, as at any start. The revision is raised."
        ),
        Verdict::Lossy => {
            println!("The result may lack writes. It has {keys} keys, and gets a raised revision.")
        }
    }
    print_list(doubts.iter().cloned());
    println!("The files end with term {term}, index {index}, revision {last_revision}.");
    if *is_pieced_together {
        println!(
            "Older keys may be missing, whatever the index. If another member is intact, add a copy of its member/snap/db as --snapshot."
        );
    }

    let mut by_finding: BTreeMap<Finding, Vec<&Bytes>> = BTreeMap::new();
    for (key, finding) in findings {
        by_finding.entry(*finding).or_default().push(key);
    }
    for (finding, keys) in by_finding {
        println!("Keys: {} ({}):", keys.len(), finding.explanation());
        print_list(keys.into_iter().map(|key| {
            object(key).map_or_else(|| golang::quote(key), |name| name.escape_debug().to_string())
        }));
    }
}

fn print_list(mut lines: impl ExactSizeIterator<Item = String>) {
    lines.by_ref().take(LISTED_MAX).for_each(|line| println!("  {line}"));
    if lines.len() > 0 {
        println!("  and {} more, which -w json lists", lines.len());
    }
}
