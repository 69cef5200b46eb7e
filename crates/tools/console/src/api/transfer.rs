//! Previews the upload of a file, and the copy or rename of a key or a folder.
use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bulk::revert::{SECRET_NOTE, short_difference};
use bulk::{Action, Dump, DumpError, DumpOptions, Outcome, Plan, Skip, State, Step, Transfer, count_keys};
use bytes::Bytes;
use http::StatusCode;
use proto::mvccpb::KeyValue;
use serde::Deserialize;
use serde_json::{Value, json};

use super::plans::{LISTED_KEYS_MAX, Plans, Work};
use super::value::is_secret;
use crate::key::Key;
use crate::objects;
use crate::past::Past;
use crate::problem::{Problem, Result};
use crate::source::{Cluster, Source, blocking};

/// Overwritten keys whose values a preview shows.
const DIFFERENCES_MAX: usize = 20;

/// The lines that a preview shows below each key.
type Differences = BTreeMap<Bytes, Vec<String>>;

#[derive(Deserialize)]
pub struct Upload {
    /// In Base64, because `import` knows several encodings.
    file: String,
    overwrite: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    from: Key,
    to: Key,
    is_folder: bool,
    is_rename: bool,
    overwrite: bool,
}

pub async fn upload(source: &Source, past: &Past, plans: &Plans, upload: Upload) -> Result<Value> {
    let cluster = source.writable()?;
    let dump = blocking(move || parse(&upload.file)).await?;
    let plan = Plan::import(&cluster.client, dump, past.registry.clone(), upload.overwrite, || {}).await?;
    preview(cluster, plans, plan, None).await
}

fn parse(file: &str) -> Result<Dump> {
    let bytes = BASE64_STANDARD.decode(file).map_err(Problem::bad_request)?;
    Dump::parse(&mut &bytes[..], &DumpOptions::default()).map_err(|error| match error {
        DumpError::Read(error) => Problem::bad_request(error),
        DumpError::Refused(text) => Problem::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            format!("The file cannot be imported: {text}."),
            "",
        ),
    })
}

pub async fn copy_or_rename(source: &Source, past: &Past, plans: &Plans, request: Request) -> Result<Value> {
    let cluster = source.writable()?;
    let Request { from: Key(from), to: Key(to), is_folder, is_rename, overwrite } = request;
    let transfer = Transfer { from, to, is_folder, is_rename, overwrite };
    let mut plan = Plan::transfer(&cluster.client, &transfer, past.registry.clone()).await?;

    let is_object = |key: &[u8]| past.registry.place(key).is_some();
    if let Some(step) = plan.writes().find(|step| is_object(&step.key))
        && let Some(kv) = source.get(&transfer.source(&step.key), 0).await?
    {
        objects::check_put(source, &step.key, &kv.value).await?;
    }
    if plan.writes().any(|step| is_object(&step.key) || (is_rename && is_object(&transfer.source(&step.key))))
    {
        plan.warnings.push("an object of Kubernetes has its name in its value too, so prefer kubectl".into());
    }
    preview(cluster, plans, plan, Some(&transfer)).await
}

/// `transfer` is `None` for an upload.
async fn preview(
    cluster: &Cluster,
    plans: &Plans,
    mut plan: Plan,
    transfer: Option<&Transfer>,
) -> Result<Value> {
    if let Some(user) = &cluster.user {
        plan.check_permissions(&cluster.client, user).await?;
    }
    plan.preview_room(&cluster.client).await?;

    let mut lines = lists(plan.steps.iter(), |step| &step.key, &differences(cluster, &plan, transfer).await?);
    let writes = plan.writes().count();
    let rename = transfer.filter(|transfer| transfer.is_rename);
    if let Some(rename) = rename.filter(|_| writes > 0) {
        lines.push(format!("Delete {} with the old name:", count_keys(writes)));
        lines.push(format!("  {}", Key(rename.from.clone())));
    }

    lines.extend(plan.warnings.iter().map(|warning| format!("Warning: {warning}")));
    let vacated = rename.filter(|rename| rename.is_folder).map(|rename| rename.from.clone());
    let created = plan.writes().filter(|step| step.action == Action::Create).count();
    lines.push(format!(
        "{created} to create, {} to overwrite, {} skipped, {} unchanged.",
        writes - created,
        plan.steps.len() - writes,
        plan.unchanged
    ));
    Ok(json!({"plan": plans.keep(Work { plan, report, vacated }), "lines": lines, "writes": writes}))
}

