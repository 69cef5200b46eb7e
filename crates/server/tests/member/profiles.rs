//! `/debug/pprof/`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cluster::http::{Request, Response, connect};
use prost::Message;

use harness::server::{Invocation, Server, eventually, location_flags};
use harness::{Member, Ports, WAIT_MAX, http_get, servers_3_7};

const IN_USE: &str = "Could not enable CPU profiling: cpu profiling already in use\n";

/// Sends a request without waiting for the response.
fn send(port: u16, page: &str) -> TcpStream {
    let mut socket = connect(port, WAIT_MAX).expect("a connection");
    let request = Request::new("GET", &format!("/debug/pprof{page}")).close();
    socket.write_all(&request.encode(b"")).expect("sent");
    socket
}

/// Returns the head of the response in lower case, and the body.
fn receive(socket: TcpStream) -> (String, Vec<u8>) {
    let response = Response::read(socket).expect("a response");
    (response.head[9..].to_lowercase(), response.body)
}

fn get_text(port: u16, page: &str) -> (String, String) {
    let (head, body) = receive(send(port, page));
    (head, String::from_utf8_lossy(&body).into_owned())
}

/// Returns whether the process has the thread that records a profile.
fn is_profiling(pid: u32) -> bool {
    let mut threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("a process").flatten();
    threads.any(|thread| std::fs::read(thread.path().join("comm")).is_ok_and(|name| name == b"profiler\n"))
}

#[derive(Message)]
struct Profile {
    #[prost(message, repeated, tag = "2")]
    samples: Vec<Sample>,
    #[prost(string, repeated, tag = "6")]
    strings: Vec<String>,
    #[prost(int64, tag = "12")]
    period: i64,
}

#[derive(Message)]
struct Sample {
    #[prost(int64, repeated, tag = "2")]
    values: Vec<i64>,
}

#[test]
fn pages_are_served_only_if_enabled() {
    for binary in servers_3_7() {
        for (flag, is_enabled) in
            [("--enable-pprof", true), ("--log-level=debug", true), ("--name=default", false)]
        {
            let dir = tempfile::tempdir().expect("a directory");
            let member = Member::start(&binary, &dir.path().join("data"), Ports::free(), &[flag]);
            let get = |page| get_text(member.ports.client, page);
            if !is_enabled {
                assert_eq!(["", "/", "/profile"].map(|page| get(page).1), ["404 page not found\n"; 3]);
                continue;
            }
            let (head, _) = get("");
            assert!(head.starts_with("307") && head.contains("location: /debug/pprof/\r\n"), "{head}");
            let (head, index) = get("/");
            assert!(head.starts_with("200") && head.contains("text/html") && index.contains(">profile</a>"));
            assert!(get("/cmdline").1.ends_with(&format!("\0{flag}")));
            let (head, text) = get("/unknown");
            assert!(head.starts_with("404") && head.contains("x-go-pprof: 1\r\n"), "{head}");
            assert_eq!(text, "Unknown profile\n");
        }
    }
}

#[test]
fn profile_under_load_names_the_functions_of_the_member() {
    let dir = tempfile::tempdir().expect("a directory");
    let member =
        Member::start(&harness::balsa(), &dir.path().join("data"), Ports::free(), &["--enable-pprof"]);
    let port = member.ports.client;
    // Only one profile runs at a time, and it ends when its client leaves.
    let abandoned = send(port, "/profile?seconds=300");
    eventually("the profile starts", || is_profiling(member.pid()));
    let (head, text) = get_text(port, "/profile?seconds=1");
    assert!(head.starts_with("500") && head.contains("x-go-pprof: 1\r\n"), "{head}");
    assert_eq!(text, IN_USE);
    drop(abandoned);

    let is_done = AtomicBool::new(false);
    let (head, compressed) = std::thread::scope(|scope| {
        scope.spawn(|| {
            // The limit ends the load if the test panics.
            let start = Instant::now();
            while !is_done.load(Ordering::Relaxed) && start.elapsed() < Duration::from_secs(60) {
                let _ = http_get(port, "/metrics");
            }
        });
        let mut attempts = (0..500).map(|_| {
            std::thread::sleep(Duration::from_millis(20));
            receive(send(port, "/profile?seconds=1"))
        });
        let response = attempts.find(|(_, body)| body != IN_USE.as_bytes());
        is_done.store(true, Ordering::Relaxed);
        response.expect("the abandoned profile ends")
    });
    assert!(head.starts_with("200") && head.contains("attachment; filename=\"profile\""), "{head}");
    let mut encoded = Vec::new();
    flate2::read::GzDecoder::new(&compressed[..]).read_to_end(&mut encoded).expect("gzip");
    let Profile { samples, strings, period } = Profile::decode(&encoded[..]).expect("a profile");
    assert_eq!(strings[..5], ["", "samples", "count", "cpu", "nanoseconds"]);
    assert_eq!(period, 10_000_000);
    assert!(
        !samples.is_empty() && samples.iter().all(|sample| sample.values[1] == sample.values[0] * period)
    );
    // The names depend on the debug information of the build.
    let is_handler = |name: &String| name.contains("http::metrics::") || name.contains("http/metrics.rs:");
    assert!(strings.iter().any(is_handler), "{strings:?}");
    eventually("the profile ends", || !is_profiling(member.pid()));

    // A running profile does not prevent the stop.
    let _running = send(port, "/profile?seconds=300");
    eventually("the profile starts", || is_profiling(member.pid()));
    assert_eq!(member.stop(), None);
}

#[test]
fn refusals_give_their_reason() {
    let dir = tempfile::tempdir().expect("a directory");
    let (data_dir, temporary, ports) = (dir.path().join("data"), dir.path().join("tmp"), Ports::free());
    let mut invocation = Invocation::flags(&location_flags(&data_dir, ports));
    invocation.args.extend(["--enable-pprof".into(), "--discovery-password=s3cret".into()]);
    invocation.env.push(("TMPDIR".into(), temporary.display().to_string()));
    let _server = Server::run(&data_dir, ports, &invocation).wait_healthy();
    let get = |page| get_text(ports.client, page);
    for page in ["/heap", "/goroutine", "/threadcreate", "/trace", "/symbol"] {
        assert_eq!(get(page).1, "Unknown profile\n");
    }
    assert!(get("/cmdline").1.ends_with("\0--discovery-password=<value removed>"));
    let (head, text) = get("/profile?seconds=301");
    assert_eq!((&head[..3], text.as_str()), ("400", "seconds must be at most 300\n"));
    let (head, text) = get("/profile?seconds=1");
    assert!(head.starts_with("500") && text.contains("TMPDIR"), "{text}");
    std::fs::create_dir(&temporary).expect("a directory");
    assert!(get("/profile?seconds=1").0.starts_with("200"));
}
