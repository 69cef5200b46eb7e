//! Errors of TLS settings, clients and other members. If `ETCD_GO` names a Go etcd 3.7, it is compared with the same
//! tables in `testdata/tls`. `docs/differences.md` explains differences.

use std::cell::Cell;
use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use cluster::{Process, process};
use serde_json::Value;
use tempfile::TempDir;

use harness::pki::{TestCa, Usage, openssl};
use harness::server::eventually;
use harness::{WAIT_MAX, balsa, etcdctl, free_port, http_get, or_fail, servers_3_7};

const CONNECTIONS: &str = include_str!("../../testdata/tls/connections.tsv");
const BAD_FILES: &str = include_str!("../../testdata/tls/bad-files.tsv");
const START_CASES: &str = include_str!("../../testdata/tls/starts.tsv");

/// Flags of the servers in `connections.tsv`.
const STRICT_FLAGS: &str = "--listen-client-urls=https://127.0.0.1:CLIENT,http://127.0.0.1:OPEN,unixs://localhost:CLIENT \
    --advertise-client-urls=https://127.0.0.1:CLIENT --cert-file=live.pem --key-file=live.key --trusted-ca-file=ca.pem \
    --client-cert-auth --client-crl-file=live.crl --auto-tls --initial-cluster=m=https://127.0.0.1:PEER \
    --listen-peer-urls=https://127.0.0.1:PEER,http://127.0.0.1:OTHER --initial-advertise-peer-urls=https://127.0.0.1:PEER \
    --peer-cert-file=member.pem --peer-key-file=member.key --peer-trusted-ca-file=ca.pem --peer-client-cert-auth \
    --peer-crl-file=crl.der --peer-auto-tls --bcrypt-cost=4";
const LISTED_FLAGS: &str = "--listen-client-urls=https://127.0.0.1:CLIENT --advertise-client-urls=https://127.0.0.1:CLIENT \
    --listen-client-http-urls=https://127.0.0.1:PAGES,http://127.0.0.1:OPEN --listen-metrics-urls=https://127.0.0.1:METRICS \
    --cert-file=member.pem --key-file=member.key --trusted-ca-file=ca.pem --client-cert-allowed-hostname=alice.invalid \
    --listen-peer-urls=https://127.0.0.1:PEER --initial-advertise-peer-urls=https://127.0.0.1:PEER \
    --initial-cluster=m=https://127.0.0.1:PEER --peer-cert-file=member.pem --peer-key-file=member.key \
    --peer-trusted-ca-file=ca.pem --peer-client-cert-auth --peer-cert-allowed-cn=member --peer-skip-client-san-verification";
const GENERATED_FLAGS: &str = "--auto-tls --peer-auto-tls --tls-min-version=TLS1.3 --listen-client-urls=https://127.0.0.1:CLIENT \
    --advertise-client-urls=https://127.0.0.1:CLIENT --listen-peer-urls=https://127.0.0.1:PEER \
    --initial-advertise-peer-urls=https://127.0.0.1:PEER --initial-cluster=m=https://127.0.0.1:PEER";

/// Placeholders in flags for free ports.
const PORTS: [&str; 6] = ["CLIENT", "OPEN", "PAGES", "METRICS", "PEER", "OTHER"];

