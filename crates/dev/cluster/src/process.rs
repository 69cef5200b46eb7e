//! Starts programs for tests in an environment that does not depend on the terminal, shell or service manager that runs
//! the tests. `cargo xtask tidy` checks that all tests use this module.

use std::ffi::OsStr;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Output, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use crate::external;

/// Maximum run time of a program that is expected to end by itself. With [`run_alone`], that is a whole test.
const RUN_MAX: Duration = Duration::from_secs(480);

/// Creates a command that runs `program` with default signal actions, without standard input, in UTC and the C locale,
/// with an empty home directory, and without the environment variables that configure etcd, its tools and its service
/// manager.
///
/// # Panics
/// As [`external::require_program`].
#[must_use]
pub fn command(program: impl AsRef<OsStr>) -> Command {
    external::require_program(&program.as_ref().to_string_lossy());
    // A shell starts background jobs with SIGINT and SIGQUIT ignored, nohup ignores SIGHUP, and children inherit that.
    // `env` resets the signal actions and then executes the program under the same process ID.
    let mut command = Command::new("env");
    command.arg("--default-signal").arg(program).stdin(Stdio::null());
    // Not even root can create this home, which all tests would share.
    command.envs([("TZ", "UTC"), ("LC_ALL", "C"), ("HOME", "/proc/nonexistent")]);
    let is_etcd_variable =
        |name: &str| name.starts_with("ETCD") || name.starts_with("AWS_") || name == "NOTIFY_SOCKET";
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_etcd_variable)) {
        command.env_remove(name);
    }
    command
}

/// Returns the name of this program, if cargo has built it to run tests.
pub(crate) fn test_program() -> Option<&'static str> {
    static NAME: OnceLock<Option<String>> = OnceLock::new();
    let name = NAME.get_or_init(|| {
        let path = std::env::current_exe().ok()?;
        let (name, _hash) = path.file_name()?.to_str()?.rsplit_once('-')?;
        path.parent()?.ends_with("out").then(|| name.to_owned())
    });
    name.as_deref()
}

/// Returns whether a program is installed.
#[must_use]
pub fn is_installed(program: &str) -> bool {
    output(command("sh").args(["-c", "command -v \"$0\"", program]), "")
        .is_ok_and(|found| found.status.success())
}

/// Runs a command with `input` on its standard input until it ends, and returns its output.
///
/// # Errors
/// The command cannot be started.
pub fn output(command: &mut Command, input: &str) -> std::io::Result<Output> {
    let mut child = capture_in_process_group(command).stdin(Stdio::piped()).spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // The program may end without reading all input.
        let _ = stdin.write_all(input.as_bytes());
    }
    finish(child)
}

/// Runs a command that must succeed, and returns what it printed.
///
/// # Errors
/// The command fails. The text has its command line and its output.
pub fn run(command: &mut Command) -> Result<String, String> {
    run_with_input(command, "")
}

/// Like [`run`], with `input` on standard input.
///
/// # Errors
/// As [`run`].
pub fn run_with_input(command: &mut Command, input: &str) -> Result<String, String> {
    // The first argument belongs to `env`.
    let words = Vec::from_iter(command.get_args().skip(1).map(OsStr::to_string_lossy)).join(" ");
    let output = output(command, input).map_err(|error| format!("`{words}` failed: {error}"))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(format!("`{words}` failed: {}", text.trim())) }
}

/// Runs `body` as the only test of a new process. `test` is the full name of the calling test. An external
/// test gets its own mount namespace if that is permitted, so that its mounts end with it.
///
/// # Panics
/// The test fails.
pub fn run_alone(test: &str, body: impl FnOnce()) {
    const MARKER: &str = "BALSA_TEST_IS_ALONE";
    if std::env::var_os(MARKER).is_some() {
        return body();
    }
    let mounts = external::is_selected() && may_mount();
    let mut again = command(if mounts { "unshare" } else { "env" });
    again.args(mounts.then_some("--mount")).arg(std::env::current_exe().expect("the path of this test"));
    again.args(external::is_selected().then_some("--include-ignored"));
    let printed =
        run(again.args(["--exact", test]).env(MARKER, "1")).unwrap_or_else(|error| panic!("{error}"));
    assert!(printed.contains(" 1 passed"), "no test is named {test}: {printed}");
}

/// Returns whether this program may mount file systems.
#[must_use]
pub fn may_mount() -> bool {
    static MAY_MOUNT: OnceLock<bool> = OnceLock::new();
    *MAY_MOUNT.get_or_init(|| run(command("unshare").args(["--mount", "true"])).is_ok())
}

