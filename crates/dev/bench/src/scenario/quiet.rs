//! What a few small puts cost the disk.
use std::time::Duration;

use benchmark::open_loop::OpenLoop;
use benchmark::report::Figure;
use benchmark::request;

use super::kv::{GET, fill_keys};
use super::{Env, settle};
use crate::{Result, device};

const KEYS: u64 = 1_000;
const VALUE_BYTES: usize = 600;
/// Lasts longer than a commit interval of 5 s, so that the fill is not counted.
const WARM_UP_PUTS: u64 = 60;
/// Lasts four such intervals.
const PUTS: u64 = 200;

pub fn quiet(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let options = env.options;
    let value = request::value(VALUE_BYTES);
    fill_keys(env, GET, KEYS, VALUE_BYTES)?;
    let mut put = |count| -> Result<u64> {
        let result = OpenLoop { method: request::PUT, per_second: 10 }.run(
            env.member.port,
            &mut |number, out| request::put(GET.key(number), &value, out),
            &mut |sent| sent < options.scaled(count),
        )?;
        env.failures.merge(result.failures);
        Ok(result.operations)
    };
    put(WARM_UP_PUTS)?;
    settle(&options.dir, Duration::ZERO)?;
    device::per_put(&options.dir, || put(PUTS))
}