/// Files in the working directory of each server: `NAME.pem` and `NAME.key` for each certificate.
static FILES: LazyLock<TempDir> = LazyLock::new(|| {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).display().to_string();
    let copy = |from: &str, to: &str| {
        std::fs::copy(path(from), path(to)).expect("a copy");
    };
    let ca = TestCa::new(dir.path(), "ca");
    ca.issue("member", Usage::Both);
    ca.issue("friend", Usage::Both);
    ca.issue("server", Usage::Server);
    ca.issue_as("away", "member", Usage::Both, "IP:10.9.9.9");
    ca.issue_as("alice", "alice", Usage::Client, "DNS:alice.invalid");
    ca.issue_as("bob", "bob", Usage::Client, "DNS:alice.invalid");
    ca.issue_as("unnamed", "", Usage::Client, "DNS:alice.invalid");
    ca.issue_within("alice", "expired", "20200101000000Z", "20210101000000Z");
    ca.issue_within("alice", "early", "20400101000000Z", "20410101000000Z");
    ca.revoke(&ca.issue("revoked", Usage::Client), Path::new(&path("crl.pem")));
    TestCa::new(dir.path(), "stranger").issue("outsider", Usage::Both);
    // Another CA with the same name.
    let twin = tempfile::tempdir().expect("a directory");
    let impostor = TestCa::new(twin.path(), "ca").issue("impostor", Usage::Client);
    std::fs::copy(impostor.cert, path("impostor.pem")).expect("a copy");
    std::fs::copy(impostor.key, path("impostor.key")).expect("a copy");

    openssl(&["crl", "-in", &path("crl.pem"), "-outform", "DER", "-out", &path("crl.der")]);
    openssl(&["x509", "-in", &path("member.pem"), "-outform", "DER", "-out", &path("member.der")]);
    openssl(&["genrsa", "-out", &path("rsa.key"), "2048"]);
    let encrypt = ["-passout", "pass:secret", "-in", &path("member.key"), "-out"];
    openssl(&[&["ec", "-aes256"], &encrypt[..], &[&path("locked.key")]].concat());
    openssl(&[&["pkcs8", "-topk8"], &encrypt[..], &[&path("locked8.key")]].concat());
    let read = |name| std::fs::read_to_string(path(name)).expect("a file");
    std::fs::write(path("disordered.pem"), read("ca.pem") + &read("member.pem")).expect("a file");
    std::fs::write(path("empty"), "").expect("a file");
    LIVE.iter().for_each(|(original, live)| copy(original, live));
    dir
});

/// Files that are replaced while a server is running, with the files that have their valid content.
const LIVE: [(&str, &str); 3] =
    [("member.pem", "live.pem"), ("member.key", "live.key"), ("crl.der", "live.crl")];

/// Calls `check` with the cells of each row.
fn rows<const N: usize>(table: &'static str, mut check: impl FnMut([&'static str; N])) {
    for row in table.lines().filter(|row| !row.starts_with('#')) {
        check(row.split('\t').collect::<Vec<_>>().try_into().unwrap_or_else(|_| panic!("{row:?}")));
    }
}

/// A server with its own directory.
struct Server {
    process: Process,
    is_go: bool,
    dir: TempDir,
    ports: [u16; PORTS.len()],
    /// Number of log lines that have been checked.
    seen: Cell<usize>,
}

impl Server {
    fn spawn(etcd: &Path, flags: &str) -> Server {
        let dir = tempfile::tempdir().expect("a directory");
        for file in std::fs::read_dir(FILES.path()).expect("the files").flatten() {
            std::fs::copy(file.path(), dir.path().join(file.file_name())).expect("a copy");
        }
        let ports = PORTS.map(|_| free_port());
        let process = launch(etcd, dir.path(), ports, flags);
        Server { is_go: etcd != balsa(), dir, ports, process, seen: Cell::new(0) }
    }

    fn start(etcd: &Path, flags: &str) -> Server {
        let mut server = Server::spawn(etcd, flags);
        server.wait("the server is ready", |line| line["msg"] == "serving client traffic securely");
        server
    }

    fn port(&self, name: &str) -> u16 {
        self.ports[PORTS.iter().position(|port| *port == name).expect("a port")]
    }

    fn text(&self) -> String {
        self.process.log()
    }

