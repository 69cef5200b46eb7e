//! Previews the revert of a key, a folder or a namespace.
use bulk::{Keys, Options, Plan, Selection};
use bytes::Bytes;
use client::range;
use serde::Deserialize;
use serde_json::{Value, json};

use super::plans::{LISTED_KEYS_MAX, Plans, Work};
use crate::key::Key;
use crate::past::{Moment, Past};
use crate::problem::Result;
use crate::source::Source;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    key: Key,
    is_prefix: bool,
    /// Replaces the key.
    namespace: Option<String>,
    #[serde(flatten)]
    moment: Moment,
    #[serde(flatten)]
    options: Options,
}

pub async fn preview(source: &Source, past: &Past, plans: &Plans, request: Request) -> Result<Value> {
    let cluster = source.writable()?;
    let key = &request.key.0;
    let namespace = past.registry.place(key).and_then(|place| place.scope()).filter(|name| !name.is_empty());
    let keys = match request.namespace {
        Some(name) => Keys::Namespace(name),
        _ if request.is_prefix => Keys::Range(range::prefix(key)),
        _ => Keys::Range((key.clone(), Bytes::new())),
    };

    let selection = Selection { keys, registry: past.registry.clone() };
    let state = past.state(source, request.moment, &selection.bounds().0).await?;
    let mut plan = Plan::make(&cluster.client, &state, selection, &request.options).await?;
    plan.preview_history(&cluster.client, &cluster.flags).await;

    let lines = plan.preview(LISTED_KEYS_MAX)?;
    let writes = plan.writes().count();
    let number = plans.keep(Work {
        plan,
        report: |plan, outcome, cluster| plan.report(outcome, &cluster.flags, LISTED_KEYS_MAX),
        vacated: None,
    });
    Ok(json!({"plan": number, "lines": lines, "writes": writes, "namespace": namespace}))
}
