//! Puts and ranges through the JSON gateway.
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use benchmark::load::{ClosedLoop, LoadSpec, ResponseCheck};
use benchmark::report::Figure;
use benchmark::request;
use benchmark::wire::Client;
use fastrand::Rng;

use super::Env;
use super::kv::{self, GET, GET_KEYS, VALUE_BYTES};
use crate::Result;

/// Number of clients. Each has its own connection, because HTTP/1.1 has one request at a time.
const CLIENTS: usize = 100;
const RANGE_KEYS: u64 = 100;

pub fn put(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let mut random = Rng::with_seed(CLIENTS as u64);
    let value = STANDARD.encode(request::value(VALUE_BYTES));
    measure(env, "/v3/kv/put", 50_000, check_put, || {
        format!(r#"{{"key":"{}","value":"{value}"}}"#, STANDARD.encode(request::random_key(&mut random)))
    })
}

pub fn range_100(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    kv::fill_get_keys(env)?;
    let mut random = Rng::with_seed(CLIENTS as u64);
    measure(env, "/v3/kv/range", 10_000, check_range, || {
        let first = random.u64(..=GET_KEYS - RANGE_KEYS);
        let [key, end] = [first, first + RANGE_KEYS].map(|number| STANDARD.encode(GET.key(number)));
        format!(r#"{{"key":"{key}","range_end":"{end}"}}"#)
    })
}

fn measure(
    env: &mut Env<'_>,
    path: &'static str,
    operations: u64,
    check: ResponseCheck,
    mut next_body: impl FnMut() -> String,
) -> Result<Vec<Figure>> {
    let spec = LoadSpec { connections: CLIENTS, clients: CLIENTS, ..kv::many_clients(path, 1) };
    let load = ClosedLoop::new(Client::connect_http1(env.member.port, CLIENTS)?, spec).with_check(check);
    let operations = env.options.scaled(operations);
    let measured =
        env.measure_load(load, operations, &mut |_, _, out| out.extend_from_slice(next_body().as_bytes()))?;
    Ok(measured.figures())
}

fn check_put(response: &[u8]) -> std::result::Result<(), String> {
    check_field_count(response, r#""revision":"#, 1)
}

fn check_range(response: &[u8]) -> std::result::Result<(), String> {
    check_field_count(response, r#""value":"#, RANGE_KEYS as usize)
}

/// Checks how often a field occurs. Parsing each response would take CPU time from the server.
fn check_field_count(response: &[u8], field: &str, expected: usize) -> std::result::Result<(), String> {
    let text = std::str::from_utf8(response).map_err(|error| error.to_string())?;
    match text.matches(field).count() {
        count if count == expected => Ok(()),
        count => Err(format!("a response with {count} times {field} instead of {expected}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_needs_exactly_100_keys_with_values() {
        let check = |kv: &str, count| {
            check_range(format!(r#"{{"kvs":[{}]}}"#, vec![kv; count].join(", ")).as_bytes())
        };
        let kv = r#"{"key":"YQ==", "value":"Yg=="}"#;
        assert_eq!(check(kv, 100), Ok(()));
        assert!(check(kv, 99).is_err() && check(kv, 101).is_err());
        assert!(check(r#"{"key":"YQ=="}"#, 100).is_err());
    }
}