/// Compares the first keys that a plan overwrites with their present values, which it reads as the user.
async fn differences(cluster: &Cluster, plan: &Plan, transfer: Option<&Transfer>) -> Result<Differences> {
    let state = State::of_cluster(&cluster.client);
    let mut overwrites = plan.writes().filter(|step| step.action == Action::Change);
    let mut differences = Differences::new();
    for step in overwrites.by_ref().take(DIFFERENCES_MAX) {
        let lines = match state.get(&step.key).await? {
            Some(present) if present.mod_revision == step.mod_revision => {
                // The old name can be the only sign of a Secret.
                let key = transfer.map_or(step.key.clone(), |transfer| transfer.source(&step.key));
                let new = KeyValue { key, value: plan.value(step)?.into(), ..KeyValue::default() };
                blocking(move || Ok(difference(&present, &new))).await?
            }
            _ => note("The key has just changed, and will be skipped."),
        };
        differences.insert(step.key.clone(), lines);
    }
    if let Some(step) = overwrites.next() {
        differences.insert(step.key.clone(), note("The values of this key and the next ones are not shown."));
    }
    Ok(differences)
}

fn difference(present: &KeyValue, new: &KeyValue) -> Vec<String> {
    if present.value == new.value {
        return note("The value stays the same.");
    }
    if [present, new].iter().any(|kv| is_secret(kv, &kubernetes::decode(&kv.value))) {
        return note(SECRET_NOTE);
    }
    short_difference(&present.value, &new.value)
}

fn note(text: &str) -> Vec<String> {
    vec![format!("    {text}")]
}

fn report(plan: &Plan, outcome: &Outcome, _: &Cluster) -> Vec<String> {
    // A key that was not renamed still has its old name.
    let steps = outcome.skipped.iter().map(|at| &plan.steps[*at]);
    let skipped = lists(steps, |step| step.old_name().unwrap_or(&step.key), &Differences::new());
    [format!("Wrote {}.", count_keys(outcome.written))].into_iter().chain(skipped).collect()
}

/// Lists keys by what happens to them.
fn lists<'a>(
    steps: impl Iterator<Item = &'a Step>,
    name: fn(&Step) -> &Bytes,
    differences: &Differences,
) -> Vec<String> {
    let mut groups = BTreeMap::<(&str, Option<Skip>), Vec<&Step>>::new();
    for step in steps {
        let verb = match (step.skip, step.action) {
            (Some(_), _) => "Skip",
            (None, Action::Create) => "Create",
            (None, _) => "Overwrite",
        };
        groups.entry((verb, step.skip)).or_default().push(step);
    }

    let mut lines = Vec::new();
    for ((verb, skip), steps) in groups {
        let reason = skip.map(|skip| format!(" ({})", explanation(skip))).unwrap_or_default();
        lines.push(format!("{verb} {}{reason}:", count_keys(steps.len())));
        for step in steps.iter().take(LISTED_KEYS_MAX) {
            lines.push(format!("  {}", Key(name(step).clone())));
            lines.extend(differences.get(&step.key).into_iter().flatten().cloned());
        }
        if steps.len() > LISTED_KEYS_MAX {
            lines.push(format!("  and {} more", steps.len() - LISTED_KEYS_MAX));
        }
    }
    lines
}

fn explanation(skip: Skip) -> &'static str {
    match skip {
        Skip::Differs => "exists with other contents; choose to overwrite such keys",
        Skip::Conflict => "this key or its source has changed since the preview, and both stay as they are",
        Skip::LeaseEnded => "the lease has ended since the preview",
        Skip::LeaseDenied => "the user may not write it, or another key of its lease",
        _ => skip.explanation(),
    }
}
