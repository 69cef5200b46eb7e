//! Streams and waiting calls over time: their chunks, later requests, clients that leave, and the stop of the member.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::gateway::fixture::{BOTH_VERSIONS, Gateway, Listener, assert_matches, base64, gateways, watch};
use harness::http::Exchange;
use harness::server::eventually_async;

/// Opens a watch, and waits until it is created.
pub async fn open_watch(gateway: &Gateway, key: &str) -> Exchange {
    let mut stream = gateway.post("/v3/watch", watch(key)).await;
    assert_eq!(gateway.result(&mut stream).await, json!({"created": true}));
    stream
}

/// Returns whether the gateway responds before the request has ended. Go etcd only does so over HTTP/2.
fn is_full_duplex(gateway: &Gateway) -> bool {
    !gateway.is_go || gateway.endpoint.is_http2
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn each_watch_response_is_one_chunk_whatever_its_size() {
    for gateway in gateways(&[Listener::Plain, Listener::Tls, Listener::Http2], &[]) {
        let mut stream = open_watch(&gateway, "k").await;
        // The responses pile up while the client does not read.
        let values = [1, 1, 1, 3000, 1, 300_000, 1].map(|len| "v".repeat(len));
        for value in &values {
            gateway.put("k", value).await;
        }
        gateway.call("/v3/kv/deleterange", json!({"key": base64("k")})).await;
        let mut events = Vec::new();
        while events.len() <= values.len() {
            events.extend(gateway.result(&mut stream).await["events"].as_array().expect("events").clone());
        }
        let put = |(at, value): (usize, &String)| {
            let (version, revision) = ((at + 1).to_string(), (at + 2).to_string());
            json!({"kv": {"key": "aw==", "create_revision": "2", "mod_revision": revision, "version": version,
                "value": base64(value)}})
        };
        let delete = json!({"type": "DELETE", "kv": {"key": "aw==", "mod_revision": "9"}});
        assert!(events == values.iter().enumerate().map(put).chain([delete]).collect::<Vec<_>>());
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn all_requests_of_a_body_are_served() {
    for gateway in gateways(BOTH_VERSIONS, &[]).filter(is_full_duplex) {
        let mut stream = gateway.post("/v3/watch", watch("k").repeat(400)).await;
        assert_eq!(gateway.result(&mut stream).await, json!({"created": true}));
        for id in 1..400 {
            assert_eq!(
                gateway.result(&mut stream).await,
                json!({"watch_id": id.to_string(), "created": true})
            );
        }
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn later_requests_of_a_stream_are_answered_at_once() {
    for gateway in gateways(BOTH_VERSIONS, &[]).filter(is_full_duplex) {
        let mut stream = gateway.endpoint.begin("/v3/watch").await;
        let second = watch("b");
        for (parts, response) in [
            (&[watch("a").as_str()][..], json!({"created": true})),
            (&[&second[..9], &second[9..]], json!({"watch_id": "1", "created": true})),
            (&[r#"{"progress_request":{}}"#], json!({"watch_id": "-1"})),
            (&["\n", r#"{"cancel_request":{"watch_id":1}}"#], json!({"watch_id": "1", "canceled": true})),
        ] {
            for part in parts {
                stream.write(part).await;
            }
            assert_eq!(gateway.result(&mut stream).await, response);
        }
        // The first watcher outlives broken JSON and the end of the request.
        stream.write("{broken}").await;
        stream.write("").await;
        gateway.put("a", "1").await;
        assert_eq!(gateway.result(&mut stream).await["events"][0]["kv"]["value"], base64("1"));

        gateway.call("/v3/lease/grant", json!({"ID": 7, "TTL": 600})).await;
        let mut stream = gateway.endpoint.begin("/v3/lease/keepalive").await;
        for _ in 0..3 {
            stream.write(r#"{"ID":7}"#).await;
            assert_eq!(gateway.result(&mut stream).await, json!({"ID": "7", "TTL": "600"}));
        }
        stream.write("").await;
        assert_eq!(gateway.message(&mut stream).await, None);
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn snapshot_ends_with_its_checksum() {
    for gateway in gateways(BOTH_VERSIONS, &[]) {
        gateway.put("k", &"v".repeat(100_000)).await;
        // Go etcd has no version in a snapshot before the next commit.
        gateway.call("/v3/maintenance/defragment", json!({})).await;
        let (mut stream, mut blobs) = (gateway.post("/v3/maintenance/snapshot", "").await, Vec::new());
        let mut remaining_bytes = Vec::new();
        while let Some(Value::Object(message)) = gateway.message(&mut stream).await {
            let result = &message["result"];
            assert_matches(&result["version"], &json!("3.7.0"));
            blobs.push(BASE64_STANDARD.decode(result["blob"].as_str().expect("a blob")).expect("base64"));
            remaining_bytes
                .push(result["remaining_bytes"].as_str().map_or(0, |n| n.parse().expect("a number")));
        }
        let checksum = blobs.pop().expect("a message");
        let file = blobs.concat();
        assert!(file.len() > 100_000 && blobs.iter().all(|blob| blob.len() <= 32 * 1024));
        assert_eq!(remaining_bytes[0], file.len() - blobs[0].len());
        assert_eq!(checksum, Sha256::digest(&file).to_vec());
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn observer_is_silent_until_there_is_a_leader() {
    for gateway in gateways(BOTH_VERSIONS, &[]) {
        let mut stream = gateway.post("/v3/election/observe", json!({"name": base64("e")})).await;
        assert!(stream.is_silent().await);
        let campaign = json!({"name": base64("e"), "value": base64("first")});
        let leader = gateway.call("/v3/election/campaign", campaign).await["leader"].take();
        assert_eq!(gateway.result(&mut stream).await["kv"]["value"], base64("first"));
        gateway.call("/v3/election/proclaim", json!({"leader": leader, "value": base64("second")})).await;
        assert_eq!(gateway.result(&mut stream).await["kv"]["value"], base64("second"));
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn watcher_of_a_client_that_leaves_is_removed() {
    for gateway in gateways(BOTH_VERSIONS, &[]) {
        let mut streams = vec![open_watch(&gateway, "k").await];
        // These clients leave between two requests, within one, and after a broken one.
        for rest in ["\n", "{", "broken"].into_iter().filter(|_| !gateway.is_go) {
            let mut stream = gateway.endpoint.begin("/v3/watch").await;
            stream.write(&(watch("k") + rest)).await;
            assert_eq!(gateway.result(&mut stream).await, json!({"created": true}));
            streams.push(stream);
        }
        eventually_async("the watchers exist", async || gateway.has_watchers(streams.len())).await;
        drop(streams);
        eventually_async("the watchers are removed", async || gateway.has_watchers(0)).await;
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn client_that_leaves_is_noticed_although_bytes_follow_its_request() {
    use tokio::io::AsyncWriteExt as _;
    for gateway in gateways(&[Listener::Plain, Listener::Tls], &[]) {
        let (mut socket, body) = (gateway.endpoint.connect().await, watch("k"));
        let request =
            format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}\r\n", body.len());
        socket.write_all(request.as_bytes()).await.expect("a connection");
        eventually_async("the watcher exists", async || gateway.has_watchers(1)).await;
        drop(socket);
        eventually_async("the watcher is removed", async || gateway.has_watchers(0)).await;
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn lock_goes_to_the_next_client_that_still_waits() {
    for gateway in gateways(BOTH_VERSIONS, &[]) {
        let wait_for_keys = async |count: &str| {
            let all = json!({"key": base64("l/"), "range_end": base64("l0")});
            let has_count = async || gateway.call("/v3/kv/range", all.clone()).await["count"] == count;
            eventually_async(&format!("{count} keys of the lock"), has_count).await;
        };
        let lock = json!({"name": base64("l")});
        let holder = gateway.call("/v3/lock/lock", lock.clone()).await;
        let leaving = gateway.post("/v3/lock/lock", &lock).await;
        wait_for_keys("2").await;
        let mut waiting = gateway.post("/v3/lock/lock", &lock).await;
        wait_for_keys("3").await;
        drop(leaving);
        wait_for_keys("2").await;
        assert!(waiting.is_silent().await);
        gateway.call("/v3/lock/unlock", json!({"key": holder["key"]})).await;
        assert_eq!(waiting.head().await.status, 200);
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn stream_ends_with_an_error_when_the_member_stops() {
    for gateway in gateways(BOTH_VERSIONS, &[]) {
        let mut stream = open_watch(&gateway, "k").await;
        cluster::process::signal(gateway.member.pid(), "TERM");
        let message = if gateway.is_go { "…" } else { "etcdserver: server stopped" };
        let last = gateway.message(&mut stream).await.expect("a last line");
        // The gateway of Go etcd sometimes closes its own connection to the member first.
        let code = if gateway.is_go && last["error"]["code"] == 1 { 1 } else { 14 };
        assert_matches(&last, &json!({"error": {"code": code, "message": message}}));
        assert!(gateway.is_go || gateway.message(&mut stream).await.is_none());
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn watch_that_a_change_of_auth_cancels_ends_with_an_error() {
    for gateway in gateways(BOTH_VERSIONS, &[]).filter(|gateway| !gateway.is_go) {
        let mut stream = open_watch(&gateway, "k").await;
        gateway.enable_auth().await;
        assert_eq!(gateway.result(&mut stream).await["canceled"], true);
        let error = json!({"error": {"code": 3, "message": "etcdserver: user name is empty"}});
        assert_eq!(gateway.message(&mut stream).await, Some(error));
        assert_eq!(gateway.message(&mut stream).await, None);
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn client_that_closes_its_sending_side_gets_its_response() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    for gateway in gateways(&[Listener::Plain, Listener::Tls], &[]).filter(|gateway| !gateway.is_go) {
        gateway.put("k", &"v".repeat(300_000)).await;
        gateway.call("/v3/lock/lock", json!({"name": "bA=="})).await;
        for (request, body, expected) in [
            ("GET /livez", "", "\r\n\r\nok"),
            ("GET /health", "", r#""health":"true""#),
            ("POST /v3/kv/put", r#"{"key":"YQ=="}"#, r#""revision""#),
            ("POST /v3/kv/range", r#"{"key":"aw=="}"#, r#""count":"1"}"#),
            ("POST /v3/lease/keepalive", r#"{"ID":7}"#, r#""ID":"7""#),
            // The checksum, with the fields in the order of Go etcd.
            ("POST /v3/maintenance/snapshot", "", r#"{"result":{"blob":"#),
            ("POST /v3/lock/lock", r#"{"name":"bA=="}"#, r#"{"code":1,"#),
            ("POST /v3/watch", &watch("k"), r#"{"error":{"code":1,"#),
        ] {
            let (mut socket, mut response) = (gateway.endpoint.connect().await, String::new());
            let text = format!("{request} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            socket.write_all(text.as_bytes()).await.expect("a connection");
            if request.ends_with("range") {
                // The end of the input arrives after the server has written its response.
                socket.flush().await.expect("a connection");
                socket.read_u8().await.expect("a response");
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            }
            socket.shutdown().await.expect("a connection");
            socket.read_to_string(&mut response).await.expect("a response");
            assert!(response.contains(expected), "{request}: {response:.500}");
        }
    }
}
