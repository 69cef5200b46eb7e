//! Handshakes, cipher suites and host names that Go's libraries accept. With `ETCD_GO`, Go etcd 3.7 is tested, too.

use std::path::Path;

use crate::cluster::tls::peer_flags;
use harness::cluster::Cluster;
use harness::namespace::Namespace;
use harness::pki::{Identity, TestCa, Usage};
use harness::server::eventually;
use harness::{Member, Ports, free_port, run, servers_3_7};

/// A member with a port that requires client certificates.
struct Listener {
    member: Member,
    port: u16,
    authority: TestCa,
    identity: Identity,
    _dir: tempfile::TempDir,
}

impl Listener {
    fn start(binary: &Path, more: &[String]) -> Listener {
        let dir = tempfile::tempdir().expect("a directory");
        let authority = TestCa::new(dir.path(), "authority");
        let identity = authority.issue("member", Usage::Both);
        let (ports, port) = (Ports::free(), free_port());
        let mut flags: Vec<_> =
            peer_flags(&authority, &identity).iter().map(|flag| flag.replace("--peer-", "--")).collect();
        flags.push(format!("--listen-client-urls=https://127.0.0.1:{port},http://{}", ports.endpoint()));
        let member = Member::start(binary, &dir.path().join("data"), ports, &[&flags, more].concat());
        Listener { member, port, authority, identity, _dir: dir }
    }

    /// Returns whether a request of `openssl s_client` with these options gets a response.
    fn serves(&self, options: &[&str]) -> bool {
        let (address, ca) = (format!("127.0.0.1:{}", self.port), self.authority.file());
        let common = ["s_client", "-quiet", "-verify_return_error", "-connect", &address, "-CAfile", &ca];
        let printed =
            run(Path::new("openssl"), &[&common, options].concat(), "GET /version HTTP/1.0\r\n\r\n");
        String::from_utf8_lossy(&printed.out).contains("etcdserver")
    }

    fn assert_serves(&self, options: &[&str]) {
        let identity = ["-cert", &self.identity.cert, "-key", &self.identity.key];
        assert!(self.serves(&[&identity, options].concat()), "{options:?}\n{}", self.member.log_tail());
    }
}

#[test]
#[ignore = "external: openssl"]
fn any_server_name_and_all_curves_of_go_are_accepted() {
    let long = "a".repeat(70);
    let names = [
        "etcd:2379",
        "127.0.0.1:2379",
        "[::1]:2379",
        "127.0.0.1",
        "etcd.1",
        "123456789012",
        "etcd_1",
        "etcd-.a",
        "*.a",
        "a,b",
        "/run/etcd.sock",
        "bücher",
        &long,
    ];
    for binary in servers_3_7() {
        let listener = Listener::start(&binary, &[]);
        for version in ["-tls1_2", "-tls1_3"] {
            for name in names {
                listener.assert_serves(&[version, "-servername", name]);
            }
            assert!(
                !listener.serves(&[version, "-servername", "etcd:2379"]),
                "a certificate is still required"
            );
        }
        for groups in ["P-256", "P-384", "P-521", "P-384:X25519"] {
            for name in ["etcd", "etcd:2379"] {
                listener.assert_serves(&["-tls1_3", "-groups", groups, "-servername", name]);
            }
        }
        listener.assert_serves(&["-ciphersuites", "TLS_AES_256_GCM_SHA384", "-servername", "etcd:2379"]);
        let log = || std::fs::read_to_string(&listener.member.log).unwrap_or_default();
        eventually("a rejection with the name", || log().contains(r#""server-name":"etcd:2379""#));
    }
}

#[test]
#[ignore = "external: openssl"]
fn cipher_suites_of_hardening_guides_are_accepted() {
    let suites = [
        "TLS_AES_128_GCM_SHA256",
        "TLS_AES_256_GCM_SHA384",
        "TLS_CHACHA20_POLY1305_SHA256",
        "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
        "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
        "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
        "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
        "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        "TLS_RSA_WITH_AES_128_GCM_SHA256",
        "TLS_RSA_WITH_AES_256_GCM_SHA384",
    ];
    for binary in servers_3_7() {
        let listener = Listener::start(&binary, &[format!("--cipher-suites={}", suites.join(","))]);
        listener.assert_serves(&["-tls1_2", "-cipher", "ECDHE-ECDSA-CHACHA20-POLY1305"]);
        let identity = ["-cert", &listener.identity.cert, "-key", &listener.identity.key];
        assert!(
            !listener
                .serves(&[&identity[..], &["-tls1_2", "-cipher", "ECDHE-ECDSA-AES256-GCM-SHA384"]].concat())
        );
    }
}

#[test]
#[ignore = "external: openssl, user namespaces"]
fn members_with_unusual_names_need_no_name_server() {
    let hosts = ["etcd_0.my_net", "etcd.1a", "M2.etcd.test"];
    for binary in servers_3_7() {
        let mut cluster = Cluster::unstarted(&[binary.as_path(); 3], &[]);
        let dir = cluster.dir.path().to_owned();
        let text =
            [b"# caf\xe9\n127.0.0.1 localhost ", hosts.join(" ").to_lowercase().as_bytes(), b"\n"].concat();
        std::fs::write(dir.join("hosts"), text).expect("a file");
        let script = r#"mount --bind "$1/hosts" /etc/hosts && mount --bind /dev/null /etc/resolv.conf"#;
        let namespace = Namespace::unprivileged(script, &dir);
        let authority = TestCa::new(&dir, "authority");
        let urls = [0, 1, 2].map(|at| format!("https://{}:{}", hosts[at], cluster.members[at].peer_port));
        for (at, node) in cluster.members.iter_mut().enumerate() {
            let member =
                authority.issue_as(&node.name, &node.name, Usage::Both, &format!("DNS:{}", hosts[at]));
            node.peer_scheme = "https";
            node.wrapper = namespace.wrapper();
            node.tls_flags = peer_flags(&authority, &member);
            node.flags.push(format!("--initial-advertise-peer-urls={}", urls[at]));
            node.flags.push(format!("--initial-cluster=m1={},m2={},m3={}", urls[0], urls[1], urls[2]));
        }
        (0..3).for_each(|at| cluster.spawn(at));
        (0..3).for_each(|at| cluster.wait(at));
        // An endpoint without a host is on this machine.
        let endpoint = format!("--endpoints=:{}", cluster.members[0].ports.client);
        assert_eq!(run(harness::etcdctl(), &[&endpoint, "put", "k", "v"], "").out, b"OK\n");
    }
}
