//! Members on a host with its own network, names and limits.

use std::fs;
use std::path::Path;

use cluster::process;

use harness::namespace::Namespace;
use harness::server::eventually;
use harness::{Member, Ports, balsa, etcdctl, go_etcd, servers_3_7};

/// A link whose other end is silent. It has the gateway and the name server.
const LINK: &str = "ip link add d0 type veth peer name d1 && ip link set d0 up && ip link set d1 up \
    && ip addr add 192.0.2.5/24 dev d0 && ip addr add 192.0.2.6/24 dev d0 \
    && ip neigh add 192.0.2.1 lladdr 02:00:00:00:00:01 dev d0";
/// Stack size of each thread, so that a limit of the address space prevents new threads, even for root.
const STACK_BYTES: u64 = 512 << 20;

struct Host {
    namespace: Namespace,
    dir: tempfile::TempDir,
}

impl Host {
    fn new(hosts: &str, script: &str) -> Host {
        cluster::external::require_program("curl");
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("hosts"), hosts).expect("a file");
        fs::write(dir.path().join("resolv.conf"), "nameserver 192.0.2.1\noptions timeout:30\n")
            .expect("a file");
        // Without host.conf, as in an image, glibc reads only the first line with a name.
        let script = format!(
            "cd \"$1\" && mount --bind hosts /etc/hosts && mount --bind resolv.conf /etc/resolv.conf \
             && (mount --bind /dev/null /etc/host.conf; ip link set lo up) && {script}"
        );
        let namespace = Namespace::with_network(&script, dir.path());
        Host { namespace, dir }
    }

    fn spawn(&self, binary: &Path, name: &str, flags: &str) -> Member {
        let data_dir = self.dir.path().join(format!("{name}.etcd"));
        fs::write(data_dir.with_extension("log"), "").expect("an empty log");
        let mut command = self.namespace.enter(binary);
        command.envs(cluster::timers::variables()).args(["--name", name, "--data-dir"]);
        command.arg(&data_dir).args(flags.split_whitespace()).env("RUST_MIN_STACK", STACK_BYTES.to_string());
        Member::run(&mut command, &data_dir, Ports { client: 0, peer: 0 })
    }

    /// Repeats a command until it succeeds, and returns its output.
    fn run(&self, program: &Path, args: &str) -> String {
        let mut text = String::new();
        eventually(args, || {
            let output =
                process::output(self.namespace.enter(program).args(args.split(' ')), "").expect("a process");
            text = String::from_utf8_lossy(&output.stdout).into_owned();
            output.status.success()
        });
        text
    }

    fn ctl(&self, args: &str) -> String {
        self.run(etcdctl(), &format!("--command-timeout=2s {args}"))
    }

    fn get(&self, url: &str) {
        self.run(Path::new("curl"), &format!("-fgkm20 --compressed --noproxy * {url}"));
    }
}

#[test]
#[ignore = "external: Go etcd, curl, ip, user namespaces"]
fn go_cluster_with_only_ipv6_is_switched_to_balsa_and_back() {
    let go = go_etcd();
    let script = "for n in 1 2 3; do ip addr add fd00::$n dev lo nodad; done";
    let host = Host::new("::1 localhost\nfd00::1 m1\nfd00::2 m2\nfd00::3 m3\n", script);
    let start = |n: usize, binary: &Path, more: &str| {
        let flags = format!(
            "--listen-client-urls=http://0.0.0.0:{n}379 --advertise-client-urls=http://m{n}:{n}379 \
             --listen-peer-urls=http://0.0.0.0:{n}380 --initial-advertise-peer-urls=http://m{n}:{n}380 \
             --initial-cluster=m1=http://m1:1380,m2=http://m2:2380,m3=http://m3:3380 {more}"
        );
        host.spawn(binary, &format!("m{n}"), &flags)
    };
    let mut members: Vec<Member> = (1..=3).map(|n| start(n, &go.etcd, "")).collect();
    let mut keys = 0;
    let mut write_and_read = |n: usize| {
        keys += 1;
        host.get(&format!("http://m{n}:{n}379/health"));
        host.ctl(&format!("--endpoints=m{n}:{n}379 put k{keys} v"));
        let values = host.ctl(&format!("--endpoints=m{n}:{n}379 get k --prefix --print-value-only"));
        assert_eq!(values, "v\n".repeat(keys));
    };
    (1..=3).for_each(&mut write_and_read);
    for (binary, more) in [(balsa(), go.emulation_flags().join(" ")), (go.etcd.clone(), String::new())] {
        for n in 1..=3 {
            members.remove(0).stop();
            members.push(start(n, &binary, &more));
            write_and_read(n);
        }
    }
}

