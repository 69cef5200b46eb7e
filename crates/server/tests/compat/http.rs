//! Compares HTTP responses of Balsa and Go etcd, on the client and the peer port, with and without alarms. Also
//! compares names, descriptions and changes of metrics.
//!
//! Both servers use the same ports, so that member and cluster ids are equal.
use etcd_client::{AlarmAction, AlarmType, Client, ConnectOptions};
use harness::server::eventually;
use harness::{Member, Ports, WAIT_MAX, balsa, etcdctl, go_etcd, run, run_until, servers_3_7};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

/// Requests to the client port of all versions.
const CLIENT: &[&str] = &[
    "GET /version",
    "POST /version",
    "HEAD /version",
    "GET /health",
    "GET /health?serializable=true",
    "GET /health?serializable=false",
    "GET /health?exclude=NOSPACE",
    "GET /health?exclude=NOSPACE&exclude=CORRUPT",
    "GET /health?exclude=CORRUPT&serializable=true",
    "GET /health?exclude=nonsense",
    "GET /health?exclude=%4eOSPACE",
    "GET /health?exclude=NOSPACE;exclude=CORRUPT",
    "GET /health?exclude=%zz",
    "POST /health",
    "HEAD /health",
    "GET /health/",
    "GET /version/",
    "GET /metrics/",
    "GET /",
    "POST /nowhere",
    "OPTIONS /nowhere",
    "OPTIONS /health",
    "GET /metrics",
    "POST /metrics",
    "GET /debug/vars",
    "POST /debug/vars",
    "GET /debug/pprof/",
    "GET /v2/keys",
    "GET /config/local/log",
    "GET /members",
    "GET /raft/probing",
];

/// Requests to the client port that 3.5.1 does not support.
const CLIENT_3_7: &[&str] = &[
    "GET /livez",
    "GET /livez/",
    "GET /livez?verbose",
    "GET /livez?verbose=false",
    "GET /livez?exclude=serializable_read",
    "GET /livez/serializable_read",
    "GET /livez/serializable_read?verbose",
    "GET /livez/linearizable_read",
    "POST /livez",
    "HEAD /livez",
    "GET /readyz",
    "GET /readyz/",
    "GET /readyz?verbose",
    "GET /readyz?verbose&exclude=data_corruption",
    "GET /readyz?verbose&exclude=data_corruption&exclude=non_learner",
    "GET /readyz?verbose&exclude=data_corruption,non_learner",
    "GET /readyz?exclude=nonsense",
    "GET /readyz?verbose&exclude=%64ata_corruption",
    "GET /readyz?verbose&exclude=data%5fcorruption&exclude=non+learner",
    "GET /livez?%76erbose",
    "GET /readyz?exclude=data_corruption",
    "GET /readyz/data_corruption",
    "GET /readyz/data_corruption?exclude=data_corruption",
    "GET /readyz/data_corruption?verbose",
    "GET /readyz/serializable_read",
    "GET /readyz/linearizable_read",
    "GET /readyz/non_learner",
    "GET /readyz/nonsense",
    "POST /readyz/data_corruption",
    "PUT /readyz",
];

const PEER: &[&str] = &[
    "GET /version",
    "POST /version",
    "GET /members",
    "POST /members",
    "GET /raft/probing",
    "POST /raft/probing",
    "GET /",
    "GET /health",
    "GET /metrics",
    "GET /nowhere",
    "OPTIONS /version",
];

/// Requests that are not compared, with the reason.
const SKIPPED_REQUESTS: &[(&str, &str)] = &[
    ("POST /v3/kv/range", "tested with the JSON gateway"),
    ("GET /v3/kv/range", "tested with the JSON gateway"),
    ("GET /debug/requests", "a page of Go's trace library, only with --log-level=debug"),
    ("POST /raft", "tested with the peer protocol"),
    ("GET /members/hashkv", "tested with the peer protocol"),
    ("GET /downgrade/enabled", "tested with the peer protocol"),
];

/// Response headers that programs use.
const HEADERS: &[&str] = &[
    "content-type",
    "x-content-type-options",
    "allow",
    "access-control-allow-origin",
    "access-control-allow-methods",
    "access-control-allow-headers",
    "x-etcd-cluster-id",
];

