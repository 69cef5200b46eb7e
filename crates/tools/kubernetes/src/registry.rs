//! Where the API server stores objects: `PREFIX/RESOURCE/[NAMESPACE/]NAME`.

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
        let (resource, rest) = (&path[..len], &path[len + 1..]);
        let (namespace, name) =
            rest.split_once('/').map_or((None, rest), |(first, name)| (Some(first), name));
        Some(Place { resource, namespace, name })
    }

    /// Returns the key of an object. With an empty name, that is the prefix of its folder.
    pub fn key(&self, Place { resource, namespace, name }: Place<'_>) -> String {
        match namespace {
            Some(namespace) => format!("{}{resource}/{namespace}/{name}", self.prefix),
            None => format!("{}{resource}/{name}", self.prefix),
        }
    }
}

/// Returns the length of the resource at the start of `path`. The name of an API group always has a dot.
pub fn resource_len(path: &[u8]) -> Option<usize> {
    let mut slashes = memchr::memchr_iter(b'/', path);
    let first = &path[..slashes.next()?];
    if first.contains(&b'.') || first == b"services" { slashes.next() } else { Some(first.len()) }
}

/// Returns whether the name of a resource can be the plural of a kind.
pub fn may_have_kind(resource: &str, kind: &str) -> bool {
    let stem = String::from_iter(kind.to_lowercase().chars().take(kind.len().saturating_sub(2)));
    resource.split('/').any(|part| part.starts_with(&stem))
        || matches!((kind, resource), ("Node", "minions") | ("ReplicationController", "controllers"))
}
