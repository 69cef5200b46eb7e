//! `etcdctl import`: puts the keys that `etcdctl export` or `get -w json` has printed. It writes them as `revert` does.
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStrExt;
use std::sync::Once;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bulk::{Action, Dump, DumpError, DumpOptions, Error, Outcome, Plan, Skip, Step, count_keys};
use bytes::Bytes;
use cli::Format;
use client::Client;
use console::Key;
use serde_json::json;

use super::ls::unescape;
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
    about: "Put the keys that `export` or `get -w json` has printed",
    details: "Put the keys that `etcdctl export` or `etcdctl get -w json` has printed, from a file or stdin. This also works\n\
              with Go etcd.\n\n  \
              etcdctl export app/ > app.json\n  \
              etcdctl import app.json --overwrite\n  \
              etcdctl export app/ | etcdctl import --replace-prefix app/ copy/\n\n\
              The whole file is checked before the first write. It may hold the output of several commands.\n\
              Only missing keys are created, unless you add --overwrite. No key is deleted. Keys with a lease, in the\n\
              file or in the cluster, are skipped. Such skipped keys are listed, and the exit code stays 0. It is 1 if\n\
              a key is too large, or if another client changes it during the import.\n\n\
              The import is not atomic. To finish an interrupted one, run it again: equal keys are not rewritten.\n\
              --command-timeout applies to each request. Values are never printed.",
    flags: &[
        flag("allow-empty-values", Kind::Bool, "false", "accept output of get in which all values are empty"),
        flag(
            "dry-run",
            Kind::Bool,
            "false",
            "only show what would be written, and check space and permissions",
        ),
        past::KUBERNETES_PREFIX,
        flag("overwrite", Kind::Bool, "false", "also replace values that are different in the cluster"),
        flag("replace-prefix", Kind::Text, "", "two words, OLD NEW: write the keys with NEW instead of OLD"),
        flag("show", Kind::Uint, "20", "number of keys in each list (0: all)"),
    ],
    run: Some(|call| Box::pin(run(call))),
    ..DEFAULTS
};

async fn run(mut call: Call) -> Result<(), Failure> {
    let options = DumpOptions {
        allow_empty_values: call.flags.is_on("allow-empty-values"),
        replace_prefix: take_prefixes(&mut call)?,
    };
    let dump = read(&call, &options)?;
    let Session { client, style, .. } = call.bulk_session().await?;
    let flags = &call.flags;
    let is_dry_run = flags.is_on("dry-run");

    let bar = terminal::progress::steps("comparing", dump.key_count() as u64);
    let mut plan =
        Plan::import(&client, dump, past::registry(flags), flags.is_on("overwrite"), || bar.add(1))
            .await
            .map_err(|error| with_note(explain(error), "Nothing was written."))?;
    drop(bar);
    let has_writes = plan.writes().next().is_some();

    let mut result = Ok(());
    if is_dry_run && has_writes {
        result = check(&client, &mut plan, flags)
            .await
            .map_err(|error| with_note(explain(error), "The import would fail."));
    }
    for warning in &plan.warnings {
        eprintln!("Warning: {warning}");
    }

    let mut outcome = Outcome::default();
    if !is_dry_run && has_writes {
        result = write(&client, &mut plan, &mut outcome, flags).await;
    }

    if style.format == Format::Json {
        print_json(&plan, &outcome);
    } else {
        print_lists(&plan, flags);
        println!("{}", summary(&plan, &outcome, is_dry_run));
    }
    result
}

/// Returns both values of `--replace-prefix`, and removes the second from the arguments, where the parser has put it.
fn take_prefixes(Call { flags, args, line }: &mut Call) -> Result<Option<(Bytes, Bytes)>, Failure> {
    if !flags.changed("replace-prefix") {
        return Ok(None);
    }
    let usage =
        || Failure::args("give --replace-prefix once, with two prefixes, as in --replace-prefix app/ copy/");
    let mut uses = (0..line.len()).filter(|at| line[*at].starts_with(b"--replace-prefix"));
    let (Some(at), None) = (uses.next(), uses.next()) else { return Err(usage()) };
    let (old, new) = match (line[at].strip_prefix(b"--replace-prefix="), &line[at + 1..]) {
        (Some(old), [new, ..]) => (Bytes::copy_from_slice(old), new),
        (None, [old, new, ..]) => (old.clone(), new),
        _ => return Err(usage()),
    };
    let position = args.iter().position(|arg| arg == new && arg != "-").ok_or_else(usage)?;
    args.remove(position);

    let old = unescape(&old);
    let new = unescape(new);
    if !old.is_empty() && !new.is_empty() && old.ends_with(b"/") != new.ends_with(b"/") {
        let example = |prefix: &[u8]| Key([prefix, b"x"].concat().into());
        eprintln!("Warning: only one prefix ends with \"/\", so {} becomes {}", example(&old), example(&new));
    }
    Ok(Some((old, new)))
}

