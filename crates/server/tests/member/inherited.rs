//! What the programs inherit from their parent: streams, signals, limits, the time zone and seccomp filters.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster::process;

use harness::server::{Invocation, Server, eventually, location_flags};
use harness::{Member, Ports, balsa, etcdctl};

/// Starts a member through a program that executes its arguments.
fn spawn_through(parent: &mut Command, dir: &Path) -> Member {
    let (data_dir, ports) = (dir.join("data"), Ports::free());
    parent.arg(balsa()).args(Invocation::flags(&location_flags(&data_dir, ports)).args);
    File::create(data_dir.with_extension("log")).unwrap();
    Member::run(parent, &data_dir, ports)
}

#[test]
fn non_blocking_streams_lose_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(&dir.path().join("data"), &[]);
    let value = "v".repeat(100_000);
    for (args, input) in [(&["put", "k"][..], value.as_str()), (&["get", "k"], ""), (&[value.as_str()], "")] {
        let ((stdin, mut writer), (mut reader, out)) = (std::io::pipe().unwrap(), std::io::pipe().unwrap());
        rustix::io::ioctl_fionbio(&stdin, true).unwrap();
        rustix::io::ioctl_fionbio(&out, true).unwrap();
        let mut child = process::command(etcdctl())
            .env("ETCDCTL_ENDPOINTS", server.ports.endpoint())
            .args(args)
            .stdin(stdin)
            .stdout(out.try_clone().unwrap())
            .stderr(out)
            .spawn()
            .unwrap();
        // Lets the tool find its input empty and its output full.
        std::thread::sleep(Duration::from_millis(300));
        writer.write_all(input.as_bytes()).unwrap();
        drop(writer);
        let mut printed = String::new();
        reader.read_to_string(&mut printed).unwrap();
        child.wait().unwrap();
        // The last command is unknown, and is repeated on stderr.
        assert!(printed.contains(if input.is_empty() { &value } else { "OK" }), "{printed:.200}");
    }
}

#[test]
fn help_that_cannot_be_written_is_a_failure() {
    for line in ["--version", "--help", "gateway --help"] {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let output = process::command(balsa()).args(line.split(' ')).stdout(full).output().unwrap();
        assert_eq!(output.status.code(), Some(1), "{line}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("no space left on device"), "{line}");
    }
}

#[test]
fn signals_limits_and_the_time_zone_work_as_in_go() {
    let parent = || {
        let mut command = process::command("sh");
        command.args([
            "-c",
            "ulimit -Sn 200; exec env --block-signal --ignore-signal=TERM,CHLD \"$@\"",
            "sh",
        ]);
        command.env("TZ", "ABC-5:30");
        command
    };
    let dir = tempfile::tempdir().unwrap();
    let mut member = spawn_through(&mut parent(), dir.path());
    member.wait_healthy();
    let lock = |script: &str| {
        let args =
            ["--endpoints", &member.ports.endpoint(), "lock", "--ttl=0", "l", "--", "sh", "-c", script];
        process::output(parent().arg(etcdctl()).args(args), "").unwrap()
    };
    let output =
        lock("ulimit -Sn; while grep -q 'open files *200 ' /proc/$PPID/limits; do sleep .1; done; exit 7");
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(7), &b"200\n"[..]), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("+0530\""), "{output:?}");

    let watch = ["--endpoints", &member.ports.endpoint(), "watch", "l", "--prefix", "--rev=1"];
    let output =
        process::output(parent().arg(etcdctl()).args(watch).args(["--", "sh", "-c", "kill $PPID"]), "");
    assert_eq!(output.unwrap().status.signal(), Some(15));

    process::signal(member.pid(), "TERM");
    eventually("the member ends", || member.has_exited());
    assert!(member.log_tail().contains("+0530\""), "{}", member.log_tail());
}

#[cfg(all(target_os = "linux", target_arch = "x86_64"))]
#[test]
#[ignore = "external: python3"]
fn system_call_that_seccomp_refuses_is_avoided_or_explained() {
    const FALLOCATE: &str = "285";
    const FLOCK: &str = "73";
    /// Lets the system call in the first argument fail with EPERM, and executes the other arguments.
    const REFUSE: &str = "
import ctypes, os, struct, sys
LOAD, JUMP_IF_EQUAL, RETURN, EPERM, ALLOW, NO_NEW_PRIVS, SECCOMP = 0x20, 0x15, 6, 0x50001, 0x7fff0000, 38, 22
rules = [(LOAD, 0, 0, 0), (JUMP_IF_EQUAL, 0, 1, int(sys.argv[1])), (RETURN, 0, 0, EPERM), (RETURN, 0, 0, ALLOW)]
code = ctypes.create_string_buffer(b''.join(struct.pack('HBBI', *rule) for rule in rules))
prctl = ctypes.CDLL(None).prctl
assert prctl(NO_NEW_PRIVS, 1, 0, 0, 0) == prctl(SECCOMP, 2, struct.pack('HP', 4, ctypes.addressof(code))) == 0
os.execv(sys.argv[2], sys.argv[2:])";
    let dir = tempfile::tempdir().unwrap();
    let refusing = |call| spawn_through(process::command("python3").args(["-c", REFUSE, call]), dir.path());
    refusing(FALLOCATE).wait_healthy();
    let mut member = refusing(FLOCK);
    eventually("the member ends", || member.has_exited());
    assert!(member.log_tail().contains("seccomp filter"), "{}", member.log_tail());
}
