//! A member in a container: limits of CPU and memory, a read-only root, process 1.

use cluster::guide;

use harness::server::{Invocation, Server, location_flags};
use harness::{Ports, balsa, etcdctl, run};

fn event_loops(gomaxprocs: &str, flag: &str) -> usize {
    let dir = tempfile::tempdir().expect("a directory");
    let (data, ports) = (dir.path().join("data"), Ports::free());
    let mut flags = location_flags(&data, ports);
    flags.push(("event-loops", flag.into()));
    let env = vec![("GOMAXPROCS".into(), gomaxprocs.into())];
    let server = Server::run(&data, ports, &Invocation { env, ..Invocation::flags(&flags) }).wait_healthy();
    server.ctl_ok(&["put", "key", "value"]);
    let threads = std::fs::read_dir(format!("/proc/{}/task", server.pid())).expect("the threads");
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("comm")).ok());
    names.filter(|name| name.starts_with("client-")).count()
}

#[test]
fn event_loops_follow_gomaxprocs_up_to_a_maximum_unless_the_flag_is_set() {
    assert_eq!([event_loops("1", "0"), event_loops("128", "0"), event_loops("1", "3")], [1, 16, 3]);
    let refused = run(&balsa(), &["--event-loops=257"], "");
    assert!(refused.code == Some(1) && refused.err.contains("at most 256"), "{}", refused.err);
}

#[test]
fn memory_limit_shrinks_the_budgets() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::start(&dir.path().join("data"), &[("memory-limit-bytes", "67108864")]);
    let value = "v".repeat(1 << 20);
    for _ in 0..9 {
        assert_eq!(server.ctl(&["put", "key"], &value).code, Some(0));
    }
    // Without a limit, there is a snapshot after 10,000 entries, and a txn may return 512 MiB.
    server.wait_log("saved snapshot");
    let refused = server.ctl(&["txn"], &format!("\n{}\n\n", "get key\n".repeat(33)));
    assert!(refused.err.contains("response of the txn is too long"), "{}", refused.err);
}

/// Runs a script with the function `one COMMAND…`, which starts process 1 of a new namespace and sets `$pid` to its id
/// outside. That process has no name, and can write only to the directory `volume`.
fn run_in_container(script: &str) -> String {
    cluster::external::require_program("pgrep");
    let dir = tempfile::tempdir().expect("a directory");
    let prelude = r#"
        mount -t proc proc /proc
        mkdir volume; mount -t tmpfs none volume
        mount --rbind . .; mount -o remount,bind,ro "$PWD"; cd "$PWD"
        one() {
            unshare --map-user=54321 --map-group=54321 --pid --fork "$@" 2> volume/log &
            until pid=$(pgrep -P $! -x "$1"); do sleep 0.02; done
        }
        stop() { kill "$pid"; status=0; wait $! || status=$?; echo "status $status"; }
    "#;
    let tools = [("etcd", &*balsa()), ("etcdctl", etcdctl())];
    let output = guide::run(&format!("{prelude}{script}"), &tools, dir.path());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "external: pgrep, user namespaces"]
fn process_one_serves_and_stops() {
    let script = "one etcd --data-dir volume/data
        until etcdctl put key value 2> /dev/null; do sleep 0.02; done
        stop; grep -c 'closed etcd server' volume/log";
    let output = run_in_container(script);
    assert_eq!(output, "OK\nstatus 0\n1\n");
}

#[test]
#[ignore = "external: pgrep, user namespaces"]
fn process_one_can_be_stopped_while_it_waits_for_discovery() {
    let script =
        "one etcd --data-dir volume/data --discovery-token t --discovery-endpoints http://127.0.0.1:1
        until grep -q 'configuring client listeners' volume/log; do sleep 0.02; done
        stop";
    let output = run_in_container(script);
    assert_eq!(output, "status 0\n");
}

#[test]
#[ignore = "external: pgrep, user namespaces"]
fn tool_as_process_one_ends_at_a_signal_or_cleans_up_first() {
    let script = "etcd --data-dir volume/data 2> /dev/null &
        until etcdctl put key value > /dev/null 2>&1; do sleep 0.02; done
        one etcdctl watch key --rev 1 > volume/out
        until grep -q value volume/out; do sleep 0.02; done; stop
        one etcdctl lock mine > volume/out
        until grep -q mine volume/out; do sleep 0.02; done; stop
        etcdctl lease list";
    let output = run_in_container(script);
    assert_eq!(output, "status 143\nstatus 0\nfound 0 leases\n");
}

#[test]
#[ignore = "external: pgrep, user namespaces"]
fn data_directory_on_a_read_only_root_is_refused_with_advice() {
    let output = run_in_container("! etcd 2>&1");
    assert!(output.contains("mount a volume"), "{output}");
}
