//! Checkers of what clients observed, for the simulator and for `cargo xtask torture`.
//!
//! All times and durations of one history come from one monotonic clock, in any unit. Calls that touch at equal times
//! count as concurrent in [`locks`] and [`liveness`].
pub mod linearizability;
pub mod liveness;
pub mod locks;
