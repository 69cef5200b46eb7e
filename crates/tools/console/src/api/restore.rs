//! Reverts a key, a folder or a namespace. The page can only confirm a plan that it has been shown.
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use client::range;
use http::StatusCode;
use revert::{Keys, Options, Outcome, Plan, Selection};
use serde::Deserialize;
use serde_json::{Value, json};

use super::stream::Output;
use crate::key::Key;
use crate::past::{Moment, Past};
use crate::problem::{Problem, Result};
use crate::source::Source;

/// Each plan holds its values.
const PLANS_MAX: usize = 2;
const LISTED_KEYS_MAX: usize = 100;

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

#[derive(Deserialize)]
pub struct Confirmation {
    plan: u64,
}

/// The latest previews, by their numbers.
#[derive(Default)]
pub struct Plans {
    count: Cell<u64>,
    shown: RefCell<BTreeMap<u64, Plan>>,
}

impl Plans {
    pub async fn preview(&self, source: &Source, past: &Past, request: Request) -> Result<Value> {
        let (cluster, key) = (source.writable()?, &request.key.0);
        let namespace =
            past.registry.place(key).and_then(|place| place.scope()).filter(|name| !name.is_empty());
        let keys = match request.namespace {
            Some(name) => Keys::Namespace(name),
            _ if request.is_prefix => Keys::Range(range::prefix(key)),
            _ => Keys::Range((key.clone(), Bytes::new())),
        };
        let selection = Selection { keys, registry: past.registry.clone() };
        let state = past.state(source, request.moment, &selection.bounds().0).await?;
        let plan = Plan::make(&cluster.client, &state, selection, &request.options).await?;
        let (lines, writes) = (plan.preview(LISTED_KEYS_MAX)?, plan.writes().count());
        let (number, mut shown) = (self.count.replace(self.count.get() + 1), self.shown.borrow_mut());
        shown.insert(number, plan);
        if shown.len() > PLANS_MAX {
            shown.pop_first();
        }
        Ok(json!({"plan": number, "lines": lines, "writes": writes, "namespace": namespace}))
    }

    pub fn take(&self, Confirmation { plan }: Confirmation) -> Result<Plan> {
        self.shown.borrow_mut().remove(&plan).ok_or_else(|| {
            Problem::new(
                StatusCode::CONFLICT,
                "This preview has been used or replaced.",
                "Try again for a new one.",
            )
        })
    }
}

pub async fn apply(source: &Source, mut plan: Plan, output: &Output) -> Result<()> {
    let (cluster, mut outcome, mut done) = (source.writable()?, Outcome::default(), 0);
    let advance = |count: usize| {
        done += count;
        output.offer(json!({"done": done}));
        true
    };
    let result = plan.apply(&cluster.client, &mut outcome, advance).await;
    let lines = plan.report(&outcome, &cluster.flags, LISTED_KEYS_MAX);
    output.send(json!({"done": done, "lines": lines})).await;
    Ok(result?)
}
