//! Seeds of randomized tests.

/// Returns `count` seeds for a test, twenty times as many with `BALSA_LONG=1`, or only `n` with `BALSA_SEED=n`.
pub fn seeds(count: u64) -> std::ops::Range<u64> {
    if let Some(seed) = std::env::var("BALSA_SEED").ok().and_then(|seed| seed.parse().ok()) {
        return seed..seed + 1;
    }
    0..if std::env::var_os("BALSA_LONG").is_some() { count * 20 } else { count }
}
