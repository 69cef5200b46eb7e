//! Where the gateway is served, and to whom: listeners, allowed hosts, and client certificates.

use serde_json::json;

use crate::gateway::fixture::Listener::{Http2, HttpOnly, Plain, Tls};
use crate::gateway::fixture::{assert_error, call, gateways, post};
use harness::http::{Endpoint, Exchange};
use harness::pki::Usage;

const RANGE: &str = r#"{"key":"YQ=="}"#;

async fn assert_text(mut exchange: Exchange, status: u16, beginning: &str) {
    let (head, text) = (exchange.head().await, exchange.text().await);
    assert_eq!((head.status, head.header("content-type")), (status, "text/plain; charset=utf-8"), "{text}");
    assert!(text.starts_with(beginning), "{text}");
}

async fn status_of_get(endpoint: &Endpoint, path: &str, headers: &[(&str, &str)]) -> u16 {
    endpoint.send("GET", path, headers, b"").await.head().await.status
}

async fn status_of_page(endpoint: &Endpoint, origin: &str) -> u16 {
    endpoint.send("POST", "/v3/kv/range", &[("Origin", origin)], RANGE.as_bytes()).await.head().await.status
}

#[tokio::test]
async fn foreign_page_is_refused_while_authentication_is_off() {
    let flags = ["--cors=https://app.test:443", "--advertise-client-urls=http://etcd.test:2379"];
    for gateway in gateways(&[Plain], &flags).filter(|gateway| !gateway.is_go) {
        let endpoint = &gateway.endpoint;
        for origin in ["https://app.test", "http://etcd.test:2379", "http://localhost:3000", "http://[::1]"] {
            assert_eq!(status_of_page(endpoint, origin).await, 200, "{origin}");
        }
        for origin in ["http://app.test", "http://etcd.test", "http://localhost.other.test", "null", ""] {
            assert_eq!(status_of_page(endpoint, origin).await, 403, "{origin}");
        }
        let peer = Endpoint::plain(gateway.member.ports.peer);
        assert_eq!(status_of_get(&peer, "/members", &[("Origin", "http://other.test")]).await, 403);

        gateway.enable_auth().await;
        assert_eq!(status_of_get(endpoint, "/version", &[("Origin", "http://other.test")]).await, 200);
    }
}

#[tokio::test]
async fn listed_extension_or_desktop_program_is_admitted() {
    let flags = ["--cors=chrome-extension://abcdef,app://.,https://app.test:443"];
    for gateway in gateways(&[Plain], &flags).filter(|gateway| !gateway.is_go) {
        for origin in ["chrome-extension://abcdef", "app://.", "https://app.test"] {
            let mut exchange = gateway.endpoint.send("GET", "/version", &[("Origin", origin)], b"").await;
            let head = exchange.head().await;
            assert_eq!((head.status, head.header("access-control-allow-origin")), (200, origin));
        }
        for origin in ["chrome-extension://other", "http://abcdef", "null"] {
            assert_eq!(status_of_page(&gateway.endpoint, origin).await, 403, "{origin}");
        }
    }
}

