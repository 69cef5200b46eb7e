//! Keep-alives, and many leases that expire at once.
use std::time::{Duration, Instant};

use proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest};

use super::kv::many_clients;
use super::{Env, large, micros};
use crate::Result;
use crate::load::{ClosedLoop, LoadSpec};
use crate::open_loop::OpenLoop;
use crate::report::Figure;
use crate::request::{self, NumberedKeys};

const TTL_SECONDS: i64 = 3600;
/// ID of the first lease that [`grant`] creates.
pub const LEASE: i64 = 1 << 40;

const EXPIRING: NumberedKeys = NumberedKeys { prefix: "ending", bytes: 24 };
const OTHER: NumberedKeys = NumberedKeys { prefix: "other", bytes: 24 };
/// Long enough to grant all leases.
const EXPIRING_TTL_SECONDS: i64 = 30;
/// Maximum time to wait for the leases to expire.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval at which the remaining keys are counted.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Grants leases with consecutive IDs.
pub fn grant(env: &mut Env<'_>, count: u64, ttl: i64) -> Result<()> {
    let mut grants = ClosedLoop::open(env.member.port, many_clients(request::LEASE_GRANT, 1))?;
    let granted = grants.run(count, &mut |number, _, out| {
        request::push(&LeaseGrantRequest { id: LEASE + number as i64, ttl }, out);
    })?;
    env.failures.merge(granted.failures);
    Ok(())
}

pub fn keep_alive(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let spec = LoadSpec { streaming: true, ..many_clients(request::KEEP_ALIVE, 1) };
    grant(env, spec.clients as u64, TTL_SECONDS)?;
    let operations = env.options.scaled(100_000);
    let measured = env.measure(spec, operations, &mut |_, client, out| {
        request::push(&LeaseKeepAliveRequest { id: LEASE + i64::from(client) }, out);
    })?;
    Ok(measured.figures())
}

/// Lets 100,000 leases with one key each expire within a few seconds, with concurrent puts.
pub fn expiry(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let count = env.options.scaled(100_000);
    let ttl = Duration::from_secs(EXPIRING_TTL_SECONDS as u64);
    let granting = Instant::now();
    grant(env, count, EXPIRING_TTL_SECONDS)?;
    let granted = Instant::now();
    attach(env, count)?;
    if granting.elapsed() + Duration::from_secs(1) > ttl {
        return Err(format!("granting {count} leases took {:?}", granting.elapsed()).into());
    }
    let port = env.member.port;
    std::thread::sleep((granting + ttl).saturating_duration_since(Instant::now()));

    let before = env.member.cost()?;
    let (result, expiry) = std::thread::scope(|scope| {
        let counting = scope.spawn(move || watch_expiry(port, granting + ttl).map_err(|e| e.to_string()));
        let open_loop = OpenLoop { method: request::PUT, per_second: 500 };
        let value = request::value(256);
        let result = open_loop.run(
            port,
            &mut |number, out| request::put(OTHER.key(number % 1000), &value, out),
            &mut |_| !counting.is_finished(),
        )?;
        let expiry = counting.join().map_err(|_| "the counting thread failed")??;
        Ok::<_, Box<dyn std::error::Error>>((result, expiry))
    })?;
    let cpu = (env.member.cost()? - before).cpu;
    let expired = (count - expiry.left.min(count)) as f64;
    let millis = |nanoseconds: u64| nanoseconds as f64 / 1e6;
    let figures = vec![
        Figure::more("leases expired per second", expired / expiry.took.as_secs_f64()),
        Figure::less("leases left 20 s after the first expiry", expiry.left as f64),
        Figure::less("longest concurrent put, ms", millis(result.latency.max())),
        Figure::less("p99.9 of concurrent puts, ms", millis(result.latency.value_at_quantile(0.999))),
        Figure::less("server CPU, µs per expired lease", micros(cpu) / expired.max(1.0)),
        Figure::neither("time to grant the leases, s", (granted - granting).as_secs_f64()),
    ];
    env.failures.merge(result.failures);
    Ok(figures)
}

/// Attaches a key to each lease.
fn attach(env: &mut Env<'_>, count: u64) -> Result<()> {
    let value = request::value(32);
    let result = ClosedLoop::open(env.member.port, many_clients(request::PUT, 1))?.run(
        count,
        &mut |number, _, out| {
            let (key, lease) = (EXPIRING.key(number), LEASE + number as i64);
            request::push(&PutRequest { key, value: value.clone(), lease, ..PutRequest::default() }, out);
        },
    )?;
    env.failures.merge(result.failures);
    Ok(())
}

struct Expiry {
    /// Number of remaining keys.
    left: u64,
    /// Time from the first expiry until no key was left or the wait ended.
    took: Duration,
}

fn watch_expiry(port: u16, first_expiry: Instant) -> Result<Expiry> {
    loop {
        let left = large::count_of(port, EXPIRING)?;
        if left == 0 || first_expiry.elapsed() >= EXPIRY_TIMEOUT {
            return Ok(Expiry { left, took: first_expiry.elapsed() });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
