//! Tests of the public API on a simulated disk.
#![allow(clippy::unwrap_used)]

mod compaction;
mod concurrent;
mod damage;
mod fixture;
mod go;
mod golden;
mod large_delete;
mod malformed;
mod model;
mod outline;
mod quotas;
mod ranges;
mod readable_hash;
mod watch;
