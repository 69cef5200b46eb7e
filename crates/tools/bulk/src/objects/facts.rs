//! Reads from a stored value what the controllers of Kubernetes would act on.
use kubernetes::Decoded;
use serde_json::Value;

use super::manifest::{builtin_kind, is_finished};

/// What a plan needs to know about a value of the API server.
#[derive(Default)]
pub struct Object {
    pub kind: String,
    pub(super) form: Form,
    /// The provider and the key of an encrypted value, or else the API version.
    pub(super) encoding: String,
    pub(super) uid: String,
    pub(super) owners: Vec<Owner>,
    pub(super) is_terminating: bool,
    /// Whether a controller would replace the object.
    pub(super) has_controller: bool,
    /// Whether it is scaled to zero, like the old ReplicaSets of a Deployment.
    pub(super) is_idle: bool,
    /// What no other object of its resource may have: cluster IPs, node ports, pod ranges, devices and disks.
    pub(super) allocations: Vec<String>,
    pub(super) role: Role,
}

/// How much of a value can be read.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Form {
    #[default]
    Readable,
    Encrypted,
    /// Too complex to decode.
    Opaque,
    Damaged,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    pub kind: String,
    pub name: String,
    pub uid: String,
}

/// The facts of particular kinds. Missing fields are empty.
#[derive(Default, PartialEq, Eq)]
pub enum Role {
    #[default]
    Other,
    Claim {
        volume: String,
    },
    /// With `is_reclaimed`, its data is erased when no claim has the UID in `claim`.
    Volume {
        claim: Reference,
        is_reclaimed: bool,
    },
    /// A Job or a Pod that runs to completion, and has not yet done so.
    Unfinished,
    /// A Pod that runs until it is deleted.
    Pod {
        node: String,
    },
    CronJob {
        last_run: String,
        is_suspended: bool,
    },
    /// `deletes_claims` applies to those of the replicas that it loses.
    StatefulSet {
        ordinals: std::ops::Range<u64>,
        deletes_claims: bool,
    },
    Definition {
        versions: Vec<String>,
        stored_versions: Vec<String>,
    },
    /// An extension of the API server, whose requests fail without these Services.
    Extension {
        services: Vec<Reference>,
    },
}

#[derive(PartialEq, Eq)]
pub struct Reference {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl Object {
    /// Node ports are the only allocations that are numbers.
    pub(super) fn has_node_port(&self) -> bool {
        self.allocations.iter().any(|text| text.parse::<u16>().is_ok())
    }

    pub fn has_several_owners(&self) -> bool {
        self.owners.len() > 1
    }

    pub fn is_too_complex(&self) -> bool {
        self.form == Form::Opaque
    }

    /// Returns `None` for a value that is not from Kubernetes.
    pub fn read(value: &[u8]) -> Option<Object> {
        let undecoded = |form: Form, encoding: String| Some(Object { form, encoding, ..Object::default() });
        let object = match kubernetes::decode(value) {
            Decoded::Object(object) | Decoded::UnknownKind(object) => object,
            Decoded::Encrypted { provider, version, key_name } => {
                return undecoded(Form::Encrypted, format!("{provider}:{version}:{key_name}"));
            }
            Decoded::TooComplex | Decoded::Unsupported(_) => return undecoded(Form::Opaque, String::new()),
            Decoded::Damaged(_) => return undecoded(Form::Damaged, String::new()),
            Decoded::Cbor | Decoded::Json(_) | Decoded::Plain(_) => return None,
        };

        let metadata = &object.content["metadata"];
        let owner = |owner: &Value| Owner {
            kind: text(&owner["kind"]),
            name: text(&owner["name"]),
            uid: text(&owner["uid"]),
        };
        Some(Object {
            kind: object.kind.clone(),
            form: if object.has_valid_metadata() { Form::Readable } else { Form::Damaged },
            encoding: object.api_version.clone(),
            uid: text(&metadata["uid"]),
            owners: items(&metadata["ownerReferences"]).map(owner).collect(),
            is_terminating: metadata["deletionTimestamp"].is_string(),
            has_controller: items(&metadata["ownerReferences"]).any(|owner| owner["controller"] == true),
            is_idle: object.content["spec"]["replicas"] == 0,
            allocations: allocations(&object),
            role: role(&object),
        })
    }
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn reference(value: &Value) -> Reference {
    Reference { namespace: text(&value["namespace"]), name: text(&value["name"]), uid: text(&value["uid"]) }
}

fn role(object: &kubernetes::Object) -> Role {
    let spec = &object.content["spec"];
    let status = &object.content["status"];
    let is_one_of = |value: &Value, names: [&str; 2]| names.iter().any(|name| value == name);
    match builtin_kind(object) {
        "PersistentVolumeClaim" => Role::Claim { volume: text(&spec["volumeName"]) },
        "PersistentVolume" => Role::Volume {
            claim: reference(&spec["claimRef"]),
            is_reclaimed: is_one_of(&spec["persistentVolumeReclaimPolicy"], ["Delete", "Recycle"]),
        },
        "Job" | "Pod" if is_finished(object) || spec["suspend"] == true => Role::Other,
        "Pod" if !is_one_of(&spec["restartPolicy"], ["Never", "OnFailure"]) => {
            Role::Pod { node: text(&spec["nodeName"]) }
        }
        "Job" | "Pod" => Role::Unfinished,
        "CronJob" => Role::CronJob {
            last_run: text(&status["lastScheduleTime"]),
            is_suspended: spec["suspend"] == true,
        },
        "StatefulSet" => Role::StatefulSet {
            ordinals: {
                let [start, count] = [&spec["ordinals"]["start"], &spec["replicas"]]
                    .map(|number| number.as_u64().unwrap_or(0));
                start..start.saturating_add(count)
            },
            deletes_claims: spec["persistentVolumeClaimRetentionPolicy"]["whenScaled"] == "Delete",
        },
        "CustomResourceDefinition" => Role::Definition {
            versions: items(&spec["versions"]).map(|version| text(&version["name"])).collect(),
            stored_versions: items(&status["storedVersions"]).map(text).collect(),
        },
        "APIService" | "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => {
            let hooks = items(&object.content["webhooks"]).filter(|hook| hook["failurePolicy"] != "Ignore");
            let services = hooks.map(|hook| &hook["clientConfig"]["service"]).chain([&spec["service"]]);
            Role::Extension {
                services: services.filter(|service| service.is_object()).map(reference).collect(),
            }
        }
        _ => Role::Other,
    }
}

fn allocations(object: &kubernetes::Object) -> Vec<String> {
    let spec = &object.content["spec"];
    let values: Vec<&Value> = match builtin_kind(object) {
        "Service" => {
            let ports = items(&spec["ports"]).map(|port| &port["nodePort"]);
            items(&spec["clusterIPs"])
                .chain(ports)
                .chain([&spec["clusterIP"], &spec["healthCheckNodePort"]])
                .collect()
        }
        "Node" => items(&spec["podCIDRs"]).collect(),
        "PersistentVolume" if spec["persistentVolumeReclaimPolicy"] == "Delete" => {
            vec![&spec["csi"]["volumeHandle"], &spec["hostPath"]["path"]]
        }
        "ResourceClaim" => {
            let devices = items(&object.content["status"]["allocation"]["devices"]["results"]);
            return devices
                .map(|device| format!("{}{}{}", device["driver"], device["pool"], device["device"]))
                .collect();
        }
        _ => Vec::new(),
    };

    let is_set = |value: &&Value| !(value.is_null() || *value == "None" || *value == "" || *value == 0);
    values.into_iter().filter(is_set).map(Value::to_string).collect()
}
