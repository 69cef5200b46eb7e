//! One client floods the leader of three members, and another sends a few small writes.
use std::time::{Duration, Instant};

use benchmark::load::{ClosedLoop, LoadSpec, Operations, RateLimiter};
use benchmark::report::Figure;
use benchmark::request::{self, NumberedKeys};
use benchmark::wire::Client;
use proto::etcdserverpb::RangeRequest;

use super::kv::many_clients;
use super::stalls::{self, Timing};
use super::{Env, cluster, quantile_ms};
use crate::Result;

const WILD: NumberedKeys = NumberedKeys { prefix: "/apps/wild", bytes: 32 };
const QUIET: NumberedKeys = NumberedKeys { prefix: "/apps/quiet", bytes: 32 };
const CONNECTIONS: usize = 100;
const QUIET_PUTS_PER_SECOND: u32 = 200;
const DURATION_MS: u64 = 10_000;
const LARGE_BYTES: usize = 512 << 10;
const LISTED_KEYS: u64 = 10_000;
/// The request of Status with which `etcdctl top` asks for the load: field 1000 is true.
const LOAD_REQUEST: &[u8] = &[0xc0, 0x3e, 1];

pub fn writes(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let mut message = Vec::new();
    request::put(WILD.key(0), &request::value(LARGE_BYTES), &mut message);
    measure(env, request::PUT, message)
}

pub fn ranges(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let value = request::value(1000);
    let mut message = Vec::new();
    let filled = ClosedLoop::open(env.member.port, many_clients(request::PUT, 1))?
        .run(env.options.scaled(LISTED_KEYS), &mut |number, _, out| {
            request::put(WILD.key(number), &value, out)
        })?;
    env.failures.merge(filled.failures);

    // The fill must not be what `top` sees.
    std::thread::sleep(Duration::from_millis(env.options.scaled(6000)));

    let all_keys = RangeRequest { key: WILD.key(0), range_end: WILD.end(), ..Default::default() };
    request::push(&all_keys, &mut message);
    measure(env, request::RANGE, message)
}

/// Repeats one request until a deadline.
struct Flood {
    method: &'static str,
    message: Vec<u8>,
    end: Instant,
    served: u32,
    failed: u32,
}

impl Operations for Flood {
    fn start(&mut self, _: u32, request: &mut Vec<u8>) -> Option<&'static str> {
        request.extend_from_slice(&self.message);
        (Instant::now() < self.end).then_some(self.method)
    }

    fn complete(&mut self, _: u32, _: Instant, result: std::result::Result<(), String>) {
        match result {
            Ok(()) => self.served += 1,
            Err(_) => self.failed += 1,
        }
    }
}

fn measure(env: &mut Env<'_>, method: &'static str, message: Vec<u8>) -> Result<Vec<Figure>> {
    cluster::find_leader(env)?;

    let port = env.member.port;
    let duration = Duration::from_millis(env.options.scaled(DURATION_MS));
    let mut flood = Flood { method, message, end: Instant::now(), served: 0, failed: 0 };
    let mut named = None;
    let work = || {
        let spec = LoadSpec { connections: CONNECTIONS, clients: CONNECTIONS, ..many_clients(method, 1) };
        let mut clients = ClosedLoop::open(port, spec)?;
        flood.end = Instant::now() + duration;
        std::thread::scope(|scope| {
            scope.spawn(|| named = time_until_named(port));
            clients.drive(&mut flood, RateLimiter::new(0))
        })
    };

    let value = request::value(256);
    let next = &mut |number, out: &mut Vec<u8>| request::put(QUIET.key(number), &value, out);
    let quiet = stalls::put_during(env, Timing::SHORT, QUIET_PUTS_PER_SECOND, next, work)?;

    let mut figures = vec![
        Figure::less("quiet client: p50, ms", quantile_ms(&quiet.puts.latency, 0.5)),
        Figure::less("quiet client: p99, ms", quantile_ms(&quiet.puts.latency, 0.99)),
        Figure::neither("quiet client: errors", quiet.puts.failures.count as f64),
        Figure::neither("plain writer: p99, ms", quantile_ms(&quiet.writer, 0.99)),
        Figure::more("flood: served per second", f64::from(flood.served) / quiet.took.as_secs_f64()),
        Figure::neither("flood: errors", flood.failed.into()),
    ];
    figures.extend(named.map(|time| Figure::less("until top names its prefix, s", time.as_secs_f64())));
    Ok(figures)
}

#[derive(prost::Message)]
struct LoadResponse {
    #[prost(string, tag = "1000")]
    report: String,
}

/// Returns when the flooded prefix is the heaviest, or `None` if the member does not report that.
fn time_until_named(port: u16) -> Option<Duration> {
    let start = Instant::now();
    let mut client = Client::connect(port, 1, true).ok()?;
    while start.elapsed() < Duration::from_millis(DURATION_MS) {
        let response = client.unary_bytes(request::STATUS, LOAD_REQUEST).ok()?;
        let response: LoadResponse = prost::Message::decode(&response[..]).ok()?;
        let report: serde_json::Value = serde_json::from_str(&response.report).ok()?;
        if report["prefixes"][0]["name"] == format!("{}/", WILD.prefix) {
            return Some(start.elapsed());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    None
}