#[tokio::test]
async fn rebound_page_reads_nothing_while_proxies_and_programs_are_served() {
    const BROWSER: &str = "Mozilla/5.0";
    const PROGRAM: &str = "Go-http-client/1.1";
    const STREAM: &str = "/raft/stream/msgapp/1";

    let flags = ["--advertise-client-urls=http://etcd.test:2379"];
    for gateway in gateways(&[Plain], &flags).filter(|gateway| !gateway.is_go) {
        let client = gateway.member.ports.client;
        let peer = gateway.member.ports.peer;
        // A host that ends with a colon gets the port of the listener. The others are those of a proxy.
        let requests = [
            (client, "/debug/vars", "page.test:", BROWSER, true),
            (client, "/metrics", "page.test:", BROWSER, true),
            (client, "/metrics", "alias.test:", PROGRAM, false),
            (client, "/health", "alias.test:", BROWSER, false),
            (client, "/metrics", "proxy.test", BROWSER, false),
            (client, "/metrics", "etcd.test:", BROWSER, false),
            (client, "/metrics", "localhost:", BROWSER, false),
            (peer, "/members", "page.test:", BROWSER, true),
            (peer, STREAM, "page.test:", PROGRAM, true),
            (peer, STREAM, "tunnel.test:1", BROWSER, true),
            (peer, STREAM, "upstream", PROGRAM, false),
            (peer, STREAM, "127.0.0.1:", PROGRAM, false),
            (peer, "/members", "alias.test:", PROGRAM, false),
        ];
        for (port, path, host, agent, is_refused) in requests {
            let host = if host.ends_with(':') { format!("{host}{port}") } else { host.to_owned() };
            let headers = [("Host", host.as_str()), ("User-Agent", agent)];
            let status = status_of_get(&Endpoint::plain(port), path, &headers).await;
            assert_eq!(status == 421, is_refused, "{status} for {agent} at {host}{path}");
        }
    }
}

#[tokio::test]
async fn only_an_explicit_star_admits_all_pages() {
    for (flags, status) in [(&[][..], 403), (&["--cors=*"], 200)] {
        for gateway in gateways(&[Plain], flags).filter(|gateway| !gateway.is_go) {
            assert_eq!(status_of_page(&gateway.endpoint, "http://other.test").await, status);
        }
    }
}

#[tokio::test]
async fn disabled_gateway_leaves_the_other_paths() {
    for gateway in gateways(&[Plain], &["--enable-grpc-gateway=false"]) {
        for path in ["/v3/kv/range", "/v3beta/kv/range", "/v3/watch", "/v3"] {
            assert_text(gateway.post(path, RANGE).await, 404, "404 page not found").await;
        }
        assert_eq!(status_of_get(&gateway.endpoint, "/version", &[]).await, 200);
    }
}

#[tokio::test]
async fn grpc_listener_has_no_gateway_if_there_is_a_listener_for_http() {
    for gateway in gateways(&[HttpOnly], &[]) {
        gateway.put("a", "b").await;
        // Go etcd closes the connection.
        if !gateway.is_go {
            let exchange = post(&Endpoint::plain(gateway.grpc_port), "/v3/kv/range", RANGE).await;
            assert_text(exchange, 404, "404 page not found").await;
        }
    }
}

