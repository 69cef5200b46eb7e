//! A million keys: filling, paging, counting, and restarting the server.
use std::time::{Duration, Instant};

use benchmark::report::Figure;
use benchmark::request::{self, NumberedKeys};
use benchmark::wire::Client;
use fastrand::Rng;
use prost::Message;
use proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::kv::{fill_keys, one_client};
use super::{DEFERRED_WORK_TIME, Env, LoadMeasurement, mebibytes, micros};
use crate::Result;

pub const KEYS: NumberedKeys = NumberedKeys { prefix: "large", bytes: 32 };
const VALUE_BYTES: usize = 256;
const PAGE: u64 = 500;

const LIST: NumberedKeys = NumberedKeys { prefix: "list", bytes: 32 };
const LIST_KEYS: u64 = 10_000;
const LIST_VALUE_BYTES: usize = 1024;

pub fn fill(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let filled = ensure(env)?.ok_or("the keys already exist")?;
    Ok([filled.figures(), vec![filled.written_bytes()]].concat())
}

/// Creates the keys if they do not exist.
pub fn ensure(env: &mut Env<'_>) -> Result<Option<LoadMeasurement>> {
    if std::mem::replace(&mut env.has_large_keys, true) {
        return Ok(None);
    }
    fill_keys(env, KEYS, env.options.scale.keys, VALUE_BYTES).map(Some)
}

/// Returns the current revision.
pub fn revision(env: &Env<'_>) -> Result<i64> {
    let any = RangeRequest { key: KEYS.key(0), ..RangeRequest::default() };
    let response = Client::connect(env.member.port, 1, true)?.unary(request::RANGE, &any)?;
    request::revision(RangeResponse::decode(&response[..])?.header)
}

pub fn page(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    ensure(env)?;
    let starts = env.options.scale.keys.saturating_sub(PAGE).max(1);
    let full = PAGE.min(env.options.scale.keys) as usize * VALUE_BYTES;
    let mut random = Rng::with_seed(1);
    let next = &mut |_, _, out: &mut Vec<u8>| {
        let key = KEYS.key(random.u64(..starts));
        let range_end = KEYS.end();
        request::push(&RangeRequest { key, range_end, limit: PAGE as i64, ..RangeRequest::default() }, out);
    };
    let operations = env.options.scaled(100);
    Ok(env.measure(one_client(request::RANGE, full), operations, next)?.figures())
}

/// Mapped pages become resident when they are read, so only this shows all memory that the keys take.
pub fn read_all(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    ensure(env)?;
    let mut client = Client::connect(env.member.port, 1, true)?;
    let mut read = 0;
    for start in (0..env.options.scale.keys).step_by(PAGE as usize) {
        let page = RangeRequest {
            key: KEYS.key(start),
            range_end: KEYS.key(start + PAGE),
            ..RangeRequest::default()
        };
        read += RangeResponse::decode(&*client.unary(request::RANGE, &page)?)?.kvs.len() as u64;
    }
    if read != env.options.scale.keys {
        return Err(format!("{read} of {} keys were read", env.options.scale.keys).into());
    }
    Ok(vec![
        Figure::less("resident after, MiB", mebibytes(env.member.resident_bytes()?)),
        Figure::less("anonymous after, MiB", mebibytes(env.member.anonymous_bytes()?)),
    ])
}

pub fn list_10k(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    fill_keys(env, LIST, LIST_KEYS, LIST_VALUE_BYTES)?;
    let spec = one_client(request::RANGE, LIST_KEYS as usize * LIST_VALUE_BYTES);
    let operations = env.options.scaled(50);
    let next = &mut |_, _, out: &mut Vec<u8>| request::push(&range_all(LIST), out);
    Ok(env.measure(spec, operations, next)?.figures())
}

/// Returns a request for all of these keys.
pub fn range_all(keys: NumberedKeys) -> RangeRequest {
    RangeRequest { key: keys.key(0), range_end: keys.end(), ..RangeRequest::default() }
}

/// Restarts the server on the same data.
pub fn restart(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    ensure(env)?;
    let start = Instant::now();
    env.member.stop()?;
    let stopped = start.elapsed();

    let start = Instant::now();
    env.member.restart()?;
    let port = env.member.port;
    let (healthy, responded) = std::thread::scope(|scope| {
        let getter = scope.spawn(move || first_response(port).map_err(|e| e.to_string()));
        env.member.wait_healthy()?;
        let healthy = start.elapsed();
        let responded = getter.join().map_err(|_| "the getting thread failed")??;
        Ok::<_, Box<dyn std::error::Error>>((healthy, responded - start))
    })?;
    let cpu = env.member.cost()?.cpu;
    std::thread::sleep(DEFERRED_WORK_TIME);
    let millis = |duration| micros(duration) / 1e3;
    Ok(vec![
        Figure::less("until healthy, ms", millis(healthy)),
        Figure::less("until the first get succeeds, ms", millis(responded)),
        Figure::less("server CPU until healthy, ms", millis(cpu)),
        Figure::less("stop, ms", millis(stopped)),
        Figure::less("resident after, MiB", mebibytes(env.member.resident_bytes()?)),
        Figure::less("anonymous after, MiB", mebibytes(env.member.anonymous_bytes()?)),
    ])
}

/// Returns when the starting server first responds to a linearizable get.
fn first_response(port: u16) -> Result<Instant> {
    let request = RangeRequest { key: KEYS.key(0), ..RangeRequest::default() };
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let result = Client::connect(port, 1, true).and_then(|mut c| c.unary(request::RANGE, &request));
        match result {
            Ok(response) if response.len() > VALUE_BYTES => return Ok(Instant::now()),
            Ok(_) => return Err("the key is missing".into()),
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => std::thread::sleep(Duration::from_millis(2)),
        }
    }
}
