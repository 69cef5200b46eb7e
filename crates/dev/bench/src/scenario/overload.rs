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
const OVERSIZED_BYTES: [usize; 2] = [1_800_000, 2_400_000];
const OVERSIZED_REQUESTS: u64 = 200;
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
    let (sustained, sustained_probes) = with_probes(env, run_many_clients)?;
    let (flood, flood_probes) = with_probes(env, flood)?;
    let (oversized, oversized_probes) = with_probes(env, send_oversized)?;
    std::thread::sleep(RECOVERY_TIME);
    let after = env.member.anonymous_bytes()?;

    let longest = |select: fn(&Probes) -> &Histogram<u64>| {
        millis(
            [&sustained_probes, &flood_probes, &oversized_probes]
                .map(|probes| select(probes).max())
                .into_iter()
                .max()
                .unwrap_or(0),
        )
    };
    let rate = sustained.latency.len() as f64 / sustained.elapsed.as_secs_f64();
    Ok(vec![
        Figure::more("20,000 clients: accepted per second", rate),
        Figure::less("20,000 clients: accepted, p99, ms", millis(sustained.latency.value_at_quantile(0.99))),
        Figure::less("20,000 clients: accepted, longest, ms", millis(sustained.latency.max())),
        Figure::neither("20,000 clients: refused, share", refused_share(&sustained)),
        Figure::neither("20,000 clients: refused, p50, ms", millis(sustained.refused.value_at_quantile(0.5))),
        Figure::less("60,000 at once: accepted, longest, ms", millis(flood.latency.max())),
        Figure::neither("60,000 at once: refused, share", refused_share(&flood)),
        Figure::neither("60,000 at once: refused, longest, ms", millis(flood.refused.max())),
        Figure::less("other failures", (sustained.failures.count + flood.failures.count) as f64),
        Figure::less("oversized requests: refused, longest, ms", millis(oversized.refused.max())),
        Figure::less("/health, longest, ms", longest(|probes| &probes.health)),
        Figure::less("keep-alive, longest, ms", longest(|probes| &probes.keep_alive)),
        Figure::less("increase of anonymous memory after 5 s, MiB", mebibytes(after.saturating_sub(before))),
    ])
}

fn millis(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1e6
}

fn refused_share(result: &LoadResult) -> f64 {
    result.refused.len() as f64 / result.operations as f64
}

fn spec(clients: usize) -> LoadSpec {
    LoadSpec {
        connections: CONNECTIONS,
        clients,
        rejection: "too many requests",
        ..many_clients(request::PUT, 1)
    }
}

/// Clients that send requests continuously.
fn run_many_clients(port: u16, scale: fn(u64) -> u64) -> Result<LoadResult> {
    puts(port, spec(CLIENTS), scale(200_000))
}

/// Clients that send one request each.
fn flood(port: u16, _: fn(u64) -> u64) -> Result<LoadResult> {
    puts(port, spec(FLOOD), FLOOD as u64)
}

fn puts(port: u16, spec: LoadSpec, operations: u64) -> Result<LoadResult> {
    let (mut random, value) = (Rng::with_seed(9), request::value(VALUE_BYTES));
    ClosedLoop::open(port, spec)?
        .run(operations, &mut |_, _, out| request::put(request::random_key(&mut random), &value, out))
}

/// Sends oversized requests, half of them above the gRPC message limit. None may be accepted.
fn send_oversized(port: u16, _: fn(u64) -> u64) -> Result<LoadResult> {
    let values = OVERSIZED_BYTES.map(request::value);
    let spec = LoadSpec { connections: 10, clients: 20, rejection: "large", ..many_clients(request::PUT, 1) };
    let result = ClosedLoop::open(port, spec)?.run(OVERSIZED_REQUESTS, &mut |number, _, out| {
        request::put("long".into(), &values[number as usize % 2], out);
    })?;
    match result.failures.first {
        None if result.refused.len() == OVERSIZED_REQUESTS => Ok(result),
        None => Err(format!(
            "only {} of {OVERSIZED_REQUESTS} oversized requests were rejected",
            result.refused.len()
        )
        .into()),
        Some(first) => Err(format!("an oversized request failed: {first}").into()),
    }
}

type Load = fn(u16, fn(u64) -> u64) -> Result<LoadResult>;

/// Runs a load with concurrent health checks and keep-alives.
fn with_probes(env: &Env<'_>, load: Load) -> Result<(LoadResult, Probes)> {
    let port = env.member.port;
    let scale: fn(u64) -> u64 = if env.options.short { |n| n.div_ceil(10) } else { |n| n };
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let health = scope.spawn(|| probe(&stop, || check_health(port)).map_err(|e| e.to_string()));
        let keep_alives = scope.spawn(|| send_keep_alives(port, &stop).map_err(|e| e.to_string()));
        let result = load(port, scale);
        stop.store(true, Ordering::Release);
        let health = health.join().map_err(|_| "the health check thread failed")??;
        let keep_alive = keep_alives.join().map_err(|_| "the keep-alive thread failed")??;
        Ok((result?, Probes { health, keep_alive }))
    })
}

/// Calls `once` every 20 ms until `stop` is set, and returns the latencies.
fn probe(stop: &AtomicBool, mut once: impl FnMut() -> Result<()>) -> Result<Histogram<u64>> {
    let mut latency = histogram()?;
    while !stop.load(Ordering::Acquire) {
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
fn send_keep_alives(port: u16, stop: &AtomicBool) -> Result<Histogram<u64>> {
    let spec =
        LoadSpec { connections: 1, clients: 1, streaming: true, ..many_clients(request::KEEP_ALIVE, 1) };
    let mut keep_alives = ClosedLoop::open(port, spec)?;
    probe(stop, || {
        let result =
            keep_alives.run(1, &mut |_, _, out| request::push(&LeaseKeepAliveRequest { id: LEASE }, out))?;
        result.failures.first.map_or(Ok(()), |first| Err(first.into()))
    })
}
