//! Clusters with TLS and client certificates for members and clients.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::Value;

use harness::cluster::Cluster;
use harness::load::Load;
use harness::pki::{Identity, TestCa, Usage};
use harness::replace::replace_all;
use harness::server::eventually;
use harness::{CommandOutput, PATIENT, balsa, etcdctl, go_etcd, run};

/// Returns the flags for TLS with client certificates between members.
pub fn peer_flags(authority: &TestCa, member: &Identity) -> Vec<String> {
    vec![
        format!("--peer-cert-file={}", member.cert),
        format!("--peer-key-file={}", member.key),
        format!("--peer-trusted-ca-file={}", authority.file()),
        "--peer-client-cert-auth".into(),
    ]
}

/// Returns the flags for TLS with client certificates for clients, in addition to a port without TLS.
pub fn client_flags(authority: &TestCa, member: &Identity, port: u16) -> Vec<String> {
    vec![
        format!("--listen-client-urls=https://127.0.0.1:{port},http://127.0.0.1:{port}"),
        format!("--cert-file={}", member.cert),
        format!("--key-file={}", member.key),
        format!("--trusted-ca-file={}", authority.file()),
        "--client-cert-auth".into(),
    ]
}

/// Returns a cluster that has not been started, whose members have certificates.
fn tls_cluster(binary: &Path) -> (Cluster, TestCa, Identity) {
    let mut cluster = Cluster::unstarted(&[binary; 3], &[]);
    let authority = TestCa::new(cluster.dir.path(), "authority");
    let member = authority.issue("member", Usage::Both);
    for node in &mut cluster.members {
        node.peer_scheme = "https";
        node.tls_flags = peer_flags(&authority, &member);
        node.tls_flags.extend(client_flags(&authority, &member, node.ports.client));
    }
    (cluster, authority, member)
}

fn start(cluster: &mut Cluster) {
    (0..3).for_each(|at| cluster.spawn(at));
    (0..3).for_each(|at| cluster.wait(at));
}

/// Runs etcdctl over TLS. It waits for a busy machine, unless `args` has a timeout.
fn ctl(cluster: &Cluster, authority: &TestCa, caller: Option<&Identity>, args: &[&str]) -> CommandOutput {
    let endpoints: Vec<String> = cluster.endpoints().iter().map(|at| format!("https://{at}")).collect();
    let (endpoints, ca) = (endpoints.join(","), authority.file());
    let mut all = vec![PATIENT, "--dial-timeout=60s", "--endpoints", &endpoints, "--cacert", &ca];
    if let Some(caller) = caller {
        all.extend(["--cert", &caller.cert, "--key", &caller.key]);
    }
    all.extend(args);
    run(etcdctl(), &all, "")
}

fn expect_stdout(printed: &CommandOutput) -> String {
    assert_eq!(printed.code, Some(0), "{}", printed.err);
    String::from_utf8_lossy(&printed.out).into_owned()
}

#[test]
#[ignore = "external: Go etcd, openssl"]
fn members_of_a_go_cluster_with_tls_are_replaced_by_balsa_and_back() {
    let go = go_etcd();
    let (ours, theirs) = (balsa(), go.etcd.clone());
    let (mut cluster, authority, member) = tls_cluster(&theirs);
    for node in &mut cluster.members {
        // Not every version of etcd supports an address with and without TLS.
        node.tls_flags = peer_flags(&authority, &member);
    }
    start(&mut cluster);
    let load = Load::start(&cluster.endpoints());
    replace_all(&mut cluster, &load, &ours, &go.emulation_flags());
    replace_all(&mut cluster, &load, &theirs, &[]);
    load.wait_for_total(500);
    load.finish();
    cluster.wait_converged();
}

