//! Watches and keep-alives over a WebSocket.

use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::gateway::fixture::Listener::{HttpOnly, Plain, Tls};
use crate::gateway::fixture::{Gateway, assert_matches, base64, gateways, is_pending, watch, without_header};
use harness::http::Socket;
use harness::server::eventually_async;

type WebSocket = WebSocketStream<Box<dyn Socket>>;

/// Opens a WebSocket. An error is the HTTP status of the refusal.
async fn open(gateway: &Gateway, path: &str, headers: &[(&'static str, &str)]) -> Result<WebSocket, u16> {
    let mut request = format!("ws://127.0.0.1{path}").into_client_request().expect("a URL");
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().expect("a value"));
    }
    match tokio_tungstenite::client_async(request, gateway.endpoint.connect().await).await {
        Ok((socket, _)) => Ok(socket),
        Err(Error::Http(response)) => Err(response.status().as_u16()),
        Err(error) => panic!("{path}: {error}"),
    }
}

async fn receive(socket: &mut WebSocket) -> Value {
    let next = tokio::time::timeout(cluster::WAIT_MAX, socket.next()).await;
    let Ok(Some(Ok(Message::Text(text)))) = next else { panic!("no text message: {next:?}") };
    assert!(!text.ends_with('\n'), "{text}");
    serde_json::from_str(&text).expect("one JSON object")
}

