//! A member of a cluster: its threads, tasks, peers and request handlers. This crate is internal to Balsa; other
//! programs use the crate `balsa`.
//!
//! A member owns its threads, metrics and files, so a process can run several and start them again. It installs no
//! signal handler, allocator or panic hook, and never ends the process: a fatal error is an [`End`].
//!
//! This crate opens sockets, reads the clock, draws random numbers and starts threads. Files in the data directory are
//! opened only through `disk`. Consensus is implemented in `raft` and `node`, and the execution of requests in `store`.
//! No lock is held across an `await`. ARCHITECTURE.md, "Threads", says when an event loop waits for the disk.
//!
//! Start reading at `life.rs`, which has the start and the stop from top to bottom. Then `member` (the handle that
//! request handlers share), `thread/` (the threads), and `rpc/` (one file per gRPC service).

mod applied;
mod audit;
mod bootstrap;
pub mod config;
mod end;
mod host;
mod http;
mod life;
pub mod lifecycle_log;
mod listeners;
mod member;
mod metrics;
mod peer;
mod repair;
mod resources;
mod rpc;
mod running;
mod stats;
mod status;
mod task;
mod thread;
mod tokens;
mod trace;
mod transfers;
mod waiters;

pub use bootstrap::{Error as BootstrapError, StartError};
pub use end::{End, Fatal};
pub use host::Host;
pub use listeners::{ClientTlsError, SelfSignedError};
pub use running::RunningMember;
// For the fuzz targets and the tests of the program.
#[doc(hidden)]
pub use {bootstrap::new_cluster, peer::codec as peer_codec, rpc::PATHS as RPC_PATHS, tokens::Tokens};
