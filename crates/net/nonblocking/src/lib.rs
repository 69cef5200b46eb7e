//! Uses the operating system without blocking an event loop: resolves names, connects, runs work on other threads, and
//! reads files again when they change. [`http1`] is the HTTP/1.1 client on such connections.

pub mod blocking;
pub mod cgroup;
pub mod http1;
pub mod linkage;
pub mod net;
mod reloadable;
pub mod task;

pub use reloadable::Reloadable;
