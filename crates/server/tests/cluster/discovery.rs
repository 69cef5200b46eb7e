//! Bootstrapping with a discovery service in another etcd, of Balsa or Go, and with DNS.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::cluster::tls::client_flags;
use fixtures::name_server::{NameServer, host, srv};
use harness::cluster::Cluster;
use harness::namespace::Namespace;
use harness::pki::{TestCa, Usage};
use harness::server::eventually;
use harness::{Member, PATIENT, Ports, balsa, etcdctl, free_port, go_etcd, run};
use hickory_proto::rr::Record;

const TOKEN: &str = "6c007a14875d53d9bf0ef5a6fc0257c8";
/// Log line of a new member before it contacts the discovery service.
const BOOTSTRAP_LOG_LINE: &str = r#""msg":"Bootstrapping cluster using v3 discovery.""#;

/// An etcd that serves as discovery service.
struct Registry {
    member: Option<Member>,
    binary: PathBuf,
    data_dir: PathBuf,
    ports: Ports,
    /// Flags other than those that every member gets.
    more: Vec<String>,
    dir: tempfile::TempDir,
}

impl Registry {
    fn start(binary: &Path) -> Registry {
        let dir = tempfile::tempdir().expect("a directory");
        let (data_dir, ports) = (dir.path().join("registry"), Ports::free());
        let binary = binary.to_owned();
        let mut registry = Registry { member: None, binary, data_dir, ports, more: Vec::new(), dir };
        registry.start_member();
        registry
    }

    /// Starts a discovery service for a cluster of the given size.
    fn of_size(binary: &Path, size: &str) -> Registry {
        let registry = Registry::start(binary);
        registry.ctl(&["put", &key("_config/size"), size]);
        registry
    }

    fn start_member(&mut self) {
        self.member = Some(Member::start(&self.binary, &self.data_dir, self.ports, &self.more));
    }

    fn kill_member(&mut self) {
        self.member.take().expect("a running member").kill();
    }

    fn ctl(&self, args: &[&str]) -> String {
        let endpoint = self.ports.endpoint();
        let all: Vec<&str> =
            [PATIENT, "--endpoints", &endpoint].into_iter().chain(args.iter().copied()).collect();
        let printed = run(etcdctl(), &all, "");
        assert_eq!(printed.code, Some(0), "{args:?}: {}", printed.err);
        String::from_utf8_lossy(&printed.out).into_owned()
    }

    /// Returns the registered members.
    fn members(&self) -> Vec<String> {
        let listed = self.ctl(&["get", "--prefix", "--print-value-only", &key("members/")]);
        listed.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
    }

    /// Returns the flags with which members use this discovery service.
    fn flags(&self) -> Vec<String> {
        vec![
            format!("--discovery-token={TOKEN}"),
            format!("--discovery-endpoints=http://{}", self.ports.endpoint()),
            "--discovery-request-timeout=500ms".into(),
        ]
    }

    fn cluster(&self, binaries: &[&Path]) -> Cluster {
        let flags = self.flags();
        Cluster::unstarted(binaries, &flags.iter().map(String::as_str).collect::<Vec<_>>())
    }
}

fn key(name: &str) -> String {
    format!("/_etcd/registry/{TOKEN}/{name}")
}

/// Starts a member that must exit with status 1. Returns its log.
fn expect_start_failure(cluster: &mut Cluster, at: usize) -> String {
    cluster.spawn(at);
    assert_eq!(cluster.wait_exit(at), Some(1), "{}", cluster.log(at));
    let log = cluster.log(at);
    assert!(!log.contains(TOKEN), "{log}");
    log
}

