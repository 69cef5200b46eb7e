//! CPU profile of a server under load: samples of `perf`, by component and by thread.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::Result;

/// Component of a function, by the first of these crate names in its symbol. Functions without one belong to the
/// standard library.
#[rustfmt::skip]
const CRATES: &[(&str, &str)] = &[
    ("grpc", "server: connections"), ("service::http", "server: connections"),
    ("service::rpc", "server: handlers"), ("engine::waiters", "server: waiters"),
    ("engine::stats", "server: metrics"), ("engine::metrics", "server: metrics"), ("engine", "server: other"),
    ("service", "server: other"), ("upkeep", "server: other"), ("member", "server: other"),
    ("http2", "http2"), ("node", "node"), ("raft", "raft"), ("wal", "wal"), ("disk", "disk"), ("store", "store"),
    ("mvcc", "mvcc"), ("backend", "backend"), ("proto", "proto, prost"), ("prost", "proto, prost"),
    ("tokio", "tokio, mio"), ("mio", "tokio, mio"), ("http", "http, http-body"), ("http_body", "http, http-body"),
    ("bytes", "bytes"), ("parking_lot", "parking_lot"), ("parking_lot_core", "parking_lot"), ("hashbrown", "hashbrown"),
    ("crc32c", "crc32c"), ("rustix", "disk"), ("memmap2", "disk"),
];

/// Rows with less than 1/200 of all samples are summed up.
const SHARE_MIN: u64 = 200;

/// A running `perf record`.
pub struct Recording {
    perf: Child,
    dir: tempfile::TempDir,
}

impl Recording {
    pub fn start(processes: &[Pid]) -> Result<Recording> {
        let processes = processes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let dir = tempfile::tempdir()?;
        let perf = Command::new("perf")
            .args(["record", "--quiet", "-e", "cpu-clock", "-F", "1999", "-g", "-p", &processes, "-o"])
            .arg(samples(dir.path()))
            .stdout(Stdio::null())
            .spawn()
            .map_err(|e| format!("cannot run perf: {e}"))?;
        // perf needs some time to attach to all threads.
        std::thread::sleep(std::time::Duration::from_millis(300));
        Ok(Recording { perf, dir })
    }

    pub fn stop(mut self) -> Result<Profile> {
        kill(Pid::from_raw(self.perf.id() as i32), Signal::SIGINT)?;
        self.perf.wait()?;
        let output = Command::new("perf")
            .args(["script", "-F", "comm,ip,sym,dso", "-i"])
            .arg(samples(self.dir.path()))
            .stderr(Stdio::null())
            .output()?;
        Ok(Profile::read(&String::from_utf8_lossy(&output.stdout)))
    }
}

fn samples(dir: &Path) -> PathBuf {
    dir.join("samples")
}

/// Number of samples by component and by thread.
#[derive(Debug, Default)]
pub struct Profile {
    components: BTreeMap<String, u64>,
    threads: BTreeMap<String, u64>,
    total: u64,
}

impl Profile {
    /// Parses the output of `perf script`: for each sample a line with the thread, lines with its stack, innermost
    /// first, and an empty line.
    fn read(text: &str) -> Profile {
        let mut profile = Profile::default();
        for sample in text.split("\n\n") {
            let mut lines = sample.lines().filter(|line| !line.trim().is_empty());
            let Some(thread) = lines.next() else { continue };
            let stack: Vec<&str> = lines.filter_map(|line| Some(line.trim().split_once(' ')?.1)).collect();
            *profile.components.entry(component(&stack)).or_default() += 1;
            let thread = thread.trim().trim_end_matches(|c: char| c.is_ascii_digit() || c == '-');
            *profile.threads.entry(thread.to_owned()).or_default() += 1;
            profile.total += 1;
        }
        profile
    }

    /// Returns two tables in Markdown. `micros` is the CPU time per operation, which is divided among the rows.
    pub fn markdown(&self, micros: f64) -> String {
        [("component", &self.components), ("thread", &self.threads)]
            .map(|(name, counts)| self.table(name, counts, micros))
            .join("\n")
    }