fn send_request(port: u16, request: &str) -> String {
    let (method, path) = request.split_once(' ').expect("method and path");
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("connect");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("timeout");
    // Go sends long responses in chunks, except to HTTP/1.0 clients.
    let version = if path == "/metrics" { "1.0" } else { "1.1" };
    // If a request to the peer port arrives in several parts, Go may close the connection five seconds late.
    let head = format!("{method} {path} HTTP/{version}\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    socket.write_all(head.as_bytes()).expect("request sent");
    let mut all = Vec::new();
    socket.read_to_end(&mut all).expect("a response");
    String::from_utf8_lossy(&all).into_owned()
}

/// Returns the status, relevant headers, and the body with expected differences masked.
fn masked_response(port: u16, request: &str) -> String {
    let all = send_request(port, request);
    let (head, body) = all.split_once("\r\n\r\n").unwrap_or_else(|| panic!("{request}: {all:?}"));
    let mut lines = head.lines();
    let status = lines.next().unwrap_or_default().split(' ').nth(1).unwrap_or_default();
    let mut headers: Vec<String> = lines
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_ascii_lowercase(), value))
        .filter(|(name, _)| HEADERS.contains(&name.as_str()))
        .map(|(name, value)| format!("{name}: {value}"))
        .collect();
    headers.sort();
    format!("{status}\n{}\n{}", headers.join("\n"), mask_body(request, body))
}

fn mask_body(request: &str, body: &str) -> String {
    if body.starts_with("{\"OK\":true,\"Now\":\"") {
        return "a probe response".into();
    }
    if request.contains("/metrics") && body.contains("# HELP") || request == "GET /debug/vars" {
        return "compared elsewhere".into();
    }
    // The order of the checks is random in Go.
    let mut lines: Vec<&str> = body.split_inclusive('\n').collect();
    if body.starts_with('[') && body.contains("] ") || body.contains("[+]") || body.contains("[-]") {
        lines.sort_unstable();
    }
    lines.concat()
}

/// Returns all responses of a server, in each state.
fn collect_responses(
    binary: &Path,
    dir: &Path,
    ports: Ports,
    more: &[String],
    old: bool,
) -> BTreeMap<String, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
    let member = Member::start(binary, dir, ports, more);
    wait_cluster_version(ports.client, old);
    let paths: Vec<&str> = CLIENT.iter().chain(if old { &[][..] } else { CLIENT_3_7 }).copied().collect();
    let mut all = BTreeMap::new();
    let mut note = |state: &str, port: u16, requests: &[&str]| {
        for request in requests {
            all.insert(format!("{state}: {request}"), masked_response(port, request));
        }
    };
    note("healthy", ports.client, &paths);
    note("healthy peer", ports.peer, PEER);
    let alarm = |action, kind| {
        runtime.block_on(async {
            let mut client =
                Client::connect([ports.endpoint()], None::<ConnectOptions>).await.expect("client");
            let id = client.status().await.expect("status").header().expect("header").member_id();
            let mut options = etcd_client::AlarmOptions::new();
            options.with_member(id);
            client.alarm(action, kind, Some(options)).await.expect("alarm");
        });
    };
    alarm(AlarmAction::Activate, AlarmType::Nospace);
    note("NOSPACE", ports.client, &paths);
    alarm(AlarmAction::Deactivate, AlarmType::Nospace);
    alarm(AlarmAction::Activate, AlarmType::Corrupt);
    note("CORRUPT", ports.client, &paths);
    drop(member);
    all
}

/// Waits until the cluster version and the storage version are set. The storage version is set second, and stays
/// unknown in an `old` cluster (version 3.5).
fn wait_cluster_version(port: u16, old: bool) {
    let missing = if old { &["not_decided"][..] } else { &["not_decided", "unknown"] };
    eventually("the versions are set", || {
        let versions = send_request(port, "GET /version");
        !missing.iter().any(|word| versions.contains(word))
    });
}

