//! Local clusters of real processes, for tests.
//!
//! Starts, kills, pauses and restarts members on loopback. The [`Links`] between them are proxies in front of the peer
//! listeners, which can block and delay each direction of each link. The members may run any etcd binary.
//!
//! Tests, benchmarks, `cargo xtask cluster` and `cargo xtask torture` run each server as a [`Process`], which does not
//! outlive its owner, and send requests with [`http`].

mod background;
pub mod guide;
pub mod http;
mod links;
mod member;
pub mod namespace;
pub mod process;
pub mod reference;
pub mod skip;
mod wait;

pub use background::{Process, log_tail};
pub use http::http_get;
pub use links::Links;
pub use member::{Cluster, Host, Member, Setup, free_port, location_flags, start_single};
pub use wait::{WAIT_MAX, eventually};
