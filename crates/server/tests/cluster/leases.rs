//! A member confirms the time of a lease only if the cluster will keep the lease for that long.

use proto::etcdserverpb as pb;

use harness::cluster::Cluster;
use harness::grpc::Connection;
use harness::http_get;
use harness::server::eventually;

const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
const LEASE: i64 = 7;

async fn grant(connection: &Connection) {
    let request = pb::LeaseGrantRequest { id: LEASE, ttl: 600 };
    let granted =
        connection.unary::<pb::LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", None, &request);
    assert_eq!(granted.await.expect("a lease").ttl, 600);
}

fn has_line(cluster: &Cluster, at: usize, line: &str) -> bool {
    http_get(cluster.members[at].ports.client, "/metrics").is_some_and(|page| page.lines().any(|l| l == line))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn deposed_leader_passes_waiting_requests_to_its_successor() {
    let cluster = Cluster::start_balsa(3, &[]);
    let old = cluster.leader();
    let connection = Connection::open(cluster.members[old].ports.client).await;
    grant(&connection).await;
    let request = pb::LeaseKeepAliveRequest { id: LEASE };
    let renewed = connection.unary::<pb::LeaseKeepAliveResponse>(KEEP_ALIVE, None, &request).await;
    assert_eq!(renewed.expect("a renewal").ttl, 600);

    cluster.signal(old, "STOP");
    let others: Vec<usize> = (0..3).filter(|at| *at != old).collect();
    let leads = |at: &usize| has_line(&cluster, *at, "etcd_server_is_leader 1");
    eventually("another member leads", || others.iter().any(leads));
    // Only the successor knows that the lease has ended.
    cluster.ctl(others.iter().copied().find(leads).expect("a leader"), &["lease", "revoke", "7"]);
    let mut renewal = connection.call(KEEP_ALIVE, None, &request).await;
    let request = pb::LeaseTimeToLiveRequest { id: LEASE, keys: false };
    let mut time_left = connection.call(TIME_TO_LIVE, None, &request).await;
    assert!(renewal.is_silent().await);
    cluster.signal(old, "CONT");
    assert_eq!(renewal.next::<pb::LeaseKeepAliveResponse>().await.expect("a response").ttl, 0);
    assert_eq!(time_left.next::<pb::LeaseTimeToLiveResponse>().await.expect("a response").ttl, -1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn leader_renews_a_lease_only_while_it_reaches_a_quorum() {
    let cluster = Cluster::start_with_links(3, &[]);
    let leader = cluster.leader();
    let connection = Connection::open(cluster.members[leader].ports.client).await;
    grant(&connection).await;
    cluster.links().isolate(leader);
    let mut renewal = connection.call(KEEP_ALIVE, None, &pb::LeaseKeepAliveRequest { id: LEASE }).await;
    assert!(renewal.is_silent().await, "confirmed without a quorum");
    cluster.links().heal();
    assert_eq!(renewal.next::<pb::LeaseKeepAliveResponse>().await.expect("a renewal").ttl, 600);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn lease_has_its_time_during_changes_of_the_leader() {
    let cluster = Cluster::start_balsa(3, &[]);
    let connection = Connection::open(cluster.members[0].ports.client).await;
    grant(&connection).await;
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let asking = tokio::spawn(async move {
        let request = pb::LeaseTimeToLiveRequest { id: LEASE, keys: true };
        while stopped.try_recv().is_err() {
            let left = connection.unary::<pb::LeaseTimeToLiveResponse>(TIME_TO_LIVE, None, &request).await;
            assert_eq!(left.map(|left| left.granted_ttl), Ok(600));
        }
    });
    (1..30).for_each(|nth| cluster.move_leader(nth % 2));
    let _ = stop.send(());
    asking.await.expect("no failed request");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "external: Go etcd"]
async fn follower_answers_many_renewals_in_order_with_either_leader() {
    let go = harness::go_etcd_3_5_1();
    let balsa = harness::balsa();
    let mut cluster = Cluster::unstarted(&[&balsa, &balsa, &go.etcd], &[]);
    (0..2).for_each(|at| cluster.members[at].flags.push("--emulated-version=3.5".into()));
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    let port = cluster.members[0].ports.client;
    grant(&Connection::open(port).await).await;
    let ids = Vec::from_iter((0..600).map(|n| if n % 100 == 3 { 8 } else { LEASE }));
    let body = String::from_iter(ids.iter().map(|id| format!(r#"{{"ID":{id}}}"#)));
    for leader in [1, 2, 1] {
        cluster.move_leader(leader);
        let request = cluster::http::Request::new("POST", "/v3/lease/keepalive").close();
        let text = request.send(port, body.as_bytes()).unwrap().text();
        let answers =
            text.lines().filter(|line| line.starts_with('{')).map(|line| line.contains(r#""TTL":"600""#));
        assert!(answers.eq(ids.iter().map(|id| *id == LEASE)), "{text}");
    }
}
