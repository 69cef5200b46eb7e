//! Shows a plan, asks, writes it, and reports the outcome.
use std::cell::Cell;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bulk::{Action, Outcome, Plan, count_keys};
use cli::printable;
use client::Client;
use serde_json::json;

use super::moment::{self, Moment};
use super::{Revert, Signals, explain, unless_interrupted};
use crate::failure::{Failure, code};

/// After a signal, the writes that are under way have this long to finish, so that the outcome is known.
const GRACE: Duration = Duration::from_secs(3);

pub async fn run(
    revert: &Revert,
    moment: &Moment,
    mut plan: Plan,
    signals: &mut Signals,
) -> Result<(), Failure> {
    let Revert { flags, is_json, .. } = revert;
    let count = plan.writes().count();
    let mut outcome = Outcome::default();
    let writes = count > 0 && !flags.is_on("dry-run");
    let asks = writes && !flags.is_on("yes");

    plan.preview_history(&revert.client, &revert.connection).await;
    if !is_json || asks {
        let source = source(revert);
        let preview = plan.preview(revert.limit())?.join("\n");
        let text =
            format!("Going back to {}.\nSource: {source}. Target: {}.\n{preview}", moment.name, plan.target);
        if *is_json { eprintln!("{text}") } else { println!("{text}") }
    }
    if asks {
        unless_interrupted(signals, confirm(count)).await?;
    }

    let mut again = revert.command(moment::flags(moment.revision, moment.timeline));
    let mut result = Ok(());
    if writes {
        if flags.changed("at-time") {
            // A time such as "15m ago" is another moment in each run, and the process may be killed.
            eprintln!("If this is interrupted, finish it with:\n  {again}");
        }
        result = match apply(&revert.client, &mut plan, &mut outcome, signals).await {
            Ok(Ending::Complete) => Ok(()),
            Ok(Ending::Interrupted) => Err(Failure::new(code::INTERRUPTED, "interrupted")),
            Err(error) if error.is_over_quota() => {
                again = finish_after_compaction(revert, moment).await?;
                Err(explain_quota(&error))
            }
            Err(error) => Err(explain(error)),
        };
    }

    if let Some(reason) = plan.steps.iter().filter_map(|step| step.skip).find(|reason| reason.is_failure()) {
        result = result
            .and(Err(Failure::new(code::GENERAL, format!("a key was refused: {}", reason.explanation()))));
    }

    if *is_json {
        print_json(
            moment,
            &source(revert),
            &plan,
            &outcome,
            plan.undo_command(&outcome, &revert.connection),
        )?;
    } else if writes {
        println!("{}", plan.report(&outcome, &revert.connection, revert.limit()).join("\n"));
    } else {
        println!("Nothing was written.");
    }

    result.map_err(|failure| {
        let text = format!("{}\nTo finish, run:\n  {again}", failure.text.as_deref().unwrap_or_default());
        Failure { text: Some(text), ..failure }
    })
}

/// Replaces the advice of the error, because a plain compaction could destroy what is being restored.
fn explain_quota(error: &bulk::Error) -> Failure {
    let cause = error.without_quota_advice();
    let advice = "The history counts too, but it may be the only copy of these keys. Either raise the quota, or move the \
                  history to a snapshot as follows.";
    Failure::new(code::GENERAL, format!("{cause}. {advice}"))
}

fn source(Revert { flags, .. }: &Revert) -> String {
    let name = ["snapshot", "backup-url"].into_iter().find(|name| flags.changed(name));
    name.map_or("its own history".into(), |name| printable(flags.text(name)))
}

/// Returns a command line that makes room without losing the moment, and then reverts to it.
async fn finish_after_compaction(revert: &Revert, moment: &Moment) -> Result<String, Failure> {
    let latest = bulk::State::of_cluster(&revert.client)
        .latest_revision(&revert.selection.bounds().0)
        .await
        .map_err(explain)?;
    let file = format!("history-{latest}.db");
    let mut words = moment::flags(moment.revision, moment.timeline);
    if revert.backup.is_none() && !revert.flags.changed("snapshot") {
        words.push(format!("--snapshot={file}"));
    }

    if std::path::Path::new(&file).exists() {
        eprintln!("The history is in {file} already. Keep that file, and raise the quota.");
        return Ok(revert.command(words));
    }
    let endpoint = bulk::shell_word(revert.client.endpoints()[0].as_bytes());
    let compaction = usage::safe_compaction(&file, latest, &endpoint, &revert.connection);
    Ok(format!("{compaction} && {}", revert.command(words)))
}

pub enum Ending {
    Complete,
    Interrupted,
}

/// Writes a plan with a progress bar, until it is complete or a signal arrives.
pub async fn apply(
    client: &Client,
    plan: &mut Plan,
    outcome: &mut Outcome,
    signals: &mut Signals,
) -> Result<Ending, bulk::Error> {
    let bar = terminal::progress::steps("writing", plan.writes().count() as u64);
    let is_interrupted = Cell::new(false);
    let advance = |done: usize| {
        bar.add(done as u64);
        !is_interrupted.get()
    };
    let interruption = async {
        signals.next().await;
        is_interrupted.set(true);
        tokio::time::sleep(GRACE).await;
    };

    tokio::select! {
        result = plan.apply(client, outcome, advance) => result?,
        () = interruption => {}
    }
    Ok(if is_interrupted.get() { Ending::Interrupted } else { Ending::Complete })
}

async fn confirm(count: usize) -> Result<(), Failure> {
    cli::output::check()?;
    eprint!("Revert {}? [y/N] ", count_keys(count));
    let (answer, end) = tokio::task::spawn_blocking(terminal::prompt::word).await?.unwrap_or_default();
    if end.is_none() {
        eprintln!("no answer");
    }
    match answer.to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new(code::GENERAL, "nothing was written; answer y, or add --yes")),
    }
}

/// Prints one object. Its list of keys is not built in memory.
fn print_json(
    moment: &Moment,
    source: &str,
    plan: &Plan,
    outcome: &Outcome,
    undo: Option<String>,
) -> Result<(), Failure> {
    let count = |action: Action| plan.writes().filter(|step| step.action == action).count();
    let summary = json!({
        "revision": moment.revision,
        "source": source,
        "target": plan.target,
        "timeline": (moment.timeline > 0).then_some(moment.timeline),
        "create": count(Action::Create),
        "change": count(Action::Change),
        "delete": count(Action::Delete),
        "skip": plan.steps.len() - plan.writes().count(),
        "unchanged": plan.unchanged,
        "warnings": plan.warnings,
        "written": outcome.written,
        "deleted_again": Vec::from_iter(outcome.removed.iter().map(|at| BASE64_STANDARD.encode(&plan.steps[*at].key))),
        "undo": undo,
    });

    print!("{},\"keys\":[", summary.to_string().trim_end_matches('}'));
    for (at, step) in plan.steps.iter().enumerate() {
        let mut row = json!({"key": BASE64_STANDARD.encode(&step.key), "key_text": String::from_utf8_lossy(&step.key), "action": step.action});
        if let Some(reason) = step.skip {
            row["action"] = json!("skip");
            row["reason"] = json!(reason);
            row["explanation"] = json!(reason.explanation());
        } else if step.action == Action::Change {
            row["difference"] = plan.difference(step)?.into();
        }
        print!("{}{}", if at == 0 { "" } else { "," }, printable(&row.to_string()));
    }
    println!("]}}");
    Ok(())
}
