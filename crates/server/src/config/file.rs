//! Reads the configuration file. Values must have the types that Go requires.
use super::assign::{origins, parse_emulated_version, set};
use super::flags::{Draft, Field, Flag, Group, Status, flag};
use super::flags_list::FLAGS;
use super::flags_old::OLD_FLAGS;
use super::source::Parsed;
use super::yaml::{self, Node};
use crate::log;

/// Keys that have no flag.
static FILE_ONLY: [Flag; 4] = [
    // In etcd, revocation lists can be set in a file only with these keys, which come from the field names of a Go
    // struct.
    flag("", Group::Security, Field::Text(|d| &mut d.config.client_tls.crl_file), Status::Supported, "")
        .file_key("ClientTLSInfo.CRLFile"),
    flag("", Group::Security, Field::Text(|d| &mut d.config.peer_tls.crl_file), Status::Supported, "")
        .file_key("PeerTLSInfo.CRLFile"),
    flag("", Group::Security, Field::List(|d| &mut d.config.client_tls.allowed_cn), Status::Supported, "")
        .file_key("client-transport-security.allowed-cn"),
    flag(
        "",
        Group::Security,
        Field::Bool(|d| &mut d.config.client_tls.skip_client_san_verification),
        Status::Supported,
        "",
    )
    .file_key("client-transport-security.skip-client-san-verification"),
];

/// Why a file is refused.
pub(super) enum Refused {
    /// Reported like other errors of the configuration.
    Errors(Vec<String>),
    /// Printed without any prefix.
    Unprefixed(String),
}

/// Parses the contents of a file.
pub(super) fn read(parsed: &mut Parsed, bytes: Vec<u8>) -> Result<(), Refused> {
    let single_error = |error: String| Refused::Errors(vec![error]);
    let root = yaml::decode(bytes)
        .and_then(|text| yaml::parse(&text))
        .map_err(|e| single_error(format!("error converting YAML to JSON: {e}")))?;
    let json_error = |e: String| format!("error unmarshaling JSON: while decoding JSON: json: {e}");
    match &root {
        Node::Null => return Ok(()),
        Node::Map(_) => {}
        other => {
            return Err(single_error(json_error(format!(
                "cannot unmarshal {} into Go value of type embed.configYAML",
                kind(other)
            ))));
        }
    }
    let mut errors = Vec::new();
    let mut url_error = None;
    // Old names are read first, so that the new name takes precedence if both are given.
    for flag in OLD_FLAGS
        .iter()
        .chain(&FILE_ONLY)
        .chain(FLAGS)
        .filter(|f| !f.key.is_empty() && !matches!(f.status, Status::Removed(_)))
    {
        match find(&root, flag.key) {
            Ok(None | Some(Node::Null)) => {}
            Ok(Some(node)) => match put(&mut parsed.draft, flag, node) {
                Ok(()) => {
                    parsed.given.insert(flag.name);
                }
                // Etcd 3.7 does not know the key and ignores it.
                Err(_) if matches!(flag.status, Status::Old(_)) => {
                    parsed.log_lines.push(log::line!(Warn, logger: "",
                        "ignored an old key of the configuration file because its value has the wrong type",
                        "key" = flag.key));
                }
                Err(FieldError::Type(what, target)) => {
                    let target = target.unwrap_or_else(|| go_type(flag));
                    errors.push((flag.key, json_error(mismatch(&what, flag.key, target))));
                }
                Err(FieldError::Value(error)) => errors.push((flag.key, error)),
                Err(FieldError::Url(error)) => url_error = url_error.or(Some(format!("{error}\n"))),
            },
            Err((what, at)) => errors.push((at, json_error(mismatch(what, at, map_type(at))))),
        }
    }
    let peer_tls = "peer-transport-security";
    if errors.is_empty() && matches!(&root, Node::Map(map) if map.get(peer_tls) == Some(&Node::Null)) {
        errors.push((peer_tls, format!("invalid {peer_tls}")));
    }
    if !errors.is_empty() {
        errors.sort();
        errors.dedup();
        return Err(Refused::Errors(errors.into_iter().map(|(_, e)| e).collect()));
    }
    url_error.map_or(Ok(()), |text| Err(Refused::Unprefixed(text)))
}

