//! Runs the commands of `benchmark` against members on loopback.
//!
//! `reports.txt` has command lines, each with the report of etcd 3.7.1's tool without its numbers. If the tool is in
//! the same directory as the etcd that `ETCD_GO` names, its current reports are expected instead; `BENCHMARK_RECORD=1`
//! stores them.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::path::{Path, PathBuf};
use std::process::Output;

use cluster::pki::{Identity, TestCa, Usage};
use cluster::{Cluster, Member, Ports, Process, Setup, WAIT_MAX, free_port, process, reference};
use proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, PutRequest,
    RangeRequest,
};

const BENCHMARK: &str = env!("CARGO_BIN_EXE_benchmark");

fn client_options(endpoint: String) -> client::Options {
    client::Options { dial_timeout: cluster::WAIT_MAX, ..client::Options::new([endpoint]) }
}

fn start(members: usize, flags: &[String]) -> (tempfile::TempDir, Cluster) {
    let dir = tempfile::tempdir().unwrap();
    let setup = Setup::new(&reference::balsa(Path::new(BENCHMARK)), members, dir.path());
    let cluster = Cluster::start(Setup { flags: flags.to_vec(), ..setup }).unwrap();
    (dir, cluster)
}

/// Runs a command, without the flag for endpoints if there are none.
fn run(program: &Path, line: &str, endpoints: &str) -> Output {
    let mut command = process::command(program);
    command.args(line.split(' '));
    if !endpoints.is_empty() {
        command.args(["--endpoints", endpoints]);
    }
    process::output(&mut command, "").unwrap()
}

/// Returns stdout of a successful command.
fn succeed(line: &str, endpoints: &str) -> String {
    let output = run(Path::new(BENCHMARK), line, endpoints);
    let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{line}: {stdout}{stderr}");
    stdout
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// What every successful load reports, without numbers and bars. Percentiles are one line, because short loads lack
/// some.
const SUMMARY: &str = "
Summary:
  Total:\tN secs.
  Slowest:\tN secs.
  Fastest:\tN secs.
  Average:\tN secs.
  Stddev:\tN secs.
  Requests/sec:\tN

Response time histogram:
  N [N]\t|
  N [N]\t|
  N [N]\t|
  N [N]\t|
  N [N]\t|
  N [N]\t|
  N [N]\t|
  N [N]\t|
  N [N]\t|
  N [N]\t|
  N [N]\t|

Latency distribution:
  N% in N secs.
";

/// Removes what differs between runs from a report, and abbreviates the summary.
fn shape(report: &str, endpoint: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    // etcd's `mvcc put` also writes log lines to stdout.
    for line in report.replace(endpoint, "ENDPOINT").lines().filter(|line| !line.starts_with('{')) {
        let line = match line {
            line if line.contains("% in ") => "  N% in N secs.".to_owned(),
            line if line.matches(',').count() == 4 && line.starts_with(|c: char| c.is_ascii_digit()) => {
                "N,N,N,N,N".to_owned()
            }
            line => line.trim_end_matches('∎').split(' ').map(without_number).collect::<Vec<_>>().join(" "),
        };
        if lines.last() != Some(&line) || line.ends_with('|') {
            lines.push(line);
        }
    }
    let mut shape = lines.join("\n") + "\n";
    // There are no percentiles if only one operation was measured.
    if shape.ends_with("Latency distribution:\n") {
        shape += "  N% in N secs.\n";
    }
    shape.replace(SUMMARY, "\nSUMMARY\n")
}

/// Replaces the number at the end of a word, which may have a unit or a label.
fn without_number(word: &str) -> String {
    let start = word.rfind('\t').map_or(0, |tab| tab + 1);
    let (label, value) = word.split_at(start);
    match value.trim_end_matches(['m', 'µ', 's']).parse::<f64>() {
        Ok(_) => format!("{label}N"),
        Err(_) if word.starts_with('[') && word.ends_with("]\t|") => "[N]\t|".to_owned(),
        Err(_) => word.to_owned(),
    }
}

#[test]
fn reports_have_the_format_of_etcds_tool() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/reports.txt");
    let stored = std::fs::read_to_string(&path).unwrap();
    let original = std::env::var_os("ETCD_GO").map(|etcd| PathBuf::from(etcd).with_file_name("benchmark"));
    let original = original.filter(|program| program.exists());
    let (_dir, cluster) = start(1, &[]);
    let (endpoint, mut recorded) = (cluster.endpoints(), String::new());
    for case in stored.split("$ ").skip(1) {
        let (line, expected) = case.split_once('\n').unwrap();
        let expected = match &original {
            Some(program) => shape(&text(&run(program, line, &endpoint).stdout), &endpoint),
            None => expected.to_owned(),
        };
        recorded += &format!("$ {line}\n{expected}");
        let report = succeed(line, &endpoint);
        if std::env::var_os("BENCHMARK_RECORD").is_none() {
            assert_eq!(shape(&report, &endpoint), expected, "{line}\n{report}");
        }
    }
    if std::env::var_os("BENCHMARK_RECORD").is_some() {
        std::fs::write(path, recorded).unwrap();
    }
}

