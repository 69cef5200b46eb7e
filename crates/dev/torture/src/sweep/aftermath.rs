//! What a fault leaves behind. Each running member must take a large write, and an abandoned lease must expire.
use std::time::{Duration, Instant};

use cluster::{Cluster, Member, process};
use serde_json::{Value, json};

use crate::{Result, sandbox};

/// TCP backs off for about as long as the fault has lasted, and a new leader restarts the longest TTL.
const PATIENCE: Duration = Duration::from_secs(70);
const LARGE_BYTES: usize = 100_000;

/// Returns an event for each check that fails at one of `members`.
pub fn check(cluster: &Cluster, members: &[&Member]) -> Result<Vec<Value>> {
    let etcdctl = std::env::current_exe()?.with_file_name("etcdctl");
    let until = |member: &Member, line: &str, wanted: &str| -> Result<String> {
        let mut command = process::command(&etcdctl);
        command
            .envs(cluster.client_variables())
            .env("ETCDCTL_ENDPOINTS", member.client_url())
            .args(line.split(' '));
        let start = Instant::now();
        loop {
            match sandbox::output(&mut command, "") {
                Ok(output) if output.contains(wanted) => return Ok(output),
                _ if start.elapsed() > PATIENCE => {
                    return Err(format!("{}: no {wanted:?} after {PATIENCE:?}", member.name).into());
                }
                _ => std::thread::sleep(Duration::from_millis(500)),
            }
        }
    };

    let put = format!("put aftermath {}", "x".repeat(LARGE_BYTES));
    let mut results = Vec::from_iter(members.iter().map(|member| ("large-write", until(member, &put, "OK"))));
    // The clients have ended, so nobody renews the leases of these keys.
    let expiry = until(members[0], "get lease/ --prefix --count-only -w fields", "\"Count\" : 0");
    results.push(("abandoned-lease", expiry));
    let event = |(client, result): (&str, Result<String>)| {
        Some(json!({"client": client, "kind": "aftermath", "error": result.err()?.to_string()}))
    };
    Ok(results.into_iter().filter_map(event).collect())
}
