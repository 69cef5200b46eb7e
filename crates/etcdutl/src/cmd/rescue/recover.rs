//! `etcdutl recover`
use std::fs;
use std::path::Path;

use bytes::Bytes;
use cli::flag::{flag, short};
use cli::{Failure, Flags, Kind};
use disk::{Disk, OsDisk};
use offline::cmd::restore::execute_quietly;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use salvage::{Evidence, Survivor};

use super::others::{self, describe, others, refuse_living_quorum};
use super::{REVISION_BUMP, failure};
use crate::{Command, file};

pub static COMMAND: Command = Command {
    usage: "recover <data dir>",
    about: "Makes a stopped member the only one, after a majority is lost for good",
    details: "Makes a stopped member of Balsa or Go etcd the only one, after a majority is lost for good. The member\n\
              then starts with its unchanged flags. The command shows its plan and asks.\n\n\
              Run it for one member only: the one with the highest term, and then the highest index.\n\
              'etcdctl diagnostic' names that member.",
    flags: &[
        flag("dry-run", Kind::Bool, "false", "only show the plan"),
        others::LOST,
        flag("wal-dir", Kind::Text, "", "the --wal-dir of the member, if it has one"),
        short('y', flag("yes", Kind::Bool, "false", "do not ask")),
    ],
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let [dir] = args else {
        return Err(Failure::args("recover requires the data directory of a stopped member"));
    };
    if flags.text("write-out") != "simple" {
        return Err(Failure::args("recover only prints text; leave out -w"));
    }
    let dir = file::path(dir);
    let (input, _lock) = super::open(&dir, flags.text("wal-dir"))?;
    let evidence = Evidence::read(input).map_err(failure)?;
    let survivor = evidence.check_intact().and_then(|()| evidence.survivor()).map_err(failure)?;
    if survivor.members.voters().eq([survivor.member.id]) {
        return Err(failure(
            "this member is already the only voter; start it, or run 'etcdutl salvage' if it does not start",
        ));
    }
    let kept = dir.join(format!("before-recover-{}", chrono::Utc::now().format("%Y%m%d-%H%M%S")));
    print_plan(&survivor, &kept);
    refuse_living_quorum(&survivor, &flags.list("lost"))?;
    if flags.is_on("dry-run") {
        return Ok(());
    }
    if !flags.is_on("yes") {
        cli::output::check()?;
        eprint!("Are the others lost for good, and not merely unreachable? [y/N] ");
        if !["y", "yes"].contains(&&*cli::prompt::word().unwrap_or_default().0.to_lowercase()) {
            return Err(failure("nothing was changed; answer y, or add --yes"));
        }
        refuse_living_quorum(&survivor, &flags.list("lost"))?;
    }
    let owner = dir.join("member").metadata()?;
    let own_wal_dir = Some(Path::new(flags.text("wal-dir"))).filter(|_| flags.changed("wal-dir"));
    let wal_dir = own_wal_dir
        .filter(|wal_dir| wal_dir.canonicalize().ok() != restore::wal_dir(&dir).canonicalize().ok());
    let options = options(survivor, &kept, wal_dir);
    execute_quietly(&options, &mut |db: &Path, _: &mut u64| {
        evidence.apply_tail(db).map(|_| String::new()).map_err(|error| error.to_string())
    })?;
    options.wal_dir.iter().chain([&kept]).try_for_each(|new| super::inherit_owner(new, &owner))?;
    exchange(&dir, &kept, wal_dir.zip(options.wal_dir.as_deref()))?;
    println!(
        "\nDone. Keep the old members off, because a majority of them could take writes without this one.\n\
         Start the member with its usual flags. Then grow to three members, one at a time:\n  \
         etcdctl member add NAME --learner --peer-urls=URL\n  \
         start it with an empty data directory and --wal-dir, and the settings that this prints\n  \
         etcdctl member promote ID\n\
         To go back instead, stop the member, and put {} in the place of {}.",
        kept.join("member").display(),
        dir.join("member").display()
    );
    options.wal_dir.iter().for_each(|kept| println!("The old log is in {}.", kept.join("old").display()));
    Ok(())
}

fn print_plan(survivor @ Survivor { member, cluster_id, index, term, tail, .. }: &Survivor, kept: &Path) {
    println!(
        "The log of {} ends with term {term}, index {index}. The plan for cluster {cluster_id:x}:",
        describe(member)
    );
    others(survivor).for_each(|other| {
        println!("  Remove {}. If it returns, it exits as soon as it reaches this member.", describe(other))
    });
    println!(
        "  Keep all entries, including the last {tail}, which are not known to be committed. Writes that only the others have are lost."
    );
    println!(
        "  Raise the revision by {REVISION_BUMP} and compact the history, so that clients read everything again."
    );
    println!("  Keep the present files in {}.", kept.display());
}

fn options(survivor: Survivor, kept: &Path, wal_dir: Option<&Path>) -> restore::Options {
    restore::Options {
        snapshot: disk::parent(kept).into(),
        data_dir: kept.into(),
        wal_dir: wal_dir.zip(kept.file_name()).map(|(dir, name)| dir.join(name)),
        name: survivor.member.name.clone(),
        members: Default::default(),
        token: String::new(),
        revision_bump: REVISION_BUMP,
        skip_hash_check: false,
        map_min_bytes: 0,
        identity: Some(others::exclude(survivor)),
    }
}

/// Exchanges the old files with the new ones in `kept`. There is no moment without a directory `member`, in which a start
/// would create an empty cluster. A separate directory of the log may be a mount point, so its files are moved.
fn exchange(dir: &Path, kept: &Path, wal_dirs: Option<(&Path, &Path)>) -> Result<(), Failure> {
    let (old, new) = (dir.join("member"), kept.join("member"));
    renameat_with(CWD, &old, CWD, &new, RenameFlags::EXCHANGE).map_err(|error| {
        failure(format!(
            "cannot exchange {} with the result in {}: {error}; move the two yourself",
            old.display(),
            new.display()
        ))
    })?;
    if let Some((dir, kept)) = wal_dirs {
        let aside = kept.join("old");
        fs::create_dir(&aside)?;
        for (from, to) in [(dir, &*aside), (kept, dir)] {
            for name in OsDisk.list(from)?.into_iter().filter(|name| name.contains(".wal")) {
                fs::rename(from.join(&name), to.join(&name))?;
            }
            OsDisk.sync_dir(to)?;
        }
    }
    Ok(OsDisk.sync_dir(kept).and_then(|()| OsDisk.sync_dir(dir))?)
}