#[tokio::test]
async fn http2_without_tls_is_only_for_grpc() {
    for gateway in gateways(&[Plain], &[]) {
        let endpoint = Endpoint { is_http2: true, ..gateway.endpoint.clone() };
        let head = post(&endpoint, "/v3/kv/range", RANGE).await.head().await;
        assert_eq!((head.status, head.header("grpc-status")), (415, "3"));
        let upgrade = [("Connection", "Upgrade, HTTP2-Settings"), ("Upgrade", "h2c"), ("HTTP2-Settings", "")];
        let mut exchange = gateway.endpoint.send("POST", "/v3/kv/range", &upgrade, RANGE.as_bytes()).await;
        assert_eq!(exchange.head().await.status, 200);
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn unlisted_host_is_refused_without_tls() {
    for gateway in gateways(&[Tls], &["--host-whitelist=127.0.0.1,etcd.test"]) {
        let plain = Endpoint::plain(gateway.member.ports.client);
        let range = async |endpoint: &Endpoint, host| {
            endpoint.send("POST", "/v3/kv/range", &[("Host", host)], RANGE.as_bytes()).await
        };
        for host in ["etcd.test", "etcd.test:1234"] {
            assert_eq!(range(&plain, host).await.head().await.status, 200, "{host}");
        }
        for host in ["other.test", "ETCD.test", "etcd.test.other.test"] {
            let mut refused = range(&plain, host).await;
            assert_eq!(refused.head().await.status, 421, "{host}");
            assert!(refused.text().await.contains("--host-whitelist"));
            for path in ["/health", "/metrics", "/v3/watch"] {
                assert_eq!(status_of_get(&plain, path, &[("Host", host)]).await, 421, "{host}{path}");
            }
            assert_eq!(range(&gateway.endpoint, host).await.head().await.status, 200, "{host} with TLS");
        }
    }
}

#[tokio::test]
#[ignore = "external: openssl"]
async fn common_name_of_a_certificate_does_not_log_in() {
    for mut gateway in gateways(&[Tls, Http2], &["--client-cert-auth"]) {
        let ca = gateway.ca.as_ref().expect("TLS");
        let [root, unnamed] = [("root", "root"), ("unnamed", "")].map(|(file, name)| {
            let identity = ca.issue_as(file, name, Usage::Client, "DNS:client.test");
            let (ca_file, cert_file, key_file) = (ca.file(), identity.cert, identity.key);
            let tls = Some(tls::ClientFiles { ca_file, cert_file, key_file, ..Default::default() });
            Endpoint { tls, ..gateway.endpoint.clone() }
        });
        gateway.endpoint = unnamed.clone();
        // The name does not matter while auth is disabled.
        call(&root, "/v3/kv/range", json!({"key": "YQ=="})).await;
        let token = gateway.enable_auth().await;
        let token = [("Authorization", token.as_str())];

        for path in ["/v3/kv/range", "/v3beta/kv/range"] {
            for headers in std::iter::once(&[][..]).chain(gateway.is_go.then_some(&token[..])) {
                let exchange = root.send("POST", path, headers, RANGE.as_bytes()).await;
                assert_text(exchange, 400, "CommonName of client sending a request against gateway").await;
            }
        }
        if !gateway.is_go {
            assert_only_the_password_logs_in(&root).await;
        }
        assert_eq!(status_of_get(&root, "/version", &[]).await, 200);
        // Other spellings of the path must not get past the check.
        for path in ["/v3/kv%2Frange", "/%763/kv/range", "//v3/kv/range", "/x/../v3/kv/range"] {
            let status = post(&root, path, RANGE).await.head().await.status;
            assert!([307, 400].contains(&status), "{path}: {status}");
        }
        // The name in the member's own certificate does not log in either. In Go etcd 3.7.5, it can.
        if !gateway.is_go {
            let exchange = post(&unnamed, "/v3/kv/range", RANGE).await;
            assert_error(exchange, 400, 3, "etcdserver: user name is empty").await;
        }
        let mut exchange = unnamed.send("POST", "/v3/kv/range", &token, RANGE.as_bytes()).await;
        assert_eq!(exchange.head().await.status, 200);
    }
}

/// `endpoint` has a certificate for the name `root`.
async fn assert_only_the_password_logs_in(endpoint: &Endpoint) {
    let log_in = async |user: &str| {
        let login =
            call(endpoint, "/v3/auth/authenticate", json!({"name": user, "password": "secret"})).await;
        login["token"].as_str().expect("a token").to_owned()
    };
    let status = async |path: &str, header: &str, token: &str, body: &str| {
        endpoint.send("POST", path, &[(header, token)], body.as_bytes()).await.head().await.status
    };
    let root = log_in("root").await;
    assert_eq!(
        status("/v3/auth/user/add", "Authorization", &root, r#"{"name":"app","password":"secret"}"#).await,
        200
    );

    let (root, app) = (log_in("root").await, log_in("app").await);
    for header in ["Authorization", "Grpc-Metadata-Token"] {
        for (token, expected) in [(&root[..], 200), (&app, 403), ("wrong", 401)] {
            assert_eq!(status("/v3/kv/range", header, token, RANGE).await, expected, "{header}: {token}");
        }
        assert_ne!(status("/v3/kv/range", header, "", RANGE).await, 200);
    }
}
