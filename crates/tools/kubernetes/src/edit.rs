//! Distinguishes an edit of an object's desired state from an update of its status.
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Decoded, decode, may_be_object};

/// The managers whose writes follow from those of others.
const CONTROL_PLANE: [&str; 4] = ["kube-controller-manager", "kube-scheduler", "kube-apiserver", "kubelet"];
/// The resources that are written all the time.
const ROUTINE: [&str; 3] = ["/leases/", "/masterleases/", "/events/"];

/// A change of an object beyond its status. The texts may contain control characters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    /// The first changed field, such as `spec.replicas`.
    pub field: String,
    /// The program that has changed it according to `managedFields`, or nothing.
    pub manager: String,
}

impl std::fmt::Display for Edit {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [field, manager] =
            [&self.field, &self.manager].map(|text| crate::printable_line(text.as_bytes()));
        if manager.is_empty() { write!(out, "{field}") } else { write!(out, "{field} by {manager}") }
    }
}

impl Edit {
    /// Compares the value of a key with the one before it. Ignores the writes of the control plane.
    pub fn find<V: AsRef<[u8]>>(
        key: &[u8],
        value: &[u8],
        previous: impl FnOnce() -> Option<V>,
    ) -> Option<Edit> {
        if !may_be_object(value)
            || ROUTINE.iter().any(|name| memchr::memmem::find(key, name.as_bytes()).is_some())
        {
            return None;
        }

        let previous = previous()?;
        let mut old = content(previous.as_ref())?;
        let mut new = content(value)?;
        if new["metadata"]["deletionTimestamp"].is_string() {
            return None;
        }

        let old_managers = take_generated(&mut old);
        let managers = take_generated(&mut new);
        let path = difference(&old, &new)?;
        let may_be_author = |entry: &&Value| {
            entry["subresource"] != "status"
                || (owns(&entry["fieldsV1"], &path) && !old_managers.contains(entry))
        };
        let author = managers.iter().filter(may_be_author).max_by_key(|entry| {
            (owns(&entry["fieldsV1"], &path), !old_managers.contains(entry), entry["time"].as_str())
        });

        let manager = author.and_then(|entry| entry["manager"].as_str()).unwrap_or_default().to_owned();
        let field = path.join(".").replace(".[", "[");
        (!CONTROL_PLANE.contains(&manager.as_str())).then_some(Edit { field, manager })
    }
}

/// Returns whether two values are objects that differ only in their status and in bookkeeping.
pub fn has_same_spec(left: &[u8], right: &[u8]) -> bool {
    content(left).zip(content(right)).is_some_and(|(mut left, mut right)| {
        let has_other_status = left["status"] != right["status"];
        take_generated(&mut left);
        take_generated(&mut right);
        has_other_status && left == right
    })
}

fn content(value: &[u8]) -> Option<Value> {
    let Decoded::Object(object) = decode(value) else { return None };
    Some(object.content)
}

/// Removes what nobody sets on purpose, and returns the managed fields.
fn take_generated(content: &mut Value) -> Vec<Value> {
    let mut take = |parent: &str, name: &str| content.pointer_mut(parent)?.as_object_mut()?.remove(name);
    take("", "status");
    take("/metadata", "generation");
    take("/metadata", "resourceVersion");
    take("/metadata/annotations", "kubectl.kubernetes.io/last-applied-configuration");
    take("/metadata/annotations", "deployment.kubernetes.io/revision");
    let managers = take("/metadata", "managedFields");
    if let Some(Value::Object(metadata)) = content.get_mut("metadata") {
        metadata.retain(|_, value| value.as_object().is_none_or(|fields| !fields.is_empty()));
    }
    if let Some(Value::Array(entries)) = managers { entries } else { Vec::new() }
}

/// Returns the path of a field that differs. The metadata is compared last, because it describes an edit least well.
fn difference(old: &Value, new: &Value) -> Option<Vec<String>> {
    let below = |name: String, old: &Value, new: &Value| Some([vec![name], difference(old, new)?].concat());
    match (old, new) {
        _ if old == new => None,
        (Value::Object(left), Value::Object(right)) => {
            let mut names = Vec::from_iter(right.keys().chain(left.keys()));
            names.sort_by_key(|name| *name == "metadata");
            names.into_iter().find_map(|name| below(name.clone(), &old[name], &new[name]))
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            (0..left.len()).find_map(|at| below(format!("[{at}]"), &left[at], &right[at]))
        }
        _ => Some(Vec::new()),
    }
}

/// Returns whether the `fieldsV1` of a manager include the field at `path`.
fn owns(fields: &Value, path: &[String]) -> bool {
    match (fields.as_object(), path) {
        (None, _) => false,
        (Some(children), [name, rest @ ..]) if !children.is_empty() => {
            if name.starts_with('[') {
                // Managed fields do not name the items of a list by their index, so any item counts.
                children.iter().any(|(name, item)| name != "." && owns(item, rest))
            } else {
                owns(&fields[format!("f:{name}")], rest)
            }
        }
        _ => true,
    }
}
