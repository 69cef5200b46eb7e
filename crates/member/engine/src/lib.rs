//! Runs a `replica` with real threads, clocks and peers. [`Life`] starts and stops it, and [`Engine`] is the handle with
//! which the crates above propose, read, watch and pin copies. This crate knows no request handler and no [`Feature`].
//!
//! Files in the data directory are opened only through `disk`. No lock is held across an `await`. ARCHITECTURE.md,
//! "Threads", says when an event loop waits for the disk.
//!
//! Start reading at `life.rs`, then `handle.rs` and `thread/`.
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "internal crate")]

pub mod applied;
pub mod bootstrap;
pub mod copy;
pub mod end;
pub mod feature;
pub mod gate;
mod handle;
mod host;
mod life;
pub mod lifecycle_log;
pub mod limits;
pub mod listeners;
pub mod members_file;
pub mod metrics;
pub mod peer;
pub mod reports;
pub mod resources;
mod standby;
pub mod stats;
pub mod status;
pub mod task;
pub mod thread;
pub mod transfers;
mod waiters;

pub use feature::Feature;
pub use handle::{AuthInfo, Engine, Field, Hooks, Span, movable};
pub use host::Host;
pub use life::{Life, Services};
pub use standby::Standby;
pub use waiters::current_event_loop;
