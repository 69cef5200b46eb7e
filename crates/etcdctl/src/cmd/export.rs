//! `etcdctl export`: prints keys as a file that people can edit, and that `import` reads back.
use std::io::{IsTerminal, Write};

use bulk::export::Encoder;
use bulk::{Neighbours, Scan, State, count_keys};
use cli::output::StdoutData;
use client::range;
use console::Key;

use super::ls::{explain, hint_at_wildcard, needs_quorum, prefix_argument};
use super::{CONSISTENCY, import};
use crate::call::{Call, Session};
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flags, Kind, flag};
use crate::help;

pub static COMMAND: Command = Command {
    usage: "export [options] [prefix]",
    group: help::KEY_VALUE,
    about: "Print keys as a file that you can edit and import",
    details: "Print all keys, or those that begin with a prefix, as a file for `etcdctl import`. This also works with Go etcd.\n\n  \
              etcdctl export app/ > app.json\n\n\
              The file is JSON, sorted, with one key on a line. Keys and values that are not text are in base64. It has\n\
              no revisions or times, so equal keys and values give an equal file. Keys with a lease are left out.\n\n\
              All keys are read at one revision. After an interruption, the file is not valid JSON, and import refuses\n\
              it. --command-timeout applies to each request. The prefix may contain \\xNN, as `etcdctl ls` prints it.",
    flags: &[CONSISTENCY, flag("rev", Kind::Int, "0", "export as of this revision")],
    run: Some(|call| Box::pin(run(call))),
    ..DEFAULTS
};

#[derive(Default)]
struct Counts {
    exported: usize,
    leased: usize,
}

async fn run(mut call: Call) -> Result<(), Failure> {
    let prefix = prefix_argument(&call.args, "export")?;
    let needs_quorum = needs_quorum(&call.flags)?;
    ask_for_password(&mut call.flags)?;
    let Session { client, .. } = call.bulk_session().await?;
    let latest = if needs_quorum { State::of_cluster(&client) } else { State::of_member(&client) };

    let revision = match call.flags.int("rev") {
        revision @ 1.. => revision,
        _ => latest.latest_revision(&prefix).await.map_err(explain)?,
    };
    let Counts { exported, leased } = write(&latest.at(revision), &prefix)
        .await
        .map_err(|failure| import::with_note(failure, "The export is incomplete."))?;

    eprintln!("Exported {} at revision {revision}.", count_keys(exported));
    if leased > 0 {
        eprintln!("Left out {} with a lease, because a copy would never expire.", count_keys(leased));
    } else if exported == 0 && !prefix.is_empty() {
        eprintln!("No key begins with \"{}\"; `etcdctl ls` lists the top level.", Key::copy(&prefix));
        hint_at_wildcard(&prefix, "export");
    }
    Ok(())
}

/// Other commands prompt on stdout, as Go's do. Here, the prompt would be invisible and spoil the file.
fn ask_for_password(flags: &mut Flags) -> Result<(), Failure> {
    if import::would_prompt(flags)?
        && let Some(flag) = flags.by_name("password")
    {
        let password = terminal::prompt::password("Password: ", std::io::stderr())?;
        if password.is_empty() {
            return Err(Failure::args("empty password; type it, or set ETCDCTL_PASSWORD"));
        }
        flags.set(flag, &password).map_err(Failure::args)?;
    }
    Ok(())
}

async fn write(state: &State, prefix: &[u8]) -> Result<Counts, Failure> {
    let mut scan = Scan::values(range::prefix(prefix));
    let mut encoder = Encoder::default();
    let mut counts = Counts::default();
    let mut neighbours = Neighbours::default();
    let mut bar = None;
    let mut text = Vec::new();

    while let Some(page) = scan.next(state).await.map_err(explain)? {
        for kv in &page {
            if kv.lease == 0 {
                encoder.add(&kv.key, &kv.value, &mut text);
                neighbours.add(&kv.key[prefix.len()..]);
                counts.exported += 1;
            } else {
                counts.leased += 1;
            }
        }
        flush(&mut text)?;

        // A bar would garble keys that go to the same terminal.
        if !std::io::stdout().is_terminal() {
            let total = scan.total.unwrap_or(0) as u64;
            bar.get_or_insert_with(|| terminal::progress::steps("exporting", total)).add(page.len() as u64);
        }
    }

    encoder.finish(&mut text);
    flush(&mut text)?;
    drop(bar);
    if let Some(warning) = neighbours.warning(prefix) {
        eprintln!("Warning: {warning}");
    }
    Ok(counts)
}

fn flush(text: &mut Vec<u8>) -> Result<(), Failure> {
    StdoutData.write_all(text).map_err(|error| {
        let reason = golang::io_error(&error);
        Failure::new(
            code::GENERAL,
            format!("cannot write the output: {reason}; check where it is redirected to"),
        )
    })?;
    text.clear();
    Ok(())
}