enum FieldError {
    /// The type that was found, and the expected Go type if it is not that of the flag.
    Type(String, Option<&'static str>),
    Value(String),
    Url(String),
}

/// Finds the value of a key such as `socket-options.reuse-port`. If a parent is not a map, returns its type and its key
/// as the error.
fn find<'a>(root: &'a Node, key: &'static str) -> Result<Option<&'a Node>, (&'static str, &'static str)> {
    let mut node = root;
    let mut at = 0;
    for part in key.split('.') {
        let Node::Map(map) = node else {
            return if *node == Node::Null { Ok(None) } else { Err((kind(node), &key[..at - 1])) };
        };
        let exact = map.get(part);
        let folded = || map.iter().find(|(k, _)| k.eq_ignore_ascii_case(part)).map(|(_, v)| v);
        match exact.or_else(folded) {
            Some(value) => node = value,
            None => return Ok(None),
        }
        at += part.len() + 1;
    }
    Ok(Some(node))
}

fn put(draft: &mut Draft, flag: &Flag, node: &Node) -> Result<(), FieldError> {
    let wrong_type = || FieldError::Type(kind(node).into(), None);
    let text = || match node {
        Node::Text(text) => Ok(text),
        _ => Err(wrong_type()),
    };
    let url_error = |e: String| {
        // For this key, the error text of etcd names the wrong key.
        let key = if flag.key == "advertise-client-urls" { "advertise-peer-urls" } else { flag.key };
        FieldError::Url(format!("unexpected error setting up {key}: {e}"))
    };
    match &flag.field {
        Field::Bool(at) => match node {
            Node::Bool(value) => *at(draft) = *value,
            _ => return Err(wrong_type()),
        },
        Field::Uint(at) | Field::Uint64(at) => *at(draft) = number(node)?,
        Field::Uint32(at) => *at(draft) = number(node)?,
        Field::Int(at) | Field::Int64(at) => *at(draft) = number(node)?,
        Field::Duration(at) => {
            *at(draft) = std::time::Duration::from_nanos(number::<i64>(node)?.max(0).unsigned_abs());
        }
        Field::Text(at) | Field::Choice(at, _) => at(draft).clone_from(text()?),
        Field::List(at) => *at(draft) = list(node)?,
        Field::Gates => draft.config.features.set(text()?).map_err(FieldError::Value)?,
        Field::Emulated => {
            draft.emulated_version = Some(parse_emulated_version(text()?).map_err(FieldError::Value)?)
        }
        Field::Set(_) | Field::Origins(_) | Field::Urls(_) if text()?.is_empty() => {}
        Field::Set(at) => *at(draft) = set(text()?),
        Field::Origins(at) => *at(draft) = origins(text()?).map_err(url_error)?,
        Field::Urls(at) => *at(draft) = golang::Url::parse_list(text()?).map_err(url_error)?,
        Field::Ignored => {}
    }
    Ok(())
}

fn list(node: &Node) -> Result<Vec<String>, FieldError> {
    let Node::List(items) = node else { return Err(FieldError::Type(kind(node).into(), None)) };
    items
        .iter()
        .map(|item| match item {
            Node::Text(text) => Ok(text.clone()),
            Node::Null => Ok(String::new()),
            other => Err(FieldError::Type(kind(other).into(), Some("string"))),
        })
        .collect()
}

/// Reads an integer. Floating-point numbers with an integer value, such as `1e3`, are accepted.
fn number<T: TryFrom<i128>>(node: &Node) -> Result<T, FieldError> {
    let (value, formatted) = match node {
        Node::Int(n) => (Some(*n), n.to_string()),
        #[allow(clippy::cast_possible_truncation)] // checked to be whole and within 2^53
        Node::Float(n) if n.fract() == 0.0 && n.abs() < 9e15 => (Some(*n as i128), n.to_string()),
        Node::Float(n) => (None, n.to_string()),
        other => return Err(FieldError::Type(kind(other).into(), None)),
    };
    value
        .and_then(|n| T::try_from(n).ok())
        .ok_or_else(|| FieldError::Type(format!("number {formatted}"), None))
}

/// Returns the JSON type of a value.
fn kind(node: &Node) -> &'static str {
    match node {
        Node::Null => "null",
        Node::Bool(_) => "bool",
        Node::Int(_) | Node::Float(_) => "number",
        Node::Text(_) => "string",
        Node::List(_) => "array",
        Node::Map(_) => "object",
    }
}

/// Returns the Go type of the key in etcd's configuration struct.
fn go_type(flag: &Flag) -> &'static str {
    match flag.field {
        Field::Bool(_) | Field::Ignored => "bool",
        Field::Uint(_) => "uint",
        Field::Uint64(_) => "uint64",
        Field::Uint32(_) => "uint32",
        Field::Int(_) => "int",
        Field::Int64(_) => "int64",
        Field::Duration(_) => "time.Duration",
        Field::List(_) => "[]string",
        Field::Choice(..) if flag.name == "v2-deprecation" => "config.V2DeprecationEnum",
        _ => "string",
    }
}

fn map_type(key: &str) -> &'static str {
    match key {
        "client-transport-security" | "peer-transport-security" => "embed.securityConfig",
        "ClientTLSInfo" | "PeerTLSInfo" => "transport.TLSInfo",
        "socket-options" => "transport.SocketOpts",
        "discovery-config" => "v3discovery.DiscoveryConfig",
        "discovery-config.client" => "clientv3.ConfigSpec",
        "discovery-config.client.secure" => "clientv3.SecureConfig",
        _ => "clientv3.AuthConfig",
    }
}

/// Returns the error text of Go's JSON package for a wrong type. It contains the names of etcd's structs.
fn mismatch(what: &str, key: &str, target: &str) -> String {
    const CONFIG_JSON_KEYS: [&str; 10] = [
        "listen-peer-urls",
        "listen-client-urls",
        "listen-client-http-urls",
        "initial-advertise-peer-urls",
        "advertise-client-urls",
        "cors",
        "host-whitelist",
        "feature-gates",
        "client-transport-security",
        "peer-transport-security",
    ];
    let path: Vec<&str> = key.split('.').collect();
    let inner = match (path.as_slice(), path.len()) {
        ([_], _) => "configYAML",
        (["socket-options", ..], _) => "SocketOpts",
        (["ClientTLSInfo" | "PeerTLSInfo", ..], _) => "TLSInfo",
        ([_, "client", "secure", ..], 4) => "SecureConfig",
        ([_, "client", "auth", ..], 4) => "AuthConfig",
        (["discovery-config", ..], 3) => "ConfigSpec",
        (["discovery-config", ..], _) => "DiscoveryConfig",
        _ => "securityConfig",
    };
    let outer = if CONFIG_JSON_KEYS.contains(&path[0]) { "configJSON" } else { "Config" };
    format!("cannot unmarshal {what} into Go struct field {inner}.{outer}.{key} of type {target}")
}