#[test]
#[ignore = "external: curl, ip, user namespaces"]
fn wildcards_take_both_families_despite_bindv6only() {
    let host = Host::new("", "echo 1 > /proc/sys/net/ipv6/bindv6only");
    let flags = "--listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://m:2379 \
        --listen-peer-urls=http://[::]:2380 --listen-metrics-urls=http://0.0.0.0:2381";
    for (at, binary) in servers_3_7().iter().enumerate() {
        let _member = host.spawn(binary, &format!("m{at}"), flags);
        for path in ["2379/version", "2380/version", "2381/health"] {
            host.get(&format!("http://127.0.0.1:{path}"));
            host.get(&format!("http://[::1]:{path}"));
        }
    }
}

#[test]
#[ignore = "external: curl, ip, user namespaces"]
fn address_of_the_default_route_is_advertised() {
    let flags = "--listen-client-urls=http://0.0.0.0:1 --advertise-client-urls=http://localhost:2379 \
        --listen-peer-urls=http://0.0.0.0:2";
    for (route, expected) in [
        ("default via 192.0.2.1", "http://192.0.2.5:2, http://192.0.2.5:1"),
        ("default via 192.0.2.1 src 192.0.2.6", "http://192.0.2.6:2, http://192.0.2.6:1"),
        ("default via 192.0.2.1 table 7", "http://localhost:2380, http://localhost:2379"),
    ] {
        for binary in servers_3_7() {
            let host = Host::new("127.0.0.1 localhost\n", &format!("{LINK} && ip route add {route}"));
            let _member = host.spawn(&binary, "m", flags);
            let list = host.ctl("--endpoints=127.0.0.1:1 member list");
            assert!(list.contains(expected), "{route}: {list}");
        }
    }
}

#[test]
#[ignore = "external: curl, ip, user namespaces"]
fn all_lines_of_the_hosts_file_count() {
    let hosts = "::1 localhost\n127.0.0.1 localhost\n127.0.0.9 m\n127.0.0.1 m\n";
    let host = Host::new(hosts, "true");
    let _member = host.spawn(&balsa(), "m", "--initial-cluster=m=http://m:2380");
    host.ctl("--endpoints=m:2379 put k v");
}

#[test]
#[ignore = "external: curl, ip, user namespaces"]
fn start_without_enough_threads_fails_without_a_panic() {
    let host = Host::new("", "true");
    // With such stacks, each step of the limit permits one more thread.
    let stack_bytes = 8 * STACK_BYTES;
    for threads in 2..5 {
        let mut command = host.namespace.enter(Path::new("prlimit"));
        command.arg(format!("--as={}", threads * stack_bytes + stack_bytes * 3 / 4)).arg(balsa());
        command.arg("--data-dir").arg(host.dir.path().join("m"));
        command
            .args(["--listen-peer-urls=http://127.0.0.1:2380", "--listen-client-urls=http://127.0.0.1:2379"]);
        command
            .arg("--advertise-client-urls=http://127.0.0.1:2379")
            .env("RUST_MIN_STACK", stack_bytes.to_string());
        let output = process::output(&mut command, "").unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(log.contains("temporarily unavailable") && !log.contains("panicked"), "{log}");
    }
}

#[test]
#[ignore = "external: curl, ip, user namespaces"]
fn lookups_take_no_threads_and_a_member_serves_without_new_threads() {
    let host = Host::new("", LINK);
    let flags = "--listen-client-urls=http://127.0.0.1:2379,https://127.0.0.1:1 --auto-tls \
        --advertise-client-urls=http://127.0.0.1:2379";
    let mut member = host.spawn(&balsa(), "m", flags);
    host.ctl("put k v");
    let limit_bytes = member.memory_kib("VmSize:") * 1024 + STACK_BYTES / 2;
    host.run(Path::new("prlimit"), &format!("--pid={} --as={limit_bytes}", member.pid()));
    host.run(
        etcdctl(),
        "--command-timeout=60s member add silent --learner --peer-urls=http://silent.test:2380",
    );
    eventually("a query to the name server", || {
        fs::read_to_string(format!("/proc/{}/net/udp", member.pid()))
            .is_ok_and(|sockets| sockets.contains(":0035 "))
    });
    host.get("https://127.0.0.1:1/metrics");
    host.ctl("endpoint hashkv");
    host.ctl("put k w");
    assert!(!member.has_exited(), "{}", member.log_tail());
}
