//! A member with a gateway, and the comparison of JSON with patterns.

use std::path::Path;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use cluster::guide::matches_pattern;
use serde_json::{Value, json};

use harness::http::{Endpoint, Exchange};
use harness::pki::{TestCa, Usage};
use harness::server::eventually;
use harness::{Member, Ports, balsa, free_port, http_get, servers_3_7};

/// How a client reaches the gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    Plain,
    Tls,
    /// HTTP/2 needs TLS.
    Http2,
    /// `--listen-client-http-urls`
    HttpOnly,
    HttpOnlyHttp2,
}

/// One listener for each version of HTTP.
pub const BOTH_VERSIONS: &[Listener] = &[Listener::Plain, Listener::Http2];

/// A single member, and the endpoint of its gateway.
pub struct Gateway {
    pub member: Member,
    pub endpoint: Endpoint,
    pub is_go: bool,
    /// The CA of the member, if it uses TLS.
    pub ca: Option<TestCa>,
    /// Port of `--listen-client-urls`.
    pub grpc_port: u16,
    _dir: tempfile::TempDir,
}

/// Starts Balsa, and then Go etcd 3.7 if there is one, with each of the listeners in turn.
pub fn gateways(listeners: &[Listener], flags: &[&str]) -> impl Iterator<Item = Gateway> {
    servers_3_7().into_iter().flat_map(move |binary| {
        listeners.iter().map(move |listener| Gateway::start(&binary, *listener, flags))
    })
}

impl Gateway {
    pub fn start(binary: &Path, listener: Listener, more: &[&str]) -> Gateway {
        let has_tls = !matches!(listener, Listener::Plain | Listener::HttpOnly);
        println!("{} with {listener:?} {more:?}", binary.display());
        let (dir, ports) = (tempfile::tempdir().expect("a directory"), Ports::free());
        let mut flags = vec!["--unsafe-no-fsync".to_owned(), "--bcrypt-cost=4".to_owned()];
        flags.extend(more.iter().map(|flag| (*flag).to_owned()));
        // The harness reads health and metrics without TLS.
        let mut urls = format!("http://{}", ports.endpoint());
        let mut endpoint = Endpoint::plain(ports.client);
        let ca = has_tls.then(|| TestCa::new(dir.path(), "ca"));
        if let Some(ca) = &ca {
            let identity = ca.issue("member", Usage::Both);
            flags.extend([format!("--cert-file={}", identity.cert), format!("--key-file={}", identity.key)]);
            if more.contains(&"--client-cert-auth") {
                flags.push(format!("--trusted-ca-file={}", ca.file()));
            }
            let tls = Some(tls::ClientFiles { ca_file: ca.file(), ..Default::default() });
            endpoint = Endpoint { port: free_port(), tls, is_http2: listener != Listener::Tls };
            urls += &format!(",https://127.0.0.1:{}", endpoint.port);
        }
        let mut grpc_port = ports.client;
        if matches!(listener, Listener::HttpOnly | Listener::HttpOnlyHttp2) {
            flags.push(format!("--listen-client-http-urls={urls}"));
            grpc_port = free_port();
            urls = format!("http://127.0.0.1:{grpc_port}");
        }
        flags.push(format!("--listen-client-urls={urls}"));
        let member = Member::start(binary, &dir.path().join("data"), ports, &flags);
        eventually("the versions are set", || {
            let versions = http_get(ports.client, "/version").unwrap_or_default();
            !versions.contains("not_decided") && !versions.contains("unknown")
        });
        Gateway { member, endpoint, is_go: binary != balsa(), ca, grpc_port, _dir: dir }
    }

    pub async fn post(&self, path: &str, body: impl ToString) -> Exchange {
        post(&self.endpoint, path, body).await
    }

    pub async fn call(&self, path: &str, body: Value) -> Value {
        call(&self.endpoint, path, body).await
    }

    pub async fn put(&self, key: &str, value: &str) {
        self.call("/v3/kv/put", json!({"key": base64(key), "value": base64(value)})).await;
    }

    /// Enables auth, and returns a token of root.
    pub async fn enable_auth(&self) -> String {
        let root = json!({"name": "root", "password": "secret"});
        self.call("/v3/auth/user/add", root.clone()).await;
        self.call("/v3/auth/user/grant", json!({"user": "root", "role": "root"})).await;
        self.call("/v3/auth/enable", json!({})).await;
        self.call("/v3/auth/authenticate", root).await["token"].as_str().expect("a token").to_owned()
    }

    /// Returns whether the member has this number of watchers.
    pub fn has_watchers(&self, count: usize) -> bool {
        let page = http_get(self.member.ports.client, "/metrics").unwrap_or_default();
        page.contains(&format!("\netcd_debugging_mvcc_watcher_total {count}\n"))
    }

