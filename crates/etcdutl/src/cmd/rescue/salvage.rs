//! `etcdutl salvage`
use std::collections::BTreeMap;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use cli::flag::flag;
use cli::{Failure, Flags, Kind};
use kubernetes::registry::{Place, Registry};
use offline::cmd::restore::{FLAGS, execute_quietly, options};
use salvage::{Evidence, Finding, Report, Verdict};
use serde_json::json;

use super::{REVISION_BUMP, failure, others};
use crate::cmd::backup::{wants_json, work};
use crate::{Command, file};

/// Length of each list in the text.
const LISTED_MAX: usize = 20;

pub static COMMAND: Command = Command {
    usage: "salvage <data dir or snapshot> --data-dir {output dir} [options]",
    about: "Builds a working data directory from a damaged one",
    details: "Builds a working data directory from a damaged one of Balsa or Go etcd, or from a damaged snapshot.\n\
              The input is not changed. By default, the result is a cluster of one, with the name and the peer URLs\n\
              of the old member.\n\n  \
              etcdutl salvage /var/lib/etcd --data-dir /var/lib/etcd-new\n\n\
              If writes may be missing, the command lists them and stops. With --accept-loss, it goes on and raises\n\
              the revision.",
    flags: FLAGS,
    shared: &[
        flag("accept-loss", Kind::Bool, "false", "go on although writes may be missing"),
        flag("dry-run", Kind::Bool, "false", "only report what can be salvaged; needs space in TMPDIR"),
        others::LOST,
        flag("old-wal-dir", Kind::Text, "", "the --wal-dir of the damaged member, if it has one"),
        flag("snapshot", Kind::Text, "", "an older snapshot of the same cluster, to fill what is lost"),
        flag(
            "without-auth",
            Kind::Bool,
            "false",
            "accept a result without authentication, although it may have been on",
        ),
    ],
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let [old] = args else {
        return Err(Failure::args("salvage requires the damaged data directory or snapshot"));
    };
    let (old, is_json) = (file::path(old), wants_json(flags)?);
    let ((mut input, _lock), mut options) =
        (super::open(&old, flags.text("old-wal-dir"))?, options(old.clone(), flags)?);
    if flags.is_on("mark-compacted") && options.revision_bump == 0 {
        return Err(Failure::args("--mark-compacted needs --bump-revision"));
    }
    if flags.changed("old-wal-dir") && options.wal_dir.is_none() && !flags.is_on("dry-run") {
        return Err(Failure::args(
            "the member must not start with its old log; add --wal-dir with a new directory",
        ));
    }
    input.snapshot = flags.changed("snapshot").then(|| flags.text("snapshot").into());
    input.drops_lost_auth = flags.is_on("without-auth");
    let evidence = Evidence::read(input).map_err(failure)?;
    if flags.is_on("dry-run") {
        let dir = work::temporary_dir(&std::env::temp_dir())?;
        print(&evidence.salvage(&dir.path().join("db")).map_err(failure)?, is_json);
        return Ok(());
    }
    let is_named = flags.changed("initial-cluster") || flags.changed("initial-advertise-peer-urls");
    if let Some(member) = evidence
        .member()
        .filter(|member| !is_named && !member.name.is_empty() && !member.peer_urls.is_empty())
        && let Ok(urls) = member.peer_urls.iter().map(|url| golang::Url::parse(url)).collect()
    {
        (options.members, options.name) = ([(member.name.clone(), urls)].into(), member.name);
    }
    // The old members know this address, and might take the result for their own cluster.
    let urls = options.local_member()?.peer_urls;
    if let Ok(survivor) = evidence.survivor()
        && survivor.members.list.len() > 1
        && options.members.len() == 1
        && survivor.member.peer_urls == urls
        && (!flags.changed("initial-cluster-token") || options.local_member()?.id == survivor.member.id)
    {
        others::refuse_living_quorum(&survivor, &flags.list("lost"))?;
        options.identity = Some(others::exclude(survivor));
    }
    execute_quietly(&options, &mut |db: &Path, bump: &mut u64| {
        let report = evidence.salvage(db).map_err(|error| error.to_string())?;
        print(&report, is_json);
        if report.verdict == Verdict::Lossy && !flags.is_on("accept-loss") {
            return Err("nothing was written; to go on with this result, add --accept-loss".into());
        }
        if report.verdict != Verdict::Exact && *bump == 0 {
            *bump = REVISION_BUMP;
        }
        Ok("a salvage".into())
    })?;
    if let Ok(owner) = old.join("member").metadata() {
        options
            .wal_dir
            .iter()
            .chain([&options.data_dir])
            .try_for_each(|dir| super::inherit_owner(dir, &owner))?;
    }
    let (member, dir) = (options.local_member()?, options.data_dir.display());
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
        eprintln!("The other members are removed. Keep them off, and add them again with empty directories.");
    }
    Ok(())
}

/// Returns the resource and the name of an object of Kubernetes.
fn object(key: &[u8]) -> Option<String> {
    let Place { resource, namespace, name } = Registry::new("/registry").place(key)?;
    Some(namespace.map_or(format!("{resource} {name}"), |namespace| format!("{resource} {namespace}/{name}")))
}

fn print(report: &Report, is_json: bool) {
    let Report { verdict, keys, unchecked_values, revision, index, doubts, findings } = report;
    if is_json {
        let row = |(key, finding): (&Bytes, &Finding)| json!({"key": BASE64_STANDARD.encode(key), "key_text": String::from_utf8_lossy(key), "object": object(key), "finding": finding});
        let page = json!({
            "verdict": verdict, "keys": keys, "unchecked_values": unchecked_values, "revision": revision, "index": index,
            "doubts": doubts, "findings": Vec::from_iter(findings.iter().map(row)),
        });
        return println!("{}", kubernetes::printable_line(page.to_string().as_bytes()));
    }
    let state = format!("{keys} keys at revision {revision}, with all writes up to entry {index}");
    match verdict {
        Verdict::Exact => println!(
            "The result is exact: {state}.\n\
             A disk that ignores flushes can lose later ones without a trace. If yours does, add --bump-revision={REVISION_BUMP}."
        ),
        Verdict::Complete => println!(
            "The result is complete: {state}. {unchecked_values} values are not in the log, and have no checksum, as at any start. The revision is raised."
        ),
        Verdict::Lossy => {
            println!("The result may lack writes. It has {keys} keys, and gets a raised revision.")
        }
    }
    print_list(doubts.iter().cloned());
    let mut by_finding: BTreeMap<Finding, Vec<&Bytes>> = BTreeMap::new();
    findings.iter().for_each(|(key, finding)| by_finding.entry(*finding).or_default().push(key));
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
