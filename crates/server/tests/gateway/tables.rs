//! Runs the tables of requests and responses in `testdata/gateway`, over every kind of listener.
//!
//! A table runs on one new member, from top to bottom. A row continues on indented lines:
//!
//! ```text
//! [METHOD] path [body] [| Header: value]... => status [body] [| header: pattern]... [go=> response of Go etcd]
//! ```
//!
//! | text | meaning |
//! |---|---|
//! | `flags --a --b` as first row | flags of the member |
//! | a path without a leading slash | follows `/v3/` |
//! | `` `text` `` | a JSON string with the text in base64 |
//! | `\xff` | a byte of a request |
//! | `$H`, `$h` | the field `header`, with and without revision |
//! | `$peer` | a URL on which no member listens |
//! | `…`, `"*"`, `"#"`, `"?name"`, `$name` | see [`matches`] |
//! | `header:` | the response lacks this header. `balsa-ignored` must be absent unless it is listed |
//! | several objects | the messages of a stream; `...` after them means that the stream stays open |
//! | `error 3 text` | short for `{"code":3,"message":"text"}` |
//! | `silent` as response | not even a status arrives |

use cluster::guide::matches_pattern;
use proto::methods::Method;
use serde_json::{Value, json};

use crate::gateway::fixture::{Gateway, Listener, base64, gateways, matches};
use harness::http::Exchange;

const HEADER: &str = r#""header":{"cluster_id":"…","member_id":"…","revision":"…","raft_term":"…"}"#;
const HEADER_WITHOUT_REVISION: &str = r#""header":{"cluster_id":"…","member_id":"…","raft_term":"…"}"#;

fn rows(table: &str) -> Vec<String> {
    let path = format!("{}/testdata/gateway/{table}.txt", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).expect("a table").replace("\n    ", " ");
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(str::to_owned).collect()
}

/// Replaces variables, and texts in backticks.
fn expand(row: &str, variables: &[(String, String)]) -> String {
    let row = variables.iter().rev().fold(row.to_owned(), |row, (name, value)| row.replace(name, value));
    let encode = |(at, part): (usize, &str)| match at % 2 {
        0 => part.to_owned(),
        _ => format!("\"{}\"", base64(part)),
    };
    row.split('`').enumerate().map(encode).collect()
}

