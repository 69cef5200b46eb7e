//! Runs a program under strace, and counts the calls in its output by kind.
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Range;
use std::path::Path;
use std::time::UNIX_EPOCH;

use crate::Result;

/// Returns the command line prefix that traces each thread of a program into a file in `dir`.
///
/// With `-D` the program remains our child, and strace ends with it. Attaching later would need privileges.
/// `-ttt` adds the time of each call, and `-yy` the path or the addresses of each descriptor.
pub fn wrapper(dir: &Path) -> Vec<OsString> {
    let mut line = ["strace", "-D", "-ff", "-qq", "-ttt", "-yy", "-s0", "-o"].map(OsString::from).to_vec();
    line.push(dir.join("thread").into());
    line
}

/// Returns the time as in a trace: in seconds since 1970.
pub fn now() -> Result<f64> {
    Ok(UNIX_EPOCH.elapsed()?.as_secs_f64())
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    EpollWait,
    FutexWait,
    FutexWake,
    EventfdWrite,
    ToPeers,
    FromPeers,
    ToClients,
    FromClients,
    /// A write to the WAL, also one that syncs with `RWF_DSYNC`.
    LogWrite,
    LogSync,
    Other,
}

impl Kind {
    /// All kinds, with their names in the baseline.
    pub const NAMED: [(Kind, &'static str); 11] = [
        (Kind::EpollWait, "epoll-wait"),
        (Kind::FutexWait, "futex-wait"),
        (Kind::FutexWake, "futex-wake"),
        (Kind::EventfdWrite, "eventfd-write"),
        (Kind::ToPeers, "to-peers"),
        (Kind::FromPeers, "from-peers"),
        (Kind::ToClients, "to-clients"),
        (Kind::FromClients, "from-clients"),
        (Kind::LogWrite, "log-write"),
        (Kind::LogSync, "log-sync"),
        (Kind::Other, "other"),
    ];
}

#[derive(Default)]
pub struct Counts {
    by_kind: [u64; Kind::NAMED.len()],
    /// The calls of [`Kind::Other`] by name.
    pub others: BTreeMap<String, u64>,
}

impl Counts {
    /// Counts the calls that began within `period`, in all traces in `dir`.
    pub fn read(dir: &Path, period: &Range<f64>, client_ports: &[u16]) -> Result<Counts> {
        let mut counts = Counts::default();
        for entry in std::fs::read_dir(dir)? {
            let text = std::fs::read_to_string(entry?.path())?;
            for call in text.lines().filter_map(Call::parse).filter(|call| period.contains(&call.time)) {
                let kind = call.kind(client_ports);
                counts.by_kind[kind as usize] += 1;
                if kind == Kind::Other {
                    *counts.others.entry(call.name.to_owned()).or_default() += 1;
                }
            }
        }
        Ok(counts)
    }

    pub fn of(&self, kind: Kind) -> u64 {
        self.by_kind[kind as usize]
    }
}

/// What the first argument of a call refers to.
enum Descriptor {
    Eventfd,
    Peer,
    Client,
    Log,
}

#[derive(Debug, PartialEq)]
struct Call<'a> {
    time: f64,
    name: &'a str,
    /// The rest of the line, which lacks the result if the call has not returned.
    arguments: &'a str,
}