    fn log(&self) -> Vec<Value> {
        self.text().lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    fn count(&self, message: &str) -> usize {
        self.log().iter().filter(|line| line["msg"] == message).count()
    }

    /// Waits for a line of the log.
    fn wait(&mut self, what: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        let find =
            |log: String| log.lines().filter_map(|line| serde_json::from_str(line).ok()).find(&predicate);
        or_fail(self.process.wait_until(what, WAIT_MAX, |process| find(process.log()).is_some()));
        find(self.text()).expect("the line")
    }

    /// Runs a program in the server's directory until it ends, and returns its output.
    fn run<S: AsRef<OsStr>>(&self, program: impl AsRef<OsStr>, args: &[S], input: &str) -> String {
        let mut command = process::command(program);
        let output =
            process::output(command.args(args).current_dir(self.dir.path()), input).expect("an output");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Connects with `openssl s_client`. Returns the result in the notation of `connections.tsv`.
    fn connect(&self, to: &str, args: &str, expected: &str) -> String {
        let address = match to {
            "SOCKET" => format!("-unix localhost:{}", self.port("CLIENT")),
            port => format!("-connect 127.0.0.1:{}", self.port(port)),
        };
        let mut all = format!("10 openssl s_client -ign_eof {address}");
        for word in args.split(' ') {
            all += &match word.strip_prefix('@') {
                Some(name) => format!(" -cert {name}.pem -key {name}.key"),
                None => format!(" {word}"),
            };
        }
        // If the server closes the connection while a request is being sent, the alert may be lost.
        let request = match expected {
            "response" | "h2" => "GET /version HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n",
            _ => "",
        };
        let output = self.run("timeout", &all.split_whitespace().collect::<Vec<_>>(), request);
        match output.split_once("SSL alert number ") {
            Some((_, alert)) => alert.lines().next().unwrap_or_default(),
            None if output.contains("ALPN protocol: h2") => "h2",
            None if output.contains("HTTP/1.1 ") => "response",
            None => "close",
        }
        .into()
    }

    /// Returns the next line about a rejected connection: the names in the certificate, and the error.
    fn refusal(&self) -> (String, String) {
        let start = Instant::now();
        while start.elapsed() < harness::WAIT_MAX {
            for line in self.log().iter().skip(self.seen.get()) {
                self.seen.set(self.seen.get() + 1);
                let message = line["msg"].as_str().unwrap_or_default();
                if let Some(side) = message.strip_prefix("rejected connection on ") {
                    let names = ["ip-addresses", "dns-names"].map(|names| line.get(names));
                    let names: String = names.iter().flatten().map(|names| format!("{names} ")).collect();
                    return (side.into(), names + line["error"].as_str().unwrap_or_default());
                }
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        Default::default()
    }

    /// Compares connections and log with the rows of `connections.tsv` for this server.
    fn check(&self, name: &str) {
        let mut wrong = String::new();
        let for_this_server = |cell: &'static str| match cell.split_once('|') {
            Some((ours, go)) => {
                if self.is_go {
                    go
                } else {
                    ours
                }
            }
            None => cell,
        };
        rows(CONNECTIONS, |[server, to, args, end, error]| {
            if server != name {
                return;
            }
            let (end, error) = (for_this_server(end), for_this_server(error));
            let ended = self.connect(to, args, end);
            let (side, logged) = if error == "-" { Default::default() } else { self.refusal() };
            let is_side = side == if to == "PEER" { "peer endpoint" } else { "client endpoint" };
            if ended != end || (error != "-" && !(is_side && logged.starts_with(error))) {
                wrong += &format!("{to} {args}: {end}, {error}\n  but: {ended}, {side}: {logged}\n");
            }
        });
        assert!(wrong.is_empty(), "Go: {}\n{wrong}", self.is_go);
    }

    /// Runs etcdctl with a certificate.
    fn ctl(&self, caller: &str, args: &str) -> String {
        let endpoint = format!("--endpoints=https://127.0.0.1:{}", self.port("CLIENT"));
        let all = format!("{endpoint} --cacert=ca.pem --cert={caller}.pem --key={caller}.key {args}");
        self.run(etcdctl(), &all.split(' ').collect::<Vec<_>>(), "")
    }
}

fn with_ports(text: &str, ports: [u16; PORTS.len()]) -> String {
    let replace = |text: String, (name, port): (&&str, u16)| text.replace(name, &port.to_string());
    PORTS.iter().zip(ports).fold(text.to_owned(), replace)
}

fn launch(etcd: &Path, dir: &Path, ports: [u16; PORTS.len()], flags: &str) -> Process {
    std::fs::write(dir.join("log"), "").expect("an empty log");
    let mut command = process::command(etcd);
    command.args(["--name=m", "--data-dir=data"]).args(with_ports(flags, ports).split_whitespace());
    command.current_dir(dir);
    or_fail(Process::spawn_logged(&mut command, &dir.join("log")))
}

/// Runs a test on all [`servers_3_7`] at the same time.
fn with_each(test: impl Fn(&Path) + Sync) {
    let servers = servers_3_7();
    std::thread::scope(|scope| {
        for server in &servers {
            scope.spawn(|| test(server));
        }
    });
}

#[test]
#[ignore = "external: openssl"]
fn listeners_with_client_certificates_have_the_same_errors_as_in_etcd() {
    with_each(|etcd| {
        let server = Server::start(etcd, STRICT_FLAGS);
        check_warnings(&server);
        server.check("strict");
        assert_eq!(http_get(server.port("CLIENT"), "/version"), None);
        assert_eq!(server.refusal().1, "tls: first record does not look like a TLS handshake");
        check_bad_files(&server);
        check_users(&server);
    });
}

fn check_warnings(server: &Server) {
    let [client, peer] = ["OPEN", "OTHER"].map(|name| format!("http://127.0.0.1:{}", server.port(name)));
    let files = "while key and cert files are present; ignoring key and cert files";
    let auth = "is enabled; ignoring client cert auth for this URL";
    for (text, url) in [
        ("ignoring peer auto TLS since certs given".to_owned(), ""),
        (format!("scheme is HTTP {files}"), &peer),
        (format!("scheme is HTTP while --peer-client-cert-auth {auth}"), &peer),
        ("ignoring client auto TLS since certs given".to_owned(), ""),
        (format!("scheme is http or unix {files}"), &client),
        (format!("scheme is http or unix while --client-cert-auth {auth}"), &client),
    ] {
        let log = server.log();
        let found: Vec<_> =
            log.iter().filter(|line| line["msg"] == text && line["level"] == "warn").collect();
        let url_of =
            |line: &Value| line["peer-url"].as_str().or(line["client-url"].as_str()).map(str::to_owned);
        assert!(found.len() == 1 && url_of(found[0]).unwrap_or_default() == url, "{text}: {found:?}");
    }
    assert!(!server.dir.path().join("data/fixtures").exists());
}

/// Checks that clients are refused while files are invalid, and accepted afterwards.
fn check_bad_files(server: &Server) {
    let path = |name: &str| server.dir.path().join(name);
    let replace_file = |from: &str, to: &str| match from {
        "-" => std::fs::remove_file(path(to)).expect("a file"),
        from => drop(std::fs::copy(path(from), path(to)).expect("a copy")),
    };
    let mut wrong = String::new();
    rows(BAD_FILES, |[file, contents, end, error]| {
        replace_file(contents, file);
        let (ended, (_, logged)) = (server.connect("CLIENT", "@alice", end), server.refusal());
        let error = match contents.starts_with("locked") && !server.is_go {
            true => &format!(
                "{error}; the key in {file} is encrypted, so decrypt it with 'openssl pkey -in FILE -out NEW-FILE'"
            ),
            false => error,
        };
        if (ended.as_str(), logged.as_str()) != (end, error) {
            wrong += &format!("{contents} for {file}: {end}, {error}\n  but: {ended}, {logged}\n");
        }
        LIVE.iter().for_each(|(original, live)| replace_file(original, live));
    });
    assert!(wrong.is_empty(), "Go: {}\n{wrong}", server.is_go);
    assert_eq!(server.connect("CLIENT", "@alice", "response"), "response");
    // Go etcd does not support revocation lists in PEM.
    replace_file("crl.pem", "live.crl");
    let end = if server.is_go { "close" } else { "response" };
    assert_eq!(server.connect("CLIENT", "@alice", end), end);
    assert_eq!(server.connect("CLIENT", "@revoked", "close"), "close");
    replace_file("crl.der", "live.crl");
}

/// Checks that the common name of a certificate is the user name with `--client-cert-auth`.
fn check_users(server: &Server) {
    for command in [
        "user add root:r",
        "role add root",
        "user grant-role root root",
        "user add alice:a",
        "role add reader",
        "role grant-permission reader read a",
        "user grant-role alice reader",
        "put a 1",
        "auth enable",
    ] {
        server.ctl("alice", command);
    }
    for (caller, args, expected) in [
        ("alice", "get a", "a\n1\n"),
        ("alice", "get b", "etcdserver: permission denied"),
        ("alice", "--user=root:r put b 2", "OK\n"),
        ("bob", "get a", "etcdserver: permission denied"),
        ("bob", "--user=alice:a get a", "a\n1\n"),
        ("bob", "member list", "started"),
        ("unnamed", "get a", "etcdserver: permission denied"),
        ("unnamed", "--user=alice:a get a", "a\n1\n"),
    ] {
        let printed = server.ctl(caller, args);
        assert!(printed.contains(expected), "{caller}, {args}: {printed}\nGo: {}", server.is_go);
    }
    let unknown = "cannot find a user for permission check";
    eventually(unknown, || {
        server.log().iter().any(|line| line["msg"] == unknown && line["user-name"] == "bob")
    });
}

#[test]
#[ignore = "external: openssl"]
fn allow_lists_restrict_clients() {
    with_each(|etcd| {
        let server = Server::start(etcd, LISTED_FLAGS);
        server.check("listed");
        // Without `--client-cert-auth`, the common name is not used as user name.
        for command in ["user add root:r", "role add root", "user grant-role root root", "auth enable"] {
            server.ctl("alice", command);
        }
        let printed = server.ctl("alice", "get a");
        assert!(printed.contains("etcdserver: user name is empty"), "{printed}\nGo: {}", server.is_go);
    });
}

#[test]
#[ignore = "external: openssl"]
fn generated_certificates_are_reused_and_all_clients_are_accepted() {
    with_each(|etcd| {
        let mut server = Server::start(etcd, GENERATED_FLAGS);
        server.check("generated");
        for text in ["automatically generate certificates", "created cert file", "created key file"] {
            assert_eq!(server.count(text), 2, "{text}");
        }
        let fixtures = server.dir.path().join("data/fixtures");
        let mode =
            |path| std::fs::metadata(fixtures.join(path)).expect("a file").permissions().mode() & 0o777;
        assert_eq!(["client", "client/key.pem", "peer/key.pem"].map(mode), [0o700, 0o600, 0o600]);

        or_fail(server.process.stop(WAIT_MAX));
        server.process = launch(etcd, server.dir.path(), server.ports, GENERATED_FLAGS);
        server.wait("the restarted server is ready", |line| line["msg"] == "serving client traffic securely");
        assert_eq!(server.count("created cert file"), 0);
        let found =
            server.log().into_iter().find(|line| line["msg"] == "found invalid file under data directory");
        assert_eq!(found.expect("a warning")["filename"], "fixtures");
    });
}

#[test]
#[ignore = "external: openssl"]
fn invalid_settings_prevent_the_start() {
    with_each(|etcd| rows(START_CASES, |row| check_start(etcd, row)));
    // Etcd ignores these settings, and accepts all clients.
    let flags = "--auto-tls --client-cert-auth --trusted-ca-file=ca.pem";
    let error = "--auto-tls accepts callers without certificates, so --client-cert-auth, --trusted-ca-file would have no \
        effect; give --cert-file and --key-file instead of --auto-tls, or remove --client-cert-auth, --trusted-ca-file";
    check_start(&balsa(), [flags, "failed to verify flags", error]);
}

/// Starts a server that must exit with status 1. Balsa refuses the settings before it writes to the disk, etcd often
/// later.
fn check_start(etcd: &Path, [flags, messages, error]: [&str; 3]) {
    let good = "--listen-client-urls=http://127.0.0.1:0 --advertise-client-urls=http://127.0.0.1:1 \
        --listen-peer-urls=http://127.0.0.1:0 --initial-advertise-peer-urls=http://127.0.0.1:1 \
        --initial-cluster=m=http://127.0.0.1:1";
    let mut server = Server::spawn(etcd, &format!("{good} {flags}"));
    let status = or_fail(server.process.wait_exit(WAIT_MAX)).code();
    let (log, error) = (server.log(), with_ports(error, server.ports));
    let mut found = log.iter().filter(|line| line["error"] == error).filter_map(|line| line["msg"].as_str());
    let is_logged = messages.split(", ").all(|message| found.any(|found| found == message));
    assert!(
        status == Some(1) && is_logged,
        "{flags}: {messages}: {error}\nbut: {status:?}\n{}",
        server.text()
    );
    assert!(server.is_go || !server.dir.path().join("data").exists(), "{flags}");
}

#[test]
#[ignore = "external: openssl"]
fn failed_connections_between_members_are_logged_with_the_reason() {
    // The member's own listeners and `openssl s_server` stand for members with wrong settings.
    const FLAGS: &str = "--listen-client-urls=http://127.0.0.1:OPEN --advertise-client-urls=http://127.0.0.1:OPEN \
        --cert-file=none.pem --listen-peer-urls=https://127.0.0.1:PEER,http://127.0.0.1:OTHER \
        --initial-advertise-peer-urls=http://127.0.0.1:OTHER --peer-cert-file=away.pem --peer-key-file=away.key \
        --peer-trusted-ca-file=ca.pem --peer-cert-allowed-cn=friend --initial-cluster=m=http://127.0.0.1:OTHER,\
        host=https://127.0.0.1:PEER,tls=http://127.0.0.1:PEER,plain=https://127.0.0.1:OTHER,\
        authority=https://127.0.0.1:CLIENT,name=https://127.0.0.1:PAGES,own=https://127.0.0.1:METRICS";
    const DIALER_WARNING: &str = "prober detected unhealthy status";
    const ACCEPTOR_WARNING: &str = "rejected connection on peer endpoint";
    with_each(|etcd| {
        let mut server = Server::spawn(etcd, FLAGS);
        let _others = [
            ("CLIENT", "-cert outsider.pem -key outsider.key"),
            ("PAGES", "-cert member.pem -key member.key"),
            (
                "METRICS",
                "-cert friend.pem -key friend.key -CAfile stranger.pem -Verify 1 -verify_return_error",
            ),
        ]
        .map(|(port, args)| {
            let args = format!("s_server -quiet -accept 127.0.0.1:{} {args}", server.port(port));
            let mut command = process::command("openssl");
            command.args(args.split(' ')).current_dir(server.dir.path()).stdout(Stdio::null());
            or_fail(Process::spawn(command.stderr(Stdio::null())))
        });
        for (message, error) in [
            (DIALER_WARNING, "x509: certificate is valid for 10.9.9.9, not 127.0.0.1"),
            (DIALER_WARNING, "EOF"),
            (DIALER_WARNING, "tls: first record does not look like a TLS handshake"),
            (DIALER_WARNING, "x509: certificate signed by unknown authority"),
            (DIALER_WARNING, "client certificate authentication failed"),
            (DIALER_WARNING, "remote error: tls: unknown certificate authority"),
            (ACCEPTOR_WARNING, "remote error: tls: bad certificate"),
            (ACCEPTOR_WARNING, "tls: first record does not look like a TLS handshake"),
        ] {
            let has_error = |line: &Value| line["error"].as_str().is_some_and(|text| text.contains(error));
            server.wait(error, |line| line["msg"] == message && line["level"] == "warn" && has_error(line));
        }
    });
}