fn unescape(body: &str) -> Vec<u8> {
    let mut parts = body.split("\\x");
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        bytes.push(u8::from_str_radix(&part[..2], 16).expect("two hexadecimal digits"));
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    bytes
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

/// Splits a request or a response into its beginning and its headers.
fn split_headers(text: &str) -> (&str, Vec<(&str, &str)>) {
    let mut parts = text.split(" | ").map(str::trim);
    let first = parts.next().unwrap_or_default();
    let headers = parts.map(|header| header.split_once(':').expect("a header"));
    (first, headers.map(|(name, value)| (name, value.trim())).collect())
}

async fn send(gateway: &Gateway, request: &str) -> Exchange {
    let (request, headers) = split_headers(request);
    let has_method = request.starts_with(|first: char| first.is_ascii_uppercase());
    let (method, request) = if has_method { first_word(request) } else { ("POST", request) };
    let (path, body) = first_word(request);
    let path = if path.starts_with('/') { path.to_owned() } else { format!("/v3/{path}") };
    gateway.endpoint.send(method, &path, &headers, &unescape(body)).await
}

/// Compares a response with the `expected` one. An error describes the actual response.
async fn compare(
    gateway: &Gateway,
    mut exchange: Exchange,
    expected: &str,
    variables: &mut Vec<(String, String)>,
) -> Result<(), String> {
    if expected == "silent" {
        return if exchange.is_silent().await { Ok(()) } else { Err(format!("{:?}", exchange.head().await)) };
    }
    let (expected, mut headers) = split_headers(expected);
    let (status, body) = first_word(expected);
    let (body, stays_open) = body.strip_suffix(" ...").map_or((body, false), |body| (body, true));
    let patterns: Vec<Value> = match body.strip_prefix("error ").map(first_word) {
        Some((code, message)) => {
            vec![json!({"code": code.parse::<u8>().expect("a code"), "message": message})]
        }
        None if !body.starts_with('{') => Vec::new(),
        None => {
            let objects = serde_json::Deserializer::from_str(body).into_iter();
            objects.map(|object| object.unwrap_or_else(|error| panic!("{body}: {error}"))).collect()
        }
    };
    if !patterns.is_empty() {
        headers.push(("content-type", "application/json"));
    }
    headers.retain(|(name, _)| !(gateway.is_go && *name == "balsa-ignored"));
    if headers.iter().all(|(name, _)| *name != "balsa-ignored") {
        headers.push(("balsa-ignored", ""));
    }

    let head = exchange.head().await;
    let mut text = String::new();
    let mut is_equal = head.status.to_string() == status;
    if is_equal && patterns.first().is_some_and(|first| first.get("result").is_some()) {
        if !gateway.endpoint.is_http2 {
            headers.push(("transfer-encoding", "chunked"));
        }
        for pattern in &patterns {
            let message = gateway.message(&mut exchange).await.unwrap_or_default();
            is_equal &= matches(&message, pattern, variables);
            text += &message.to_string();
        }
        is_equal &= stays_open || gateway.message(&mut exchange).await.is_none();
    } else {
        text = cluster::reference::with_recorded_version(&exchange.text().await);
        is_equal &= match &patterns[..] {
            [] => matches_pattern(text.trim(), body),
            [pattern] => serde_json::from_str(&text).is_ok_and(|value| matches(&value, pattern, variables)),
            _ => false,
        };
    }
    headers.retain(|(name, pattern)| !matches_pattern(head.header(name), pattern));
    let different: String =
        headers.iter().map(|(name, _)| format!(" | {name}: {}", head.header(name))).collect();
    if is_equal && different.is_empty() { Ok(()) } else { Err(format!("{} {text}{different}", head.status)) }
}

async fn run(table: &str) {
    use Listener::{Http2, HttpOnly, HttpOnlyHttp2, Plain, Tls};
    let rows = rows(table);
    let (flags, rows) = match rows[0].strip_prefix("flags ") {
        Some(flags) => (flags.split(' ').collect(), &rows[1..]),
        None => (Vec::new(), &rows[..]),
    };
    let peer = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let peer_url = format!("http://{}", peer.local_addr().expect("an address"));
    let mut different = 0;
    for gateway in gateways(&[Plain, Tls, Http2, HttpOnly, HttpOnlyHttp2], &flags) {
        if gateway.is_go {
            harness::server::eventually_async("Go etcd has set its storage version", async || {
                send(&gateway, "GET /version").await.text().await.contains(r#""storage":"3.7.0""#)
            })
            .await;
        }
        let variables = [("$H", HEADER), ("$h", HEADER_WITHOUT_REVISION), ("$peer", &peer_url)];
        let mut variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        for row in rows {
            let expanded = expand(row, &variables);
            let (request, responses) = expanded.split_once(" => ").unwrap_or_else(|| panic!("{row}"));
            let (ours, theirs) = responses.split_once(" go=> ").unwrap_or((responses, responses));
            let expected = if gateway.is_go { theirs } else { ours };
            let exchange = send(&gateway, request).await;
            if let Err(actual) = compare(&gateway, exchange, expected.trim(), &mut variables).await {
                println!("  {row}\n    got {actual}");
                different += 1;
            }
        }
    }
    assert_eq!(different, 0, "rows of {table}.txt have another response");
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn routes_and_their_errors_match_the_table() {
    run("routes").await;
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn rules_for_json_match_the_table() {
    run("json").await;
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn paths_methods_and_headers_match_the_table() {
    run("http").await;
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn requests_of_real_clients_match_the_table() {
    run("clients").await;
}

#[test]
fn every_route_is_in_the_table() {
    let rows = rows("routes");
    let routes: Vec<_> = Method::ALL.iter().flat_map(|method| method.info().routes).collect();
    assert_eq!(routes.len(), 51);
    for route in routes {
        assert!(rows.iter().any(|row| format!("/v3/{}", first_word(row).0) == *route), "{route} has no row");
    }
}
