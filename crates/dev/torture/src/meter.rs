//! Measures what clients notice of an upgrade. Requests start at a fixed rate, whether or not earlier ones have ended.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use client::{Client, ConnectionEvent};
use history::liveness::Request;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::Result;
use crate::clients::{Clients, put};
use crate::load::LEDGER;
use crate::record::{Record, now_ms};

/// Time between the requests of one client. The load is light, so that it causes no waits by itself.
const INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum time between attempts to return to an endpoint, like the first backoff of gRPC.
const REDIAL_MS: u64 = 1000;
/// Stands for the member in the requests of the client with all endpoints.
pub const ALL: u64 = 0;

/// A client with all endpoints that prefers one of them.
///
/// Go's client takes the endpoints in turn, and Balsa's stays with one. One `Turn` for each endpoint imitates Go's.
struct Turn {
    client: Client,
    has_moved: Arc<AtomicBool>,
    created_ms: u64,
}

impl Turn {
    fn new(clients: &Clients, first: usize) -> Result<Turn> {
        let mut options = clients.options.clone();
        let has_moved = Arc::new(AtomicBool::new(false));
        options.endpoints.rotate_left(first);
        let flag = Arc::clone(&has_moved);
        let preferred = options.endpoints[0].clone();
        options.on_connection = Some(Arc::new(move |url, event| {
            flag.fetch_or(matches!(event, ConnectionEvent::Connected) && url != preferred, Relaxed);
        }));
        Ok(Turn { client: Client::connect_lazily(options)?, has_moved, created_ms: now_ms() })
    }
}

/// Sends requests to each member, and round robin to all, until `is_done` is set. Writes and linearizable reads
/// alternate.
pub async fn run(clients: &Clients, record: &Mutex<Record>, is_done: &AtomicBool) -> Result {
    let mut turns = (0..clients.count()).map(|at| Turn::new(clients, at)).collect::<Result<Vec<_>>>()?;
    let singles =
        Vec::from_iter(clients.options.endpoints.iter().map(|url| turns[0].client.for_endpoint(url)));

    let mut interval = tokio::time::interval(INTERVAL);
    let mut calls = JoinSet::new();
    for step in (0..usize::MAX).take_while(|_| !is_done.load(Relaxed)) {
        interval.tick().await;
        let at = step % turns.len();
        if turns[at].has_moved.load(Relaxed) && now_ms() >= turns[at].created_ms + REDIAL_MS {
            turns[at] = Turn::new(clients, at)?;
        }
        for (member, client) in (ALL..).zip(std::iter::once(&turns[at].client).chain(&singles)) {
            calls.spawn(send(client.clone().with_timeout(Some(TIMEOUT)), member, step));
        }
    }

    for (request, key, error) in calls.join_all().await {
        let mut record = record.lock();
        if request.is_ok && request.kind == "put" {
            record.acknowledged.insert(key, String::new());
        }
        record.requests.push((request, error));
    }
    Ok(())
}

/// Returns the request, its key and its error.
async fn send(client: Client, member: u64, step: usize) -> (Request, String, String) {
    let key = format!("{LEDGER}{member}/{}", step / 2);
    let called = now_ms();
    let (kind, error) = match step % 2 {
        0 => ("put", client.put(put(&key, "", 0)).await.err()),
        _ => ("range", client.range(client::range::key(key.clone())).await.err()),
    };
    let request = Request { member, kind, called, returned: now_ms() + 1, is_ok: error.is_none() };
    (request, key, error.map(|error| error.to_string()).unwrap_or_default())
}
