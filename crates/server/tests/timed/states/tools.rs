//! The clients that have all endpoints, with the affected one first: `etcdctl` and `grpc-proxy` of the same release.
//!
//! Those of Go etcd pick a member by chance. Several copies of them run, and a cell has their worst result.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster::{Process, process};
use tempfile::NamedTempFile;

use super::clients::PASSWORD;
use harness::proxy::Proxy;
use harness::recording::{BY_CHANCE, Cell, Table};
use harness::{balsa, etcdctl, or_fail};

pub const ETCDCTL: &str = "etcdctl";
pub const PROXY: &str = "proxy";
const COPIES_OF_GO: usize = 4;
/// These exceed the request timeout of a server, after which a client may go to another one.
const DIAL_TIMEOUT: &str = "--dial-timeout=12s";
const COMMAND_TIMEOUT: &str = "--command-timeout=12s";

pub struct Tools {
    etcdctl: PathBuf,
    endpoints: String,
    proxies: Vec<Proxy>,
    pub copies: usize,
}

impl Tools {
    pub fn start(server: &Path, endpoints: &[String]) -> Tools {
        let (etcdctl, copies) = match server == balsa() {
            true => (etcdctl().to_owned(), 1),
            false => (server.with_file_name("etcdctl"), COPIES_OF_GO),
        };
        let endpoints = endpoints.join(",");
        let proxies =
            (0..copies).map(|_| Proxy::start_program(server, "grpc-proxy", &endpoints, &[])).collect();
        Tools { etcdctl, endpoints, proxies, copies }
    }

    pub fn proxy_ports(&self) -> impl Iterator<Item = u16> {
        self.proxies.iter().map(|proxy| proxy.port)
    }

    /// Starts a command that has a timeout.
    pub fn etcdctl(&self, args: &[&str]) -> Command {
        self.waiting_etcdctl(&[&[COMMAND_TIMEOUT], args].concat())
    }

    pub fn waiting_etcdctl(&self, args: &[&str]) -> Command {
        let output = NamedTempFile::new().expect("a file");
        let mut command = process::command(&self.etcdctl);
        command.args(["--endpoints", &self.endpoints, "--user", &format!("root:{PASSWORD}"), DIAL_TIMEOUT]);
        command.args(args).stdout(output.reopen().expect("a file")).stderr(std::process::Stdio::null());
        Command { process: or_fail(Process::spawn(&mut command)), output }
    }
}

/// A running `etcdctl`. It is killed when this is dropped.
pub struct Command {
    process: Process,
    output: NamedTempFile,
}

impl Command {
    /// Returns how often the command has printed `text`.
    pub fn count(&self, text: &str) -> usize {
        std::fs::read_to_string(&self.output).expect("the output").matches(text).count()
    }

    /// Waits until the command has printed `text` this often, or has ended. Returns its result for the table.
    pub async fn prints(&mut self, text: &str, count: usize) -> String {
        loop {
            let has_ended = self.process.exit_status().is_some();
            if self.count(text) >= count {
                return "ok".into();
            }
            if has_ended {
                return "exits".into();
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Returns a table in which the copies of each tool have one result of [`BY_CHANCE`].
pub fn summarize(results: impl IntoIterator<Item = (Cell, String)>) -> Table {
    let [ok, can_wait, can_fail] = BY_CHANCE;
    let mut table = Table::new();
    for (cell, mut result) in results {
        if [ETCDCTL, PROXY].contains(&cell.client.as_str()) {
            let own = match result.as_str() {
                "ok" => ok,
                "waits, then ok" | "after the fault, ok" => can_wait,
                _ => can_fail,
            };
            let earlier = table.get(&cell).map_or(ok, String::as_str);
            result =
                BY_CHANCE.into_iter().rfind(|known| [own, earlier].contains(known)).expect("a result").into();
        }
        table.insert(cell, result);
    }
    table
}
