//! The versions of a key, newest first.
//!
//! A read just before a version finds the previous one. That ends at the creation of the key. Earlier generations are
//! only found by a search for deletions, which makes a member read its whole history, so the user asks for it.
use serde::{Deserialize, Serialize};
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

/// Why a list of versions ends.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum End {
    /// There are no older versions.
    Complete,
    /// The list is full.
    More,
    /// The key was created here. Only a search finds earlier generations.
    Searchable,
    /// Older versions are compacted.
    Compacted,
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
            break End::Complete;
        }
        if versions.len() == VERSIONS_MAX {
            break End::More;
        }
        let (revision, version, size) = match source.get(&key, before - 1).await {
            Ok(Some(kv)) => (kv.mod_revision, kv.version, kv.value.len()),
            Ok(None) => match deletions.iter().rfind(|revision| **revision < before) {
                Some(revision) => (*revision, 0, 0),
                None => break if search { End::Complete } else { End::Searchable },
            },
            Err(problem) if problem.is_compacted() => break End::Compacted,
            Err(problem) => return Err(problem),
        };
        // A version can be older than the last compaction, so it is read at the last revision that has it.
        versions.push(json!({"revision": revision, "until": before - 1, "version": version, "size": size}));
        before = revision;
    };
    Ok(json!({"versions": versions, "end": end, "before": before}))
}
