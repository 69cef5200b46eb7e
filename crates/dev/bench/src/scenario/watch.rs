//! Event latency, the cost of watchers for writers, and slow and lagging watchers.
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use hdrhistogram::Histogram;

use super::kv::many_clients;
use super::{DEFERRED_WORK_TIME, Env, LoadMeasurement, large, mebibytes, micros};
use crate::Result;
use crate::load::{ClosedLoop, histogram};
use crate::open_loop::{OpenLoop, until};
use crate::report::Figure;
use crate::request::{self, NumberedKeys};
use crate::watch_client::WatchClient;

const WATCHED: NumberedKeys = NumberedKeys { prefix: "watched", bytes: 24 };
const CONNECTIONS: usize = 10;
const STREAMS: usize = 100;
const VALUE_BYTES: usize = 256;
/// Number of keys with a watcher of their own.
const OWN_KEYS: u64 = 10_000;
/// Large enough that 2,000 events per second for ten seconds exceed the slow watcher's socket and the server's outbox.
const LONG_VALUE_BYTES: usize = 1024;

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
    let (mut latency, start, mut sent, mut complete) = (histogram()?, Instant::now(), 0, 0);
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

/// Sends the same puts without watchers, with one watcher of all keys, and with ten thousand watchers of one key each.
pub fn put_watched(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let port = env.member.port;
    watched_puts(env, None)?; // to warm up
    let unwatched = watched_puts(env, None)?;
    let mut one = WatchClient::new(port, 1, 1)?;
    one.create(1, all_keys)?;
    let by_one = watched_puts(env, Some(one))?;
    let mut each = WatchClient::new(port, CONNECTIONS, STREAMS)?;
    each.create(OWN_KEYS, |number| (WATCHED.key(number), Bytes::new(), 0))?;
    let by_each = watched_puts(env, Some(each))?;

    let cpu = |measured: &LoadMeasurement| measured.per_operation(micros(measured.cost.cpu));
    let p99 = |measured: &LoadMeasurement| measured.result.latency.value_at_quantile(0.99) as f64 / 1e3;
    Ok(vec![
        Figure::less("server CPU, µs per put: no watcher", cpu(&unwatched)),
        Figure::less("server CPU, µs per put: one watcher of all keys", cpu(&by_one)),
        Figure::less("server CPU, µs per put: 10,000 watchers of a key each", cpu(&by_each)),
        Figure::less("p99 of puts, µs: no watcher", p99(&unwatched)),
        Figure::less("p99 of puts, µs: one watcher of all keys", p99(&by_one)),
        Figure::less("p99 of puts, µs: 10,000 watchers of a key each", p99(&by_each)),
    ])
}

/// Sends puts from many clients. Each is one event for the watchers, and all events must be received.
fn watched_puts(env: &mut Env<'_>, mut watch_client: Option<WatchClient>) -> Result<LoadMeasurement> {
    let (mut random, value) = (Rng::with_seed(3), request::value(VALUE_BYTES));
    let operations = env.options.scaled(50_000);
    env.cost_of(|env| {
        let port = env.member.port;
        std::thread::scope(|scope| {
            let reader = scope.spawn(move || {
                let events = watch_client.as_mut().map_or(Ok(()), |w| w.take_until(operations, 0));
                events.map_err(|e| e.to_string())
            });
            let result = ClosedLoop::open(port, many_clients(request::PUT, 1))?.run(
                operations,
                &mut |_, _, out| {
                    request::put(WATCHED.key(random.u64(..OWN_KEYS)), &value, out);
                },
            )?;
            reader.join().map_err(|_| "the watcher thread failed")??;
            Ok(result)
        })
    })
}

