//! The etcd server: threads and tasks of a member, gRPC and HTTP, configuration, bootstrap, logging and metrics.
//!
//! The crate contains the binary `etcd`. As a library, it embeds a member in a program: see [`run::RunningMember`].
//!
//! This crate opens sockets, reads the clock, draws random numbers and starts threads. Files in the data directory are
//! opened only through `disk`. Consensus is implemented in `raft` and `node`, and the execution of requests in `store`.
//! No lock is held across an `await`, and nothing blocks an event loop.
//!
//! Start reading at [`run`] (how a member is assembled), [`member`] (the handle that request handlers share), `thread/`
//! (the threads), and `rpc/` (one file per gRPC service). The tests in `tests/` start the binary.

pub mod applied;
pub mod audit;
pub mod bootstrap;
pub mod config;
pub mod descriptors;
pub mod http;
pub mod lifecycle_log;
pub mod listeners;
pub mod log;
pub mod member;
pub mod metrics;
mod output;
pub mod peer;
pub mod rpc;
pub mod run;
pub mod signals;
pub mod stats;
pub mod status;
pub mod task;
pub mod thread;
pub mod tokens;
pub mod transfers;
pub mod transport;
pub mod waiters;
