//! The outputs of the log: rotation, and problems that must not affect clients, such as a pipe that is not read, or a
//! blocked or full disk.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};

use harness::server::{Invocation, Server, eventually, location_flags};
use harness::{Ports, WAIT_MAX, http_get, long_tests_enabled};

const PUTS: usize = 30;

/// Returns a full named pipe. It has a reader as long as the file is open, but is never read.
pub fn full_pipe(path: &Path) -> File {
    let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
    rustix::fs::mknodat(rustix::fs::CWD, path, rustix::fs::FileType::Fifo, mode, 0).expect("a named pipe");
    let nonblocking = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    let mut pipe =
        File::options().read(true).write(true).custom_flags(nonblocking).open(path).expect("the pipe");
    for piece in [4096, 1] {
        let error = (0..).find_map(|_| pipe.write_all(&vec![b'\n'; piece]).err()).expect("the pipe fills up");
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
    }
    pipe
}

/// Starts a member that logs each put, sends puts, and stops it. Returns the number of dropped log lines.
#[allow(clippy::print_stdout, reason = "shown if the test fails")]
fn run_and_count_dropped_lines(dir: &Path, more: &[(&'static str, &str)], stderr: impl Into<Stdio>) -> f64 {
    let (data, ports) = (dir.join("data"), Ports::free());
    let mut flags = location_flags(&data, ports);
    flags.push(("warning-unary-request-duration", "1ns".into()));
    flags.extend(more.iter().map(|(name, value)| (*name, (*value).to_owned())));
    let server = Server::run_with_stderr(&data, ports, &Invocation::flags(&flags), stderr);
    let is_healthy = || http_get(ports.client, "/health").is_some_and(|body| body.contains("true"));
    eventually("the member is healthy", is_healthy);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let slowest = runtime.block_on(async {
        let mut client = etcd_client::Client::connect([ports.endpoint()], None).await.expect("a client");
        let mut slowest = Duration::ZERO;
        for n in 0..PUTS {
            let start = Instant::now();
            let put = client.put(format!("k{n}"), "v", None);
            tokio::time::timeout(WAIT_MAX, put).await.expect("in time").expect("a put");
            slowest = slowest.max(start.elapsed());
        }
        slowest
    });
    println!("slowest of {PUTS} puts: {slowest:?}");
    // A put that waits for the log without a timeout never ends. With a timeout, it takes seconds.
    assert!(!long_tests_enabled() || slowest < Duration::from_secs(3), "{slowest:?}");

    let dropped = server.metric("balsa_log_dropped_lines_total").expect("a counter");
    server.signal("-TERM");
    let (code, signal, _) = server.end();
    assert_eq!((code, signal), (None, Some(15)));
    dropped
}

#[test]
fn puts_succeed_when_standard_error_is_not_read() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("pipe");
    let _pipe = full_pipe(&path);
    run_and_count_dropped_lines(dir.path(), &[], File::options().write(true).open(&path).expect("a writer"));
}

/// A full pipe blocks writers like a file on a frozen disk.
#[test]
fn puts_succeed_when_the_log_file_blocks() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("pipe");
    let _pipe = full_pipe(&path);
    run_and_count_dropped_lines(dir.path(), &[("log-outputs", &path.display().to_string())], Stdio::null());
}

#[test]
fn puts_succeed_when_the_disk_of_the_log_file_is_full() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("stderr");
    let stderr = File::create(&path).expect("a file");
    assert!(run_and_count_dropped_lines(dir.path(), &[("log-outputs", "/dev/full")], stderr) > 0.0);
    let reported = std::fs::read_to_string(path).expect("the file");
    assert_eq!(reported.matches("failed to write to a log output").count(), 1, "{reported}");
}

#[test]
fn rotated_log_is_compressed_and_named_in_local_time_and_expired_files_are_removed() {
    let dir = tempfile::tempdir().expect("a directory");
    let (data, ports, logs) = (dir.path().join("data"), Ports::free(), dir.path().join("new/logs"));
    let path = logs.join("etcd.log");
    let mut flags = location_flags(&data, ports);
    flags.extend([
        ("log-outputs", path.display().to_string()),
        ("enable-log-rotation", "true".into()),
        (
            "log-rotation-config-json",
            r#"{"maxSize": 1, "maxAge": 7, "localTime": true, "compress": true}"#.into(),
        ),
    ]);
    // This zone is 14 hours ahead of UTC.
    let invocation = Invocation { env: vec![("TZ".into(), "ABC-14".into())], ..Invocation::flags(&flags) };
    let local_now =
        || golang::timestamp(SystemTime::now() + Duration::from_secs(14 * 3600)).replace(':', "-");
    let first = Server::run(&data, ports, &invocation).wait_healthy();
    first.signal("-TERM");
    first.end();
    assert_eq!(path.metadata().expect("the log").permissions().mode() & 0o777, 0o600);

    std::fs::write(&path, "x".repeat(1 << 20)).expect("a full file");
    std::fs::write(logs.join("etcd-2020-01-01T00-00-00.000.log.gz"), "").expect("an expired file");
    let before = local_now();
    let _server = Server::run(&data, ports, &invocation).wait_healthy();
    let mut rotated: Vec<String> = Vec::new();
    eventually("one compressed file is left", || {
        let entries = std::fs::read_dir(&logs).expect("the directory").flatten();
        rotated = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
        rotated.retain(|name| name != "etcd.log");
        rotated.len() == 1 && rotated[0].ends_with(".log.gz") && !rotated[0].starts_with("etcd-2020")
    });
    let stamp = &rotated[0]["etcd-".len()..][..23];
    assert!((&before[..23]..=&local_now()[..23]).contains(&stamp), "{stamp} is not after {before}");
}
