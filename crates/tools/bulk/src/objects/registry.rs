//! Finds the API server to which the objects of a plan belong.
use std::collections::BTreeSet;

use kubernetes::printable_line;
use kubernetes::registry::{Place, Registry};

use super::{Form, object};
use crate::{Error, Plan, Result, State};

/// Limit on the folders that are tried. Other programs store objects too, in any layout.
const CANDIDATES_MAX: usize = 100;

/// Corrects the prefix of the selection. Each API server creates the namespace `default` below its own.
pub async fn locate(plan: &mut Plan, past: &State, present: &State) -> Result<()> {
    let mut tried = BTreeSet::new();
    let mut found = Vec::<Registry>::new();
    for key in
        plan.writes().filter(|step| step.object.is_some()).flat_map(|step| std::str::from_utf8(&step.key))
    {
        for folder in key.match_indices('/').map(|(at, _)| &key[..=at]) {
            if found.iter().any(|registry| key.starts_with(registry.prefix()))
                || tried.len() == CANDIDATES_MAX
            {
                break;
            }

            let registry = Registry::new(folder);
            if registry.prefix() == folder
                && tried.insert(folder)
                && (is_used(&registry, present).await? || is_used(&registry, past).await?)
            {
                found.push(registry);
            }
        }
    }

    if let [first, second, ..] = &found[..] {
        let [first, second] = [first, second].map(|registry| printable_line(registry.prefix().as_bytes()));
        return Err(Error::Failed(format!(
            "the keys belong to several API servers; revert {first} and {second} one at a time"
        )));
    }
    if let Some(registry) = found.pop() {
        plan.selection.registry = registry;
    }
    Ok(())
}

async fn is_used(registry: &Registry, state: &State) -> Result<bool> {
    Ok(namespace(registry, state, "default").await?.is_some())
}

/// Returns whether the states are those of two Kubernetes clusters, or `None` if one has no readable `kube-system`. That
/// namespace cannot be deleted, and keeps its UID in a restore.
pub async fn is_other_cluster(registry: &Registry, past: &State, present: &State) -> Result<Option<bool>> {
    let uid = async |state: &State| -> Result<Option<String>> {
        Ok(namespace(registry, state, "kube-system")
            .await?
            .filter(|found| found.form == Form::Readable)
            .map(|found| found.uid))
    };
    Ok(uid(past).await?.zip(uid(present).await?).map(|(past, present)| past != present))
}

async fn namespace(registry: &Registry, state: &State, name: &str) -> Result<Option<super::Object>> {
    match object(state, &registry.key(Place::of_namespace(name))).await {
        Err(error) if error.is_denied() => Ok(None),
        result => result,
    }
}