#[test]
fn invalid_input_is_reported_with_the_exit_codes_of_etcds_tool() {
    for (line, code, message) in [
        ("put --nosuch", 255, "unknown flag: --nosuch"),
        ("nosuch", 255, "unknown command \"nosuch\" for \"benchmark\""),
        ("put --key-space-size=0", 1, "expected positive --key-space-size, got (0)"),
        (
            "put --cacert=/proc/nonexistent",
            1,
            "bad tls config: open /proc/nonexistent: no such file or directory",
        ),
        ("range", 1, "benchmark range key [end-range] [flags]"),
        ("range a --paginate --limit=5", 1, "--paginate and --limit are mutually exclusive"),
        ("kubernetes --key-space-size=0", 1, "expected positive --key-space-size, got (0)"),
        ("kubernetes --val-size-max=10", 1, "--val-size-min <= --val-size-max"),
        ("kubernetes --rate=-1", 1, "--rate of 0 or more"),
        ("kubernetes --clients=2", 1, "--clients has no effect"),
        ("put --total=1", 1, "dial error: "),
    ] {
        let output = run(Path::new(BENCHMARK), line, &format!("127.0.0.1:{}", free_port()));
        let stderr = text(&output.stderr);
        assert!(stderr.contains(message), "{line}: {stderr}");
        assert_eq!(output.status.code(), Some(code), "{line}: {stderr}");
    }
}

#[test]
fn failed_operations_are_counted_by_error() {
    let (_dir, cluster) = start(1, &[]);
    let report = succeed("put --total=5 --val-size=1800000", &cluster.endpoints());
    assert_eq!(report, "\nError distribution:\n  [5]\tetcdserver: request is too large\n\n");
}

#[test]
fn transactions_release_their_lock_also_if_they_fail() {
    let (_dir, cluster) = start(1, &[]);
    for locker in ["lock-client", "lock-rpc"] {
        let line = format!("stm --stm-locker={locker} --clients=3 --total=12 --txn-wr-percent=100");
        let report = succeed(&line, &cluster.endpoints());
        assert!(report.contains("Requests/sec:") && !report.contains("Error"), "{report}");
        let report = succeed(&format!("{line} --val-size=1800000"), &cluster.endpoints());
        assert_eq!(report, "\nError distribution:\n  [12]\tetcdserver: request is too large\n");
    }
}

#[test]
fn rate_is_limited() {
    let (_dir, cluster) = start(1, &[]);
    let report = succeed("range a --total=100 --rate=200 --clients=10", &cluster.endpoints());
    let total = report.split("Total:\t").nth(1).and_then(|rest| rest.split(' ').next()).unwrap();
    // At 200 per second, the last of the 100 operations starts after about 0.5 s.
    assert!(total.parse::<f64>().unwrap() > 0.45, "{report}");
}

