//! Puts and gets on a cluster of three members on this machine.
use std::time::Duration;

use benchmark::load::{ClosedLoop, LoadSpec, NextRequest};
use benchmark::report::Figure;
use benchmark::request;
use fastrand::Rng;

use super::kv::{GET, GET_KEYS, VALUE_BYTES, fill_get_keys, many_clients, one_client};
use super::{Env, LoadMeasurement, mebibytes, micros, quantile_ms};
use crate::Result;
use crate::member::Member;

pub const MEMBERS: usize = 3;
pub const ROUND_TRIP: Duration = Duration::from_millis(40);
pub const LARGE_PUTS: u64 = 300;
pub const LARGE_CLIENTS: usize = 4;
pub const LARGE_VALUE_BYTES: usize = 1_000_000;
const FOLLOWERS: [&str; MEMBERS - 1] =
    ["resident after, first follower, MiB", "resident after, second follower, MiB"];

pub fn put_leader(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    put(env, many_clients(request::PUT, 1), 100_000, false)
}

pub fn put_all(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    put(env, many_clients(request::PUT, 1), 100_000, true)
}

pub fn put_one(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    put(env, one_client(request::PUT, 1), 5_000, false)
}

pub fn get_all(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    find_leader(env)?;
    fill_get_keys(env)?;
    let spec = many_clients(request::RANGE, VALUE_BYTES);
    let mut random = Rng::with_seed(spec.clients as u64);
    let next: NextRequest<'_> = &mut |_, _, out| request::get(GET.key(random.u64(..GET_KEYS)), false, out);
    measure(env, spec, 200_000, true, next)
}

pub fn large_values(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    find_leader(env)?;
    let spec = LoadSpec { clients: LARGE_CLIENTS, ..one_client(request::PUT, 1) };
    let mut random = Rng::with_seed(1);
    let value = request::value(LARGE_VALUE_BYTES);
    let measured = env.measure(spec, env.options.scaled(LARGE_PUTS), &mut |_, _, out| {
        request::put(request::random_key(&mut random), &value, out)
    })?;
    Ok(vec![
        Figure::less("duration, s", measured.result.elapsed.as_secs_f64()),
        Figure::less(super::CPU_MICROS, measured.per_operation(micros(measured.cost.cpu))),
    ])
}

pub fn distant(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    find_leader(env)?;
    let leader = env.member.port;
    let follower = env.followers[0].port;
    let operations = env.options.scaled(30);

    let mut figures = Vec::new();
    for (name, port, method, clients) in [
        ("put at the leader, p50, ms", leader, request::PUT, 1),
        ("get at the leader, 20 readers, p50, ms", leader, request::RANGE, 20),
        ("get at a follower, 20 readers, p50, ms", follower, request::RANGE, 20),
        ("get at a follower, one reader, p50, ms", follower, request::RANGE, 1),
    ] {
        // Clients that start together would share their rounds for ever.
        let client = |nth: u32| {
            std::thread::sleep(ROUND_TRIP * nth / clients);
            ClosedLoop::open(port, one_client(method, 1))?.run(operations, &mut |_, _, out| match method {
                request::PUT => request::put(GET.key(0), &request::value(VALUE_BYTES), out),
                _ => request::get(GET.key(0), false, out),
            })
        };

        let mut latency = benchmark::load::histogram()?;
        std::thread::scope(|scope| -> Result<()> {
            let threads: Vec<_> = (0..clients)
                .map(|nth| scope.spawn(move || client(nth).map_err(|error| error.to_string())))
                .collect();
            for thread in threads {
                let result = thread.join().map_err(|_| "a client has panicked")??;
                latency += result.latency;
                env.failures.merge(result.failures);
            }
            Ok(())
        })?;

        figures.push(Figure::less(name, quantile_ms(&latency, 0.5)));
    }
    Ok(figures)
}

fn put(env: &mut Env<'_>, spec: LoadSpec, operations: u64, to_all: bool) -> Result<Vec<Figure>> {
    find_leader(env)?;
    // Different keys for each scenario, so that none overwrites those of another.
    let seed = spec.clients as u64 | u64::from(to_all) << 32;
    let mut random = Rng::with_seed(seed);
    let value = request::value(VALUE_BYTES);
    measure(env, spec, operations, to_all, &mut |_, _, out| {
        request::put(request::random_key(&mut random), &value, out)
    })
}

/// Runs a load on the leader, or with the connections distributed among all members.
fn measure(
    env: &mut Env<'_>,
    spec: LoadSpec,
    operations: u64,
    to_all: bool,
    next: NextRequest<'_>,
) -> Result<Vec<Figure>> {
    let targets = if to_all { MEMBERS } else { 1 };
    let ports: Vec<u16> = env.members().take(targets).map(|member| member.port).collect();
    let operations = env.options.scaled(operations);
    let measured: LoadMeasurement = env.measure_at(&ports, spec, operations, next)?;
    let mut figures = measured.figures();
    for (name, follower) in FOLLOWERS.into_iter().zip(&env.followers) {
        figures.push(Figure::less(name, mebibytes(follower.resident_bytes()?)));
    }
    Ok(figures)
}

/// Sets `env.member` to the leader, which may have changed since the last scenario.
pub fn find_leader(env: &mut Env<'_>) -> Result<()> {
    if is_leader(&env.member)? {
        return Ok(());
    }
    for index in 0..env.followers.len() {
        if is_leader(&env.followers[index])? {
            std::mem::swap(&mut env.member, &mut env.followers[index]);
            return Ok(());
        }
    }
    Err("the cluster has no leader".into())
}

fn is_leader(member: &Member) -> Result<bool> {
    let status = member.status()?;
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}