#[test]
#[ignore = "external: openssl"]
fn plain_cluster_becomes_one_with_tls_member_by_member() {
    let binary = balsa();
    let mut cluster = Cluster::start(&[binary.as_path(); 3], &[]);
    let authority = TestCa::new(cluster.dir.path(), "authority");
    let member = authority.issue("member", Usage::Both);
    let load = Load::start(&cluster.endpoints());
    // First, all members get the files for TLS. Then the URLs are changed one after the other.
    for at in 0..3 {
        cluster.stop(at);
        cluster.members[at].tls_flags = peer_flags(&authority, &member);
        cluster.restart(at);
    }
    for at in 0..3 {
        let (id, port) = (cluster.member_id(at), cluster.members[at].peer_port);
        let url = format!("--peer-urls=https://127.0.0.1:{port}");
        cluster.ctl(cluster.leader(), &["member", "update", &id, &url]);
        cluster.stop(at);
        cluster.members[at].peer_scheme = "https";
        cluster.restart(at);
    }
    load.wait_for_total(100);
    load.finish();
    cluster.wait_converged();
    let list = cluster.ctl(0, &["member", "list"]);
    assert_eq!(list.matches("https://").count(), 3, "{list}");
}

/// Puts and gets over a new connection each time until `stop` is set. Returns the errors.
async fn reconnect_until_stopped(
    options: client::Options,
    stop: Arc<AtomicBool>,
    done: Arc<AtomicUsize>,
) -> Vec<String> {
    let mut failed = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let put = async {
            let client = client::Client::connect(options.clone()).await?;
            let request =
                proto::etcdserverpb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
            client.put(request).await?;
            client.range(client::range::key("k")).await
        };
        match put.await {
            Ok(_) => drop(done.fetch_add(1, Ordering::Relaxed)),
            Err(error) => failed.push(error.to_string()),
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    failed
}

/// Overwrites a certificate and its key by others, like `cp`.
fn renew(old: &Identity, new: &Identity) {
    std::fs::copy(&new.cert, &old.cert).expect("a copy");
    std::fs::copy(&new.key, &old.key).expect("a copy");
}

#[test]
#[ignore = "external: openssl"]
fn certificates_authority_and_revocations_are_renewed_under_load() {
    let binary = balsa();
    let (mut cluster, old, member) = tls_cluster(&binary);
    let dir = cluster.dir.path().to_owned();
    let (bundle, crl) = (dir.join("bundle.pem"), dir.join("revoked.crl"));
    std::fs::copy(old.file(), &bundle).expect("a copy");
    let (good, bad) = (old.issue("good", Usage::Client), old.issue("bad", Usage::Client));
    let other = old.issue("other", Usage::Client);
    old.revoke(&other, &crl);
    for node in &mut cluster.members {
        for flag in &mut node.tls_flags {
            *flag = flag.replace(&old.file(), &bundle.display().to_string());
        }
        node.tls_flags.push(format!("--client-crl-file={}", crl.display()));
        node.tls_flags.push(format!("--peer-crl-file={}", crl.display()));
    }
    start(&mut cluster);

    let options = |at: usize| client::Options {
        tls: Some(tls::ClientFiles {
            ca_file: bundle.display().to_string(),
            cert_file: good.cert.clone(),
            key_file: good.key.clone(),
            ..Default::default()
        }),
        dial_timeout: cluster::WAIT_MAX,
        ..client::Options::new([format!("https://{}", cluster.members[at].ports.endpoint())])
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)));
    let clients: Vec<_> = (0..3)
        .map(|at| runtime.spawn(reconnect_until_stopped(options(at), stop.clone(), done.clone())))
        .collect();
    let wait_for_requests = |what: &str| {
        let before = done.load(Ordering::Relaxed);
        let start = std::time::Instant::now();
        while done.load(Ordering::Relaxed) < before + 30 {
            assert!(
                start.elapsed() < cluster::WAIT_MAX,
                "no request succeeds after {what}\n{}",
                cluster.logs()
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    let get_exit_code =
        |caller: &Identity| ctl(&cluster, &old, Some(caller), &["--command-timeout=2s", "get", "k"]).code;
    wait_for_requests("the start");
    assert_eq!(get_exit_code(&bad), Some(0));

    // First the new CA is added, then all certificates are replaced by ones of the new CA, and finally the old CA is
    // removed.
    let new = TestCa::new(&dir, "new-authority");
    let read = |path: &Path| std::fs::read_to_string(path).expect("a file");
    let both = read(&bundle) + &read(Path::new(&new.file()));
    replace(&bundle, &both);
    wait_for_requests("the second authority");
    renew(&member, &new.issue("new-member", Usage::Both));
    // Unlike a member, a client that starts while its file is empty has no earlier certificate to go on with.
    let new_good = new.issue("new-good", Usage::Client);
    for (path, source) in [(&good.cert, &new_good.cert), (&good.key, &new_good.key)] {
        replace(Path::new(path), &read(Path::new(source)));
    }
    wait_for_requests("the new certificates");
    old.revoke(&bad, &crl);
    wait_for_requests("the revocation");
    assert_eq!(get_exit_code(&bad), Some(1), "the certificate is revoked");
    replace(&bundle, &read(Path::new(&new.file())));
    wait_for_requests("the removal of the old authority");

    stop.store(true, Ordering::Relaxed);
    for client in clients {
        assert_eq!(runtime.block_on(client).expect("a client"), [""; 0]);
    }
    // Members connect again with the new certificates.
    cluster.kill(0);
    cluster.restart(0);
    cluster.wait_converged();
}

/// Replaces a file atomically.
fn replace(path: &Path, text: &str) {
    let new = path.with_extension("new");
    std::fs::write(&new, text).expect("a file");
    std::fs::rename(&new, path).expect("a name");
}

/// A cluster with configuration files like those of users: a listener with TLS, one without TLS on another address, and
/// invalid or outdated settings that etcd ignores.
#[test]
#[ignore = "external: openssl"]
fn cluster_of_configuration_files_serves_clients_with_certificates() {
    let binary = balsa();
    let (mut cluster, authority, member) = tls_cluster(&binary);
    let initial = cluster.initial();
    for at in 0..3 {
        let (node, plain) = (&cluster.members[at], harness::free_port());
        let (name, dir) = (&node.name, node.data_dir.display());
        let (client, peer) = (node.ports.client, node.ports.peer);
        let (cert, key, ca) = (&member.cert, &member.key, authority.file());
        let timers =
            String::from_iter(cluster::timers::settings().map(|(key, value)| format!("{key}: {value}\n")));
        let text = format!(
            "name: {name}\ndata-dir: {dir}\nwal-dir: {dir}/wal\nsnapshot-count: 5000\n{timers}\
             quota-backend-bytes: 0\nlisten-peer-urls: https://127.0.0.1:{peer}\n\
             listen-client-urls: https://127.0.0.1:{client},http://127.0.0.1:{plain}\nmax-snapshots: 3\nmax-wals: 5\ncors:\n\
             initial-advertise-peer-urls: https://127.0.0.1:{peer}\nadvertise-client-urls: https://127.0.0.1:{client}\n\
             discovery:\ndiscovery-fallback: 'proxy'\ndiscovery-proxy:\ndiscovery-srv:\ninitial-cluster: '{initial}'\n\
             initial-cluster-token: 'etcd-k8s-cluster'\ninitial-cluster-state: 'new'\nstrict-reconfig-check: false\n\
             enable-v2: true\nenable-pprof: true\nproxy: 'off'\nproxy-failure-wait: 5000\n\
             client-transport-security:\n  cert-file: '{cert}'\n  key-file: '{key}'\n  client-cert-auth: true\n  \
             trusted-ca-file: '{ca}'\n  auto-tls: true\n\
             peer-transport-security:\n  cert-file: '{cert}'\n  key-file: '{key}'\n  peer-client-cert-auth: true\n  \
             trusted-ca-file: '{ca}'\n  auto-tls: true\n\
             debug: false\nlog-package-levels:\nlog-outputs: [default]\nforce-new-cluster: false\n"
        );
        let file = cluster.dir.path().join(format!("{name}.yaml"));
        std::fs::write(&file, text).expect("a file");
        // A member with a file ignores its other flags.
        cluster.members[at].flags.push(format!("--config-file={}", file.display()));
    }
    (0..3).for_each(|at| cluster.spawn(at));

    let caller = authority.issue("client", Usage::Client);
    let healthy = || ctl(&cluster, &authority, Some(&caller), &["endpoint", "health", "--cluster"]);
    let start = std::time::Instant::now();
    while healthy().code != Some(0) {
        assert!(start.elapsed() < cluster::WAIT_MAX, "{}\n{}", healthy().err, cluster.logs());
    }
    assert_eq!(expect_stdout(&ctl(&cluster, &authority, Some(&caller), &["put", "a", "b"])), "OK\n");
    assert_eq!(expect_stdout(&ctl(&cluster, &authority, Some(&caller), &["get", "a"])), "a\nb\n");
    let status = expect_stdout(&ctl(&cluster, &authority, Some(&caller), &["endpoint", "status"]));
    assert_eq!(status.lines().count(), 3, "{status}");
    assert_ne!(ctl(&cluster, &authority, None, &["--command-timeout=1s", "get", "a"]).code, Some(0));
    for line in ["ignoring client auto TLS since certs given", "ignoring peer auto TLS since certs given"] {
        cluster.wait_log(0, line);
    }
    assert!(!cluster.members[0].data_dir.join("fixtures").exists());
}

fn text(output: CommandOutput) -> String {
    String::from_utf8(output.out).expect("text")
}

#[test]
#[ignore = "external: openssl"]
fn status_and_clients_show_who_is_connected_and_who_is_locked_out() {
    let (mut cluster, authority, _) = tls_cluster(&balsa());
    start(&mut cluster);
    let admin = authority.issue("admin", Usage::Both);
    let as_admin = |args: &[&str]| ctl(&cluster, &authority, Some(&admin), args);
    let json =
        |command| serde_json::from_slice::<Value>(&as_admin(&[command, "-w", "json"]).out).expect("JSON");

    let member = &json("status")["members"][0];
    assert_eq!(member["release"], concat!("Balsa ", env!("CARGO_PKG_VERSION")));
    assert!(member["clients"].is_u64() && member["certificate_days_left"].is_i64(), "{member}");
    assert_eq!(json("diagnostic")["members"][0]["release"], member["release"]);
    let peer = &json("clients")["members"][0]["peers"]["open"][0];
    assert_eq!([&peer["user"], &peer["certificate"]["issuer"]], ["member", "authority"]);

    // A TCP health check is no failed handshake.
    drop(std::net::TcpStream::connect(&cluster.endpoints()[0]).expect("a connection"));
    assert!(text(as_admin(&["clients"])).contains("No handshake has failed"));

    let other = TestCa::new(cluster.dir.path(), "other");
    eventually("the failures last", || {
        assert_ne!(ctl(&cluster, &other, Some(&admin), &["--command-timeout=5s", "get", "a"]).code, Some(0));
        text(as_admin(&["status"])).contains("the client refuses the certificate of the member")
    });
    let listed = text(as_admin(&["clients"]));
    assert!(listed.contains("127.0.0.1") && listed.contains("unknown certificate authority"), "{listed}");
}

#[test]
#[ignore = "external: openssl"]
fn peer_certificate_that_is_only_for_servers_is_the_cause_of_the_wait() {
    let (mut cluster, authority, _) = tls_cluster(&balsa());
    let wrong = authority.issue("wrong", Usage::Server);
    for node in &mut cluster.members {
        node.tls_flags = peer_flags(&authority, &wrong);
    }
    (0..3).for_each(|at| cluster.spawn(at));

    let status = || run(etcdctl(), &["--endpoints", &cluster.endpoints().join(","), "status"], "");
    eventually("the cause is named", || text(status()).contains("refuses the certificate of"));
    let output = status();
    assert_eq!(output.code, Some(1));
    assert!(!text(output).contains("start the other members"));
}
