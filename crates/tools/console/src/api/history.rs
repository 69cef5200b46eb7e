//! The versions of a key, newest first.
//!
//! A read just before a version finds the previous one. That ends at the creation of the key. Earlier generations are
//! only found by a search for deletions, which makes a member read its whole history, so the user asks for it.
use serde::Deserialize;
use serde_json::{Value, json};

use crate::key::Key;
use crate::problem::Result;
use crate::source::Source;

const VERSIONS_MAX: usize = 50;

#[derive(Deserialize)]
pub struct Request {
    key: Key,
    /// Only versions below this revision are listed.
    before: Option<i64>,
    #[serde(default)]
    search: bool,
}

pub async fn list(source: &Source, Request { key: Key(key), before, search }: Request) -> Result<Value> {
    let mut before = match before {
        Some(revision) => revision,
        None => source.revision(&key).await?.saturating_add(1),
    };
    let deletions = if search { source.deletions(&key, before).await? } else { Vec::new() };
    let mut versions: Vec<Value> = Vec::new();
    let end = loop {
        // The first change of a store has revision 2.
        if before <= 2 {
            break "complete";
        }
        if versions.len() == VERSIONS_MAX {
            break "more";
        }
        let (revision, version, size) = match source.get(&key, before - 1).await {
            Ok(Some(kv)) => (kv.mod_revision, kv.version, kv.value.len()),
            Ok(None) => match deletions.iter().rfind(|revision| **revision < before) {
                Some(revision) => (*revision, 0, 0),
                None => break if search { "complete" } else { "searchable" },
            },
            Err(problem) if problem.is_compacted() => break "compacted",
            Err(problem) => return Err(problem),
        };
        // A version can be older than the last compaction, so it is read at the last revision that has it.
        versions.push(json!({"revision": revision, "until": before - 1, "version": version, "size": size}));
        before = revision;
    };
    Ok(json!({"versions": versions, "end": end, "before": before}))
}
