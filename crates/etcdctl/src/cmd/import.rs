//! `etcdctl import`: puts the keys that `etcdctl get -w json` has printed. It writes them as `revert` does.
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use cli::Format;
use console::Key;
use revert::{Action, Dump, Error, Outcome, Plan, Skip, Step, count_keys};
use serde_json::json;

use super::revert::{Ending, apply, rows_max};
use crate::call::{Call, Session};
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flags, Kind, flag};
use crate::signals::Signals;
use crate::{global, help, past};

const AGAIN: &str = "To finish the import, run it again.";

pub static COMMAND: Command = Command {
    usage: "import [options] <file or ->",
    group: help::KEY_VALUE,
    about: "Put the keys that `get -w json` has printed",
    details: "Put the keys that `etcdctl get -w json` has printed, from a file or stdin. This also works with Go etcd.\n\n  \
              etcdctl get app/ --prefix -w json > app.json\n  \
              etcdctl import app.json --endpoints=other:2379\n\n\
              The whole file is checked in memory before the first write. It may hold the output of several commands.\n\
              Only missing keys are created, unless you add --overwrite. Keys with a lease, in the file or in the\n\
              cluster, are skipped. Such skipped keys are listed, and the exit code stays 0. It is 1 if a key is too\n\
              large, or if another client changes it during the import.\n\n\
              The import is not atomic. To finish an interrupted one, run it again: equal keys are not rewritten.\n\
              --command-timeout applies to each request. Values are never printed.",
    flags: &[
        flag("allow-empty-values", Kind::Bool, "false", "accept a file in which all values are empty"),
        flag("dry-run", Kind::Bool, "false", "only show what would be written"),
        past::KUBERNETES_PREFIX,
        flag("overwrite", Kind::Bool, "false", "also replace values that are different in the cluster"),
        flag("show", Kind::Uint, "20", "number of keys in each list (0: all)"),
    ],
    run: Some(|call| Box::pin(run(call))),
    ..DEFAULTS
};

async fn run(mut call: Call) -> Result<(), Failure> {
    let dump = read(&call)?;
    let Session { client, style, .. } = call.bulk_session().await?;
    let flags = &call.flags;

    let bar = terminal::progress::steps("comparing", dump.key_count() as u64);
    let mut plan =
        Plan::import(&client, dump, past::registry(flags), flags.is_on("overwrite"), || bar.add(1))
            .await
            .map_err(|error| with_note(explain(error), "Nothing was written."))?;
    drop(bar);
    plan.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));

    let mut outcome = Outcome::default();
    let mut result = Ok(());
    if !flags.is_on("dry-run") && plan.writes().next().is_some() {
        result = match apply(&client, &mut plan, &mut outcome, &mut Signals::with_hangup()?).await {
            Ok(Ending::Complete) if outcome.skipped.is_empty() => Ok(()),
            Ok(Ending::Complete) => {
                let count = count_keys(outcome.skipped.len());
                Err(Failure::new(
                    code::GENERAL,
                    format!("{count} could not be written; see the list of skipped keys"),
                ))
            }
            Ok(Ending::Interrupted) => Err(with_note(Failure::new(code::INTERRUPTED, "interrupted"), AGAIN)),
            Err(error) => Err(with_note(explain(error), AGAIN)),
        };
    }

    if style.format == Format::Json {
        print_json(&plan, &outcome);
    } else {
        print_lists(&plan, flags);
        println!("{}", summary(&plan, &outcome, flags.is_on("dry-run")));
    }
    result
}

fn read(Call { flags, args, .. }: &Call) -> Result<Dump, Failure> {
    let path: &[u8] = match &args[..] {
        [path] => path,
        [] if !std::io::stdin().is_terminal() => b"-",
        _ => return Err(Failure::args("import command needs one file, or - for stdin")),
    };
    let (name, bytes) = if path == b"-" {
        refuse_password_prompt(flags.clone())?;
        let mut bytes = Vec::new();
        let result = cli::stdio::input().read_to_end(&mut bytes);
        ("stdin".to_owned(), result.map(|_| bytes))
    } else {
        (golang::quote(path), std::fs::read(OsStr::from_bytes(path)))
    };
    let bytes = bytes.map_err(|error| {
        Failure::args(format!("cannot read {name}: {}; give a readable file", golang::io_error(&error)))
    })?;

    let _progress = terminal::progress::spinner("checking");
    Dump::parse(bytes, flags.is_on("allow-empty-values"))
        .map_err(|error| Failure::new(code::BAD_INPUT, format!("cannot import {name}: {error}")))
}

