//! Reaches a certain member through an address that passes each connection to any member, such as a Service of Kubernetes.
use client::Client;
use serde_json::Value;
use tokio::sync::Mutex;

use crate::members::{identify, reason};
use crate::metrics::Metrics;

/// If this many connections to an address all lead to the same member, the address is not a balancer.
const PROBES: usize = 8;
/// Connections within which a balancer is expected to reach each member.
const ATTEMPTS: usize = 40;

/// Held during repeated attempts. Concurrent attempts could each get the same member from a round-robin balancer.
static ATTEMPTS_LOCK: Mutex<()> = Mutex::const_new(());

/// Returns whether `endpoint`, at which member `id` has responded, also leads to others.
pub async fn is_balanced(client: &Client, endpoint: &str, id: u64) -> bool {
    let _guard = ATTEMPTS_LOCK.lock().await;
    for _ in 0..PROBES {
        match identify(&client.for_endpoint(endpoint)).await {
            Ok(other) if other != id => return true,
            Err(error) if error.is_timeout() => break,
            _ => {}
        }
    }
    false
}

/// Returns a client whose connection through the balanced `endpoint` leads to member `id`.
pub async fn connect(client: &Client, endpoint: &str, id: u64) -> Option<Client> {
    let _guard = ATTEMPTS_LOCK.lock().await;
    for _ in 0..ATTEMPTS {
        let client = client.for_endpoint(endpoint);
        match identify(&client).await {
            Ok(found) if found == id => return Some(client),
            Err(error) if error.is_timeout() => break,
            _ => {}
        }
    }
    None
}

/// Gets an HTTP page of member `id`, or with the id 0 of any member. Each request has a connection of its own.
pub async fn page(client: &Client, id: u64, path: &str) -> Result<http::Response<String>, String> {
    let mut guard = None;
    let mut failures = 0;

    for _ in 0..ATTEMPTS {
        match client.http_get(path).await {
            Ok(page) if id == 0 || author(page.body()).is_none_or(|author| author == golang::hex(id)) => {
                return Ok(page);
            }
            Ok(_) => {}
            // A balancer can pass a connection to a member that is down.
            Err(error) if id != 0 && !matches!(error, client::Error::Deadline) && failures + 1 < PROBES => {
                failures += 1
            }
            Err(error) => return Err(reason(&error)),
        }

        // Only the attempts after the first wait for the lock.
        if guard.is_none() {
            guard = Some(ATTEMPTS_LOCK.lock().await);
        }
    }
    Err(format!("GET {path}: only other members respond there"))
}

/// Returns the id in the metrics, the variables or the detailed health page of a member.
pub fn author(page: &str) -> Option<String> {
    if let Ok(json) = serde_json::from_str::<Value>(page) {
        return json["member_id"].as_str().or(json["raft.status"]["id"].as_str()).map(String::from);
    }
    let line = page.lines().find(|line| line.starts_with("etcd_server_id{"))?;
    Metrics::parse(line).by_label("etcd_server_id", "server_id").first().map(|(id, _)| (*id).to_owned())
}