    /// Returns the next message of a stream, or `None` at its end. Over HTTP/1.1 it must be a chunk of its own.
    pub async fn message(&self, stream: &mut Exchange) -> Option<Value> {
        // Go etcd may send the newline as another chunk.
        let is_chunk = !self.endpoint.is_http2 && !self.is_go;
        let line = if is_chunk { stream.chunk().await } else { stream.line().await }?;
        assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1), "one line: {line:?}");
        Some(serde_json::from_slice(&line).expect("one JSON object"))
    }

    /// Returns the next message of a stream without its header. It must not be an error.
    pub async fn result(&self, stream: &mut Exchange) -> Value {
        without_header(self.message(stream).await.expect("a message"))
    }
}

/// Returns the result in a message of a stream, without its header.
pub fn without_header(mut message: Value) -> Value {
    let header = message.get_mut("result").and_then(|result| result.as_object_mut()?.remove("header"));
    assert!(header.is_some(), "{message}");
    message["result"].take()
}

pub async fn post(endpoint: &Endpoint, path: &str, body: impl ToString) -> Exchange {
    endpoint.send("POST", path, &[], body.to_string().as_bytes()).await
}

/// Makes a unary call, which must succeed.
pub async fn call(endpoint: &Endpoint, path: &str, body: Value) -> Value {
    let mut exchange = post(endpoint, path, body).await;
    let text = exchange.text().await;
    assert_eq!(exchange.head().await.status, 200, "{path}: {text}");
    serde_json::from_str(&text).expect("JSON")
}

/// Checks the error of a unary call. `…` in `message` stands for any text.
pub async fn assert_error(mut exchange: Exchange, status: u16, code: u8, message: &str) {
    let text = exchange.text().await;
    assert_eq!(exchange.head().await.status, status, "{text}");
    assert_matches(&serde_json::from_str(&text).expect("JSON"), &json!({"code": code, "message": message}));
}

/// Returns whether nothing happens for some time.
pub async fn is_pending(future: impl Future) -> bool {
    tokio::time::timeout(Duration::from_millis(200), future).await.is_err()
}

pub fn base64(text: &str) -> String {
    BASE64_STANDARD.encode(text)
}

/// Returns the request for a watcher of one key.
pub fn watch(key: &str) -> String {
    json!({"create_request": {"key": base64(key)}}).to_string()
}

#[track_caller]
pub fn assert_matches(value: &Value, pattern: &Value) {
    assert!(matches(value, pattern, &mut Vec::new()), "{value}\ndoes not match\n{pattern}");
}

/// Compares JSON with a pattern. In its strings, `…` stands for one or more characters. `"*"` stands for any value, `"#"`
/// for a number, and `"?name"` for a string, which is added to `variables` as `$name`.
pub fn matches(value: &Value, pattern: &Value, variables: &mut Vec<(String, String)>) -> bool {
    match (value, pattern) {
        (_, Value::String(pattern)) if pattern == "*" => true,
        (Value::Number(_), Value::String(pattern)) => pattern == "#",
        (Value::String(text), Value::String(pattern)) => match pattern.strip_prefix('?') {
            Some(name) => {
                variables.push((format!("${name}"), text.clone()));
                true
            }
            // Half of all builds of Go's protobuf library write no-break spaces.
            None => matches_pattern(&text.replace('\u{a0}', " "), pattern),
        },
        (Value::Array(values), Value::Array(patterns)) => {
            values.len() == patterns.len()
                && values.iter().zip(patterns).all(|(value, pattern)| matches(value, pattern, variables))
        }
        (Value::Object(fields), Value::Object(patterns)) => {
            fields.len() == patterns.len()
                && patterns.iter().all(|(name, pattern)| {
                    fields.get(name).is_some_and(|value| matches(value, pattern, variables))
                })
        }
        _ => value == pattern,
    }
}

#[test]
fn pattern_needs_the_same_fields_and_types() {
    let pattern = json!({"a": "x…", "b": ["#"]});
    let is_match = |value| matches(&value, &pattern, &mut Vec::new());
    assert!(is_match(json!({"a": "xy", "b": [1]})));
    assert!(!is_match(json!({"a": "yx", "b": [1]})));
    assert!(!is_match(json!({"a": "xy", "b": ["1"]})));
    assert!(!is_match(json!({"a": "xy", "b": [1, 2]})));
    assert!(!is_match(json!({"a": "xy", "b": [1], "c": 0})));
    assert!(!is_match(json!({"a": "xy", "c": [1]})));
}
