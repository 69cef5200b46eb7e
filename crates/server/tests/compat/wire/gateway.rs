//! The part of the recording for HTTP/1.1 and WebSocket.

use std::path::Path;
use std::time::Duration;

use serde_json::json;

use super::http_client::Connection;
use super::script::{BURST, LARGE_REQUESTS, SIZES, base64, put};
use harness::cluster::Cluster;
use harness::recording::{Cell, Table};

const RANGE: &str = "POST /v3/kv/range";
const KEY: &str = r#"{"key":"YQ=="}"#;
/// Requests with a body that their handler does not need, or refuses.
const REQUESTS: [(&str, &str); 8] = [
    ("GET /version", "{}"),
    ("GET /health", "{}"),
    ("GET /readyz", "{}"),
    ("GET /unknown", "{}"),
    ("OPTIONS /v3/kv/range", "{}"),
    ("POST /v3/unknown", "{}"),
    ("POST /v3/kv/put", "broken"),
    (RANGE, KEY),
];

pub fn observe(server: &Path) -> Table {
    let cluster = Cluster::start(&[server], &[LARGE_REQUESTS]);
    let port = cluster.members[0].ports.client;
    let mut table = Table::new();
    let mut record = |topic: &str, case: &str, result| table.insert(Cell::new(topic, case, "member"), result);

    for (line, body) in REQUESTS {
        record(line, "headers", Connection::request(port, line, body).names());
        let is_reused = reuse_after_late_body(port, line, body).is_some();
        record(line, "late body", if is_reused { "reused" } else { "closed" }.into());
    }
    for (topic, stream) in watches(port, "a", 1) {
        record(topic, "headers", stream.names());
    }

    for (case, bytes) in SIZES {
        let streams = watches(port, case, 1);
        put(port, case, &"v".repeat(bytes));
        for (topic, mut stream) in streams {
            record(topic, case, stream.messages(1));
        }
        record(
            RANGE,
            case,
            Connection::request(port, RANGE, &json!({"key": base64(case)}).to_string()).body(),
        );
    }

    // The JSON of tiny records is several times as long as their protobuf.
    cluster.put_long(0, "list/", 3000, 1);
    let list = json!({"key": base64("list/"), "range_end": base64("list0")}).to_string();
    record(RANGE, "many keys", Connection::request(port, RANGE, &list).body());

    let streams = watches(port, "many", BURST);
    put(port, "many", "v");
    for (topic, mut stream) in streams {
        record(topic, "burst", stream.messages(BURST));
    }
    table
}

/// Returns a stream of each kind, after `count` watchers of `key` have been created on it.
pub fn watches(port: u16, key: &str, count: usize) -> [(&'static str, Connection); 2] {
    let requests = vec![json!({"create_request": {"key": base64(key)}}).to_string(); count];
    let mut streams = [
        ("POST /v3/watch", Connection::request(port, "POST /v3/watch", &requests.concat())),
        ("WebSocket /v3/watch", Connection::websocket(port, "/v3/watch", &requests)),
    ];
    for (_, stream) in &mut streams {
        stream.messages(count);
    }
    streams
}

/// Sends the body after the head, as Python's clients do, and then another request on the same connection.
fn reuse_after_late_body(port: u16, line: &str, body: &str) -> Option<()> {
    let mut connection = Connection::open(port);
    connection.ask(line, body, Duration::from_millis(50))?;
    connection.body();
    connection.ask(RANGE, KEY, Duration::ZERO)
}