/// Sends a request, and returns the response without its header.
async fn ask(socket: &mut WebSocket, request: impl Into<Message>) -> Value {
    socket.send(request.into()).await.expect("a connection");
    without_header(receive(socket).await)
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn watch_and_keepalive_work_in_both_directions() {
    for gateway in gateways(&[Plain, Tls, HttpOnly], &[]) {
        let mut socket = open(&gateway, "/v3/watch", &[]).await.expect("an upgrade");
        assert_eq!(ask(&mut socket, watch("a")).await, json!({"created": true}));
        let binary = Message::binary(watch("b"));
        assert_eq!(ask(&mut socket, binary).await, json!({"watch_id": "1", "created": true}));
        gateway.put("a", "1").await;
        assert_eq!(receive(&mut socket).await["result"]["events"][0]["kv"]["value"], base64("1"));
        let long = "x".repeat(100_000);
        gateway.put("a", &long).await;
        assert_eq!(receive(&mut socket).await["result"]["events"][0]["kv"]["value"], base64(&long));
        let cancel = r#"{"cancel_request":{"watch_id":1}}"#;
        assert_eq!(ask(&mut socket, cancel).await, json!({"watch_id": "1", "canceled": true}));
        socket.send(Message::Ping("ping".into())).await.expect("a connection");
        assert_eq!(socket.next().await.and_then(Result::ok), Some(Message::Pong("ping".into())));
        eventually_async("one watcher is left", async || gateway.has_watchers(1)).await;
        drop(socket);
        eventually_async("the watcher is removed", async || gateway.has_watchers(0)).await;

        gateway.call("/v3/lease/grant", json!({"ID": 7, "TTL": 600})).await;
        let mut socket = open(&gateway, "/v3beta/lease/keepalive", &[]).await.expect("an upgrade");
        for _ in 0..2 {
            assert_eq!(ask(&mut socket, r#"{"ID":7}"#).await, json!({"ID": "7", "TTL": "600"}));
        }
        socket.send("broken".into()).await.expect("a connection");
        assert!(!matches!(socket.next().await, Some(Ok(Message::Text(_)))), "the socket is closed");
    }
}

#[tokio::test]
async fn token_comes_from_the_subprotocol_or_a_cookie() {
    for gateway in gateways(&[Plain], &[]) {
        let token = gateway.enable_auth().await;
        for (name, value, is_used) in [
            ("sec-websocket-protocol", format!("Bearer, {token}"), true),
            ("cookie", format!("theme=dark; token={token}"), true),
            ("cookie", format!("other-token={token}"), false),
            ("authorization", token.clone(), false),
            ("grpc-metadata-token", token.clone(), false),
        ] {
            let mut socket = open(&gateway, "/v3/watch", &[(name, &value)]).await.expect("an upgrade");
            let refused = json!({"watch_id": "-1", "created": true, "canceled": true, "cancel_reason": "…name is empty"});
            let expected = if is_used { json!({"created": true}) } else { refused };
            assert_matches(&ask(&mut socket, watch("a")).await, &expected);
        }
    }
}

#[tokio::test]
#[ignore = "slow: waits for timers"]
async fn socket_and_chunked_request_outlast_their_token() {
    let gateway = Gateway::start(&harness::balsa(), Plain, &["--auth-token-ttl=3"]);
    let token = gateway.enable_auth().await;
    let (cookie, authorization) = (format!("token={token}"), [("authorization", token.as_str())]);
    let mut socket = open(&gateway, "/v3/watch", &[("cookie", &cookie)]).await.expect("an upgrade");
    let mut chunked = gateway.endpoint.begin_with("/v3/watch", &authorization).await;
    assert_eq!(ask(&mut socket, watch("a")).await, json!({"created": true}));
    chunked.write(&watch("a")).await;
    gateway.result(&mut chunked).await;

    // Each use extends the token.
    eventually_async("the token has expired", async || {
        tokio::time::sleep(std::time::Duration::from_secs(5)).await;
        let mut range =
            gateway.endpoint.send("POST", "/v3/kv/range", &authorization, br#"{"key":"YQ=="}"#).await;
        range.head().await.status == 401
    })
    .await;
    let created = json!({"watch_id": "1", "created": true});
    assert_eq!(ask(&mut socket, watch("b")).await, created);
    chunked.write(&watch("b")).await;
    assert_eq!(gateway.result(&mut chunked).await, created);
}

#[tokio::test]
async fn other_routes_cannot_be_read_through_a_websocket() {
    for gateway in gateways(&[Plain], &["--cors=*"]) {
        gateway.call("/v3/election/campaign", json!({"name": "YQ=="})).await;
        for path in ["/v3/kv/range", "/v3/maintenance/snapshot", "/v3/election/observe"] {
            let socket = open(&gateway, path, &[("origin", "http://other.test")]).await;
            if !gateway.is_go {
                assert_eq!(socket.err(), Some(501), "{path}");
                continue;
            }
            let mut socket = socket.expect("an upgrade");
            socket.send(r#"{"key":"YQ==","name":"YQ=="}"#.into()).await.expect("a connection");
            assert!(is_pending(socket.next()).await, "{path}");
        }
    }
}

#[tokio::test]
async fn websocket_ends_with_an_error_that_says_why() {
    for gateway in gateways(&[Plain], &[]).filter(|gateway| !gateway.is_go) {
        let assert_ends = async |mut socket: WebSocket, code: u8, message: &str| {
            assert_matches(
                &receive(&mut socket).await,
                &json!({"error": {"code": code, "message": message}}),
            );
            assert!(matches!(socket.next().await, Some(Ok(Message::Close(_)))));
        };
        let mut socket = open(&gateway, "/v3/watch", &[]).await.expect("an upgrade");
        socket.send("broken".into()).await.expect("a connection");
        assert_ends(socket, 3, "invalid character 'b'…").await;

        let padded = |len: usize| watch("a") + &" ".repeat(len - watch("a").len());
        let mut socket = open(&gateway, "/v3/watch", &[]).await.expect("an upgrade");
        assert_eq!(ask(&mut socket, padded(64 * 1024)).await, json!({"created": true}));
        socket.send(padded(64 * 1024 + 1).into()).await.expect("a connection");
        assert_ends(socket, 8, "…65536").await;

        let mut socket = open(&gateway, "/v3/watch", &[]).await.expect("an upgrade");
        assert_eq!(ask(&mut socket, watch("a")).await, json!({"created": true}));
        cluster::process::signal(gateway.member.pid(), "TERM");
        assert_ends(socket, 14, "etcdserver: server stopped").await;
    }
}

#[tokio::test]
async fn client_that_does_not_read_its_pongs_cannot_go_on_pinging() {
    for gateway in gateways(&[Plain], &[]).filter(|gateway| !gateway.is_go) {
        let mut socket = open(&gateway, "/v3/watch", &[]).await.expect("an upgrade");
        let ping = [&[0x89, 0x80 | 125, 0, 0, 0, 0][..], &[0; 125]].concat();
        let (pings, mut sent_bytes) = (ping.repeat(500), 0);
        while !is_pending(tokio::io::AsyncWriteExt::write_all(socket.get_mut(), &pings)).await {
            sent_bytes += pings.len();
            assert!(sent_bytes < 64 << 20, "more than the buffers of the sockets hold");
        }
    }
}
