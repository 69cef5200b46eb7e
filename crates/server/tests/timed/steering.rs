//! What the clients of a sick member see.

use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb as pb;

use harness::WAIT_MAX;
use harness::cluster::Cluster;
use harness::grpc::{Connection, Transport};
use harness::server::{eventually, eventually_async};

const PUT: &str = "/etcdserverpb.KV/Put";
const ADMITTED: &str = "etcdserver: key is not provided";
const REPEAT: &str = "there is no connection available";
const FLAGS: [&str; 3] = ["--slow-disk-handover=0", "--heartbeat-interval=50", "--election-timeout=500"];

async fn connect(port: u16) -> h2::client::SendRequest<Bytes> {
    let socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.expect("a connection");
    let (client, connection) = h2::client::handshake(socket).await.expect("a preface");
    tokio::spawn(connection);
    client
}

fn request(path: &str, agent: &str) -> http::Request<()> {
    let request =
        http::Request::post(format!("http://member{path}")).header("content-type", "application/grpc");
    request.header("user-agent", agent).header("client-api-version", "3.7").body(()).expect("a request")
}

/// Sends a put of an empty key, which fails at once if it is admitted, `count` times on one connection. Returns the
/// errors.
async fn errors_of(port: u16, agent: &str, count: usize) -> Vec<String> {
    let mut errors = Vec::new();
    let client = connect(port).await;
    for _ in 0..count {
        let call = async {
            let (response, mut body) =
                client.clone().ready().await?.send_request(request(PUT, agent), false)?;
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

/// Opens a watch with the headers of Go's client, and reads its first response.
async fn watch_like_go(port: u16, watch: &pb::WatchRequest) -> h2::RecvStream {
    let (response, mut body) = connect(port)
        .await
        .send_request(request("/etcdserverpb.Watch/Watch", "grpc-go/1.82.1"), false)
        .expect("a stream");
    let message = [vec![0, 0, 0, 0, watch.encoded_len() as u8], watch.encode_to_vec()].concat();
    body.send_data(message.into(), true).expect("a request");
    let mut responses = response.await.expect("headers").into_body();
    responses.data().await.expect("a response").expect("no reset");
    responses
}

#[tokio::test]
#[ignore = "slow: runs alone"]
async fn clients_leave_a_member_that_is_cut_from_the_leader_and_come_back() {
    let _alone = cluster::timers::alone();
    let cluster = Cluster::start_with_links(3, &FLAGS);
    let leader = cluster.leader();
    let (sick, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let leader_id = cluster.member_id(leader);
    let port = cluster.members[sick].ports.client;
    let (grpc, http) = (Connection::open(port).await, Connection::open_with(port, Transport::Gateway).await);
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let watch =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let mut stream = grpc.call("/etcdserverpb.Watch/Watch", None, &watch).await;
    assert!(stream.next::<pb::WatchResponse>().await.expect("a response").created);
    let mut go_watch = watch_like_go(port, &watch).await;
    cluster.links().cut(leader, sick);
    cluster.links().cut(sick, leader);
    // Under load, an election can make the third member the leader, which ends the sickness.
    let keep_leader = || drop(cluster.ctl_of(&[other], &["move-leader", &leader_id]));
    eventually_async("a refusal", async || {
        keep_leader();
        errors_of(port, "grpc-go/1.82.1", 1).await == [REPEAT]
    })
    .await;
    let mut last = None;
    eventually_async("the last response of the watch", async || {
        keep_leader();
        last = tokio::time::timeout(Duration::from_secs(1), go_watch.data()).await.ok().flatten();
        last.is_some()
    })
    .await;
    let last =
        pb::WatchResponse::decode(&last.expect("a response").expect("no reset")[5..]).expect("a message");
    assert_eq!((last.watch_id, last.events.len()), (-1, 0), "a progress notification");
    assert_eq!(go_watch.trailers().await.expect("no reset").expect("trailers")["grpc-status"], "14");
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
        http.try_bytes(PUT, &[]).await.is_some_and(|result| result.end.text == ADMITTED)
            && errors_of(port, "unknown", 1).await == [ADMITTED]
            && errors_of(port, "grpc-java-netty/1.70.0", 2).await == ["refused", "closed"]
            && errors_of(port, "grpc-java-netty/1.70.0", 1).await == ["closed"]
            && errors_of(port, "grpc-java-netty/1.70.0", 1).await == [ADMITTED]
    })
    .await;
    eventually_async("the end of a connection that keeps coming back", async || {
        keep_leader();
        let mut errors = errors_of(port, "grpc-go/1.82.1", 30).await;
        errors.dedup();
        errors == [REPEAT, "closed"]
    })
    .await;
    eventually("a write at the next endpoint", || {
        cluster.ctl_of(&[sick, other], &["put", "k", "v"]).code == Some(0)
    });
    cluster.links().heal();
    eventually("the recovery", || cluster.ctl_of(&[sick], &["get", "k"]).out == b"k\nv\n");
    let after = stream.next::<pb::WatchResponse>().await.expect("the watch of an unknown client stays");
    assert_eq!(after.events[0].kv.as_ref().expect("a key").value, "v");
}

#[tokio::test]
#[ignore = "slow: runs alone"]
async fn isolated_member_admits_calls_that_come_back() {
    let _alone = cluster::timers::alone();
    let cluster = Cluster::start_with_links(3, &FLAGS);
    let sick = cluster.follower();
    let port = cluster.members[sick].ports.client;
    cluster.links().isolate(sick);
    eventually_async("refusals of the first attempts", async || {
        errors_of(port, "grpc-go/1.82.1", 9).await[7..] == [REPEAT, ADMITTED]
            && errors_of(port, "grpc-java-netty/1.70.0", 2).await == ["refused", ADMITTED]
    })
    .await;
    assert_eq!(errors_of(port, "unknown", 1).await, [ADMITTED]);
    let start = Instant::now();
    loop {
        let put = cluster.ctl_of(&[sick, (sick + 1) % 3], &["put", "k", "v"]);
        if put.code == Some(0) {
            break;
        }
        assert!(start.elapsed() < WAIT_MAX, "no write at the next endpoint: {}\n{}", put.err, cluster.logs());
    }
}

#[tokio::test]
#[ignore = "slow: runs alone"]
async fn go_client_keeps_its_connection_while_the_quorum_stays_lost() {
    let _alone = cluster::timers::alone();
    let mut cluster = Cluster::start_balsa(3, &FLAGS);
    [1, 2].into_iter().for_each(|at| cluster.kill(at));
    let port = cluster.members[0].ports.client;
    let get = async |client: h2::client::SendRequest<Bytes>, key: u8| {
        let range = request("/etcdserverpb.KV/Range", "grpc-go/1.82.1");
        let (response, mut body) = client.ready().await.ok()?.send_request(range, false).ok()?;
        body.send_data(vec![0, 0, 0, 0, 3, 10, 1, key].into(), true).ok()?;
        let response = tokio::time::timeout(Duration::from_secs(5), response).await.ok()?.ok()?;
        Some(response.headers().get("grpc-message")?.to_str().ok()?.contains("still cannot serve"))
    };
    eventually_async("a lasting fault", async || get(connect(port).await, 0).await == Some(true)).await;

    // After a second of other refusals, the member would end the connection.
    let client = connect(port).await;
    for key in 1..=4 {
        assert_eq!(get(client.clone(), key).await, Some(true));
        tokio::time::sleep(Duration::from_millis(600)).await;
    }
}

#[tokio::test]
#[ignore = "slow: runs alone"]
async fn each_renewal_that_keeps_coming_back_waits_for_a_leader() {
    let _alone = cluster::timers::alone();
    let mut cluster = Cluster::start_balsa(3, &FLAGS);
    [1, 2].into_iter().for_each(|at| cluster.kill(at));
    let connection = Connection::open_with(cluster.members[0].ports.client, Transport::GrpcOfGo).await;
    let renew = async |id| {
        let request = pb::LeaseKeepAliveRequest { id };
        let result = connection.unary::<()>("/etcdserverpb.Lease/LeaseKeepAlive", None, &request).await;
        result.expect_err("no quorum").text
    };
    let is_refusal = |text: &str| text.ends_with("send it to another endpoint");
    eventually_async("a refusal", async || is_refusal(&renew(1).await)).await;

    // Like Milvus, which calls again after a failure. A slow machine can only make the calls longer.
    for _ in 0..2 {
        let start = Instant::now();
        let mut error = renew(2).await;
        while is_refusal(&error) && start.elapsed() < WAIT_MAX {
            error = renew(2).await;
        }
        assert_eq!(error, "etcdserver: no leader");
        assert!(start.elapsed() >= Duration::from_secs(5), "the call has not waited for the request timeout");
    }
}