/// Returns whether this program runs as root.
#[must_use]
pub fn is_root() -> bool {
    run(command("id").arg("-u")).is_ok_and(|id| id.trim() == "0")
}

/// Prepares a command for [`finish`]: captures its output and makes it the leader of a process group, which can be
/// killed as a whole.
pub fn capture_in_process_group(command: &mut Command) -> &mut Command {
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0)
}

/// Waits until a program prepared with [`capture_in_process_group`] ends. After a timeout it is killed with its
/// children.
///
/// # Errors
/// The output cannot be read.
#[allow(clippy::print_stderr, reason = "shown if the test fails")]
pub fn finish(child: Child) -> std::io::Result<Output> {
    let group = format!("-{}", child.id());
    let (ended, wait) = channel::<()>();
    let watchdog = std::thread::spawn(move || {
        if wait.recv_timeout(RUN_MAX) == Err(RecvTimeoutError::Timeout) {
            eprintln!("killing process group {group}, which is still running after {RUN_MAX:?}");
            kill(&group, "KILL");
        }
    });
    let output = child.wait_with_output();
    drop(ended);
    let _ = watchdog.join();
    output
}

/// Sends a signal, for example `TERM`.
pub fn signal(pid: u32, name: &str) {
    kill(&pid.to_string(), name);
}

/// Uses the shell's own `kill`, because a minimal system has no program of that name.
fn kill(target: &str, signal: &str) {
    let _ = Command::new("sh").args(["-c", "kill -s \"$0\" -- \"$1\"", signal, target]).status();
}

/// Makes a child of this process look like a lost machine: it is frozen, and its sockets drop all packets, also the first
/// of a new connection. Unlike a firewall, this needs no root. The process can then only be killed.
#[cfg(target_os = "linux")]
pub fn vanish(pid: u32) -> std::io::Result<()> {
    use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, kill_process, pidfd_getfd, pidfd_open};
    /// The BPF instruction `ret #0`.
    const DROP: socket2::SockFilter = socket2::SockFilter::new(0x06, 0, 0, 0);

    let process = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(std::io::ErrorKind::InvalidInput)?;
    kill_process(process, Signal::STOP)?;
    let handle = pidfd_open(process, PidfdFlags::empty())?;
    for entry in std::fs::read_dir(format!("/proc/{pid}/fd"))?.flatten() {
        let is_socket =
            entry.path().read_link().is_ok_and(|target| target.to_string_lossy().starts_with("socket:"));
        if let Some(number) = entry.file_name().to_string_lossy().parse().ok().filter(|_| is_socket) {
            let socket = pidfd_getfd(&handle, number, PidfdGetfdFlags::empty())?;
            socket2::SockRef::from(&socket).attach_filter(&[DROP])?;
        }
    }
    Ok(())
}

/// Other systems cannot filter the sockets of another process.
#[cfg(not(target_os = "linux"))]
pub fn vanish(_: u32) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn programs_can_be_interrupted_if_the_test_is_a_background_job() {
        if std::env::var_os("IS_JOB").is_some() {
            return interrupt_ends_a_program();
        }
        // Runs this test again, with signals ignored as under `nohup cargo test &`.
        let job = "trap '' INT QUIT HUP; IS_JOB=1 exec \"$0\" process::tests::programs_can_be_interrupted";
        let test = std::env::current_exe().expect("the path of this test");
        let output = output(command("sh").args(["-c", job]).arg(test), "").expect("a shell");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
        assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "the inner test has run");
    }

    fn interrupt_ends_a_program() {
        for (name, number) in [("INT", 2), ("QUIT", 3), ("HUP", 1)] {
            let child = capture_in_process_group(command("sleep").arg("20")).spawn().expect("sleep");
            // Signals are ignored until `env` has executed `sleep`.
            let comm = format!("/proc/{}/comm", child.id());
            while std::fs::read_to_string(&comm).is_ok_and(|name| name != "sleep\n") {
                std::thread::sleep(Duration::from_millis(1));
            }
            signal(child.id(), name);
            assert_eq!(finish(child).expect("the exit status").status.signal(), Some(number), "SIG{name}");
        }
    }

    #[test]
    fn missing_program_is_detected() {
        assert!(is_installed("sh"));
        assert!(!is_installed("no-such-program"));
    }

    #[test]
    fn programs_do_not_inherit_etcd_variables() {
        let output = output(&mut command("env"), "").expect("env");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(text.contains("\nTZ=UTC\n") || text.starts_with("TZ=UTC\n"), "{text}");
        assert!(!text.lines().any(|line| line.starts_with("ETCD")), "{text}");
    }
}
