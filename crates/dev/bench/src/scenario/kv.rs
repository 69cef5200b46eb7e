//! Single puts and gets.
use benchmark::load::LoadSpec;
use benchmark::report::Figure;
use benchmark::request::{self, NumberedKeys};
use fastrand::Rng;

use super::{Env, LoadMeasurement};
use crate::Result;

pub const VALUE_BYTES: usize = 256;
pub const GET_KEYS: u64 = 10_000;
pub const GET: NumberedKeys = NumberedKeys { prefix: "get", bytes: 24 };

pub fn many_clients(method: &'static str, response_bytes_min: usize) -> LoadSpec {
    LoadSpec { method, connections: 100, clients: 1000, response_bytes_min, streaming: false }
}

pub fn one_client(method: &'static str, response_bytes_min: usize) -> LoadSpec {
    LoadSpec { connections: 1, clients: 1, ..many_clients(method, response_bytes_min) }
}

pub fn put_many(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    put(env, many_clients(request::PUT, 1), 200_000)
}

pub fn put_one(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    put(env, one_client(request::PUT, 1), 5_000)
}

pub fn get_lin_many(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    get(env, many_clients(request::RANGE, VALUE_BYTES), 300_000, false)
}

pub fn get_lin_one(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    get(env, one_client(request::RANGE, VALUE_BYTES), 20_000, false)
}

pub fn get_ser_many(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    get(env, many_clients(request::RANGE, VALUE_BYTES), 300_000, true)
}

fn put(env: &mut Env<'_>, spec: LoadSpec, operations: u64) -> Result<Vec<Figure>> {
    let mut random = Rng::with_seed(spec.clients as u64);
    let value = request::value(VALUE_BYTES);
    let operations = env.options.scaled(operations);
    let measured = env.measure(spec, operations, &mut |_, _, out| {
        request::put(request::random_key(&mut random), &value, out)
    })?;
    Ok([measured.figures(), vec![measured.written_bytes()]].concat())
}

fn get(env: &mut Env<'_>, spec: LoadSpec, operations: u64, serializable: bool) -> Result<Vec<Figure>> {
    fill_get_keys(env)?;
    let mut random = Rng::with_seed(spec.clients as u64);
    let operations = env.options.scaled(operations);
    let measured = env.measure(spec, operations, &mut |_, _, out| {
        request::get(GET.key(random.u64(..GET_KEYS)), serializable, out);
    })?;
    Ok(measured.figures())
}

/// Creates the keys for the gets if they do not exist.
pub fn fill_get_keys(env: &mut Env<'_>) -> Result<()> {
    if !std::mem::replace(&mut env.has_get_keys, true) {
        fill_keys(env, GET, GET_KEYS, VALUE_BYTES)?;
    }
    Ok(())
}

/// Creates `count` keys in order, with 200 clients on 20 connections.
pub fn fill_keys(
    env: &mut Env<'_>,
    keys: NumberedKeys,
    count: u64,
    value_bytes: usize,
) -> Result<LoadMeasurement> {
    let spec = LoadSpec { connections: 20, clients: 200, ..many_clients(request::PUT, 1) };
    let value = request::value(value_bytes);
    env.cost_of(|env| {
        let mut load = benchmark::load::ClosedLoop::open(env.member.port, spec)?;
        load.run(count, &mut |number, _, out| request::put(keys.key(number), &value, out))
    })
}