impl<'a> Call<'a> {
    /// Returns `None` for other lines, such as those about signals.
    fn parse(line: &'a str) -> Option<Call<'a>> {
        let (time, rest) = line.split_once(' ')?;
        let (name, arguments) = rest.split_once('(')?;
        if name.contains(' ') {
            return None;
        }
        Some(Call { time: time.parse().ok()?, name, arguments })
    }

    fn kind(&self, client_ports: &[u16]) -> Kind {
        let descriptor = self.descriptor(client_ports);
        match self.name {
            "epoll_wait" | "epoll_pwait" | "epoll_pwait2" => Kind::EpollWait,
            "futex" if self.arguments.contains("FUTEX_WAIT") => Kind::FutexWait,
            "futex" if self.arguments.contains("FUTEX_WAKE") => Kind::FutexWake,
            "write" | "writev" | "sendto" | "sendmsg" | "pwrite64" | "pwritev" | "pwritev2" => {
                match descriptor {
                    Some(Descriptor::Eventfd) => Kind::EventfdWrite,
                    Some(Descriptor::Peer) => Kind::ToPeers,
                    Some(Descriptor::Client) => Kind::ToClients,
                    Some(Descriptor::Log) => Kind::LogWrite,
                    None => Kind::Other,
                }
            }
            "read" | "readv" | "recvfrom" | "recvmsg" => match descriptor {
                Some(Descriptor::Peer) => Kind::FromPeers,
                Some(Descriptor::Client) => Kind::FromClients,
                _ => Kind::Other,
            },
            "fsync" | "fdatasync" if matches!(descriptor, Some(Descriptor::Log)) => Kind::LogSync,
            _ => Kind::Other,
        }
    }

    fn descriptor(&self, client_ports: &[u16]) -> Option<Descriptor> {
        let (_, description) = self.arguments.split_once('<')?;
        if description.starts_with("TCP") {
            let (local, _) = description.split_once("->")?;
            let (_, port) = local.rsplit_once(':')?;
            let port: u16 = port.parse().ok()?;
            return Some(if client_ports.contains(&port) { Descriptor::Client } else { Descriptor::Peer });
        }
        // Newer versions of strace print the state of an eventfd.
        if description.starts_with("anon_inode:[eventfd]") || description.starts_with("{eventfd-") {
            return Some(Descriptor::Eventfd);
        }
        description.contains(".wal>").then_some(Descriptor::Log)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_with_calls_are_parsed() {
        let unfinished = Call { time: 17.5, name: "read", arguments: "3, " };
        assert_eq!(Call::parse("17.500000 read(3, "), Some(unfinished));
        for line in
            ["", "17.5", "17.5 --- SIGURG {si_pid=1} ---", "17.5 +++ killed by SIGABRT (core dumped) +++"]
        {
            assert_eq!(Call::parse(line), None, "{line}");
        }
    }

    #[test]
    fn calls_are_classified_by_name_and_descriptor() {
        for (text, expected) in [
            ("epoll_pwait(3<anon_inode:[eventpoll]>, [], 1024, 0, NULL, 8) = 0", Kind::EpollWait),
            ("futex(0x7f, FUTEX_WAIT_BITSET_PRIVATE, 1, NULL, FUTEX_BITSET_MATCH_ANY) = 0", Kind::FutexWait),
            ("futex(0x7f, FUTEX_WAKE_PRIVATE, 1) = 1", Kind::FutexWake),
            (r#"write(5<anon_inode:[eventfd]>, ""..., 8) = 8"#, Kind::EventfdWrite),
            (r#"write(5<{eventfd-count=0, eventfd-id=4}>, ""..., 8) = 8"#, Kind::EventfdWrite),
            (r#"read(5<anon_inode:[eventfd]>, ""..., 8) = 8"#, Kind::Other),
            ("writev(4<TCP:[127.0.0.1:42379->127.0.0.1:2380]>, [...], 1) = 9", Kind::ToPeers),
            (r#"read(4<TCP:[127.0.0.1:2380->127.0.0.1:42379]>, ""..., 64) = 9"#, Kind::FromPeers),
            (
                r#"sendto(4<TCP:[127.0.0.1:2379->127.0.0.1:40601]>, ""..., 1, 0, NULL, 0) = 1"#,
                Kind::ToClients,
            ),
            ("recvfrom(4<TCPv6:[[::1]:2379->[::1]:40601]>, 0x7f, 9, 0, NULL, NULL) = -1", Kind::FromClients),
            ("writev(4<TCP:[2379]>, [...], 1) = 9", Kind::Other),
            (r#"pwrite64(6</member/wal/0-0.wal>, ""..., 512, 0) = 512"#, Kind::LogWrite),
            ("pwritev2(6</member/wal/0-0.wal>, [...], 1, 0, RWF_DSYNC) = 512", Kind::LogWrite),
            ("fdatasync(6</member/wal/0-0.wal>) = 0", Kind::LogSync),
            ("fdatasync(7</member/snap/db>) = 0", Kind::Other),
        ] {
            let line = format!("1.0 {text}");
            assert_eq!(Call::parse(&line).unwrap().kind(&[2379]), expected, "{text}");
        }
    }
}
