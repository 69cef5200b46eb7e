//! Listeners on Unix sockets.
use cluster::http::Request;
use cluster::process;
use harness::{Member, Ports, balsa, etcdctl, run, servers_3_7};
use std::os::unix::net::UnixStream;
use std::path::Path;

/// Returns the response to `GET path` over a Unix socket.
fn get(socket: &Path, path: &str) -> String {
    let stream = UnixStream::connect(socket).expect("connect");
    let response = Request::new("GET", path).send_on(stream, b"").expect("a response");
    format!("{}{}", response.head, response.text())
}

/// Returns the results of a client that uses a Unix socket, before and after the member is killed and restarted.
fn transcript(server: &Path, dir: &Path) -> Vec<String> {
    let (ports, client) = (Ports::free(), dir.join("client.sock"));
    let flags = [format!("--listen-client-urls=http://{},unix://{}", ports.endpoint(), client.display())];
    let endpoint = format!("--endpoints=unix://{}", client.display());
    let ctl = |args: &[&str]| {
        let printed = run(etcdctl(), &[&[endpoint.as_str()], args].concat(), "");
        format!("{args:?}: {:?} {:?}", String::from_utf8_lossy(&printed.out), printed.code)
    };
    let first_line = |response: String| response.lines().next().unwrap_or_default().to_owned();
    let mut results = Vec::new();
    let member = Member::start(server, &dir.join("data"), ports, &flags);
    results.push(ctl(&["put", "a", "1"]));
    results.push(ctl(&["get", "a"]));
    results.push(first_line(get(&client, "/health")));
    member.kill();
    results.push(format!("left behind: {}", client.exists()));
    let member = Member::start(server, &dir.join("data"), ports, &flags);
    results.push(ctl(&["get", "a"]));
    assert_eq!(member.stop(), None, "the signal ended the process");
    results.push(format!("left behind: {}", client.exists()));
    results
}

#[test]
fn results_over_a_unix_socket_are_the_same_as_in_go_etcd() {
    let expected = [
        r#"["put", "a", "1"]: "OK\n" Some(0)"#,
        r#"["get", "a"]: "a\n1\n" Some(0)"#,
        "HTTP/1.1 200 OK",
        "left behind: true",
        r#"["get", "a"]: "a\n1\n" Some(0)"#,
        "left behind: false",
    ];
    for server in servers_3_7() {
        let dir = tempfile::tempdir().expect("temporary directory");
        assert_eq!(transcript(&server, dir.path()), expected, "{}", server.display());
    }
}

#[test]
fn peers_and_metrics_can_use_unix_sockets() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let [peers, metrics] = ["peers", "metrics"].map(|name| dir.path().join(name));
    let flags = [
        format!("--listen-peer-urls=unix://{}", peers.display()),
        format!("--listen-metrics-urls=unix://{}", metrics.display()),
    ];
    let _member = Member::start(&balsa(), &dir.path().join("data"), Ports::free(), &flags);
    assert!(get(&peers, "/version").contains("etcdcluster"));
    assert!(get(&metrics, "/metrics").contains("etcd_server_has_leader 1"));
}

#[test]
fn start_fails_if_a_socket_cannot_be_created() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let peers = format!("--listen-peer-urls=http://127.0.0.1:{}", harness::free_port());
    let error = |url: &str| {
        let mut command = process::command(balsa());
        command.current_dir(dir.path());
        command.args([&peers, &format!("--listen-client-urls={url}"), "--advertise-client-urls=http://x:1"]);
        let ended = process::output(&mut command, "").expect("the output");
        assert_eq!(ended.status.code(), Some(1));
        String::from_utf8_lossy(&ended.stderr).into_owned()
    };
    let text = error("unix:///no/such/directory/x");
    assert!(text.contains("listen unix /no/such/directory/x: bind: no such file or directory"), "{text}");
    let text = error("unixs:///tmp/x");
    assert!(
        text.contains("TLS key/cert (--cert-file, --key-file) must be provided for client url"),
        "{text}"
    );
}

#[test]
fn members_can_form_a_cluster_over_unix_sockets() {
    let dir = tempfile::tempdir().expect("temporary directory");
    // Names of sockets in the common working directory, which look like hosts and ports.
    let urls = ["unix://localhost:2380", "unix://localhost:2381"];
    let initial = format!("a={},b={}", urls[0], urls[1]);
    let ports = [Ports::free(), Ports::free()];
    let start = |at: usize| {
        let data_dir = dir.path().join(["da", "db"][at]);
        let mut command = cluster::Member::new(&balsa(), &data_dir, ports[at]).command().expect("a command");
        command
            .current_dir(dir.path())
            .args(["--name", ["a", "b"][at], "--initial-cluster", &initial])
            .args(["--initial-advertise-peer-urls", urls[at], "--listen-peer-urls", urls[at]]);
        Member::run(&mut command, &data_dir, ports[at])
    };
    let mut members = [start(0), start(1)];
    members.iter_mut().for_each(Member::wait_healthy);
    assert!(dir.path().join("localhost:2380").exists());
}
