//! Flags, TLS, health, metrics, registration and endpoints of the gRPC proxy.

use client::{Options, range};
use proto::etcdserverpb::*;
use tempfile::TempDir;

use crate::proxy::fixture::{Proxy, Setup, connect, put, start_member};
use harness::grpc::Connection;
use harness::http::Endpoint;
use harness::pki::{TestCa, Usage};
use harness::server::{Server, eventually, eventually_async, location_flags};
use harness::{Ports, balsa, free_port, http_get, run};

#[test]
fn invalid_command_lines_are_refused_with_the_reason() {
    let own = format!("127.0.0.1:{}", free_port());
    for (line, reason) in [
        (
            "grpc-proxy start --experimental-leasing-prefix=p",
            "--experimental-leasing-prefix is not supported",
        ),
        ("grpc-proxy start --resolver-prefix=p", "invalid resolver-ttl 0"),
        ("grpc-proxy start --resolver-ttl=5", "invalid resolver-prefix \"\""),
        ("grpc-proxy start --tls-min-version=TLS1.3 --tls-max-version=TLS1.2", "greater than max version"),
        ("grpc-proxy start --metrics-addr=127.0.0.1:1", "cannot parse \"127.0.0.1:1\""),
        ("grpc-proxy start --trusted-ca-file=ca.pem", "need --cert-file"),
        ("grpc-proxy start", "should not resolve to the listen addr"),
        ("gateway start", "should not resolve to the listen addr"),
        ("gateway start --endpoints=127.0.0.1", "error parsing endpoint \"127.0.0.1\""),
        ("gateway start --unknown", "unknown flag: --unknown"),
    ] {
        let args: Vec<&str> = line.split(' ').chain(["--listen-addr", &own, "--endpoints", &own]).collect();
        let printed = run(&balsa(), &args, "");
        assert!(printed.code == Some(1) && printed.err.contains(reason), "{line}: {printed:?}");
    }
    let help = run(&balsa(), &["gateway"], "");
    assert!(help.code == Some(0) && String::from_utf8_lossy(&help.out).contains("etcd gateway [command]"));
}

