//! The server paths: the release binary under callgrind, with one client.
use std::path::Path;

use benchmark::load::ClosedLoop;
use benchmark::request::{self, NumberedKeys};
use benchmark::watch_client::WatchClient;

use super::{callgrind, scratch, total};
use crate::Result;
use crate::member::{Member, Program};
use crate::scenario::kv::one_client;

pub struct ServerPath {
    pub name: &'static str,
    pub description: &'static str,
    pub times: u64,
    run: fn(u16, u64) -> Result<()>,
}

#[rustfmt::skip]
pub const PATHS: &[ServerPath] = &[
    ServerPath { name: "put", times: 4_000, run: put,
        description: "server: a put from one client" },
    ServerPath { name: "get", times: 8_000, run: get,
        description: "server: a linearizable get from one client" },
    ServerPath { name: "event", times: 20_000, run: event,
        description: "server: an event for one of 100 watchers on 10 streams" },
];

/// Long intervals for periodic work, because a server runs about fifty times slower under callgrind.
pub const FLAGS: &[&str] = &[
    "--heartbeat-interval=1000",
    "--election-timeout=10000",
    "--backend-batch-interval=1h",
    "--log-level=error",
];
const KEYS: NumberedKeys = NumberedKeys { prefix: "count", bytes: 24 };
const KEY_COUNT: u64 = 100;
const VALUE_BYTES: usize = 256;
const STREAMS: usize = 10;
const WATCHERS: u64 = 100;

/// Returns the instructions of a server from start to stop, with `times` operations in between.
pub fn count(path: &ServerPath, etcd: &Path, times: u64) -> Result<u64> {
    let dir = scratch()?;
    let out = dir.path().join("counts");
    let program =
        Program { binary: etcd.to_owned(), wrapper: callgrind(&out), flags: FLAGS, ..Program::default() };
    let mut member = Member::start(program, &dir.path().join("member"))?;
    (path.run)(member.port, times)?;
    member.stop()?;
    total(&out)
}

fn put(port: u16, times: u64) -> Result<()> {
    let value = request::value(VALUE_BYTES);
    let result = ClosedLoop::open(port, one_client(request::PUT, 1))?.run(times, &mut |number, _, out| {
        request::put(KEYS.key(number % KEY_COUNT), &value, out);
    })?;
    result.failures.first.map_or(Ok(()), |first| Err(first.into()))
}

fn get(port: u16, times: u64) -> Result<()> {
    put(port, KEY_COUNT)?;
    let spec = one_client(request::RANGE, VALUE_BYTES);
    let result = ClosedLoop::open(port, spec)?.run(times, &mut |number, _, out| {
        request::get(KEYS.key(number % KEY_COUNT), false, out);
    })?;
    result.failures.first.map_or(Ok(()), |first| Err(first.into()))
}

/// Sends each put after all watchers have received the event of the previous one.
fn event(port: u16, times: u64) -> Result<()> {
    let mut watch_client = WatchClient::new(port, 1, STREAMS)?;
    watch_client.create(WATCHERS, |_| (KEYS.key(0), KEYS.end(), 0))?;
    let value = request::value(VALUE_BYTES);
    for number in 0..times / WATCHERS {
        watch_client.put(KEYS.key(number % KEY_COUNT), &value);
        watch_client.take_until((number + 1) * WATCHERS, number + 1)?;
    }
    Ok(())
}
