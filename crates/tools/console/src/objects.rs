//! Refuses values that the API server of Kubernetes could not read. One of them fails each list of its kind.
use client::range;
use http::StatusCode;
use kubernetes::{Decoded, Object, registry};
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

use crate::problem::{Problem, Result};
use crate::source::Source;

const REGISTRY: &[u8] = b"/registry/";
const ENVELOPE: &[u8] = b"k8s\0";
const CBOR: &[u8] = b"\xd9\xd9\xf7";
/// Folders above a key in which objects are looked for.
const FOLDERS_MAX: usize = 4;
const SAMPLES_PER_FOLDER: i64 = 4;

/// Checks that `value` may be put at `key`.
pub async fn check_put(source: &Source, key: &[u8], value: &[u8]) -> Result<()> {
    let object = match kubernetes::decode(value) {
        Decoded::Damaged(reason) => return refuse(&format!("The Kubernetes object is damaged: {reason}")),
        Decoded::Encrypted { .. } => return refuse("An encrypted object cannot be checked"),
        Decoded::UnknownKind(_) => {
            return refuse("An object of an unknown kind or version cannot be checked");
        }
        Decoded::Object(object) => Some(object),
        _ => None,
    };

    let neighbours = neighbours(source, key).await?;
    if neighbours.is_empty() && !is_in_used_registry(source, key).await? {
        return Ok(());
    }
    let Some(object) = object else {
        return refuse("Kubernetes expects an object at this key, but the value cannot be decoded as one");
    };
    if !object.has_valid_metadata() {
        return refuse("A field in the metadata of the object has the wrong type");
    }

    let mut expected = (!fits_folder(&object, key, value))
        .then(|| "Kubernetes expects another kind or encoding at this key".to_owned());

    for kv in &neighbours {
        let (Decoded::Object(other) | Decoded::UnknownKind(other)) = kubernetes::decode(&kv.value) else {
            continue;
        };
        // The types of fields are only checked in protobuf, and custom resources cannot be read from it.
        let is_protobuf = kubernetes::is_protobuf(&kv.value);
        let has_same_form = other.api_version == object.api_version
            && is_protobuf == kubernetes::is_protobuf(value)
            && kv.value.starts_with(ENVELOPE) == value.starts_with(ENVELOPE);
        if other.kind == object.kind && has_same_form {
            return Ok(());
        }
        let encoding = if is_protobuf { "protobuf" } else { "JSON or CBOR" };
        let kind = golang::quote(format!("{} {}", other.kind, other.api_version));
        expected = Some(format!("Kubernetes expects the kind {kind} in {encoding} at this key"));
    }
    expected.map_or(Ok(()), |reason| refuse(&reason))
}

/// Returns whether an object can be the first one in the folder of `key`.
fn fits_folder(object: &Object, key: &[u8], value: &[u8]) -> bool {
    let Some((folder, start)) = registry_folder(key).zip(registry_len(key)) else { return true };
    let resource = String::from_utf8_lossy(&folder[start..folder.len() - 1]);
    let has_form = match resource.split_once('/').filter(|(group, _)| group.contains('.')) {
        Some((group, _)) => {
            object.api_version.starts_with(&format!("{group}/")) && !value.starts_with(ENVELOPE)
        }
        None => kubernetes::is_protobuf(value),
    };
    has_form && registry::may_have_kind(&resource, &object.kind)
}

fn refuse(reason: &str) -> Result<()> {
    Err(Problem::new(
        StatusCode::UNPROCESSABLE_ENTITY,
        format!("{reason}. Nothing was written."),
        "One unreadable object breaks `kubectl get` for its whole kind. Correct the value, or use `kubectl`.",
    ))
}

/// Returns some of the objects that Kubernetes lists together with `key`, including the one at `key`.
async fn neighbours(source: &Source, key: &[u8]) -> Result<Vec<KeyValue>> {
    let mut requests = vec![range::key(key.to_vec())];
    let folders = (1..key.len()).rev().filter(|at| key[*at] == b'/').map(|at| &key[..=at]);
    requests.extend(folders.take(FOLDERS_MAX).map(|folder| RangeRequest {
        range_end: range::prefix_end(folder),
        limit: SAMPLES_PER_FOLDER,
        ..range::key(folder.to_vec())
    }));

    let mut found: Vec<KeyValue> = Vec::new();
    for request in requests {
        let samples = read_if_permitted(source, request).await?;
        found.extend(samples.into_iter().filter(|kv| is_listed_with(kv, key)));
        if found.iter().any(|kv| kv.key != key) {
            break;
        }
    }
    Ok(found)
}

/// Returns whether `kv` is an object of an API server, and `key` is in the folder of its kind.
fn is_listed_with(kv: &KeyValue, key: &[u8]) -> bool {
    let decoded = kubernetes::decode(&kv.value);
    let usual_folder = registry_folder(&kv.key);
    let field = |name: &str| decoded.content().and_then(|content| content["metadata"][name].as_str());
    let is_object = match &decoded {
        Decoded::Plain(_) | Decoded::Json(_) => false,
        _ if kv.value.starts_with(b"k8s") || kv.value.starts_with(CBOR) => true,
        // Other programs store manifests in JSON, which have no UID.
        _ => usual_folder.is_some() || field("uid").is_some(),
    };

    let folder = usual_folder.or_else(|| {
        let parent = kv.key.strip_suffix(field("name")?.as_bytes()).filter(|rest| rest.ends_with(b"/"))?;
        let namespace = field("namespace").filter(|name| !name.is_empty());
        namespace.map_or(Some(parent), |name| parent.strip_suffix(format!("{name}/").as_bytes()))
    });
    is_object && (kv.key == key || folder.is_some_and(|folder| key.starts_with(folder)))
}

/// Returns the length of `key` up to the end of `/registry/`.
fn registry_len(key: &[u8]) -> Option<usize> {
    Some(memchr::memmem::find(key, REGISTRY)? + REGISTRY.len())
}

/// Returns the folder of a kind, such as `/registry/pods/` or `/registry/example.com/widgets/`.
fn registry_folder(key: &[u8]) -> Option<&[u8]> {
    let start = registry_len(key)?;
    Some(&key[..=start + registry::resource_len(&key[start..])?])
}

/// Returns whether `key` could be the first object of its kind. Every API server creates the namespace `default`.
async fn is_in_used_registry(source: &Source, key: &[u8]) -> Result<bool> {
    let Some(len) = registry_folder(key).and_then(registry_len) else { return Ok(false) };
    let request = range::key([&key[..len], &b"namespaces/default"[..]].concat());
    Ok(read_if_permitted(source, request).await?.iter().any(|kv| is_listed_with(kv, &kv.key)))
}

async fn read_if_permitted(source: &Source, request: RangeRequest) -> Result<Vec<KeyValue>> {
    match source.range(request).await {
        Err(problem) if problem.is_denied() => Ok(Vec::new()),
        result => Ok(result?.kvs),
    }
}