#[test]
#[ignore = "external: Go etcd"]
fn http_responses_are_the_same_as_in_go_etcd() {
    let reference = go_etcd();
    let ports = Ports::free();
    let dir = tempfile::tempdir().expect("temporary directory");
    let old = reference.version() == "3.5";
    let none: &[String] = &[];
    let go_responses = collect_responses(&reference.etcd, &dir.path().join("go"), ports, none, old);
    let ours =
        collect_responses(&balsa(), &dir.path().join("ours"), ports, &reference.emulation_flags(), old);
    let mut differing = Vec::new();
    for (request, theirs) in &go_responses {
        let ours = &ours[request];
        let theirs = &cluster::reference::with_recorded_version(theirs);
        if ours != theirs && !(old && differs_only_in_3_5_1(request)) {
            differing.push(format!("== {request}\n-- Go\n{theirs}\n-- Balsa\n{ours}"));
        }
    }
    assert!(differing.is_empty(), "{} of {}\n{}", differing.len(), go_responses.len(), differing.join("\n"));
    assert!(SKIPPED_REQUESTS.iter().all(|(request, _)| !CLIENT.contains(request) && !PEER.contains(request)));
}

/// Returns whether only version 3.5.1 has another response.
fn differs_only_in_3_5_1(request: &str) -> bool {
    // These responses differ in the version, in the content type of newer Prometheus libraries, and in 3.5 in the order
    // of reasons and in missing headers.
    ["/version", "/metrics", "/health", "/debug/pprof", "/members"].iter().any(|path| request.contains(path))
}

#[test]
#[ignore = "external: Go etcd"]
fn debug_vars_has_the_entries_of_go() {
    let reference = go_etcd();
    let ports = Ports::free();
    let dir = tempfile::tempdir().expect("temporary directory");
    let keys = |binary: &Path, name: &str| {
        let none: &[String] = &[];
        let _member = Member::start(binary, &dir.path().join(name), ports, none);
        let body = harness::http_get(ports.client, "/debug/vars").expect("vars");
        let text = &body[body.find('{').expect("an object")..=body.rfind('}').expect("an object")];
        let text = text.replace("\r\n", "\n");
        ["cmdline", "file_descriptor_limit", "memstats", "raft.status", "raftState", "applied", "commit"]
            .map(|key| text.contains(&format!("\"{key}\"")))
    };
    assert_eq!(keys(&reference.etcd, "go"), keys(&balsa(), "ours"));
}

/// The families of the metrics page with help and type, and the series whose value is not zero.
#[derive(Default)]
struct Page {
    families: BTreeMap<String, Vec<String>>,
    labels: BTreeMap<String, BTreeSet<String>>,
    changed: BTreeSet<String>,
    /// Lines of the families in [`EQUAL_TO_GO`].
    equal: Vec<String>,
}

/// Metrics that must have the same values in Go etcd after the same requests.
const EQUAL_TO_GO: &[&str] =
    &["etcd_server_feature_enabled", "etcd_mvcc_delete_total", "etcd_mvcc_put_total", "etcd_mvcc_txn_total"];

impl Page {
    fn read(port: u16) -> Page {
        let all = send_request(port, "GET /metrics");
        let body = all.split_once("\r\n\r\n").expect("a body").1;
        let mut page = Page::default();
        let mut family = String::new();
        for line in body.lines() {
            if let Some(rest) = line.strip_prefix("# ") {
                let mut words = rest.splitn(3, ' ');
                let (_, name, text) = (words.next(), words.next(), words.next());
                family = name.unwrap_or_default().to_string();
                page.families.entry(family.clone()).or_default().push(text.unwrap_or_default().to_owned());
                continue;
            }
            if EQUAL_TO_GO.contains(&family.as_str()) {
                page.equal.push(line.to_owned());
            }
            let Some((series, value)) = line.rsplit_once(' ') else { continue };
            let labels = series.split_once('{').map_or("", |(_, l)| l.trim_end_matches('}'));
            let names = labels.split(',').filter_map(|l| l.split_once('=')).map(|(name, _)| name.to_string());
            page.labels.entry(family.clone()).or_default().extend(names);
            if value != "0" {
                page.changed.insert(family.clone());
            }
        }
        page
    }

