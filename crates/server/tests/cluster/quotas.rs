//! `--prefix-quota` limits the keys and the history of prefixes.

use etcd_client::{Client, CompactionOptions, DeleteOptions, Error, PutOptions, Txn, TxnOp};
use tokio::task::JoinSet;

use harness::cluster::Cluster;
use harness::http_get;
use harness::server::eventually;

fn with_client(cluster: &Cluster, work: impl AsyncFnOnce(Client)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        work(Client::connect(&cluster.endpoints()[..1], None).await.expect("a client")).await
    });
}

/// Returns the used and the live bytes of the first pattern.
fn sizes(cluster: &Cluster, at: usize) -> [f64; 2] {
    let page = http_get(cluster.members[at].ports.client, "/metrics").expect("metrics");
    ["balsa_prefix_quota_used_bytes", "balsa_prefix_quota_live_bytes"].map(|name| {
        let line = page.lines().find(|line| line.starts_with(name));
        line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect("a value")
    })
}

fn is_refused<T>(result: Result<T, Error>) -> bool {
    result
        .inspect_err(|error| assert!(error.to_string().contains("prefix quota exceeded: /t/"), "{error}"))
        .is_err()
}

fn object(fields: &str) -> String {
    format!(r#"{{{fields}"data":"{}"}}"#, "x".repeat(10_000))
}

/// Writes until a put is refused, and returns the number of puts before it.
async fn fill(mut client: Client, put: impl Fn(usize) -> (String, String)) -> usize {
    for n in 0..1000 {
        let (key, value) = put(n);
        if is_refused(client.put(key, value, None).await) {
            return n;
        }
    }
    panic!("the limit is never reached");
}

async fn compact(client: &mut Client) {
    let revision = client.put("other", "", None).await.expect("a put").header().expect("a header").revision();
    client.compact(revision, Some(CompactionOptions::new().with_physical())).await.expect("a compaction");
}

const TERMINATING: &str = r#""deletionTimestamp":"2026-01-01T00:00:00Z","#;

#[test]
fn full_prefix_refuses_growth_and_permits_deletion() {
    let cluster = Cluster::start_balsa(1, &["--prefix-quota=/t/*/=500kB", "--prefix-quota=/u/=1%"]);
    with_client(&cluster, async |mut client| {
        let count = fill(client.clone(), |n| (format!("/t/a/{n}"), object(""))).await;
        assert_eq!(count, 49);
        let nested = Txn::new().or_else([TxnOp::put("/t/a/new", object(""), None)]);
        assert!(is_refused(client.txn(Txn::new().and_then([TxnOp::txn(nested)])).await));
        assert!(is_refused(client.put("/t/a/0", object("").repeat(2), None).await));
        let moved = [TxnOp::delete("/t/a/0", None), TxnOp::put("/t/b/0", object(""), None)];
        client.txn(Txn::new().and_then(moved)).await.expect("a move to another prefix");
        client.put("/t/a/0", object(""), None).await.expect("a creation after a delete");
        client.put("/t/a/1", object(""), None).await.expect("an update");
        fill(client.clone(), |n| (format!("/t/a/{}", n % count), object(""))).await;
        assert!(sizes(&cluster, 0)[0] <= 531_000.0);
        assert!(is_refused(client.put("/t/a/9", "", Some(PutOptions::new().with_ignore_value())).await));
        for n in 0..count {
            client
                .put(format!("/t/a/{n}"), object(TERMINATING), None)
                .await
                .expect("the start of a deletion");
        }
        client.delete("/t/", Some(DeleteOptions::new().with_prefix())).await.expect("a delete");
        compact(&mut client).await;
        assert_eq!(sizes(&cluster, 0), [0.0; 2]);

        fill(client.clone(), |n| ("/t/a/hot".into(), object(&" ".repeat(n % 2 * 100)))).await;
        let error = client.put("/t/a/hot", object(""), None).await.expect_err("a refusal").to_string();
        assert!(error.contains("of 500 kB") && error.contains("is history"), "{error}");
        let finalized = object(&format!(r#"{TERMINATING}"finalizers":["a"],"#));
        assert!(fill(client.clone(), |_| ("/t/a/hot".into(), finalized.clone())).await > 0);
        client.put("/t/a/hot", object(TERMINATING), None).await.expect("the removal of a finalizer");
    });
    assert_eq!(cluster.ctl(0, &["alarm", "list"]), "");

    for command in ["user add root:p", "user grant-role root root", "user add guest:p", "auth enable"] {
        cluster.ctl(0, &command.split(' ').collect::<Vec<_>>());
    }
    let denied = cluster.ctl_of(&[0], &[harness::PATIENT, "--user=guest:p", "put", "/t/a/new", "x"]).err;
    assert!(denied.contains("permission denied"), "{denied}");
}

#[test]
fn members_count_the_same_after_a_snapshot_a_restart_and_a_compaction() {
    let flags = ["--prefix-quota=/t/*/=2MB", "--snapshot-count=20", "--snapshot-catchup-entries=5"];
    let mut cluster = Cluster::start_balsa(3, &flags);
    cluster.move_leader(0);
    cluster.stop(2);
    with_client(&cluster, async |mut client| {
        let lease = client.lease_grant(1000, None).await.expect("a lease").id();
        client.put("/t/a/leased", "x", Some(PutOptions::new().with_lease(lease))).await.expect("a put");
        client.put("/t/a/0-0", "old", None).await.expect("a put");
        let writer = |id| fill(client.clone(), move |n| (format!("/t/a/{id}-{n}"), object("")));
        (0..100).map(writer).collect::<JoinSet<_>>().join_all().await;
        client.lease_revoke(lease).await.expect("a revocation");
        client.delete("/t/a/1", Some(DeleteOptions::new().with_prefix())).await.expect("a delete");
    });
    let [used, live] = sizes(&cluster, 0);
    assert!((1.98e6..2.02e6).contains(&used) && live < used, "{used} {live}");
    cluster.restart(2);
    cluster.stop(1);
    cluster.restart(1);
    eventually("all count the same", || (0..3).all(|at| sizes(&cluster, at) == [used, live]));
    with_client(&cluster, async |mut client| compact(&mut client).await);
    eventually("the history is freed", || (0..3).all(|at| sizes(&cluster, at) == [live, live]));
}