/// One watcher that does not read for ten seconds, and twenty that do.
pub fn watch_slow(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    const WATCHERS: u64 = 20;
    let open_loop = OpenLoop { method: request::PUT, per_second: 2_000 };
    let puts = env.options.scaled(20_000);
    let mut slow = WatchClient::new(env.member.port, 1, 1)?;
    slow.create(1, all_keys)?;
    let mut watch_client = WatchClient::new(env.member.port, CONNECTIONS, CONNECTIONS)?;
    watch_client.create(WATCHERS, all_keys)?;

    let anonymous = env.member.anonymous_bytes()?;
    let latency = deliver(&mut watch_client, &open_loop, puts, WATCHERS, &request::value(LONG_VALUE_BYTES))?;
    let held = env.member.anonymous_bytes()?.saturating_sub(anonymous);
    let start = Instant::now();
    slow.take_until(puts, 0)?;
    Ok(vec![
        Figure::less("until the other watchers have an event, p50, ms", millis(&latency, 0.5)),
        Figure::less("until the other watchers have an event, p99, ms", millis(&latency, 0.99)),
        Figure::less("increase of anonymous memory, MiB", mebibytes(held)),
        Figure::less("until the slow watcher has caught up, ms", micros(start.elapsed()) / 1e3),
    ])
}

/// A watcher that starts at the first of a million puts. It stops after 20 seconds, because some servers read the whole
/// history again for every thousand revisions.
pub fn history(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    const TIMEOUT: Duration = Duration::from_secs(20);
    large::ensure(env)?;
    let total_events = large::revision(env)? as u64 - 1;
    let mut watch_client = WatchClient::new(env.member.port, 1, 1)?;
    let (anonymous, before) = (env.member.anonymous_bytes()?, env.member.cost()?);
    let (start, mut peak) = (Instant::now(), anonymous);
    watch_client.create(1, |_| (Bytes::from_static(&[0]), Bytes::from_static(&[0]), 1))?;
    while watch_client.events < total_events && start.elapsed() < TIMEOUT {
        watch_client.poll(TIMEOUT)?;
        peak = peak.max(env.member.anonymous_bytes()?);
    }
    let (took, cost) = (start.elapsed(), env.member.cost()? - before);
    let events = watch_client.events as f64;
    Ok(vec![
        Figure::more("events per second of server CPU", events / cost.cpu.as_secs_f64()),
        Figure::more("events per second", events / took.as_secs_f64()),
        Figure::neither("events in 20 s, or all", events),
        Figure::less("peak increase of anonymous memory, MiB", mebibytes(peak - anonymous)),
    ])
}

/// Two thousand watchers of one key each that start at the first revision, with concurrent puts.
pub fn lagging(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    const WATCHERS: u64 = 2_000;
    large::ensure(env)?;
    let (port, keys) = (env.member.port, env.options.keys);
    let before = env.member.cost()?;
    let caught_up = AtomicBool::new(false);
    let (result, took) = std::thread::scope(|scope| {
        let watch = || -> Result<Duration> {
            let mut watch_client = WatchClient::new(port, CONNECTIONS, STREAMS)?;
            let (mut random, start) = (Rng::with_seed(5), Instant::now());
            let watched: Vec<u64> = (0..WATCHERS).map(|_| random.u64(..keys)).collect();
            watch_client.create(WATCHERS, |n| (large::KEYS.key(watched[n as usize]), Bytes::new(), 1))?;
            watch_client.take_until(WATCHERS, 0)?;
            Ok(start.elapsed())
        };
        let caught_up = &caught_up;
        let watcher = scope.spawn(move || {
            let took = watch().map_err(|e| e.to_string());
            caught_up.store(true, Ordering::Release);
            took
        });
        let value = request::value(VALUE_BYTES);
        let open_loop = OpenLoop { method: request::PUT, per_second: 500 };
        let start = Instant::now();
        let result = open_loop.run(
            port,
            &mut |number, out| request::put(WATCHED.key(number), &value, out),
            &mut |_| !caught_up.load(Ordering::Acquire) || start.elapsed() < Duration::from_secs(2),
        )?;
        let took = watcher.join().map_err(|_| "the watcher thread failed")??;
        Ok::<_, Box<dyn std::error::Error>>((result, took))
    })?;
    let cpu = (env.member.cost()? - before).cpu;
    let longest = result.latency.max() as f64 / 1e6;
    let p999 = millis(&result.latency, 0.999);
    env.failures.merge(result.failures);
    Ok(vec![
        Figure::less("longest concurrent put, ms", longest),
        Figure::less("p99.9 of concurrent puts, ms", p999),
        Figure::less("until all have caught up, ms", micros(took) / 1e3),
        Figure::less("server CPU, ms", micros(cpu) / 1e3),
    ])
}
