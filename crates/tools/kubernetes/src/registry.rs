//! Where the API server stores objects: `PREFIX/RESOURCE/[NAMESPACE/]NAME`.

pub use usage::kubestore::{SYSTEM_NAMESPACES, resource_len};

/// The resource of PersistentVolumes.
pub const VOLUMES: &str = "persistentvolumes";
/// The resource of PersistentVolumeClaims.
pub const CLAIMS: &str = "persistentvolumeclaims";
/// The resource of Nodes.
pub const NODES: &str = "minions";
/// The resource of namespaces.
pub const NAMESPACES: &str = "namespaces";
/// The resource of the definitions of custom resources.
pub const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";
/// The resource of Services.
pub const SERVICES: &str = "services/specs";
/// The resource of Endpoints.
pub const ENDPOINTS: &str = "services/endpoints";

/// The keys of one API server.
#[derive(Clone, Debug)]
pub struct Registry {
    prefix: String,
}

/// The parts of the key of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place<'a> {
    /// For example `pods`, `services/specs` or `example.com/widgets`.
    pub resource: &'a str,
    /// Missing for objects of the whole cluster.
    pub namespace: Option<&'a str>,
    /// Name of the object.
    pub name: &'a str,
}

impl<'a> Place<'a> {
    /// Returns the place of the object that represents a namespace.
    pub fn of_namespace(name: &'a str) -> Place<'a> {
        Place { resource: NAMESPACES, namespace: None, name }
    }

    /// Returns the name that the definition of this resource would have.
    pub fn definition(&self) -> Option<String> {
        self.resource
            .split_once('/')
            .filter(|(group, _)| group.contains('.'))
            .map(|(group, plural)| format!("{plural}.{group}"))
    }

    /// Returns the resource that this object defines.
    pub fn defined_resource(&self) -> Option<String> {
        self.name
            .split_once('.')
            .filter(|_| self.resource == DEFINITIONS)
            .map(|(plural, group)| format!("{group}/{plural}"))
    }

    /// Returns the namespace that the object is in, or that it represents.
    pub fn scope(&self) -> Option<&'a str> {
        if self.resource == NAMESPACES { Some(self.name) } else { self.namespace }
    }
}

impl Registry {
    /// Takes the `--etcd-prefix` of the API server.
    pub fn new(prefix: &str) -> Registry {
        Registry { prefix: format!("/{}/", prefix.trim_matches('/')).replace("//", "/") }
    }

    /// Returns the prefix of all keys, which ends with a slash.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Splits a key, if it can be that of an object.
    pub fn place<'a>(&self, key: &'a [u8]) -> Option<Place<'a>> {
        let path = std::str::from_utf8(key).ok()?.strip_prefix(&self.prefix)?;
        let len = resource_len(path.as_bytes())?;
        let resource = &path[..len];
        let rest = &path[len + 1..];
        let (namespace, name) =
            rest.split_once('/').map_or((None, rest), |(first, name)| (Some(first), name));
        Some(Place { resource, namespace, name })
    }

    /// Returns the key of an object without a namespace. With an empty name, that is the prefix of the whole resource.
    pub fn global_key(&self, resource: &str, name: &str) -> String {
        self.key(Place { resource, namespace: None, name })
    }

    /// Returns the key of an object. With an empty name, that is the prefix of its folder.
    pub fn key(&self, Place { resource, namespace, name }: Place<'_>) -> String {
        match namespace {
            Some(namespace) => format!("{}{resource}/{namespace}/{name}", self.prefix),
            None => format!("{}{resource}/{name}", self.prefix),
        }
    }
}

/// Returns whether the name of a resource can be the plural of a kind.
pub fn may_have_kind(resource: &str, kind: &str) -> bool {
    // A plural can change the ending, as in `NetworkPolicy` and `networkpolicies`.
    let stem = String::from_iter(kind.to_lowercase().chars().take(kind.len().saturating_sub(2)));
    resource.split('/').any(|part| part.starts_with(&stem))
        || matches!((kind, resource), ("Node", "minions") | ("ReplicationController", "controllers"))
}
