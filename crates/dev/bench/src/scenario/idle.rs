//! A server without requests.
use std::time::Duration;

use benchmark::report::Figure;

use super::{Env, mebibytes, micros};
use crate::Result;

/// Time for work that remains after the start.
const SETTLE: Duration = Duration::from_secs(2);

pub fn idle(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    std::thread::sleep(SETTLE);
    let before = env.member.cost()?;
    let seconds = env.options.scaled(10);
    std::thread::sleep(Duration::from_secs(seconds));
    let cost = env.member.cost()? - before;
    Ok(vec![
        Figure::less("server CPU, ms per second", micros(cost.cpu) / 1e3 / seconds as f64),
        Figure::less("resident, MiB", mebibytes(env.member.resident_bytes()?)),
        Figure::less("anonymous, MiB", mebibytes(env.member.anonymous_bytes()?)),
    ])
}
