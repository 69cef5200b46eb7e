//! `--discovery-srv`, with a DNS server that only the tested programs use.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::net::SocketAddr;
use std::path::Path;

use cluster::namespace::Namespace;
use cluster::{Cluster, Setup, process, reference};
use fixtures::name_server::{NameServer, host, srv};

/// Starts a DNS server for a member with this client port, and a namespace in which programs use it. The server uses
/// port 53, because `resolv.conf` cannot contain a port.
fn serve(port: u16, dir: &Path) -> (NameServer, Namespace) {
    let zone = vec![
        srv("etcd-client", 0, "m1.example.com.", port),
        srv("etcd-client-blue", 0, "nowhere.example.com.", port),
        host("m1.example.com.", [127, 0, 0, 1]),
    ];
    // The address depends on the process id, because other tests may run at the same time.
    let [.., high, low] = std::process::id().to_be_bytes();
    let address = SocketAddr::from(([127, 54, high, low.clamp(1, 254)], 53));
    let server = NameServer::start(address, zone).expect("port 53, which needs root");
    let resolv_conf = dir.join("resolv.conf");
    std::fs::write(&resolv_conf, format!("nameserver {}\n", address.ip())).unwrap();
    (server, Namespace::unprivileged("mount --bind \"$1\" /etc/resolv.conf", &resolv_conf))
}

#[test]
#[ignore = "external: root"]
fn endpoints_are_found_in_dns() {
    let etcdctl = Path::new(env!("CARGO_BIN_EXE_etcdctl"));
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Setup::new(&reference::balsa(etcdctl), 1, dir.path())).unwrap();
    let port = cluster.endpoints().rsplit(':').next().unwrap().parse().unwrap();
    let (_server, namespace) = serve(port, dir.path());
    let run_for = |timeout: &str, line: &str| {
        let mut command = namespace.enter(etcdctl);
        // The discovered endpoints have precedence over this one.
        command.args(["--endpoints=127.0.0.1:1", "--command-timeout", timeout]).args(line.split(' '));
        let output = process::output(&mut command, "").unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert_eq!(run_for("10s", "--discovery-srv=example.com put a 1"), "OK\n");
    let health = run_for("10s", "-d example.com endpoint health");
    assert!(health.starts_with(&format!("http://m1.example.com:{port} is healthy")), "{health}");
    let run = |line: &str| run_for("1s", line);
    let refused = run("-d example.com --insecure-discovery=false get a");
    let ignored = format!("ignoring discovered insecure endpoint \"http://m1.example.com:{port}\"\n");
    assert!(refused.starts_with(&ignored) && refused.contains("127.0.0.1:1"), "{refused}");
    let other = run("-d example.com --discovery-srv-name=blue get a");
    assert!(other.contains("nowhere.example.com"), "{other}");
    let missing = run("-d example.org get a");
    assert!(missing.starts_with("Error: dns lookup errors: lookup "), "{missing}");
}
