//! Local clusters of real processes, for tests.
//!
//! Starts, kills, pauses and restarts members on loopback. The [`Links`] between them are proxies in front of the peer
//! listeners, which can block and delay each direction of each link. The members may run any etcd binary.
//!
//! Used by `cargo xtask cluster`, `cargo xtask torture` and the tests of other crates. No process
//! outlives the [`Cluster`] that started it.

pub mod guide;
mod links;
mod member;
pub mod process;
pub mod reference;
pub mod skip;

pub use links::Links;
pub use member::{Cluster, Host, Member, Setup, free_port, http_get};
