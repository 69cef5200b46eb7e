//! The writes after which Kubernetes deletes something, runs it a second time, or gives it out twice, as far as the two
//! values of the key tell. docs/revert.md lists the common cases.
use kubernetes::registry::{CLAIMS, NODES, Place, SYSTEM_NAMESPACES, VOLUMES};
use proto::mvccpb::KeyValue;

use super::facts::{Form, Object, Role};
use crate::Skip;

/// Returns whether the object was deleted, and another one has its name.
pub fn is_replacement(past: &KeyValue, present: &KeyValue) -> bool {
    kubernetes::may_be_object(&past.value)
        && Object::read(&past.value).zip(Object::read(&present.value)).is_some_and(|(old, new)| {
            match (old.form, new.form) {
                (Form::Readable, Form::Readable) => old.uid != new.uid,
                (_, Form::Damaged) => false,
                _ => past.create_revision != present.create_revision,
            }
        })
}

/// Returns why `past` should not take the place of `present`. `None` stands for a missing key.
pub fn find(place: Place<'_>, past: Option<&Object>, present: Option<&Object>) -> Option<Skip> {
    let is_system = place.namespace.is_some_and(|name| SYSTEM_NAMESPACES.contains(&name));
    let is_live = match place.resource {
        "ranges" | "masterleases" | "peerserverleases" | "volumeattachments" => true,
        "ipaddresses" => present.is_some(),
        "leases" => present.is_some() && (past.is_some() || is_system),
        _ => false,
    };
    let is_hidden = past.iter().chain(&present).any(|object| object.form != Form::Readable);
    let may_erase_volume = place.resource == VOLUMES
        || ([CLAIMS, "statefulsets"].contains(&place.resource) && present.is_some());

    match (past.map(|object| &object.role), present.map(|object| &object.role)) {
        _ if is_live => Some(Skip::LiveState),
        _ if is_hidden && may_erase_volume => Some(Skip::Unchecked),
        (Some(_), _) if is_hidden && place.resource == "jobs" => Some(Skip::Unchecked),
        (None, _) if place.resource == NODES => Some(Skip::InUse),
        (Some(Role::Unfinished), _) => Some(Skip::RunsAgain),
        (
            Some(Role::CronJob { last_run: then, is_suspended: false }),
            Some(Role::CronJob { last_run: now, .. }),
        ) if then != now => Some(Skip::RunsAgain),
        (Some(then @ Role::Pod { .. }), Some(now)) if then != now => Some(Skip::LiveState),
        (
            Some(Role::StatefulSet { ordinals: then, deletes_claims: true }),
            Some(Role::StatefulSet { ordinals: now, .. }),
        ) if !now.is_empty() && (now.start < then.start || then.end < now.end) => Some(Skip::ErasesVolume),
        // The volume would be unbound, so any claim could take it with its data.
        (Some(Role::Volume { claim: then, .. }), Some(Role::Volume { claim: now, .. }))
            if then.uid.is_empty() && !now.uid.is_empty() =>
        {
            Some(Skip::ErasesVolume)
        }
        (Some(Role::Definition { versions, .. }), Some(Role::Definition { stored_versions, .. }))
            if stored_versions.iter().any(|version| !versions.contains(version)) =>
        {
            Some(Skip::OldEncoding)
        }
        _ => None,
    }
}
