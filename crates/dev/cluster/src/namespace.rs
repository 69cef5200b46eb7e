//! Mount namespaces: only programs in the namespace see what is mounted there.
use std::ffi::{OsStr, OsString};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::{Process, process};

/// A namespace that exists until this is dropped.
pub struct Namespace {
    /// A process that keeps the namespace while no other program uses it.
    holder: Process,
    /// Options for `nsenter`.
    kinds: &'static [&'static str],
}

impl Namespace {
    /// Creates a namespace in which `script` mounts something, with `path` as `$1`. Uses a user namespace, so it does
    /// not need privileges. Panics if the system does not permit this.
    pub fn unprivileged(script: &str, path: &Path) -> Namespace {
        let kinds = &["--user", "--mount", "--preserve-credentials"];
        Namespace::new(script, path, &["--map-root-user", "--mount"], kinds)
    }

    /// Like [`Namespace::unprivileged`], with root privileges, for file systems that a user namespace cannot mount.
    pub fn privileged(script: &str, path: &Path) -> Namespace {
        Namespace::new(script, path, &["--mount"], &["--mount"])
    }

    /// Like [`Namespace::unprivileged`], with a network that has no connection to any other.
    pub fn with_network(script: &str, path: &Path) -> Namespace {
        let kinds = &["--user", "--mount", "--net", "--preserve-credentials"];
        Namespace::new(script, path, &["--map-root-user", "--mount", "--net"], kinds)
    }

    fn new(script: &str, path: &Path, unshare: &[&str], kinds: &'static [&'static str]) -> Namespace {
        let mut command = process::command("unshare");
        command
            .args(unshare)
            .args(["sh", "-c", &format!("{script} && echo there && exec cat"), "sh"])
            .arg(path)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut holder = Process::spawn(&mut command).unwrap_or_else(|error| panic!("{error}"));
        let mut line = String::new();
        let _ = BufReader::new(holder.child.stdout.take().expect("piped")).read_line(&mut line);
        if line != "there\n" {
            let error = std::io::read_to_string(holder.child.stderr.take().expect("piped"));
            panic!("no namespace for `{script}`; run this test as root: {}", error.unwrap_or_default());
        }
        Namespace { holder, kinds }
    }

    /// Returns a command that runs `program` in the namespace.
    pub fn enter(&self, program: impl AsRef<OsStr>) -> Command {
        let wrapper = self.wrapper();
        let mut command = process::command(&wrapper[0]);
        command.args(&wrapper[1..]).arg(program);
        command
    }

    /// Returns the words that run the program after them in the namespace, for [`crate::Member::wrapper`].
    pub fn wrapper(&self) -> Vec<OsString> {
        let target = format!("--target={}", self.holder.pid());
        ["nsenter"].iter().chain(self.kinds).chain([&target.as_str()]).map(OsString::from).collect()
    }

    /// Returns the path outside of the namespace for an absolute path inside.
    pub fn host_path(&self, path: &Path) -> PathBuf {
        let inside = path.strip_prefix("/").expect("an absolute path");
        PathBuf::from(format!("/proc/{}/root", self.holder.pid())).join(inside)
    }
}
