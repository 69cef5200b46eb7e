//! Adapts a plan to Kubernetes, whose controllers react to each write. Writes to etcd pass none of its checks.
mod checks;
mod manifest;
mod order;

use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use kubernetes::Decoded;
use serde_json::Value;

pub use self::manifest::remove;
pub use self::order::Position;
use crate::{Action, Plan, Result, State};

/// The time in which controllers usually see a write.
pub const REACTION_TIME: Duration = Duration::from_secs(1);
const READS_MAX: usize = 32;

/// What a plan needs to know about a value of the API server.
#[derive(Default)]
pub struct Object {
    pub kind: String,
    form: Form,
    uid: String,
    owners: Vec<Owner>,
    is_terminating: bool,
    /// Whether a controller would replace the object.
    has_controller: bool,
    /// Whether it is scaled to zero, like the old ReplicaSets of a Deployment.
    is_idle: bool,
    /// The cluster IPs and node ports of a Service.
    addresses: Vec<String>,
    /// The volume of a PersistentVolumeClaim.
    volume: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Form {
    #[default]
    Readable,
    Encrypted,
    /// Too complex to decode.
    Opaque,
    Damaged,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Owner {
    kind: String,
    name: String,
    uid: String,
}

impl Object {
    pub fn has_several_owners(&self) -> bool {
        self.owners.len() > 1
    }

    pub fn is_too_complex(&self) -> bool {
        self.form == Form::Opaque
    }

    /// Returns `None` for a value that is not from Kubernetes.
    pub fn read(value: &[u8]) -> Option<Object> {
        let undecoded = |form: Form| Some(Object { form, ..Object::default() });
        let object = match kubernetes::decode(value) {
            Decoded::Object(object) | Decoded::UnknownKind(object) => object,
            Decoded::Encrypted { .. } => return undecoded(Form::Encrypted),
            Decoded::TooComplex => return undecoded(Form::Opaque),
            Decoded::Damaged(_) => return undecoded(Form::Damaged),
            Decoded::Cbor | Decoded::Json(_) | Decoded::Plain(_) => return None,
        };
        let (metadata, spec) = (&object.content["metadata"], &object.content["spec"]);
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let owner = |owner: &Value| Owner {
            kind: text(&owner["kind"]),
            name: text(&owner["name"]),
            uid: text(&owner["uid"]),
        };
        let is = |kind: &str| object.api_version == "v1" && object.kind == kind;
        Some(Object {
            kind: object.kind.clone(),
            form: if object.has_valid_metadata() { Form::Readable } else { Form::Damaged },
            uid: text(&metadata["uid"]),
            owners: items(&metadata["ownerReferences"]).map(owner).collect(),
            is_terminating: metadata["deletionTimestamp"].is_string(),
            has_controller: items(&metadata["ownerReferences"]).any(|owner| owner["controller"] == true),
            is_idle: spec["replicas"] == 0,
            addresses: if is("Service") { addresses(spec) } else { Vec::new() },
            volume: spec["volumeName"].as_str().filter(|_| is("PersistentVolumeClaim")).map(str::to_owned),
        })
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn addresses(spec: &Value) -> Vec<String> {
    let ips = items(&spec["clusterIPs"]).chain([&spec["clusterIP"]]);
    let ports = items(&spec["ports"]).map(|port| &port["nodePort"]).chain([&spec["healthCheckNodePort"]]);
    let is_set =
        |address: &&Value| !(address.is_null() || *address == "None" || *address == "" || *address == 0);
    ips.chain(ports).filter(is_set).map(Value::to_string).collect()
}

/// Skips the objects that would do harm or not stay, warns about what they lack, and orders the rest.
pub async fn adapt(plan: &mut Plan, past: &State, present: &State) -> Result<()> {
    let registry = plan.selection.registry.clone();
    if plan.writes().any(|step| step.object.is_some() || registry.place(&step.key).is_some()) {
        checks::run(plan, past, present).await?;
        order::arrange(&mut plan.steps, &registry);
    }
    Ok(())
}

/// Waits for the controllers, and returns the positions of created objects with an owner that they have deleted.
pub async fn find_removed(plan: &Plan, present: &State) -> Result<Vec<usize>> {
    let owned = Vec::from_iter(plan.steps.iter().enumerate().filter_map(|(at, step)| {
        let object = step.object.as_ref().filter(|object| !object.owners.is_empty())?;
        (step.puts() && step.action == Action::Create).then_some((at, &step.key, &object.uid))
    }));
    if !owned.is_empty() {
        tokio::time::sleep(REACTION_TIME).await;
    }
    let reads = stream::iter(owned).map(async |(at, key, uid)| -> Result<Option<usize>> {
        let now = present.get(key).await?.and_then(|kv| Object::read(&kv.value));
        Ok(now
            .is_none_or(|now| now.is_terminating || now.form == Form::Readable && now.uid != *uid)
            .then_some(at))
    });
    Ok(reads.buffered(READS_MAX).try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
}