/// Three members form a cluster, and a fourth one is refused. Afterwards, the discovery service is no longer needed.
fn check_registry_discovery(mut registry: Registry, binaries: &[&Path; 3]) {
    let ours = balsa();
    let mut cluster = registry.cluster(binaries);
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    cluster.ctl(0, &["put", "a", "1"]);
    cluster.wait_converged();
    assert_eq!(cluster.ctl(0, &["member", "list"]).lines().count(), 3);
    assert_eq!(registry.members().len(), 3);
    let log = cluster.wait_log(2, BOOTSTRAP_LOG_LINE);
    let is_bootstrap_line =
        |line: &str| line.contains(r#""level":"info""#) && line.contains(BOOTSTRAP_LOG_LINE);
    assert!(log.lines().any(is_bootstrap_line), "{log}");

    let fourth = cluster.add(&ours);
    cluster.members[fourth].joins = false;
    cluster.members[fourth].flags = registry.flags();
    let log = expect_start_failure(&mut cluster, fourth);
    assert!(log.contains("failed to join discovery cluster (discovery: cluster is full)"), "{log}");
    assert!(log.contains("do not reuse discovery token; generate a new one to bootstrap a cluster"), "{log}");
    assert_eq!(registry.members().len(), 3, "the fourth member is not registered");
    cluster.members.pop();

    cluster.kill(2);
    let (data_dir, backup) = (cluster.members[2].data_dir.clone(), cluster.dir.path().join("aside"));
    std::fs::rename(&data_dir, &backup).expect("renamed");
    let log = expect_start_failure(&mut cluster, 2);
    assert!(
        log.contains("has already been bootstrapped"),
        "a member that has lost its votes must not start\n{log}"
    );
    std::fs::remove_dir_all(&data_dir).expect("removed");
    std::fs::rename(&backup, &data_dir).expect("renamed");
    cluster.restart(2);

    registry.kill_member();
    (0..3).for_each(|at| cluster.kill(at));
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
    assert!(cluster.ctl(1, &["get", "a"]).contains('1'));
    cluster.wait_log(2, "discovery token is ignored since cluster already initialized");
}

#[test]
fn three_members_bootstrap_with_balsa_as_discovery_service_and_a_fourth_is_refused() {
    let ours = balsa();
    check_registry_discovery(Registry::of_size(&ours, "3"), &[ours.as_path(); 3]);
}

#[test]
#[ignore = "external: Go etcd"]
fn three_members_bootstrap_with_go_etcd_as_discovery_service() {
    let go = go_etcd();
    let ours = balsa();
    // Go etcd supports this kind of discovery since version 3.6.
    let first = if go.version() == "3.5" { &ours } else { &go.etcd };
    check_registry_discovery(Registry::of_size(&go.etcd, "3"), &[first, &ours, &ours]);
}

#[test]
fn bootstrap_succeeds_after_restarts_of_a_member_and_of_the_discovery_service() {
    let ours = balsa();
    let mut registry = Registry::of_size(&ours, "2");
    let mut cluster = registry.cluster(&[ours.as_path(); 2]);
    cluster.spawn(0);
    cluster.wait_log(0, "waiting for peers from discovery service");
    cluster.kill(0);
    cluster.spawn(0);
    let is_waiting_again = || cluster.log(0).matches("waiting for peers from discovery service").count() == 2;
    eventually("the restarted member waits for peers again", is_waiting_again);
    assert_eq!(registry.members().len(), 1);

    registry.kill_member();
    cluster.spawn(1);
    cluster.wait_log(1, "retry connecting to discovery service");
    cluster.wait_log(1, r#""reason":"cluster status check","backoff":"2s"}"#);
    registry.start_member();
    (0..2).for_each(|at| cluster.wait(at));
    cluster.ctl(0, &["put", "a", "1"]);
    cluster.wait_converged();
    assert_eq!(registry.members().len(), 2);
    (0..2).map(|at| cluster.log(at)).for_each(|log| assert!(!log.contains(TOKEN), "{log}"));
}

#[test]
fn passwords_in_discovery_endpoints_are_not_logged() {
    let mut cluster = Cluster::unstarted(&[&balsa()], &[]);
    cluster.members[0].flags = vec![
        format!("--discovery-token={TOKEN}"),
        format!("--discovery-endpoints=http://user:s3cret@127.0.0.1:{}", free_port()),
        "--discovery-request-timeout=100ms".into(),
    ];
    cluster.spawn(0);
    let log = cluster.wait_log(0, "retry connecting to discovery service");
    assert!(!log.contains("s3cret"), "{log}");
}

#[test]
#[ignore = "external: openssl"]
fn members_register_over_tls_and_show_certificates() {
    let ours = balsa();
    let mut registry = Registry::of_size(&ours, "2");
    registry.kill_member();
    let authority = TestCa::new(registry.dir.path(), "authority");
    let unknown = TestCa::new(registry.dir.path(), "unknown");
    let server = authority.issue("registry", Usage::Server);
    registry.more = client_flags(&authority, &server, registry.ports.client);
    registry.start_member();

    let member = authority.issue("member", Usage::Client);
    let flags = |trusted: &str| {
        vec![
            format!("--discovery-token={TOKEN}"),
            format!("--discovery-endpoints=https://{}", registry.ports.endpoint()),
            "--discovery-insecure-transport=false".into(),
            format!("--discovery-cacert={trusted}"),
            format!("--discovery-cert={}", member.cert),
            format!("--discovery-key={}", member.key),
        ]
    };
    let mut cluster = Cluster::unstarted(&[ours.as_path(); 2], &[]);
    cluster.members[0].flags = flags("missing.pem");
    let log = expect_start_failure(&mut cluster, 0);
    assert!(
        log.contains("failed to join discovery cluster (open missing.pem: no such file or directory)"),
        "{log}"
    );

    // A server with a certificate of an unknown authority may be reachable later: the member tries again.
    cluster.members[0].flags = flags(&unknown.file());
    cluster.spawn(0);
    eventually("another attempt", || cluster.log(0).contains("retry connecting to discovery service"));
    cluster.kill(0);
    assert!(registry.members().is_empty(), "the member registered with a server that it does not trust");

    cluster.members.iter_mut().for_each(|node| node.flags = flags(&authority.file()));
    (0..2).for_each(|at| cluster.spawn(at));
    (0..2).for_each(|at| cluster.wait(at));
    cluster.ctl(0, &["put", "a", "1"]);
    cluster.wait_converged();
    assert_eq!(registry.members().len(), 2);
}

#[test]
fn start_with_an_empty_log_contacts_the_discovery_service_again() {
    let ours = balsa();
    let registry = Registry::of_size(&ours, "1");
    let mut cluster = registry.cluster(&[ours.as_path()]);
    cluster.spawn(0);
    cluster.wait(0);
    let id = u64::from_str_radix(&cluster.member_id(0), 16).expect("hexadecimal");
    let list = cluster.ctl(0, &["member", "list", "-w", "json"]);
    let list: serde_json::Value = serde_json::from_str(&list).expect("JSON");
    let cluster_id = list["header"]["cluster_id"].as_u64().expect("a number");
    cluster.kill(0);
    // Creates a WAL without entries.
    let log_dir = cluster.members[0].data_dir.join("member/wal");
    std::fs::remove_dir_all(cluster.members[0].data_dir.join("member")).expect("removed");
    std::fs::create_dir(cluster.members[0].data_dir.join("member")).expect("a directory");
    let metadata = wal::codec::encode_metadata(raft::MemberId(id), cluster_id);
    wal::Wal::create(Arc::new(disk::OsDisk), &log_dir, &metadata, wal::Options::default()).expect("a log");
    cluster.spawn(0);
    cluster.wait(0);
    cluster.ctl(0, &["put", "a", "1"]);
    assert_eq!(registry.members().len(), 1);
}

#[test]
fn errors_of_the_discovery_service_are_those_of_etcd() {
    let ours = balsa();
    let registry = Registry::start(&ours);
    let mut cluster = registry.cluster(&[ours.as_path()]);
    let log = expect_start_failure(&mut cluster, 0);
    assert!(log.contains("failed to join discovery cluster (discovery: size key not found)"), "{log}");
    registry.ctl(&["put", &key("_config/size"), "three"]);
    let log = expect_start_failure(&mut cluster, 0);
    assert!(log.contains("failed to join discovery cluster (discovery: size key is bad)"), "{log}");
    assert!(registry.members().is_empty());
    registry.ctl(&["put", &key("_config/size"), "1"]);
    cluster.members[0].flags.push("--initial-cluster-state=existing".into());
    let log = expect_start_failure(&mut cluster, 0);
    assert!(log.contains("discovery URL should not be set when joining existing initial cluster"), "{log}");
    cluster.members[0].flags.pop();

    registry.ctl(&["user", "add", "root:secret"]);
    registry.ctl(&["user", "grant-role", "root", "root"]);
    registry.ctl(&["auth", "enable"]);
    cluster.members[0].flags.push("--discovery-user=root:wrong".into());
    let log = expect_start_failure(&mut cluster, 0);
    assert!(log.contains("etcdserver: authentication failed, invalid user ID or password)"), "{log}");
    cluster.members[0].flags.pop();
    cluster.members[0].flags.extend(["--discovery-user=root".into(), "--discovery-password=secret".into()]);
    cluster.spawn(0);
    cluster.wait(0);
    assert!(!cluster.log(0).contains("secret"), "a password is not logged");
}

/// A DNS server with the records of a cluster, and a namespace in which programs use it.
struct Dns {
    server: NameServer,
    namespace: Arc<Namespace>,
}

impl Dns {
    /// Uses port 53, because `resolv.conf` cannot contain a port.
    fn of(cluster: &Cluster, service: &str) -> Dns {
        let mut zone = hosts(cluster);
        zone.push(srv("etcd-server", 0, "nowhere.example.com.", 1));
        for node in &cluster.members {
            zone.push(srv(service, 0, &host_name(&node.name), node.peer_port));
            zone.push(srv("etcd-client", 0, &host_name(&node.name), node.ports.client));
        }
        // Random, because other tests may run at the same time.
        let address = SocketAddr::from(([127, 53, rand::random(), rand::random_range(1..255)], 53));
        let server = NameServer::start(address, zone).expect("port 53, which needs root");
        let resolv_conf = cluster.dir.path().join("resolv.conf");
        std::fs::write(&resolv_conf, format!("nameserver {}\n", address.ip())).expect("a file");
        let namespace = Namespace::unprivileged("mount --bind \"$1\" /etc/resolv.conf", &resolv_conf);
        Dns { server, namespace: Arc::new(namespace) }
    }
}

fn host_name(member: &str) -> String {
    format!("{member}.example.com.")
}

fn hosts(cluster: &Cluster) -> Vec<Record> {
    cluster.members.iter().map(|node| host(&host_name(&node.name), [127, 0, 0, 1])).collect()
}

/// Members find each other by SRV records. Afterwards, these are no longer needed.
fn check_dns_discovery(binaries: &[&Path], service: &str, flags: &[&str]) {
    let mut cluster = Cluster::unstarted(binaries, &[flags, &["--discovery-srv=example.com"]].concat());
    let dns = Dns::of(&cluster, service);
    for node in &mut cluster.members {
        node.wrapper = dns.namespace.wrapper();
    }
    let all = 0..binaries.len();
    all.clone().for_each(|at| cluster.spawn(at));
    all.clone().for_each(|at| cluster.wait(at));
    let mut etcdctl = dns.namespace.enter(etcdctl());
    let put = etcdctl.args(["--discovery-srv=example.com", "put", "a", "1"]).output().expect("etcdctl runs");
    assert_eq!(String::from_utf8_lossy(&put.stdout), "OK\n", "{put:?}\n{}", cluster.logs());
    cluster.wait_converged();
    let list = cluster.ctl(0, &["member", "list"]);
    assert_eq!(list.lines().count(), binaries.len());
    for node in &cluster.members {
        // The list contains the member's own name, and the URL of the SRV record instead of the advertised one.
        let url = format!(" {}, http://{}.example.com:{},", node.name, node.name, node.peer_port);
        assert!(list.contains(&url), "{list}");
    }

    all.clone().for_each(|at| cluster.kill(at));
    dns.server.set_zone(hosts(&cluster));
    all.clone().for_each(|at| cluster.spawn(at));
    all.for_each(|at| cluster.wait(at));
    assert!(cluster.ctl(0, &["get", "a"]).contains('1'));
}

#[test]
#[ignore = "external: Go etcd, root"]
fn members_of_balsa_and_go_etcd_bootstrap_with_dns() {
    let go = go_etcd();
    let ours = balsa();
    check_dns_discovery(&[&go.etcd, &ours, &ours], "etcd-server", &[]);
}

#[test]
#[ignore = "external: root"]
fn discovery_srv_name_selects_the_records() {
    let ours = balsa();
    check_dns_discovery(&[ours.as_path(); 2], "etcd-server-blue", &["--discovery-srv-name=blue"]);
}
