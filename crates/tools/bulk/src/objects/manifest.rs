//! The objects of a plan as YAML for `kubectl apply`. They get new UIDs, so they lose all references to old ones.
use std::collections::{BTreeMap, BTreeSet};

use kubernetes::{Decoded, Object};
use serde_json::Value;

use super::facts::items;
use crate::revert::preview;
use crate::{Plan, Result, Skip, Step, count_keys};

/// The fields that the API server or a controller sets: the kind or nothing for all kinds, the parent, and the names.
#[rustfmt::skip]
const GENERATED: &[(&str, &str, &[&str])] = &[
    ("", "", &["status"]),
    ("", "/metadata", &["uid", "resourceVersion", "generation", "creationTimestamp", "selfLink", "managedFields", "ownerReferences"]),
    ("", "/metadata/annotations", &["kubectl.kubernetes.io/last-applied-configuration", "deployment.kubernetes.io/revision"]),
    ("Pod", "/spec", &["nodeName", "ephemeralContainers", "priority"]),
    ("PersistentVolume", "/spec/claimRef", &["uid", "resourceVersion"]),
    ("PersistentVolumeClaim", "/metadata/annotations", &["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"]),
    ("Secret", "/metadata/annotations", &["kubernetes.io/service-account.uid"]),
    ("Job", "/metadata/labels", JOB_LABELS),
    ("Job", "/spec/selector/matchLabels", JOB_LABELS),
    ("Job", "/spec/template/metadata/labels", JOB_LABELS),
];
const JOB_LABELS: &[&str] = &["controller-uid", "batch.kubernetes.io/controller-uid"];

impl Plan {
    /// Passes on a document for each object that would be created or changed. Returns lines about the other keys, with
    /// at most `limit` keys in each list.
    pub fn manifests(&self, limit: usize, mut each: impl FnMut(String)) -> Result<Vec<String>> {
        let is_wanted = |step: &&Step| {
            use Skip::{AddressInUse, NamespaceTerminating, OldEncoding, OwnerMissing, Replaced};
            let is_accepted = matches!(
                step.skip,
                Some(AddressInUse | NamespaceTerminating | OldEncoding | OwnerMissing | Replaced)
            );
            step.puts() || (is_accepted && step.past.len > 0)
        };
        let wanted = || self.steps.iter().filter(is_wanted);
        let uids = BTreeSet::from_iter(wanted().filter_map(|step| Some(step.object.as_ref()?.uid.as_str())));

        let mut left_out: BTreeMap<&str, Vec<&Step>> = BTreeMap::new();
        // A namespace may be in the last wave, but kubectl needs it before its objects.
        let mut steps = Vec::from_iter(wanted());
        steps.sort_by_key(|step| step.position.rank);
        for step in steps {
            let reason = match kubernetes::decode(&self.spool.get(step.past)?) {
                Decoded::Object(object) if is_finished(&object) => "it has finished, and would run again",
                Decoded::Object(object) if is_derived(&object, &uids) => "Kubernetes creates it by itself",
                Decoded::Object(mut object) => {
                    clean(&mut object, step);
                    each(format!("---\n{}", Decoded::Object(object)));
                    continue;
                }
                Decoded::Unsupported(_) => "an unsupported compression; revert it without -w yaml",
                Decoded::TooComplex => "too many fields to decode; revert it without -w yaml",
                _ => "encrypted, or no object of a known kind; revert it without -w yaml",
            };
            left_out.entry(reason).or_default().push(step);
        }

        let mut lines = preview::skipped(
            "Left out",
            self.steps.iter().filter(|step| !is_wanted(step) && step.skip != Some(Skip::New)),
            limit,
        );
        for (reason, steps) in left_out {
            lines.push(format!("Left out {} ({reason}):", count_keys(steps.len())));
            lines.extend(preview::keys(&steps, limit));
        }
        Ok(lines)
    }
}

/// Returns the kind, unless it is a custom one that may have the same name.
pub fn builtin_kind(object: &Object) -> &str {
    let group = object.api_version.split_once('/').map_or("", |(group, _)| group);
    if !group.contains('.') || group.ends_with(".k8s.io") { &object.kind } else { "" }
}

pub fn is_finished(object: &Object) -> bool {
    let status = &object.content["status"];
    match builtin_kind(object) {
        "Pod" => status["phase"] == "Succeeded" || status["phase"] == "Failed",
        "Job" => items(&status["conditions"]).any(|condition| {
            (condition["type"] == "Complete" || condition["type"] == "Failed")
                && condition["status"] == "True"
        }),
        _ => false,
    }
}

/// Returns whether a controller would create the object. Others with an owner, such as Secrets, can hold unique data.
fn is_derived(object: &Object, uids: &BTreeSet<&str>) -> bool {
    let content = &object.content;
    let metadata = &content["metadata"];
    match builtin_kind(object) {
        "Event" => true,
        "Pod" | "ReplicaSet" | "Job" | "ControllerRevision" | "EndpointSlice" => {
            items(&metadata["ownerReferences"]).any(|owner| {
                owner["controller"] == true && owner["uid"].as_str().is_some_and(|uid| uids.contains(uid))
            })
        }
        "Endpoints" => {
            metadata["labels"]["endpoints.kubernetes.io/managed-by"] == "endpoint-controller"
                || metadata["annotations"]["endpoints.kubernetes.io/last-change-trigger-time"].is_string()
        }
        "ConfigMap" => metadata["name"] == "kube-root-ca.crt",
        "ServiceAccount" => {
            let settings = [
                &metadata["labels"],
                &metadata["annotations"],
                &content["imagePullSecrets"],
                &content["automountServiceAccountToken"],
            ];
            metadata["name"] == "default" && settings.into_iter().all(Value::is_null)
        }
        _ => false,
    }
}

/// Removes the fields that the API server would refuse or generate again.
fn clean(object: &mut Object, step: &Step) {
    let kind = builtin_kind(object).to_owned();
    let content = &mut object.content;
    for (_, parent, names) in GENERATED.iter().filter(|(of, ..)| of.is_empty() || *of == kind) {
        for name in *names {
            remove(content, parent, name);
        }
    }

    if kind == "Service" && content["spec"]["clusterIP"] != "None" {
        for name in ["clusterIP", "clusterIPs", "healthCheckNodePort"] {
            remove(content, "/spec", name);
        }
    }
    if step.skip == Some(Skip::AddressInUse) {
        let ports = content.pointer_mut("/spec/ports").and_then(Value::as_array_mut);
        for port in ports.into_iter().flatten() {
            remove(port, "", "nodePort");
        }
    }
    if kind == "Secret" && content["type"] == "kubernetes.io/service-account-token" {
        remove(content, "", "data");
    }
}

/// Removes a field from the object at a JSON pointer.
pub fn remove(content: &mut Value, parent: &str, name: &str) {
    if let Some(Value::Object(fields)) = content.pointer_mut(parent) {
        fields.remove(name);
    }
}