#[test]
fn servers_are_compared_and_plotted() {
    let (dir, cluster) = start(2, &[]);
    let [first, second] = [&cluster.members[0], &cluster.members[1]].map(cluster::Member::endpoint);
    let page = dir.path().join("report.html");
    let line = format!(
        "put --total=300 --clients=3 --compare=one={first} --compare=two={second} --rounds=2 --report={} --user=root:x",
        page.display()
    );
    let table = succeed(&line, "");
    assert!(table.starts_with("scenario  figure"), "{table}");
    let rate = table.lines().find(|line| line.contains("requests per second")).unwrap();
    assert!(rate.ends_with('×') && rate.split_whitespace().count() == 7, "{table}");
    let page = std::fs::read_to_string(page).unwrap();
    assert_eq!(page.matches("<svg").count(), 2);
    for external in ["src=", "href=", "@import", "url("] {
        assert!(!page.contains(external), "{external}");
    }
    assert!(page.contains("--total=300") && !page.contains("root:x"), "{page}");

    let path = dir.path().join("second.html");
    let (reader, closed) = std::io::pipe().unwrap();
    drop(reader);
    let mut command = process::command(BENCHMARK);
    command.args(["put", "--total=10", "--endpoints", &first, "--report"]).arg(&path);
    command.stdout(closed).status().unwrap();
    assert!(std::fs::read_to_string(path).unwrap().contains("<svg"), "written despite a closed stdout");
    let wrong = run(Path::new(BENCHMARK), "put --total=10 --report=/proc/nonexistent/page", &first);
    assert!(wrong.stdout.is_empty() && !wrong.status.success(), "{wrong:?}");
}

#[test]
fn load_is_distributed_among_all_endpoints_or_sent_to_the_leader() {
    let (_dir, cluster) = start(3, &[]);
    let handled_ranges = |endpoint: &str| -> u64 {
        let port = endpoint.rsplit(':').next().unwrap().parse().unwrap();
        let metrics = cluster::http_get(port, "/metrics").unwrap();
        let metric = "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Range\"";
        let line = metrics.lines().find(|line| line.starts_with(metric)).unwrap();
        line.rsplit(' ').next().unwrap().parse().unwrap()
    };
    let endpoints: Vec<String> = cluster.members.iter().map(cluster::Member::endpoint).collect();
    let ranges_per_member = |line: &str, given: &str| -> Vec<u64> {
        let before: Vec<u64> = endpoints.iter().map(|endpoint| handled_ranges(endpoint)).collect();
        succeed(line, given);
        endpoints.iter().zip(before).map(|(endpoint, before)| handled_ranges(endpoint) - before).collect()
    };
    assert!(ranges_per_member("range a --total=300", &cluster.endpoints()).iter().all(|count| *count >= 100));
    let with_closed_port = format!("127.0.0.1:{},{}", free_port(), cluster.endpoints());
    for given in endpoints.iter().chain([&with_closed_port]) {
        let counts = ranges_per_member("range a --total=300 --target-leader", given);
        for (member, count) in cluster.members.iter().zip(counts) {
            let metrics = cluster::http_get(member.ports.client, "/metrics").unwrap();
            assert_eq!(count >= 300, metrics.contains("\netcd_server_is_leader 1\n"), "{given}");
        }
    }
}

#[test]
#[ignore = "external: openssl"]
fn loads_run_over_tls_with_a_client_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let authority = TestCa::new(dir.path(), "ca");
    let ca = authority.file();
    let Identity { cert: certificate, key } = authority.issue("member", Usage::Both);
    let etcd = reference::balsa(Path::new(BENCHMARK));
    let mut member = Member::new(&etcd, &dir.path().join("data"), Ports::free());
    member.client_scheme = "https";
    member.metrics_port = Some(free_port());
    let flags =
        ["--cert-file", &certificate, "--key-file", &key, "--trusted-ca-file", &ca, "--client-cert-auth"];
    member.flags = flags.map(String::from).into();
    member.start().unwrap();
    let client = member.client_url();
    let line = format!("put --total=50 --clients=2 --cacert={ca} --cert={certificate} --key={key}");
    let with_certificate = run(Path::new(BENCHMARK), &line, &client);
    let without = run(Path::new(BENCHMARK), &format!("put --total=50 --cacert={ca}"), &client);
    assert!(text(&with_certificate.stdout).contains("Requests/sec:"), "{}", text(&with_certificate.stderr));
    assert_eq!(without.status.code(), Some(1), "{}", text(&without.stdout));
}

#[test]
fn users_are_authenticated() {
    let (_dir, cluster) = start(1, &[]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = client::Client::connect(client_options(cluster.endpoints())).await.unwrap();
        let (name, password) = ("root".to_owned(), "secret".to_owned());
        client.user_add(AuthUserAddRequest { name, password, ..Default::default() }).await.unwrap();
        client.role_add(AuthRoleAddRequest { name: "root".to_owned() }).await.unwrap();
        let (user, role) = ("root".to_owned(), "root".to_owned());
        client.user_grant_role(AuthUserGrantRoleRequest { user, role }).await.unwrap();
        client.auth_enable(AuthEnableRequest {}).await.unwrap();
    });
    let report = succeed("put --total=5", &cluster.endpoints());
    assert!(report.contains("[5]\tetcdserver: user name is empty"), "{report}");
    let report = succeed("put --total=5 --user=root:secret", &cluster.endpoints());
    assert!(report.contains("Requests/sec:") && !report.contains("Error"), "{report}");
}

