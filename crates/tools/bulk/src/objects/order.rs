//! Orders objects so that controllers neither delete nor replace them.
//!
//! A dependent without its owner is collected, and an owner without its dependents gets new ones. So both form a family,
//! which starts in one transaction.
//!
//! That is not safe for a third level. If the garbage collector sees a Pod before its ReplicaSet, it examines the
//! ReplicaSet, remembers that the UID of its Deployment was deleted, and deletes it. Such objects follow in a later wave.
//!
//! Controllers cannot replace a dependent while its namespace is missing. A namespace with such objects comes last.
use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use kubernetes::registry::{CLAIMS, DEFINITIONS, ENDPOINTS, NAMESPACES, Place, Registry, SERVICES, VOLUMES};

use super::Form;
use crate::{Action, Step};

/// Limit on the levels of owners that are followed, because owners can form a cycle.
const DEPTH_MAX: usize = 8;

/// The place of a step in the order. It sorts after those of all its owners.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// There is a pause before each further wave.
    pub wave: usize,
    /// Orders the resources within a wave.
    pub rank: usize,
    /// The index of the step that is the topmost owner.
    pub family: usize,
    /// 0 for the first step of a family.
    pub depth: usize,
}

/// Gives each step its position, and sorts the steps by it.
pub fn arrange(steps: &mut [Step], registry: &Registry) {
    let parents = parents(steps, registry);
    let own =
        |(at, step): (usize, &Step)| Position { wave: 0, rank: rank(step, registry), family: at, depth: 0 };
    let mut positions = Vec::from_iter(steps.iter().enumerate().map(own));

    for _ in 0..DEPTH_MAX {
        let place = |at: usize| {
            let after = |parent: &usize| {
                let position = positions[*parent];
                let waits = has_owner(&steps[at]) && has_owner(&steps[*parent]);
                Position { wave: position.wave + usize::from(waits), depth: position.depth + 1, ..position }
            };
            parents[at].iter().map(after).max().unwrap_or(positions[at])
        };
        positions = (0..steps.len()).map(place).collect();
    }

    delay_volumes(steps, &mut positions, registry);
    delay_namespaces(steps, &mut positions, registry);

    for (step, position) in steps.iter_mut().zip(positions) {
        step.position = position;
    }
    steps.sort_by_key(|step| (step.position, step.object.as_ref().is_some_and(|object| object.is_idle)));
}

fn has_owner(step: &Step) -> bool {
    step.object.as_ref().is_some_and(|object| !object.owners.is_empty())
}

/// Lets controllers see all claims before their volumes, which they would otherwise release.
fn delay_volumes(steps: &[Step], positions: &mut [Position], registry: &Registry) {
    let is = |step: &Step, resource: &str| {
        step.puts() && registry.place(&step.key).is_some_and(|place| place.resource == resource)
    };
    let wave = steps
        .iter()
        .zip(&*positions)
        .filter(|(step, _)| is(step, CLAIMS))
        .map(|(_, position)| position.wave + 1)
        .max();

    for (_, position) in steps.iter().zip(positions).filter(|(step, _)| is(step, VOLUMES)) {
        position.wave = position.wave.max(wave.unwrap_or(0));
    }
}

/// Moves a new namespace behind its objects if controllers could replace them, unless the namespace owns an object.
fn delay_namespaces(steps: &[Step], positions: &mut [Position], registry: &Registry) {
    let mut delayed = HashSet::new();
    let mut owning = HashSet::new();
    for (step, object) in
        steps.iter().filter(|step| step.puts()).filter_map(|step| Some((step, step.object.as_ref()?)))
    {
        owning.extend(
            object.owners.iter().filter(|owner| owner.kind == "Namespace").map(|owner| owner.name.as_str()),
        );
        if object.has_controller || object.form != Form::Readable {
            delayed.extend(registry.place(&step.key).and_then(|place| place.namespace));
        }
    }

    let keys: HashSet<Bytes> =
        delayed.difference(&owning).map(|name| registry.key(Place::of_namespace(name)).into()).collect();
    let last_wave = positions.iter().map(|position| position.wave).max().unwrap_or(0);
    for (step, position) in steps.iter().zip(positions) {
        if step.action == Action::Create && keys.contains(&step.key) {
            position.wave = last_wave + 1;
        }
    }
}

/// Returns for each step those whose controllers would create or delete its object.
fn parents(steps: &[Step], registry: &Registry) -> Vec<Vec<usize>> {
    let puts = || steps.iter().enumerate().filter(|(_, step)| step.puts());
    let by_key: HashMap<&[u8], usize> = puts().map(|(at, step)| (&step.key[..], at)).collect();
    let by_uid: HashMap<&str, usize> =
        puts().filter_map(|(at, step)| Some((step.object.as_ref()?.uid.as_str(), at))).collect();

    let of = |step: &Step| {
        let creator = registry.place(&step.key).and_then(|place| match (place.resource, place.name) {
            ("serviceaccounts", "default") | ("configmaps", "kube-root-ca.crt") => {
                place.namespace.map(Place::of_namespace)
            }
            (ENDPOINTS, _) => Some(Place { resource: SERVICES, ..place }),
            _ => None,
        });
        let owners =
            step.object.iter().flat_map(|object| &object.owners).map(|owner| by_uid.get(owner.uid.as_str()));
        owners
            .chain(creator.map(|place| by_key.get(registry.key(place).as_bytes())))
            .flatten()
            .copied()
            .collect()
    };
    steps.iter().map(|step| if step.puts() { of(step) } else { Vec::new() }).collect()
}

/// Returns the place of a step within its wave: lower ranks are written first, so that what workloads need precedes them.
/// The owners of an encrypted object cannot be read, so the resources that usually are dependents go last.
fn rank(step: &Step, registry: &Registry) -> usize {
    let resource = registry.place(&step.key).map_or("", |place| place.resource);
    let hides_owners = step.object.as_ref().is_some_and(|object| object.form != Form::Readable);
    match resource {
        // Without their namespace, controllers cannot replace deleted objects.
        NAMESPACES if step.action == Action::Delete => 9,
        _ if step.action == Action::Delete => 10,
        DEFINITIONS => 0,
        NAMESPACES => 1,
        "serviceaccounts" => 2,
        "secrets" | "configmaps" | "persistentvolumeclaims" if hides_owners => 5,
        "secrets"
        | "configmaps"
        | "persistentvolumeclaims"
        | "persistentvolumes"
        | "roles"
        | "rolebindings"
        | "networkpolicies"
        | "limitranges" => 3,
        "deployments" | "statefulsets" | "daemonsets" | "cronjobs" | SERVICES => 6,
        "replicasets" | "jobs" => 7,
        "pods" | "controllerrevisions" | "endpointslices" => 8,
        _ => 4,
    }
}
