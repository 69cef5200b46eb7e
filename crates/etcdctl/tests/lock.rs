//! `etcdctl lock` with a command that loses its lock.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::fs;
use std::path::Path;

use cluster::reference::balsa;
use cluster::{Cluster, Setup, eventually, process};

const ETCDCTL: &str = env!("CARGO_BIN_EXE_etcdctl");

/// Runs a script under a lock, and calls `meanwhile` once it runs. Returns the exit code and stderr.
fn lock(members: usize, ttl: u32, script: &str, meanwhile: impl FnOnce(&Cluster)) -> (i32, String) {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Setup::new(&balsa(Path::new(ETCDCTL)), members, dir.path())).unwrap();
    let mut command = process::command(ETCDCTL);
    command.current_dir(dir.path()).env("CTL", ETCDCTL).env("ETCDCTL_ENDPOINTS", cluster.endpoints());
    command.args([
        "lock",
        &format!("--ttl={ttl}"),
        "job",
        "--",
        "sh",
        "-c",
        &format!("touch runs; {script}"),
    ]);

    let child = process::capture_in_process_group(&mut command).spawn().unwrap();
    eventually("the command runs", || fs::exists(dir.path().join("runs")).unwrap());
    meanwhile(&cluster);
    // The output ends only when all processes of the script have ended.
    let output = process::finish(child).unwrap();
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap())
}

#[test]
fn command_and_its_children_end_when_the_lease_is_revoked() {
    let (code, stderr) =
        lock(1, 3600, r#""$CTL" lease revoke "${ETCD_LOCK_KEY#job/}"; sleep 3600; true"#, |_| ());
    assert!(
        code == 1 && stderr.contains("has expired or was revoked") && stderr.contains("--ttl"),
        "{stderr}"
    );
}

#[test]
#[ignore = "slow: waits for SIGKILL"]
fn command_that_ignores_sigterm_is_killed_after_the_ttl_has_passed() {
    let (code, stderr) =
        lock(1, 2, "trap '' TERM; sleep 3600; true", |cluster| cluster.members[0].signal("STOP"));
    assert!(code == 1 && stderr.contains("could not be renewed within its TTL"), "{stderr}");
}

#[test]
#[ignore = "slow: outlasts the TTL"]
fn command_outlasts_a_member_that_hangs() {
    // The first endpoint gets the connection.
    let hang = |cluster: &Cluster| {
        let second = &cluster.members[1];
        let ctl = |args: &[&str]| {
            let mut command = process::command(ETCDCTL);
            process::output(command.arg(format!("--endpoints={}", cluster.endpoints())).args(args), "")
                .unwrap()
        };
        let list = String::from_utf8(ctl(&["member", "list"]).stdout).unwrap();
        let id =
            list.lines().find(|line| line.contains(&second.peer_url())).unwrap().split(',').next().unwrap();
        assert!(ctl(&["move-leader", id]).status.success());
        cluster.members[0].signal("STOP");
    };
    assert_eq!(lock(3, 10, "sleep 15", hang), (0, String::new()));
}

#[test]
fn process_that_a_script_has_started_before_the_lock_survives_its_loss() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Setup::new(&balsa(Path::new(ETCDCTL)), 1, dir.path())).unwrap();
    let script = r#"(while kill -0 $$ 2> /dev/null && ! grep -q zombie /proc/$$/status; do sleep 0.05; done; echo survived) &
        exec "$CTL" lock job -- sh -c '"$CTL" lease revoke "${ETCD_LOCK_KEY#job/}" >&2; sleep 3600'"#;
    let mut command = process::command("sh");
    command.args(["-c", script]).env("CTL", ETCDCTL).env("ETCDCTL_ENDPOINTS", cluster.endpoints());

    let output = process::finish(process::capture_in_process_group(&mut command).spawn().unwrap()).unwrap();
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(1), &b"survived\n"[..]));
}