fn read(Call { flags, args, .. }: &Call, options: &DumpOptions) -> Result<Dump, Failure> {
    let path: &[u8] = match &args[..] {
        [path] => path,
        [] if !std::io::stdin().is_terminal() => b"-",
        _ if options.replace_prefix.is_some() => {
            return Err(Failure::args(
                "import command needs --replace-prefix OLD NEW and one file, or - for stdin",
            ));
        }
        _ => return Err(Failure::args("import command needs one file, or - for stdin")),
    };

    let (name, result) = if path == b"-" {
        if would_prompt(flags)? {
            return Err(Failure::args(
                "stdin cannot hold both the keys and the password; set ETCDCTL_PASSWORD, or give a file",
            ));
        }
        // There is no spinner, because `export` may show its own progress on the same terminal.
        ("stdin".to_owned(), Dump::parse(&mut *cli::stdio::input(), options))
    } else {
        let file = File::open(OsStr::from_bytes(path)).map_err(DumpError::Read);
        let _progress = terminal::progress::spinner("checking");
        (golang::quote(path), file.and_then(|mut file| Dump::parse(&mut file, options)))
    };

    result.map_err(|error| match error {
        DumpError::Read(error) => {
            Failure::args(format!("cannot read {name}: {}; give a readable file", golang::io_error(&error)))
        }
        DumpError::Refused(text) => Failure::new(code::BAD_INPUT, format!("cannot import {name}: {text}")),
    })
}

/// Returns whether connecting would ask for a password.
pub fn would_prompt(flags: &Flags) -> Result<bool, Failure> {
    let mut flags = flags.clone();
    global::from_environment(&mut flags)?;
    let user = flags.text("user");
    let has_secret = ["password", "auth-jwt-token"].iter().any(|name| !flags.text(name).is_empty());
    Ok(!user.is_empty() && !user.contains(':') && !has_secret)
}

/// Makes the checks that need no write.
async fn check(client: &Client, plan: &mut Plan, flags: &Flags) -> Result<(), Error> {
    if let Some(key) = plan.first_large_key() {
        let key = Key(key.clone());
        plan.warnings
            .push(format!("{key} is too large, unless the members have a raised --max-request-bytes"));
    }
    check_permissions(client, plan, flags).await?;
    plan.preview_room(client).await
}

/// Passes if the user comes from a certificate or a token, because then its name is unknown.
async fn check_permissions(client: &Client, plan: &Plan, flags: &Flags) -> Result<(), Error> {
    let user = flags.text("user");
    if user.is_empty() || !flags.text("auth-jwt-token").is_empty() {
        return Ok(());
    }
    let name = match user.split_once(':') {
        Some((name, _)) if flags.text("password").is_empty() => name,
        _ => user,
    };
    plan.check_permissions(client, name).await
}

async fn write(
    client: &Client,
    plan: &mut Plan,
    outcome: &mut Outcome,
    flags: &Flags,
) -> Result<(), Failure> {
    plan.on_retry = report_retry;
    let error = match apply(client, plan, outcome, &mut Signals::with_hangup()?).await {
        Ok(Ending::Complete) if outcome.skipped.is_empty() => return Ok(()),
        Ok(Ending::Complete) => {
            let count = count_keys(outcome.skipped.len());
            let text = format!("{count} could not be written; see the list of skipped keys");
            return Err(Failure::new(code::GENERAL, text));
        }
        Ok(Ending::Interrupted) => {
            return Err(with_note(Failure::new(code::INTERRUPTED, "interrupted"), AGAIN));
        }
        Err(error) => error,
    };

    if error.is_transient() {
        return Err(with_note(explain(error), AGAIN));
    }
    if error.is_denied() {
        check_permissions(client, plan, flags).await.map_err(explain)?;
    }
    let key = |at: usize| Key(plan.steps[at].key.clone());
    let note = match outcome.failed[..] {
        [] => return Err(explain(error)),
        [only] => format!("The refused key is {}.", key(only)),
        [first, .., last] => {
            format!("The refused transaction has keys from {} to {}.", key(first), key(last))
        }
    };
    Err(with_note(explain(error), &note))
}

fn report_retry(error: &Error) {
    static REPORTED: Once = Once::new();
    REPORTED.call_once(|| eprintln!("Warning: the cluster does not respond: {error}; retrying"));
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
        for step in steps.iter().take(limit) {
            println!("  {}", Key(step.key.clone()));
        }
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
    } else if error.is_over_quota() && matches!(error, Error::Cluster(_)) {
        "raise the quota, or see `etcdctl diagnostic` for how to make room"
    } else {
        return super::revert::explain(error);
    };
    Failure::new(code::GENERAL, format!("{error}; {advice}"))
}

/// Adds a line to the text of a failure.
pub fn with_note(failure: Failure, note: &str) -> Failure {
    Failure { text: Some(format!("{}\n{note}", failure.text.as_deref().unwrap_or_default())), ..failure }
}
