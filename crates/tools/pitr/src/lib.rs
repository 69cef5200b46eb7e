//! Point-in-time recovery: [`Replay`] builds a state from a continuous backup, and [`verify`] checks all of them. The
//! server only writes backups, and has none of this code.
//!
//! This crate has no threads, clocks or sockets, so the simulator runs it too.

mod cross_check;
mod replay;
mod time;
mod verify;

pub use replay::{Event, Replay, Scratch};
pub use verify::{Report, verify};