#[test]
fn command_may_release_its_lock_early() {
    assert_eq!(lock(1, 60, r#""$CTL" del "$ETCD_LOCK_KEY"; sleep 0.5"#, |_| ()), (0, String::new()));
}

/// Runs a script under a lock, and kills only etcdctl once the script has created the file `runs`. Returns the script's
/// output when all its processes have ended.
#[cfg(target_os = "linux")]
fn output_after_sigkill(script: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(Setup::new(&balsa(Path::new(ETCDCTL)), 1, dir.path())).unwrap();
    let mut command = process::command(ETCDCTL);
    command.current_dir(dir.path()).env("ETCDCTL_ENDPOINTS", cluster.endpoints());
    command.args(["lock", "job", "--", "sh", "-c", script]);

    let mut child = process::capture_in_process_group(&mut command).spawn().unwrap();
    eventually("the command runs", || fs::exists(dir.path().join("runs")).unwrap());
    child.kill().unwrap();
    String::from_utf8(process::finish(child).unwrap().stdout).unwrap()
}

#[test]
#[cfg(target_os = "linux")]
fn command_and_its_children_get_sigterm_when_etcdctl_is_killed() {
    let script =
        "(trap 'echo terminated; exit' TERM; sleep 30 & : > runs; wait; echo child survived); echo survived";
    assert_eq!(output_after_sigkill(script), "terminated\n");
}

#[test]
#[cfg(target_os = "linux")]
fn child_in_another_process_group_gets_sigterm_when_etcdctl_is_killed() {
    // With many processes before it, the child is signaled long after its parent.
    let script = r#"for _ in $(seq 200); do sleep 30 & done
        timeout 30 sh -c "trap 'trap : TERM; echo terminated; exit' TERM; sleep 30 & : > runs; wait"; echo survived"#;
    assert_eq!(output_after_sigkill(script), "terminated\n");
}

#[test]
#[cfg(target_os = "linux")]
fn orphan_that_ignores_sigterm_is_killed_when_etcdctl_is_killed() {
    let script = "(trap '' TERM; : > runs; sleep 30; echo child survived); echo survived";
    assert_eq!(output_after_sigkill(script), "");
}

/// Runs a watchdog that finds its pipe closed and empty. It takes the process `etcdctl` for its parent.
#[cfg(target_os = "linux")]
fn run_watchdog(key: &str, etcdctl: u32) {
    let script = format!(r#"exec -a lock-watchdog "$0" 20000 {etcdctl} < /dev/null"#);
    process::run(process::command("bash").args(["-c", &script, ETCDCTL]).env("ETCD_LOCK_KEY", key)).unwrap();
}

#[cfg(target_os = "linux")]
fn start_command_of_lock(key: &str) -> std::process::Child {
    let command = process::command("sleep").arg("30").env("ETCD_LOCK_KEY", key).spawn().unwrap();
    let has_started = || fs::read_to_string(format!("/proc/{}/comm", command.id())).unwrap() == "sleep\n";
    eventually("the command runs", has_started);
    command
}

#[test]
#[cfg(target_os = "linux")]
fn watchdog_waits_until_the_exit_of_etcdctl_is_complete() {
    use std::os::unix::process::ExitStatusExt;

    let key = format!("slow-exit/{}", std::process::id());
    let mut command = start_command_of_lock(&key);
    let mut etcdctl = process::command("sleep").arg("1").spawn().unwrap();

    run_watchdog(&key, etcdctl.id());
    assert!(etcdctl.try_wait().unwrap().is_some(), "the watchdog has acted too early");
    assert_eq!(command.wait().unwrap().signal(), Some(15));
}

#[test]
#[cfg(target_os = "linux")]
fn command_ends_if_etcdctl_is_killed_before_it_has_told_its_watchdog() {
    use std::os::unix::process::ExitStatusExt;

    let key = format!("job/{}", std::process::id());
    let mut own = start_command_of_lock(&key);
    let mut other = start_command_of_lock(&format!("{key}0"));
    let mut etcdctl = process::command("sleep").arg("0").spawn().unwrap();
    etcdctl.wait().unwrap();

    run_watchdog(&key, etcdctl.id());
    assert_eq!(own.wait().unwrap().signal(), Some(15));
    assert_eq!(other.try_wait().unwrap(), None);
    other.kill().unwrap();
    other.wait().unwrap();
}
