//! Helps to choose an earlier point in time.
use std::time::{SystemTime, UNIX_EPOCH};

use bulk::revert::history::{Change, Group, Groups, Kind};
use bulk::{Keys, Selection};
use client::range;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::key::Key;
use crate::past::Past;
use crate::problem::Result;
use crate::source::{Source, blocking};

const GROUPS_MAX: usize = 100;
const VERSIONS_MAX: usize = 500;

#[derive(Deserialize)]
pub struct MomentRequest {
    time: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupsRequest {
    prefix: Key,
    /// Replaces the prefix.
    namespace: Option<String>,
    from_backup: bool,
}

#[derive(Deserialize)]
pub struct VersionsRequest {
    key: Key,
}

/// Finds the revision of a time.
pub async fn moment(past: &Past, MomentRequest { time }: MomentRequest) -> Result<Value> {
    let exported = past.at_time(&time).await?;
    Ok(json!({"revision": exported.revision, "timeline": exported.timeline, "time": exported.time}))
}

/// Lists the recent changes below a prefix, newest first.
pub async fn groups(source: &Source, past: &Past, request: GroupsRequest) -> Result<Value> {
    let keys = request.namespace.map_or(Keys::Range(range::prefix(&request.prefix.0)), Keys::Namespace);
    let selection = Selection { keys, registry: past.registry.clone() };
    let mut groups = Groups::new(selection.clone());
    let extent = match source {
        _ if request.from_backup => {
            // The cluster decides who may see the keys.
            source.state().count(selection.bounds()).await?;
            let log = past.log(None).await?;
            for change in &log.changes {
                groups.add(change.clone());
            }
            match log.changes.front().filter(|_| log.is_cut) {
                Some(first) => format!(
                    "The backup from revision {} on. `etcdctl revert` lists older changes.",
                    first.revision
                ),
                None => format!("The backup up to its last upload, with `--since={}`.", past.since),
            }
        }
        Source::Cluster(cluster) => match groups.read_cluster(&cluster.client, None).await? {
            (read, true) => {
                format!("From revision {} on. `etcdctl revert --since` lists older changes.", read.start())
            }
            (read, false) if *read.start() > 2 => {
                format!("Changes before revision {} have been compacted.", read.start())
            }
            _ => "The whole history of the cluster.".into(),
        },
        Source::Snapshot(snapshot) => {
            let file = snapshot.file.clone();
            groups = blocking(move || Ok(groups.read_file(&file).map(|()| groups)?)).await?;
            "The history in the snapshot, since its last compaction.".into()
        }
    };

    let edits = groups.edits(GROUPS_MAX);
    let (groups, omitted) = groups.finish(GROUPS_MAX);
    let edits =
        edits.iter().filter_map(|change| Some((change, change.revision, change.edit.as_ref()?.to_string())));
    let mut rows = Vec::from_iter(
        groups.iter().map(|group: &Group| (&group.first, group.last_revision, group.summary())).chain(edits),
    );
    rows.sort_by_key(|(first, ..)| (first.timeline, first.revision));

    let row = |(first, last, summary): (&Change, i64, String)| {
        let namespace = past.registry.place(&first.key).and_then(|place| place.scope());
        json!({"first": describe(first), "last": last, "summary": summary, "namespace": namespace})
    };
    Ok(
        json!({"groups": Vec::from_iter(rows.into_iter().rev().map(row)), "omitted": omitted, "extent": extent}),
    )
}

/// Lists the changes of a key in the backup, newest first.
pub async fn versions(
    source: &Source,
    past: &Past,
    VersionsRequest { key }: VersionsRequest,
) -> Result<Value> {
    let log = past.log(source.get(&key.0, 0).await?.map(|kv| kv.mod_revision)).await?;
    Ok(log
        .changes
        .iter()
        .rev()
        .filter(|change| change.key == key.0)
        .take(VERSIONS_MAX)
        .map(describe)
        .collect())
}

fn describe(change: &Change) -> Value {
    let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    json!({
        "key": Key(change.key.clone()),
        "revision": change.revision,
        "timeline": change.timeline,
        "time": change.time.map(seconds),
        "isDeletion": change.kind == Kind::Delete,
    })
}