fn refuse_password_prompt(mut flags: Flags) -> Result<(), Failure> {
    global::from_environment(&mut flags, false)?;
    let user = flags.text("user");
    let has_secret = ["password", "auth-jwt-token"].iter().any(|name| !flags.text(name).is_empty());
    if user.is_empty() || user.contains(':') || has_secret {
        return Ok(());
    }
    Err(Failure::args(
        "stdin cannot hold both the keys and the password; set ETCDCTL_PASSWORD, or give a file",
    ))
}

fn count(plan: &Plan, action: Action) -> usize {
    plan.writes().filter(|step| step.action == action).count()
}

fn summary(plan: &Plan, outcome: &Outcome, is_dry_run: bool) -> String {
    let created = count(plan, Action::Create);
    let changed = count(plan, Action::Change);
    let total = created + changed;
    let rest = format!("{} unchanged, {} skipped", plan.unchanged, plan.steps.len() - total);
    if is_dry_run {
        format!("{created} to create, {changed} to overwrite, {rest}. Nothing was written.")
    } else if outcome.written < total {
        format!("The cluster has confirmed {} of {}; {rest}.", outcome.written, count_keys(total))
    } else {
        format!("Imported {}: {created} created, {changed} overwritten, {rest}.", count_keys(total))
    }
}

/// Lists the skipped keys by reason, and in a dry run also those that would be written.
fn print_lists(plan: &Plan, flags: &Flags) {
    let is_dry_run = flags.is_on("dry-run");
    let mut lists = BTreeMap::<(&str, Option<Skip>), Vec<&Step>>::new();
    for step in plan.steps.iter().filter(|step| is_dry_run || step.skip.is_some()) {
        let verb = match (step.skip, step.action) {
            (Some(_), _) if is_dry_run => "Skip",
            (Some(_), _) => "Skipped",
            (None, Action::Create) => "Create",
            (None, _) => "Overwrite",
        };
        lists.entry((verb, step.skip)).or_default().push(step);
    }

    let limit = rows_max(flags);
    for ((verb, skip), steps) in lists {
        let reason = skip.map(|skip| format!(" ({})", explanation(skip))).unwrap_or_default();
        println!("{verb} {}{reason}:", count_keys(steps.len()));
        steps.iter().take(limit).for_each(|step| println!("  {}", Key(step.key.clone())));
        if steps.len() > limit {
            println!("  and {} more; --show=0 lists all", steps.len() - limit);
        }
    }
}

/// Prints one object, with the field names of `revert`. Its list of keys is not built in memory.
fn print_json(plan: &Plan, outcome: &Outcome) {
    let summary = json!({
        "create": count(plan, Action::Create),
        "change": count(plan, Action::Change),
        "skip": plan.steps.len() - plan.writes().count(),
        "unchanged": plan.unchanged,
        "warnings": plan.warnings,
        "written": outcome.written,
    });
    print!("{},\"keys\":[", summary.to_string().trim_end_matches('}'));
    for (at, step) in plan.steps.iter().enumerate() {
        let key = Key(step.key.clone());
        let mut row = json!({"key": BASE64_STANDARD.encode(&key.0), "key_text": key, "action": step.action});
        if let Some(reason) = step.skip {
            row["action"] = json!("skip");
            row["reason"] = json!(reason);
            row["explanation"] = json!(explanation(reason));
        }
        print!("{}{row}", if at == 0 { "" } else { "," });
    }
    println!("]}}");
}

fn explanation(skip: Skip) -> &'static str {
    match skip {
        Skip::Differs => "the cluster has another value; --overwrite replaces it",
        Skip::Conflict => "changed by another client during the import; check the new value",
        _ => skip.explanation(),
    }
}

fn explain(error: Error) -> Failure {
    let advice = if error.is_denied() {
        "the user must be permitted to read and write the keys of the file. Grant that, or give another --user"
    } else if error.is_over_quota() && !matches!(error, Error::NoSpace) {
        "raise the quota, or see `etcdctl diagnostic` for how to make room"
    } else {
        return super::revert::explain(error);
    };
    Failure::new(code::GENERAL, format!("{error}; {advice}"))
}

fn with_note(Failure { code, text }: Failure, note: &str) -> Failure {
    Failure::new(code, format!("{}\n{note}", text.unwrap_or_default()))
}
