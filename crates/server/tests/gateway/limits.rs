//! Limits of the gateway: streams, the size and depth of requests, stalled bodies, and the memory of large responses.

use futures_util::future::join_all;
use proto::etcdserverpb as pb;
use serde_json::{Value, json};

use crate::gateway::fixture::{BOTH_VERSIONS, Gateway, assert_error, base64, gateways};
use crate::gateway::streams::open_watch;
use harness::grpc::Connection;
use harness::{balsa, http_get};

#[tokio::test]
#[ignore = "external: openssl"]
async fn all_clients_share_max_concurrent_streams() {
    for gateway in gateways(BOTH_VERSIONS, &["--max-concurrent-streams=2"]) {
        let first = open_watch(&gateway, "a").await;
        gateway.put("k", "v").await;
        let _second = open_watch(&gateway, "b").await;
        let mut waiting = gateway.post("/v3/kv/range", json!({"key": base64("k")})).await;
        assert!(waiting.is_silent().await);
        let impatient =
            gateway.endpoint.send("POST", "/v3/auth/status", &[("Grpc-Timeout", "50m")], b"").await;
        assert_error(impatient, 504, 4, "context deadline exceeded").await;
        assert!(http_get(gateway.member.ports.client, "/health").is_some_and(|body| body.contains("true")));
        drop(first);
        assert_eq!(waiting.head().await.status, 200);
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn large_requests_beyond_the_budget_wait_their_turn() {
    let flags = ["--max-concurrent-streams=1", "--memory-limit-bytes=67108864"];
    let gateway = Gateway::start(&balsa(), BOTH_VERSIONS[0], &flags);
    let only_stream = open_watch(&gateway, "a").await;
    let body = format!(r#"{{"key":"aw==","padding":"{}"}}"#, "x".repeat(3 << 20));
    let put = |_| async { gateway.post("/v3/kv/put", &body).await.head().await.status };
    let release = async {
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        drop(only_stream);
    };
    assert_eq!(tokio::join!(join_all((0..14).map(put)), release).0, [200; 14]);
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn large_request_is_refused() {
    const MESSAGE_BYTES_MAX: usize = 1024 + 512 * 1024;
    for gateway in gateways(BOTH_VERSIONS, &["--max-request-bytes=1024"]) {
        let put = |len: usize| format!(r#"{{"key":"aw==","value":"{}"}}"#, "AAAA".repeat(len / 3));
        assert_error(gateway.post("/v3/kv/put", put(1200)).await, 400, 3, "etcdserver: request is too large")
            .await;
        let message = format!("grpc: received message larger than max (600007 vs. {MESSAGE_BYTES_MAX})");
        assert_error(gateway.post("/v3/kv/put", put(600_000)).await, 429, 8, &message).await;

        let padded = |len: usize| format!(r#"{{"key":"aw==","x":"{}"}}"#, "x".repeat(len - 21));
        let mut longest = gateway.post("/v3/kv/put", padded(4 * MESSAGE_BYTES_MAX)).await;
        assert_eq!(longest.head().await.status, 200);
        for len in [4 * MESSAGE_BYTES_MAX + 1, 8 * MESSAGE_BYTES_MAX] {
            let mut too_long = gateway.post("/v3/kv/put", padded(len)).await;
            match gateway.is_go {
                true => assert_eq!(too_long.head().await.status, 200),
                false => {
                    assert_error(too_long, 429, 8, "JSON request larger than max (2101248 bytes)…").await
                }
            }
        }
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn deep_request_is_refused() {
    for gateway in gateways(BOTH_VERSIONS, &[]) {
        let lists = |depth| format!(r#"{{"key":"aw==","x":{}{}}}"#, "[".repeat(depth), "]".repeat(depth));
        assert_eq!(gateway.post("/v3/kv/range", lists(9990)).await.head().await.status, 200);
        for body in [lists(10_001), format!(r#"{{"x":{}"#, "[".repeat(100_000))] {
            assert_error(gateway.post("/v3/kv/range", body).await, 400, 3, "…exceeded max depth").await;
        }
        let txns = |depth| r#"{"success":[{"request_txn":"#.repeat(depth) + "{}" + &"}]}".repeat(depth);
        let mut nested = gateway.post("/v3/kv/txn", txns(100)).await;
        assert_eq!(nested.text().await.matches("response_txn").count(), 100);
        for depth in [200, 256, 300, 3000] {
            let message = "etcdserver: too many operations in txn request";
            assert_error(gateway.post("/v3/kv/txn", txns(depth)).await, 400, 3, message).await;
        }
    }
}

/// Go etcd waits for ever.
#[tokio::test]
#[ignore = "external: openssl"]
async fn stalled_body_is_refused_but_an_idle_stream_stays() {
    let start = |listener: &_| Gateway::start(&balsa(), *listener, &[]);
    let stall = async |gateway: Gateway| {
        let mut idle = gateway.endpoint.begin("/v3/lease/keepalive").await;
        idle.write(r#"{"ID":7}"#).await;
        assert_eq!(gateway.result(&mut idle).await, json!({"ID": "7"}));
        let mut stalled = vec![gateway.endpoint.begin("/v3/kv/put").await];
        for path in ["/v3/kv/put", "/v3/watch"] {
            let mut exchange = gateway.endpoint.begin(path).await;
            exchange.write(r#"{"key":"#).await;
            stalled.push(exchange);
        }
        let mut stalls_later = gateway.endpoint.begin("/v3/watch").await;
        stalls_later.write(&(crate::gateway::fixture::watch("k") + "{")).await;
        assert_eq!(gateway.result(&mut stalls_later).await, json!({"created": true}));
        assert_eq!(gateway.message(&mut stalls_later).await.expect("an error")["error"]["code"], 4);
        for exchange in stalled {
            assert_error(exchange, 504, 4, "the rest of the request body did not arrive…").await;
        }
        idle.write(r#"{"ID":8}"#).await;
        assert_eq!(gateway.result(&mut idle).await, json!({"ID": "8"}));
    };
    join_all(BOTH_VERSIONS.iter().map(start).map(stall)).await;
}

/// Lists all keys as Perl's Net::Etcd does, and returns the only chunk.
async fn as_one_chunk(port: u16) -> Vec<u8> {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let body = r#"{"key":"AA==","range_end":"AA=="}"#;
    let head = "POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nUser-Agent: Mozilla/5.0 (compatible; U; AnyEvent-HTTP/2.25)";
    let mut socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("a connection");
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(request.as_bytes()).await.expect("a request");
    let mut response = String::new();
    socket.read_to_string(&mut response).await.expect("a response");
    let (_, chunks) = response.split_once("\r\n\r\n").expect("a head");
    let [length, chunk, "0", "", ""] = Vec::from_iter(chunks.split("\r\n"))[..] else {
        panic!("not one chunk")
    };
    assert_eq!(usize::from_str_radix(length, 16), Ok(chunk.len()));
    chunk.into()
}

/// Go etcd builds the whole response in memory.
#[tokio::test]
#[ignore = "external: openssl"]
async fn large_range_is_streamed() {
    const KEYS: usize = 120;
    const VALUE_BYTES: usize = 99_000;
    for listener in BOTH_VERSIONS {
        let gateway = Gateway::start(&balsa(), *listener, &[]);
        let connection = Connection::open(gateway.grpc_port).await;
        for n in 0..KEYS {
            let (key, value) = (format!("k{n:03}").into(), vec![0; VALUE_BYTES].into());
            let put = pb::PutRequest { key, value, ..Default::default() };
            connection.unary::<()>("/etcdserverpb.KV/Put", None, &put).await.expect("a put");
        }
        let before_kib = gateway.member.memory_kib("RssAnon:");
        // Several clients wait after the first chunk, so that freed memory of the puts cannot hide their responses.
        let (mut ranges, mut length) = (Vec::new(), 0);
        for _ in 0..3 {
            let mut range = gateway.post("/v3/kv/range", json!({"key": "AA==", "range_end": "AA=="})).await;
            let head = range.head().await;
            assert_eq!(head.status, 200);
            length = head.header("content-length").parse().expect("a length");
            ranges.push(range);
        }
        let (mut text, mut peak_kib) = (Vec::new(), 0);
        while let Some(chunk) = ranges[0].chunk().await {
            text.extend_from_slice(&chunk);
            peak_kib = gateway.member.memory_kib("RssAnon:").max(peak_kib);
        }
        let grown_bytes = peak_kib.saturating_sub(before_kib) * 1024;
        assert!(grown_bytes < (KEYS * VALUE_BYTES) as u64, "three responses take {grown_bytes} bytes");

        assert_eq!(text.len(), length);
        if *listener == BOTH_VERSIONS[0] {
            assert!(as_one_chunk(gateway.grpc_port).await == text);
        }

        let response: Value = serde_json::from_slice(&text).expect("JSON");
        let (kvs, value) = (response["kvs"].as_array().expect("keys"), "A".repeat(VALUE_BYTES / 3 * 4));
        assert_eq!((kvs.len(), &response["count"]), (KEYS, &json!(KEYS.to_string())));
        assert!(
            kvs.iter()
                .enumerate()
                .all(|(n, kv)| kv["key"] == base64(&format!("k{n:03}")) && kv["value"] == value)
        );
    }
}