    fn table(&self, name: &str, counts: &BTreeMap<String, u64>, micros: f64) -> String {
        let mut rows: Vec<(&String, &u64)> = counts.iter().collect();
        rows.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        let row = |(name, count): (&String, &u64)| {
            let share = *count as f64 / self.total as f64;
            format!("| {name} | {:.1} % | {:.2} |\n", share * 100.0, share * micros)
        };
        let small = rows.iter().position(|(_, count)| **count * SHARE_MIN < self.total).unwrap_or(rows.len());
        let rest: u64 = rows[small..].iter().map(|(_, count)| **count).sum();
        let rest = (rest > 0).then(|| row((&"other".to_owned(), &rest)));
        let rows: String = rows[..small].iter().copied().map(row).chain(rest).collect();
        format!("| {name} | share | µs per operation |\n|---|--:|--:|\n{rows}")
    }
}

/// Returns the component of a sample: the system call, or the crate of the innermost function.
fn component(stack: &[&str]) -> String {
    let Some(first) = stack.first() else { return "unknown".into() };
    if first.contains("([kernel") {
        let entered = stack.windows(2).find(|pair| pair[1].starts_with("do_syscall_64"));
        let faulted = stack.iter().any(|frame| frame.contains("exc_page_fault"));
        let category = match entered {
            _ if faulted => "page faults",
            Some(pair) => syscall_category(pair[0].split(' ').next().unwrap_or_default()),
            None => "interrupts",
        };
        return format!("kernel: {category}");
    }

    if first.contains("libc.so") {
        return "libc (memcpy, memcmp, locks)".into();
    }
    if first.starts_with("mi_") || first.starts_with("_mi_") {
        return "mimalloc".into();
    }

    let position = |name: &str| {
        first.match_indices(&format!("{name}::")).find_map(|(at, _)| {
            let before = first[..at].chars().next_back();
            (!before.is_some_and(|c| c.is_alphanumeric() || c == '_' || c == ':')).then_some(at)
        })
    };
    let found = CRATES
        .iter()
        .filter_map(|(name, component)| Some((position(name)?, std::cmp::Reverse(name.len()), component)));
    found.min().map_or_else(|| "Rust standard library".into(), |(_, _, component)| (*component).to_owned())
}

/// Returns the category of a system call, given its kernel function.
fn syscall_category(function: &str) -> &str {
    let call = ["__x64_sys_", "ksys_", "do_"].iter().find_map(|prefix| function.strip_prefix(prefix));
    match call.unwrap_or(function) {
        "sendto" | "sendmsg" | "writev" => "socket writes",
        "recvfrom" | "recvmsg" | "readv" => "socket reads",
        "epoll_wait" | "epoll_pwait" | "epoll_pwait2" => "epoll",
        "futex" => "futex",
        "fdatasync" | "fsync" => "fsync",
        "pwrite64" | "pwritev" | "pwritev2" | "write" => "file writes",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCRIPT: &str = "\
front-0
\tffff __tcp_push ([kernel.kallsyms])
\tffff do_writev ([kernel.kallsyms])
\tffff do_syscall_64 ([kernel.kallsyms])
\t  1234 tokio::io::poll (/etcd)

raft
\t  1234 <http2::connection::Connection>::receive (/etcd)
\t  1235 grpc::h2::Http2Connection<S>::read (/etcd)

raft
\t  1234 core::ptr::drop_in_place<service::rpc::Call> (/etcd)

raft
\t  1234 alloc::vec::Vec<T>::push (/etcd)
";

    #[test]
    fn samples_count_for_the_innermost_function_or_the_system_call() {
        let profile = Profile::read(SCRIPT);
        let components: Vec<(&str, u64)> =
            profile.components.iter().map(|(component, n)| (&component[..], *n)).collect();
        let expected = [
            ("Rust standard library", 1),
            ("http2", 1),
            ("kernel: socket writes", 1),
            ("server: handlers", 1),
        ];
        assert_eq!(components, expected);
        assert_eq!((profile.total, profile.threads["raft"]), (4, 3));
        assert!(profile.markdown(8.0).contains("| raft | 75.0 % | 6.00 |"));
    }
}
