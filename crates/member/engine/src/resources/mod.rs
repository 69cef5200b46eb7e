//! The processors and the memory that a member may use, and the numbers of threads and the budgets that follow.

mod budgets;
mod descriptors;

use std::path::Path;

pub use budgets::Budgets;
pub use descriptors::{ConnectionLimits, connection_limits};

use logging as log;
use settings::Config;

/// Maximum number of event loops, unless a flag asks for more. One thread applies all writes, so further ones would
/// mostly add wake-ups and buffers.
const EVENT_LOOPS_MAX: usize = 16;

/// Returns the number of processors that the affinity mask and the CPU quota of the process allow.
pub fn cpus_available() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the number of processors to use: `GOMAXPROCS`, or else those that are available.
pub fn cpus() -> usize {
    parse_gomaxprocs(&std::env::var("GOMAXPROCS").unwrap_or_default()).unwrap_or_else(cpus_available)
}

/// Returns `None` for the values that Go ignores.
fn parse_gomaxprocs(text: &str) -> Option<usize> {
    usize::try_from(text.parse::<i32>().ok()?).ok().filter(|cpus| *cpus > 0)
}

/// Replaces the settings for which 0 stands for the limits of the process, and logs the result.
pub fn resolve(config: &mut Config) {
    if config.event_loops == 0 {
        config.event_loops = u32::try_from(cpus().min(EVENT_LOOPS_MAX)).unwrap_or(1);
    }
    if config.memory_limit_bytes == 0 {
        config.memory_limit_bytes = nonblocking::cgroup::memory_limit_bytes(Path::new("/")).unwrap_or(-1);
    }
    log::info!(
        "sized for resource limits",
        "event-loops" = u64::from(config.event_loops),
        "memory-limit-bytes" = config.memory_limit_bytes
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gomaxprocs_is_a_positive_number() {
        assert_eq!(["1", "128"].map(parse_gomaxprocs), [Some(1), Some(128)]);
        assert_eq!(["", "0", "-2", "1.5", "500m", " 4", "99999999999"].map(parse_gomaxprocs), [None; 7]);
    }
}
