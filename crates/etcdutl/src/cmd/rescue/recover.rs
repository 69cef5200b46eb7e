//! `etcdutl recover`
use std::io::IsTerminal as _;
use std::path::Path;

use backup::Relation;
use bytes::Bytes;
use cli::flag::flag;
use cli::{Failure, Flags, Kind};
use offline::settings;
use restore::REVISION_BUMP;
use salvage::{Evidence, Survivor};

use super::exchange::Exchange;
use super::failure;
use super::newest::{self, Newest};
use super::others::{self, describe, others, refuse_living_quorum};
use crate::Command;
use crate::cmd::backup::{ACCESS_FLAGS, TIMELINE};

pub static COMMAND: Command = Command {
    usage: "recover <data dir>",
    about: "Makes a stopped member the only one, for disaster recovery after quorum loss",
    details: "Makes a stopped Balsa or Go etcd member the only one, after a majority is lost for good. The member\n\
              then starts with its unchanged flags. The command shows its plan and asks.\n\n\
              Run it for one member only: the one with the highest term, and then the highest index.\n\
              'etcdctl diagnostic' names that member. Rule out a network partition first, or you risk split brain.",
    shared: ACCESS_FLAGS,
    flags: &[
        newest::BACKUP_INTERVAL,
        newest::BACKUP_URL,
        settings::CONFIG_FILE,
        flag("dry-run", Kind::Bool, "false", "only show the plan"),
        others::LOST,
        TIMELINE,
        flag(
            "trust-backup",
            Kind::Bool,
            "false",
            "without a terminal, do not ask if the backup is newer than the member and has stopped growing",
        ),
        flag("wal-dir", Kind::Text, "", "the --wal-dir of the member, if it has one"),
        others::YES,
    ],
    run: Some(run),
    ..Command::DEFAULTS
};

fn run(flags: &Flags, args: &[Bytes]) -> Result<(), Failure> {
    let (flags, settings) = &settings::complete(flags)?;
    let Some(dir) = super::source(args, settings) else {
        return Err(Failure::args("recover requires the data directory of a stopped member"));
    };
    if flags.text("write-out") != "simple" {
        return Err(Failure::args("recover only prints text; leave out -w"));
    }

    let exchange = Exchange::open(&dir, flags.text("wal-dir"))?;
    if exchange.resume(flags)? {
        return Ok(());
    }

    let (input, _lock) = super::open(&dir, flags.text("wal-dir"))?;
    let evidence = Evidence::read(input).map_err(failure)?;
    for finding in evidence.check_intact().map_err(failure)? {
        eprintln!("Warning: {finding}.");
    }
    let survivor = evidence.survivor().map_err(failure)?;
    if evidence.is_only_voter() {
        return Err(failure(
            "this member is already the only voter; start it, or run 'etcdutl salvage' if it does not start",
        ));
    }

    let backup = Newest::find(flags, &evidence)?;
    if let Some(backup) = &backup {
        println!("The backup ends with {}.", backup.end());
    }
    let newer = backup.filter(Newest::replaces_member);
    let relation = newer.as_ref().map_or(Relation::Older, |backup| backup.relation);
    let bump = REVISION_BUMP + newer.as_ref().map_or(0, |backup| backup.revisions_behind(&evidence));
    print_plan(&survivor, relation, bump, &exchange.kept);

    let own = Some(survivor.member.id);
    let members = survivor.members.clone();
    let lost = flags.list("lost");
    refuse_living_quorum(&members, own, &lost)?;
    if let Some(backup) = &newer {
        backup.refuse_growth(flags)?;
    }
    if flags.is_on("dry-run") {
        return Ok(());
    }

    // Without a terminal, a newer backup that has stopped growing counts as evidence that the other members are down.
    let trusts_backup =
        flags.is_on("trust-backup") && relation == Relation::Newer && !std::io::stdin().is_terminal();
    if !flags.is_on("yes") && !trusts_backup {
        others::confirm_loss(&members, own, &lost)?;
    }

    let build = |db: &Path| -> salvage::Result<()> {
        let Some(backup) = &newer else { return evidence.apply_tail(db).map(drop) };
        backup.write(db, |store| others::refuse_later_members(store.members(), &members, own, &lost))
    };
    exchange.run(options(survivor, &dir, bump), &members, own, &mut |db: &Path, _: &mut u64| {
        build(db).map(|()| String::new()).map_err(|error| error.to_string())
    })?;

    print_next_steps(flags, &dir, &exchange.kept);
    Ok(())
}

fn print_next_steps(flags: &Flags, dir: &Path, kept: &Path) {
    println!(
        "\nDone. Keep the old members off, because a majority of them could take writes without this one.\n\
         Keep their files too: 'etcdutl salvage --dry-run' shows whether even damaged ones have later writes.\n\
         Start the member with its usual flags. Then grow to three members, one at a time:\n  \
         etcdctl member add NAME --learner --peer-urls=URL\n  \
         start it with an empty data directory and --wal-dir, and the settings that this prints\n  \
         etcdctl member promote NAME\n\
         To go back instead, stop the member, and put {} in the place of {}.",
        kept.join("member").display(),
        dir.join("member").display()
    );
    if flags.changed("wal-dir") {
        println!(
            "The old log is in {}. To go back, also replace the files in {} with those.",
            restore::wal_dir(kept).display(),
            flags.text("wal-dir")
        );
    }
}

fn print_plan(survivor: &Survivor, backup: Relation, bump: u64, kept: &Path) {
    let Survivor { member, cluster_id, index, term, revision, tail, .. } = survivor;
    println!(
        "The log of {} ends with term {term}, index {index}. The plan for cluster {cluster_id:x}:",
        describe(member)
    );

    for other in others(survivor) {
        println!("  Remove {}. If it returns, it exits as soon as it reaches this member.", describe(other));
    }
    match backup {
        Relation::Newer => {
            println!("  Take the data of the backup, which is newer. Writes after it are lost.")
        }
        Relation::Foreign => {
            println!("  Take the data of the chosen timeline. Writes that it lacks are lost.")
        }
        Relation::Older => println!(
            "  Keep all entries, including the last {tail}, which are not known to be committed. Writes that only the others have are lost."
        ),
    }

    println!(
        "  Raise the revision ({revision} in the database) by {bump} and compact the history, so that clients read everything again."
    );
    println!("  Keep the present files in {}.", kept.display());
}

fn options(survivor: Survivor, dir: &Path, revision_bump: u64) -> restore::Options {
    restore::Options {
        snapshot: dir.into(),
        data_dir: dir.into(),
        wal_dir: None,
        name: survivor.member.name.clone(),
        members: Default::default(),
        token: String::new(),
        revision_bump,
        compacts_new_revision: false,
        skip_hash_check: false,
        map_min_bytes: 0,
        has_go_cluster_id: true,
        has_stored_members: false,
        identity: Some(others::exclude(survivor)),
    }
}
