//! Runs scenarios of `balsa-bench` at a small scale.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::path::Path;

use cluster::{process, reference};

const BENCH: &str = env!("CARGO_BIN_EXE_balsa-bench");

/// Runs one scenario on Balsa, and returns a function that looks up its figures.
fn measure(args: &[&str]) -> impl Fn(&str) -> f64 + use<> {
    let report = run(args);
    move |name| figure_of(&report["samples"][0], name)
}

fn figure_of(sample: &serde_json::Value, name: &str) -> f64 {
    sample["figures"][name][0].as_f64().unwrap_or_else(|| panic!("{name}: {sample}"))
}

/// Runs one scenario on Balsa, and returns the report.
fn run(args: &[&str]) -> serde_json::Value {
    let dir = tempfile::tempdir().unwrap();
    let json = dir.path().join("report.json");
    let mut command = process::command(BENCH);
    command.args(["--alone", "--short", "--balsa"]).arg(reference::balsa(Path::new(BENCH)));
    command.arg("--dir").arg(dir.path()).arg("--json").arg(&json).args(args);
    let output = process::output(&mut command, "").unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&std::fs::read(json).unwrap()).unwrap()
}

#[test]
fn kubernetes_reports_the_cost_of_writes_and_the_delay_of_events() {
    let figure = measure(&["kubernetes-200"]);
    for name in ["server CPU, µs per operation", "until the event, p99, ms", "context switches per write"] {
        assert!(figure(name) > 0.0, "{name}");
    }
    assert!(figure("writes per second") <= 200.0);
}

#[test]
fn failover_kills_leaders_and_finds_all_acknowledged_writes() {
    let figure = measure(&["failover-3"]);
    assert_eq!(figure("kills"), 5.0);
    assert!(figure("acknowledged writes, all found on every member") >= 5.0);
}

#[test]
fn writes_return_after_the_leader_falls_silent() {
    assert!(measure(&["lost-leader"])("from the loss to the next write, p50, ms") > 0.0);
}

#[test]
fn all_commands_are_timed() {
    let figure = measure(&["commands-20k"]);
    for values in ["text", "binary"] {
        for command in ["watch /r/ --prefix --rev={updated} --prev-kv -w json", "del /r/ --prefix"] {
            assert!(figure(&format!("{values}: etcdctl {command}, ms")) > 0.0);
        }
    }
}

#[test]
fn memory_is_measured_after_all_keys_were_read() {
    let figure = measure(&["read-all", "--keys", "1234"]);
    assert!(figure("resident after, MiB") > figure("anonymous after, MiB"));
}

#[test]
fn logins_and_a_second_voter_are_timed() {
    assert!(measure(&["login"])("repeated login, p50, ms") > 0.0);
    assert!(measure(&["growth"])("from `member add` to the next write, ms") > 0.0);
}

#[test]
fn large_values_and_a_new_member_have_a_floor() {
    for (scenario, name) in [("large-values", "duration, s"), ("join-2g", "adding a member, s")] {
        let report = run(&[scenario, "--gigabytes", "0.005"]);
        let samples = &report["samples"];
        assert_eq!(samples[1]["server"], "floor");
        assert!(figure_of(&samples[0], name) > 0.0 && figure_of(&samples[1], name) > 0.0, "{scenario}");
    }
}

#[test]
fn pods_runs_all_steps() {
    let figure = measure(&["pods-2g", "--gigabytes", "0.005"]);
    for name in ["50 MB/s: duration, s", "cold start after SIGKILL, s", "adding a member, s"] {
        assert!(figure(name) > 0.0, "{name}");
    }
}

#[test]
fn flood_is_served_and_named_and_the_quiet_client_has_no_error() {
    let figure = measure(&["flood-ranges"]);
    assert_eq!([figure("quiet client: errors"), figure("flood: errors")], [0.0; 2]);
    assert!(figure("flood: served per second") > 0.0 && figure("until top names its prefix, s") > 0.0);
}

#[test]
fn distant_members_need_a_round_trip() {
    let figure = measure(&["distant"]);
    assert!(figure("get at a follower, 20 readers, p50, ms") >= 39.0, "the proxy delays by 40 ms");
}
