//! What the clients of a sick member see.

use bytes::Bytes;
use proto::etcdserverpb as pb;

use crate::harness::cluster::Cluster;
use crate::harness::grpc::{Connection, Transport};
use crate::harness::server::{eventually, eventually_async};

const PUT: &str = "/etcdserverpb.KV/Put";
const SICK: &str = "this member cannot serve now, but others can";
const FLAGS: [&str; 3] = ["--slow-disk-handover=0", "--heartbeat-interval=50", "--election-timeout=500"];

/// Sends a put of an empty key, which fails at once if it is admitted, `count` times on one connection. Returns the
/// errors.
async fn errors_of(port: u16, agent: &str, count: usize) -> Vec<String> {
    let mut errors = Vec::new();
    let socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("a connection");
    let (client, connection) = h2::client::handshake(socket).await.expect("a preface");
    tokio::spawn(connection);
    for _ in 0..count {
        let request = http::Request::post(format!("http://member{PUT}"))
            .header("content-type", "application/grpc")
            .header("user-agent", agent)
            .header("client-api-version", "3.7");
        let call = async {
            let (response, mut body) =
                client.clone().ready().await?.send_request(request.body(()).expect("a request"), false)?;
            body.send_data(Bytes::from_static(&[0; 5]), true)?;
            response.await
        };
        errors.push(match call.await {
            Ok(response) => response.headers()["grpc-message"].to_str().expect("a text").to_owned(),
            Err(error) if error.is_reset() && error.reason() == Some(h2::Reason::REFUSED_STREAM) => {
                "refused".into()
            }
            Err(_) => "closed".into(),
        });
    }
    errors
}

#[tokio::test]
async fn clients_leave_a_member_that_is_cut_from_the_leader_and_come_back() {
    let cluster = Cluster::start_with_links(3, &FLAGS);
    let leader = cluster.leader();
    let (sick, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let leader_id = cluster.member_id(leader);
    let port = cluster.nodes[sick].ports.client;
    let (grpc, http) = (Connection::open(port).await, Connection::open_with(port, Transport::Gateway).await);
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let watch =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut stream = grpc.call("/etcdserverpb.Watch/Watch", None, &watch).await;
    let created = stream.next::<pb::WatchResponse>().await;
    cluster.links().cut(leader, sick);
    cluster.links().cut(sick, leader);
    // Under load, an election can make the third member the leader, which ends the sickness.
    let keep_leader = || drop(cluster.ctl_of(&[other], &["move-leader", &leader_id]));
    for args in [&["get", "k"][..], &["put", "other", "v"], &["lease", "timetolive", "1"]] {
        eventually("a clear error", || {
            keep_leader();
            cluster.ctl_of(&[sick], args).err.contains(SICK)
        });
    }
    let end = match created {
        Ok(_) => stream.next::<pb::WatchResponse>().await.expect_err("the end of the watch"),
        Err(end) => end,
    };
    assert!(end.code == 14 && end.text.contains(SICK), "{end:?}");
    for args in [
        &["get", "k", "--consistency=s"][..],
        &["member", "list", "--consistency=s"],
        &["endpoint", "status"],
        &["endpoint", "hashkv"],
    ] {
        cluster.ctl(sick, args);
    }
    eventually_async("a refusal for each library", async || {
        keep_leader();
        http.try_bytes(PUT, &[]).await.is_some_and(|result| result.end.code == 14)
            && errors_of(port, "grpc-go/1.82.1", 9).await == ["there is no connection available"; 9]
            && errors_of(port, "grpc-java-netty/1.70.0", 2).await == ["refused", "closed"]
            && errors_of(port, "grpc-java-netty/1.70.0", 1).await == ["closed"]
    })
    .await;
    eventually("a write at the next endpoint", || {
        cluster.ctl_of(&[sick, other], &["put", "k", "v"]).code == Some(0)
    });
    cluster.links().heal();
    eventually("the recovery", || cluster.ctl_of(&[sick], &["get", "k"]).out == b"k\nv\n");
}

#[tokio::test]
async fn isolated_member_admits_calls_that_come_back() {
    const ADMITTED: &str = "etcdserver: key is not provided";
    let cluster = Cluster::start_with_links(3, &FLAGS);
    let sick = cluster.follower();
    let port = cluster.nodes[sick].ports.client;
    cluster.links().isolate(sick);
    eventually_async("refusals of the first attempts", async || {
        errors_of(port, "grpc-go/1.82.1", 5).await[3..] == ["there is no connection available", ADMITTED]
            && errors_of(port, "grpc-java-netty/1.70.0", 2).await == ["refused", ADMITTED]
    })
    .await;
    assert_eq!(errors_of(port, "unknown", 1).await, [ADMITTED]);
    eventually("a write at the next endpoint", || {
        cluster.ctl_of(&[sick, (sick + 1) % 3], &["put", "k", "v"]).code == Some(0)
    });
}