#[test]
fn output_that_cannot_be_written_is_a_failure() {
    let full = || std::fs::File::options().write(true).open("/dev/full").unwrap();
    let run = |args: &[&str]| {
        process::command(BENCHMARK).args(args).stdout(full()).stderr(full()).status().unwrap().code()
    };
    assert_eq!((run(&["help"]), run(&["nosuch"])), (Some(1), Some(255)));
}

/// Returns the number of keys at a revision, or `None` if the revision is compacted.
fn count_keys(cluster: &Cluster, revision: i64) -> Option<i64> {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let options = client_options(cluster.members[0].endpoint());
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
        client::Client::connect(options).await.unwrap().range(all).await.ok().map(|range| range.count)
    })
}

#[test]
fn kubernetes_keeps_other_keys_and_compacts_only_on_request() {
    let (_dir, cluster) = start(3, &[]);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let options = client_options(cluster.members[0].endpoint());
        let put = PutRequest { key: "/benchmark/other".into(), ..Default::default() };
        client::Client::connect(options).await.unwrap().put(put).await.unwrap();
    });
    let line = "kubernetes --duration=1s --key-space-size=20 --list-interval=100ms";
    let report = succeed(line, &cluster.endpoints());
    assert!(report.matches("Requests/sec:").count() == 3 && !report.contains("Error"), "{report}");
    assert_eq!((count_keys(&cluster, 0), count_keys(&cluster, 2)), (Some(1), Some(1)));
    let report = succeed(&format!("{line} --rate=0 --compact-interval=100ms"), &cluster.endpoints());
    assert!(!report.contains("Error"), "{report}");
    assert_eq!((count_keys(&cluster, 0), count_keys(&cluster, 2)), (Some(1), None));
}

#[test]
fn kubernetes_loads_complete_their_reads_with_and_without_prev_kv() {
    let (_dir, cluster) = start(1, &[]);
    for line in ["kubernetes --key-space-size=20 --list-interval=100ms", "nodes --nodes=20 --stock-percent=1"]
    {
        for flag in ["", "--prev-kv"] {
            let report = succeed(&format!("{line} --duration=1s {flag}"), &cluster.endpoints());
            assert!(report.matches("Requests/sec:").count() >= 3 && !report.contains("Error"), "{report}");
        }
    }
}

#[test]
fn kubernetes_stops_at_the_size_limit_and_deletes_its_keys() {
    let (_dir, cluster) = start(1, &[]);
    let line = "kubernetes --duration=1h --key-space-size=20 --db-size-max=300000";
    let output = run(Path::new(BENCHMARK), line, &cluster.endpoints());
    let stderr = text(&output.stderr);
    assert!(stderr.contains("--db-size-max") && stderr.contains("stopped early"), "{stderr}");
    assert_eq!((output.status.code(), count_keys(&cluster, 0)), (Some(1), Some(0)));
}

#[test]
fn kubernetes_deletes_its_keys_after_a_signal() {
    let (_dir, cluster) = start(1, &[]);
    let args = ["kubernetes", "--duration=5m", "--key-space-size=20", "--endpoints", &cluster.endpoints()];
    let mut load = Process::spawn(process::command(BENCHMARK).args(args)).unwrap();
    load.wait_until("the keys", WAIT_MAX, |_| count_keys(&cluster, 0) == Some(20)).unwrap();
    load.signal("INT");
    assert_eq!((load.wait_exit(WAIT_MAX).unwrap().code(), count_keys(&cluster, 0)), (Some(1), Some(0)));
}

#[test]
fn nodes_sees_all_events_and_deletes_its_keys() {
    let (_dir, cluster) = start(3, &[]);
    let line = "nodes --nodes=20 --duration=5s --size-percent=10 --stock-percent=1 --compact-interval=2s";
    let report = succeed(line, &cluster.endpoints());
    assert!(report.matches("Requests/sec:").count() == 4 && !report.contains("Error"), "{report}");
    assert_eq!((count_keys(&cluster, 0), count_keys(&cluster, 2)), (Some(0), None));
}