    /// Reads the page until it is complete, because some metrics change in the background. Returns an incomplete page
    /// after [`WAIT_MAX`].
    fn read_until(port: u16, is_complete: impl Fn(&Page) -> bool) -> Page {
        let start = Instant::now();
        loop {
            let page = Page::read(port);
            if is_complete(&page) || start.elapsed() > WAIT_MAX {
                return page;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Returns the page in the format of `metrics-page.tsv`.
    fn rows(&self) -> BTreeSet<String> {
        let families = self.families.iter().filter(|(family, _)| is_common_metric(family));
        let families = families.map(|(family, help_and_type)| {
            let labels: Vec<&str> =
                self.labels.get(family).into_iter().flatten().map(String::as_str).collect();
            format!("{family}\t{}\t{}", labels.join(","), help_and_type.join("\t"))
        });
        families.chain(self.equal.iter().cloned()).collect()
    }
}

fn workload(ports: Ports, dir: &Path) {
    let endpoint = ports.endpoint();
    let ctl = |args: &[&str], input: &str| {
        let all: Vec<&str> = ["--endpoints", &endpoint].into_iter().chain(args.iter().copied()).collect();
        let printed = run(etcdctl(), &all, input);
        assert_eq!(printed.code, Some(0), "{args:?}: {}", printed.err);
        String::from_utf8_lossy(&printed.out).into_owned()
    };
    ctl(&["put", "a", "0"], "");
    ctl(&["put", "a", "1"], "");
    ctl(&["put", "b", "2"], "");
    ctl(&["get", "a"], "");
    ctl(&["txn"], "value(\"a\") = \"1\"\n\nput c 3\nget a\n\n\n");
    ctl(&["del", "b"], "");
    ctl(&["del", "--prefix", "nothing"], "");
    ctl(&["txn"], "\nput d 4\nput e 5\ndel x\n\n\n");
    let granted = ctl(&["lease", "grant", "1000"], "");
    let lease = granted.split(' ').nth(1).expect("lease").to_string();
    ctl(&["lease", "keep-alive", "--once", &lease], "");
    ctl(&["put", "f", "6", "--lease", &lease], "");
    ctl(&["put", "g", "7", "--lease", &lease], "");
    ctl(&["lease", "revoke", &lease], "");
    run_until(etcdctl(), &["--endpoints", &endpoint, "watch", "a", "--rev=2"], 3);
    ctl(&["compaction", "3"], "");
    ctl(&["endpoint", "hashkv"], "");
    ctl(&["defrag"], "");
    ctl(&["snapshot", "save", &dir.with_extension("snap").to_string_lossy()], "");
    harness::http_get(ports.client, "/health").expect("a response");
    harness::http_get(ports.client, "/readyz").expect("a response");
}

/// Metrics that change in a single member of Go etcd 3.7.1 with [`thorough_workload`].
const CHANGED_IN_GO: &[&str] = &[
    "etcd_cluster_version",
    "etcd_debugging_auth_revision",
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
    "etcd_debugging_disk_backend_commit_spill_duration_seconds",
    "etcd_debugging_disk_backend_commit_write_duration_seconds",
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_renewed_total",
    "etcd_debugging_lease_revoked_total",
    "etcd_debugging_lease_ttl_total",
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_db_compaction_last",
    "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
    "etcd_debugging_mvcc_events_total",
    "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_total_put_size_in_bytes",
    "etcd_debugging_server_lease_expired_total",
    "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
    "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
    "etcd_debugging_snap_save_marshalling_duration_seconds",
    "etcd_debugging_snap_save_total_duration_seconds",
    "etcd_debugging_store_reads_total",
    "etcd_debugging_store_writes_total",
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_disk_backend_defrag_duration_seconds",
    "etcd_disk_backend_snapshot_duration_seconds",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_disk_wal_write_bytes_total",
    "etcd_disk_wal_write_duration_seconds",
    "etcd_mvcc_db_open_read_transactions",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_hash_rev_duration_seconds",
    "etcd_mvcc_put_total",
    "etcd_mvcc_range_total",
    "etcd_mvcc_txn_total",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_known_peers",
    "etcd_server_apply_duration_seconds",
    "etcd_server_client_requests_total",
    "etcd_server_feature_enabled",
    "etcd_server_go_version",
    "etcd_server_has_leader",
    "etcd_server_health_success",
    "etcd_server_healthcheck",
    "etcd_server_healthchecks_total",
    "etcd_server_id",
    "etcd_server_is_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_learner_promote_failures",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_quota_backend_bytes",
    "etcd_server_range_duration_seconds",
    "etcd_server_request_duration_seconds",
    "etcd_server_version",
    "etcd_snap_fsync_duration_seconds",
    "grpc_server_handled_total",
    "grpc_server_msg_received_total",
    "grpc_server_msg_sent_total",
    "grpc_server_started_total",
    "os_fd_limit",
    "os_fd_used",
    "process_max_fds",
    "process_open_fds",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
    "process_virtual_memory_bytes",
    "process_virtual_memory_max_bytes",
    "promhttp_metric_handler_requests_in_flight",
    "promhttp_metric_handler_requests_total",
];

/// Runs [`workload`], and also slow operations: an expired lease, progress of a watch, snapshots, and a failed
/// promotion.
fn thorough_workload(ports: Ports, dir: &Path) {
    let endpoint = ports.endpoint();
    let ctl = |args: &[&str]| run(etcdctl(), &[&["--endpoints", &endpoint], args].concat(), "");
    ctl(&["lease", "grant", "1"]);
    for n in 0..25 {
        ctl(&["put", "k", &n.to_string()]);
    }
    let watch = ["--endpoints", &endpoint, "watch", "k", "--progress-notify"];
    run_until(etcdctl(), &watch, 1);
    assert_ne!(ctl(&["member", "promote", "1234"]).code, Some(0));
    workload(ports, dir);
    eventually("the lease expires", || {
        Page::read(ports.client).changed.contains("etcd_debugging_server_lease_expired_total")
    });
}

#[test]
#[ignore = "slow: waits for timers"]
fn metrics_that_change_in_go_etcd_also_change_in_balsa() {
    let flags = ["--snapshot-count=20", "--watch-progress-notify-interval=200ms"];
    for server in servers_3_7() {
        let (ports, dir) = (Ports::free(), tempfile::tempdir().expect("temporary directory"));
        let data = dir.path().join("data");
        let _member = Member::start(&server, &data, ports, &flags);
        wait_cluster_version(ports.client, false);
        thorough_workload(ports, &data);
        let page = Page::read_until(ports.client, |page| {
            CHANGED_IN_GO.iter().all(|family| page.changed.contains(*family))
        });
        let unchanged: Vec<_> =
            CHANGED_IN_GO.iter().filter(|family| !page.changed.contains(**family)).collect();
        assert!(unchanged.is_empty(), "{} does not change {unchanged:?}", server.display());
    }
}

/// Returns whether the metric exists in both servers. Of the metrics of the Go runtime, Balsa only has those that other
/// programs use.
fn is_common_metric(family: &str) -> bool {
    !["go_", "process_network_", "balsa_"].iter().any(|prefix| family.starts_with(prefix))
}

#[test]
fn metrics_have_the_same_type_help_and_labels_as_in_go_etcd() {
    let recorded = include_str!("../../testdata/surface/metrics-page.tsv");
    let expected: BTreeSet<String> =
        recorded.lines().filter(|row| !row.starts_with('#')).map(String::from).collect();
    for server in servers_3_7() {
        let (ports, dir) = (Ports::free(), tempfile::tempdir().expect("temporary directory"));
        let data = dir.path().join("data");
        let _member = Member::start(&server, &data, ports, &[] as &[&str]);
        wait_cluster_version(ports.client, false);
        workload(ports, &data);
        let found = Page::read_until(ports.client, |page| page.rows() == expected).rows();
        let missing: Vec<_> = expected.difference(&found).collect();
        let unexpected: Vec<_> = found.difference(&expected).collect();
        assert!(found == expected, "{}: missing {missing:#?}, unexpected {unexpected:#?}", server.display());
    }
}
