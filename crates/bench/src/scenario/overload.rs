//! More requests than a server can process: accepted requests must not wait for long, the others must be rejected
//! quickly, and health checks and keep-alives must still succeed.
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use fastrand::Rng;
use hdrhistogram::Histogram;
use proto::etcdserverpb::LeaseKeepAliveRequest;

use super::kv::many_clients;
use super::leases::{LEASE, grant};
use super::{Env, mebibytes};
use crate::Result;
use crate::load::{ClosedLoop, LoadResult, LoadSpec, histogram};
use crate::member;
use crate::report::Figure;
use crate::request;

const CONNECTIONS: usize = 400;
const CLIENTS: usize = 20_000;
/// More requests than fit into the queues of either server: etcd accepts 5,000 entries that are not applied yet, Balsa
/// 32,768 requests.
const FLOOD: usize = 60_000;
const VALUE_BYTES: usize = 256;
/// Above `--max-request-bytes` (1.5 MiB); one below and one above the gRPC message limit, which is 512 KiB higher.
const LONG_BYTES: [usize; 2] = [1_800_000, 2_400_000];
const LONG_REQUESTS: u64 = 200;
/// Time for the server to release memory.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

/// Latencies of health checks and keep-alives during a load.
struct Probes {
    health: Histogram<u64>,
    keep_alive: Histogram<u64>,
}

pub fn overload(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    grant(env, 1, 3600)?;
    let before = env.member.anonymous_bytes()?;
    let (crowd, by_crowd) = with_probes(env, run_many_clients)?;
    let (flood, by_flood) = with_probes(env, flood)?;
    let (long, by_long) = with_probes(env, send_oversized)?;
    std::thread::sleep(RECOVERY_TIME);
    let after = env.member.anonymous_bytes()?;

    let longest = |of: fn(&Probes) -> &Histogram<u64>| {
        millis([&by_crowd, &by_flood, &by_long].map(|probes| of(probes).max()).into_iter().max().unwrap_or(0))
    };
    let rate = crowd.latency.len() as f64 / crowd.elapsed.as_secs_f64();
    Ok(vec![
        Figure::more("20,000 clients: accepted per second", rate),
        Figure::less("20,000 clients: accepted, p99, ms", millis(crowd.latency.value_at_quantile(0.99))),
        Figure::less("20,000 clients: accepted, longest, ms", millis(crowd.latency.max())),
        Figure::neither("20,000 clients: refused, share", share(&crowd)),
        Figure::neither("20,000 clients: refused, p50, ms", millis(crowd.refused.value_at_quantile(0.5))),
        Figure::less("60,000 at once: accepted, longest, ms", millis(flood.latency.max())),
        Figure::neither("60,000 at once: refused, share", share(&flood)),
        Figure::neither("60,000 at once: refused, longest, ms", millis(flood.refused.max())),
        Figure::less("other failures", (crowd.failures.count + flood.failures.count) as f64),
        Figure::less("oversized requests: refused, longest, ms", millis(long.refused.max())),
        Figure::less("/health, longest, ms", longest(|probes| &probes.health)),
        Figure::less("keep-alive, longest, ms", longest(|probes| &probes.keep_alive)),
        Figure::less("increase of anonymous memory after 5 s, MiB", mebibytes(after.saturating_sub(before))),
    ])
}

fn millis(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e6
}

fn share(done: &LoadResult) -> f64 {
    done.refused.len() as f64 / done.operations as f64
}

fn shape(clients: usize) -> LoadSpec {
    LoadSpec {
        connections: CONNECTIONS,
        clients,
        rejection: "too many requests",
        ..many_clients(request::PUT, 1)
    }
}

/// Clients that send requests continuously.
fn run_many_clients(port: u16, scale: fn(u64) -> u64) -> Result<LoadResult> {
    puts(port, shape(CLIENTS), scale(200_000))
}

/// Clients that send one request each.
fn flood(port: u16, _: fn(u64) -> u64) -> Result<LoadResult> {
    puts(port, shape(FLOOD), FLOOD as u64)
}

fn puts(port: u16, shape: LoadSpec, operations: u64) -> Result<LoadResult> {
    let (mut random, value) = (Rng::with_seed(9), request::value(VALUE_BYTES));
    ClosedLoop::open(port, shape)?
        .run(operations, &mut |_, _, out| request::put(request::random_key(&mut random), &value, out))
}

/// Sends oversized requests, half of them above the gRPC message limit. None may be accepted.
fn send_oversized(port: u16, _: fn(u64) -> u64) -> Result<LoadResult> {
    let values = LONG_BYTES.map(request::value);
    let shape =
        LoadSpec { connections: 10, clients: 20, rejection: "large", ..many_clients(request::PUT, 1) };
    let done = ClosedLoop::open(port, shape)?.run(LONG_REQUESTS, &mut |number, _, out| {
        request::put("long".into(), &values[number as usize % 2], out);
    })?;
    match done.failures.first {
        None if done.refused.len() == LONG_REQUESTS => Ok(done),
        None => {
            Err(format!("only {} of {LONG_REQUESTS} oversized requests were rejected", done.refused.len())
                .into())
        }
        Some(first) => Err(format!("an oversized request failed: {first}").into()),
    }
}

type Load = fn(u16, fn(u64) -> u64) -> Result<LoadResult>;

/// Runs a load with concurrent health checks and keep-alives.
fn with_probes(env: &Env<'_>, load: Load) -> Result<(LoadResult, Probes)> {
    let port = env.member.port;
    let scale: fn(u64) -> u64 = if env.options.short { |n| n.div_ceil(10) } else { |n| n };
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let health = scope.spawn(|| probe(&over, || check_health(port)).map_err(|e| e.to_string()));
        let keeper = scope.spawn(|| send_keep_alives(port, &over).map_err(|e| e.to_string()));
        let done = load(port, scale);
        over.store(true, Ordering::Release);
        let health = health.join().map_err(|_| "the health check thread failed")??;
        let keep_alive = keeper.join().map_err(|_| "the keep-alive thread failed")??;
        Ok((done?, Probes { health, keep_alive }))
    })
}

/// Calls `once` every 20 ms and returns the latencies.
fn probe(over: &AtomicBool, mut once: impl FnMut() -> Result<()>) -> Result<Histogram<u64>> {
    let mut latency = histogram()?;
    while !over.load(Ordering::Acquire) {
        let start = Instant::now();
        once()?;
        latency.saturating_record(start.elapsed().as_nanos() as u64);
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(latency)
}

fn check_health(port: u16) -> Result<()> {
    match member::health(port) {
        Some(body) if body.contains("\"health\":\"true\"") => Ok(()),
        other => Err(format!("unexpected response to /health: {other:?}").into()),
    }
}

/// Sends keep-alives on one stream.
fn send_keep_alives(port: u16, over: &AtomicBool) -> Result<Histogram<u64>> {
    let shape =
        LoadSpec { connections: 1, clients: 1, streaming: true, ..many_clients(request::KEEP_ALIVE, 1) };
    let mut keeper = ClosedLoop::open(port, shape)?;
    probe(over, || {
        let done =
            keeper.run(1, &mut |_, _, out| request::push(&LeaseKeepAliveRequest { id: LEASE }, out))?;
        done.failures.first.map_or(Ok(()), |first| Err(first.into()))
    })
}
