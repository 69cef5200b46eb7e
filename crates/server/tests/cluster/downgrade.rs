//! Downgrade of a cluster from Balsa to Go etcd of an older version, and upgrade back to Balsa.

use std::time::{Duration, Instant};

use DowngradeOptions::{Cancel, Enable, Validate};
use etcd_client::{Client, DowngradeOptions};
use harness::cluster::Cluster;
use harness::load::Load;
use harness::replace::{assert_hashes_equal, replace_all};
use harness::{WAIT_MAX, balsa, go_etcd_3_5_1, http_get, long_tests_enabled};

/// Makes the leader detect the end of the downgrade early.
const CHECK_TIME_FLAG: &str = "--downgrade-check-time=500ms";

/// Calls `call` with a client of one member.
fn with_client<T>(cluster: &Cluster, at: usize, call: impl AsyncFnOnce(Client) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let endpoint = cluster.members[at].ports.endpoint();
        call(Client::connect([endpoint], None).await.expect("a client")).await
    })
}

/// Returns cluster version, storage version and the target of the active downgrade according to a member.
fn versions(cluster: &Cluster, at: usize) -> (String, String, String) {
    let page = http_get(cluster.members[at].ports.client, "/version").unwrap_or_default();
    let found: serde_json::Value = serde_json::from_str(&page).unwrap_or_default();
    let cluster_version = found["etcdcluster"].as_str().unwrap_or_default().to_owned();
    let status = with_client(cluster, at, async |mut client| client.status().await.expect("a status"));
    let downgrade = status.downgrade_info().filter(|info| info.enabled());
    let target = downgrade.map(|info| info.target_version().to_owned()).unwrap_or_default();
    (cluster_version, status.storage_version().to_owned(), target)
}

/// Sends a downgrade request: validate, enable or cancel.
fn downgrade(cluster: &Cluster, at: usize, action: DowngradeOptions) -> Result<String, String> {
    let result = with_client(cluster, at, async |client| client.maintenance_client().downgrade(action).await);
    result.map(|response| response.version().to_owned()).map_err(|error| error.to_string())
}

/// Waits until all members report the given versions.
fn wait_versions(cluster: &Cluster, cluster_version: &str, storage_version: &str, target: &str) {
    let expected = (cluster_version.to_owned(), storage_version.to_owned(), target.to_owned());
    let start = Instant::now();
    loop {
        let found: Vec<_> = (0..cluster.members.len()).map(|at| versions(cluster, at)).collect();
        if found.iter().all(|found| *found == expected) {
            return;
        }
        let is_late = start.elapsed() > WAIT_MAX;
        assert!(!is_late, "{found:?} instead of {expected:?}\n{}", cluster.logs());
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn assert_refused(result: Result<String, String>, reason: &str) {
    assert!(result.as_ref().is_err_and(|error| error.contains(reason)), "{result:?} instead of {reason}");
}

/// Enables the downgrade, restarts all members with the older version, and waits until the leader has completed it.
fn downgrade_all(cluster: &mut Cluster, load: &Load, from: &str, to: &str) {
    let target = format!("{to}.0");
    assert_eq!(downgrade(cluster, 0, Validate(to.into())).as_deref(), Ok(from));
    assert_eq!(downgrade(cluster, 1, Enable(to.into())).as_deref(), Ok(from));
    wait_versions(cluster, &target, &target, &target);
    assert_refused(downgrade(cluster, 2, Enable(to.into())), "invalid downgrade target version");
    replace_all(cluster, load, &balsa(), &[format!("--emulated-version={to}"), CHECK_TIME_FLAG.into()]);
    wait_versions(cluster, &target, &target, "");
}

#[test]
#[ignore = "external: Go etcd"]
fn cluster_is_downgraded_to_go_etcd_3_5_and_upgraded_again() {
    let mut cluster = Cluster::start_balsa(3, &[CHECK_TIME_FLAG]);
    let load = Load::paced(&cluster.endpoints(), Duration::from_millis(20));
    wait_versions(&cluster, "3.7.0", "3.7.0", "");
    assert_refused(downgrade(&cluster, 0, Validate("3.5".into())), "invalid downgrade target version");
    assert_refused(downgrade(&cluster, 0, Validate("3,6".into())), "wrong downgrade target version format");

    // Enables a downgrade, and cancels it.
    assert_eq!(downgrade(&cluster, 0, Enable("3.6".into())).as_deref(), Ok("3.7"));
    wait_versions(&cluster, "3.6.0", "3.6.0", "3.6.0");
    assert_eq!(downgrade(&cluster, 2, Cancel).as_deref(), Ok("3.6"));
    wait_versions(&cluster, "3.7.0", "3.7.0", "");

    downgrade_all(&mut cluster, &load, "3.7", "3.6");
    downgrade_all(&mut cluster, &load, "3.6", "3.5");
    replace_all(&mut cluster, &load, &go_etcd_3_5_1().etcd, &[]);
    if long_tests_enabled() {
        replace_all(&mut cluster, &load, &balsa(), &["--emulated-version=3.5".into()]);
    }
    replace_all(&mut cluster, &load, &balsa(), &[]);
    wait_versions(&cluster, "3.7.0", "3.7.0", "");
    assert_hashes_equal(&cluster);
    let done = load.finish();
    cluster.wait_converged();
    println!("{} writes acknowledged, {} reads: linearizable", done.acknowledged, done.reads);
}
