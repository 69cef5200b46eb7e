//! Event latency, the cost of watchers for writers, and slow and lagging watchers.
use std::time::{Duration, Instant};

use benchmark::load::histogram;
use benchmark::open_loop::{OpenLoop, until};
use benchmark::report::Figure;
use benchmark::request::{self, NumberedKeys};
use benchmark::watch_client::WatchClient;
use bytes::Bytes;
use hdrhistogram::Histogram;

use super::{DEFERRED_WORK_TIME, Env, large, mebibytes, micros};
use crate::Result;

const WATCHED: NumberedKeys = NumberedKeys { prefix: "watched", bytes: 24 };
const CONNECTIONS: usize = 10;
const STREAMS: usize = 100;
const VALUE_BYTES: usize = 256;

/// Returns key, range end and start revision of a watcher of all keys in [`WATCHED`].
fn all_keys(_: u64) -> (Bytes, Bytes, i64) {
    (WATCHED.key(0), WATCHED.end(), 0)
}

pub fn watch_1k(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    fan_out(env, 1_000, 50)
}

pub fn watch_10k(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    fan_out(env, 10_000, 5)
}

/// Sends `per_second` puts to `watchers` watchers of one prefix on 100 streams.
fn fan_out(env: &mut Env<'_>, watchers: u64, per_second: u32) -> Result<Vec<Figure>> {
    let puts = env.options.scaled(u64::from(per_second) * 10);
    let mut watch_client = WatchClient::new(env.member.port, CONNECTIONS, STREAMS)?;
    watch_client.create(watchers, all_keys)?;

    let before = env.member.cost()?;
    let open_loop = OpenLoop { method: request::PUT, per_second };
    let latency = deliver(&mut watch_client, &open_loop, puts, watchers, &request::value(VALUE_BYTES))?;
    std::thread::sleep(DEFERRED_WORK_TIME);
    let cost = env.member.cost()? - before;

    let events = (puts * watchers) as f64;
    Ok(vec![
        Figure::more("events per second of server CPU", events / cost.cpu.as_secs_f64()),
        Figure::less("server CPU, µs per event", micros(cost.cpu) / events),
        Figure::less("until all watchers have an event, p50, ms", millis(&latency, 0.5)),
        Figure::less("until all watchers have an event, p99, ms", millis(&latency, 0.99)),
        Figure::less("resident after, MiB", mebibytes(env.member.resident_bytes()?)),
        Figure::less("anonymous after, MiB", mebibytes(env.member.anonymous_bytes()?)),
    ])
}

fn millis(latency: &Histogram<u64>, quantile: f64) -> f64 {
    latency.value_at_quantile(quantile) as f64 / 1e6
}

/// Sends puts on schedule and returns the time from when each was due until all `watchers` had its event.
fn deliver(
    watch_client: &mut WatchClient,
    open_loop: &OpenLoop,
    puts: u64,
    watchers: u64,
    value: &Bytes,
) -> Result<Histogram<u64>> {
    let mut latency = histogram()?;
    let start = Instant::now();
    let mut sent = 0;
    let mut complete = 0;

    while watch_client.completed_puts < puts || watch_client.events < puts * watchers {
        while sent < puts && open_loop.due(start, sent) <= Instant::now() {
            watch_client.put(WATCHED.key(sent), value);
            sent += 1;
        }

        let more = sent < puts;
        let pause = if more { until(open_loop.due(start, sent)) } else { Duration::from_secs(60) };
        if !watch_client.poll(pause)? && !more {
            return Err(format!("received {} of {} events", watch_client.events, puts * watchers).into());
        }

        for put in complete..watch_client.events / watchers {
            latency.saturating_record(open_loop.due(start, put).elapsed().as_nanos() as u64);
        }
        complete = watch_client.events / watchers;
    }
    Ok(latency)
}

/// A watcher that starts at the first of a million puts. It stops after 20 seconds, because some servers read the whole
/// history again for every thousand revisions.
pub fn history(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    const TIMEOUT: Duration = Duration::from_secs(20);

    large::ensure(env)?;
    let total_events = large::revision(env)? as u64 - 1;
    let mut watch_client = WatchClient::new(env.member.port, 1, 1)?;

    let anonymous = env.member.anonymous_bytes()?;
    let before = env.member.cost()?;
    let start = Instant::now();
    let mut peak = anonymous;
    watch_client.create(1, |_| (Bytes::from_static(&[0]), Bytes::from_static(&[0]), 1))?;
    while watch_client.events < total_events && start.elapsed() < TIMEOUT {
        watch_client.poll(TIMEOUT)?;
        peak = peak.max(env.member.anonymous_bytes()?);
    }

    let took = start.elapsed();
    let cost = env.member.cost()? - before;
    let events = watch_client.events as f64;
    Ok(vec![
        Figure::more("events per second of server CPU", events / cost.cpu.as_secs_f64()),
        Figure::more("events per second", events / took.as_secs_f64()),
        Figure::neither("events in 20 s, or all", events),
        Figure::less("peak increase of anonymous memory, MiB", mebibytes(peak - anonymous)),
    ])
}