#[tokio::test]
async fn health_and_metrics_are_served_on_both_listeners() {
    let port = free_port();
    let setup = Setup::start(&[&format!("--metrics-addr=http://127.0.0.1:{port}")]);
    put(&setup.proxy.client().await, "k", "").await;
    for port in [port, setup.proxy.port] {
        for (page, text) in [
            ("/health?serializable=true", r#"{"health":"true","reason":""}"#),
            ("/proxy/health", r#"{"health":"true","reason":""}"#),
            ("/metrics", "etcd_server_has_leader 1"),
            (
                "/proxy/metrics",
                r#"grpc_code="OK",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"} 1"#,
            ),
            ("/proxy/metrics", "\nprocess_resident_memory_bytes "),
            ("/debug/pprof/", "404 page not found"),
            ("/version", "404 page not found"),
        ] {
            eventually(page, || http_get(port, page).is_some_and(|body| body.contains(text)));
        }
    }
    setup.member.signal("KILL");
    setup.member.end();
    let mut response = Endpoint::plain(port).send("GET", "/health", &[], b"").await;
    assert_eq!(response.head().await.status, 503);
    assert!(response.text().await.starts_with(r#"{"health":"false","reason":"GET ERROR:"#));
}

#[tokio::test]
async fn profiles_are_served_to_clients_if_enabled() {
    let port = free_port();
    let setup = Setup::start(&["--enable-pprof", &format!("--metrics-addr=http://127.0.0.1:{port}")]);
    for (port, status) in [(setup.proxy.port, 200), (port, 404)] {
        let mut response =
            Endpoint::plain(port).send("GET", "/debug/pprof/profile?seconds=1", &[], b"").await;
        assert_eq!(response.head().await.status, status);
    }
}

#[tokio::test]
async fn member_list_has_the_registered_proxies_or_this_one_or_the_members() {
    let setup = Setup::start(&["--advertise-client-url="]);
    let start = |flags: &[&str]| Proxy::start("grpc-proxy", &setup.member.ports.endpoint(), flags);
    let urls = async |proxy: &Proxy| -> Vec<String> {
        let list = proxy.client().await.member_list(MemberListRequest::default()).await.unwrap();
        list.members.into_iter().flat_map(|member| member.client_ur_ls).collect()
    };
    assert_eq!(urls(&setup.proxy).await, [format!("http://{}", setup.member.ports.endpoint())]);
    assert_eq!(urls(&start(&["--advertise-client-url=alone"])).await, ["alone"]);

    let registered = ["a", "b"].map(|url| {
        start(&["--advertise-client-url", url, "--resolver-prefix=p", "--resolver-ttl=2", "--namespace=ns/"])
    });
    eventually_async("both are registered", async || urls(&registered[0]).await == ["a", "b"]).await;
    let (_, direct) = setup.clients().await;
    let lease =
        async || direct.range(range::key("ns/p/b")).await.unwrap().kvs.first().map(|record| record.lease);
    let first = lease().await.unwrap();
    // The lease may have expired by itself on a slow machine.
    let _ = direct.lease_revoke(LeaseRevokeRequest { id: first }).await;
    eventually_async("it registers again", async || lease().await.is_some_and(|lease| lease != first)).await;
}

#[tokio::test]
async fn endpoints_follow_the_member_list() {
    let dir = TempDir::new().unwrap();
    let member = start_member(&dir, "member", &[]);
    let first_hop = Proxy::start("gateway", &member.ports.endpoint(), &[]);
    let mut proxy =
        Proxy::start("grpc-proxy", &first_hop.endpoint(), &["--endpoints-auto-sync-interval=20ms"]);
    proxy.wait_log("set etcd endpoints by autoSync");
    drop(first_hop);
    put(&proxy.client().await, "k", "").await;
}

#[tokio::test]
async fn member_without_a_leader_refuses_only_calls_that_require_one() {
    let setup = Setup::start(&[]);
    let (_, direct) = setup.clients().await;
    // The cluster loses its quorum, because the second member never starts.
    let peer_ur_ls = vec![format!("http://127.0.0.1:{}", free_port())];
    direct.member_add(MemberAddRequest { peer_ur_ls, is_learner: false }).await.unwrap();
    let endpoint = Endpoint { is_http2: true, ..Endpoint::plain(setup.proxy.port) };
    let headers = [("content-type", "application/grpc"), ("hasleader", "true")];
    let path = "/etcdserverpb.Maintenance/Status";
    eventually_async("no leader", async || {
        let head = endpoint.send("POST", path, &headers, &[0; 5]).await.head().await;
        (head.header("grpc-status"), head.header("grpc-message")) == ("14", "etcdserver: no leader")
    })
    .await;
    let connection = Connection::open(setup.proxy.port).await;
    assert_eq!(connection.unary::<StatusResponse>(path, None, &StatusRequest {}).await.unwrap().leader, 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "external: openssl"]
async fn both_sides_use_tls_with_client_certificates() {
    let dir = TempDir::new().unwrap();
    let ca = TestCa::new(dir.path(), "ca");
    let (named, nameless) =
        (ca.issue("root", Usage::Both), ca.issue_as("proxy", "", Usage::Client, "IP:127.0.0.1"));
    let (ca_file, ports, data_dir) = (ca.file(), Ports::free(), dir.path().join("member"));
    let url = format!("https://{}", ports.endpoint());
    let mut flags = location_flags(&data_dir, ports);
    flags.retain(|(name, _)| !name.ends_with("-client-urls"));
    flags.extend([
        ("listen-client-urls", url.clone()),
        ("advertise-client-urls", url.clone()),
        ("cert-file", named.cert.clone()),
        ("key-file", named.key.clone()),
        ("trusted-ca-file", ca_file.clone()),
    ]);
    let member = Server::run(&data_dir, ports, &harness::server::Invocation::flags(&flags));
    let upstream = ["--cacert", &ca_file, "--cert", &nameless.cert, "--key", &nameless.key];
    let listener = ["--trusted-ca-file", &ca_file, "--cert-file", &named.cert, "--key-file", &named.key];
    let proxy = Proxy::start("grpc-proxy", &url, &[upstream, listener].concat());

    let anonymous = tls::ClientFiles { ca_file: ca_file.clone(), ..Default::default() };
    let files =
        tls::ClientFiles { cert_file: named.cert.clone(), key_file: named.key.clone(), ..anonymous.clone() };
    let client = async |proxy: &Proxy, files| {
        connect(Options { tls: Some(files), ..Options::new([proxy.endpoint()]) }).await
    };
    client(&proxy, files.clone()).await.range(range::key("k")).await.unwrap();
    let refused = client(&proxy, anonymous).await.range(range::key("k")).await.unwrap_err();
    assert!(refused.to_string().contains("requires a client certificate"), "{refused}");
    for (page, is_http2) in [("/proxy/health", true), ("/metrics", false)] {
        let endpoint = Endpoint { port: proxy.port, tls: Some(files.clone()), is_http2 };
        eventually_async(page, async || {
            endpoint.send("GET", page, &[], b"").await.head().await.status == 200
        })
        .await;
    }

    let self_signed = Proxy::start("grpc-proxy", &url, &[&upstream[..], &["--auto-tls"]].concat());
    put(&client(&self_signed, tls::ClientFiles { skip_verify: true, ..Default::default() }).await, "k", "")
        .await;
    let gateway = Proxy::start("gateway", &url, &[]);
    put(&client(&gateway, files).await, "k", "").await;

    let mut renamed = Proxy::start("grpc-proxy", &url, &upstream);
    std::fs::copy(&named.cert, &nameless.cert).unwrap();
    std::fs::copy(&named.key, &nameless.key).unwrap();
    drop(member);
    let client = renamed.client().await;
    let _member = Server::run(&data_dir, ports, &harness::server::Invocation::flags(&flags));
    tokio::spawn(async move { while client.range(range::key("k")).await.is_err() {} });
    renamed.wait_log("non empty Common Name (root)");

    let args =
        ["grpc-proxy", "start", "--listen-addr=127.0.0.1:0", "--endpoints", &url, "--cert", &named.cert];
    let printed = run(&balsa(), &[&args[..], &["--key", &named.key]].concat(), "");
    assert!(printed.code == Some(1) && printed.err.contains("non empty Common Name (root)"), "{printed:?}");
}

#[tokio::test]
async fn next_member_serves_after_the_first_has_died_or_frozen() {
    for signal in ["KILL", "STOP"] {
        let dir = TempDir::new().unwrap();
        let members = ["first", "second"].map(|name| start_member(&dir, name, &[]));
        let endpoints = members.each_ref().map(|member| member.ports.endpoint()).join(",");
        let proxy = Proxy::start("grpc-proxy", &endpoints, &[]);
        let client = proxy.client().await;
        put(&client, "k", "").await;
        // The members are separate clusters, so the key shows which one serves.
        let serving =
            members.iter().find(|member| member.metric("etcd_debugging_mvcc_keys_total") == Some(1.0));
        serving.unwrap().signal(signal);
        eventually_async("the other member answers", async || {
            let read =
                tokio::time::timeout(std::time::Duration::from_secs(1), client.range(range::key("k"))).await;
            read.is_ok_and(|read| read.is_ok_and(|found| found.count == 0))
        })
        .await;
    }
}
