//! Local clusters of real processes, for tests, `bench` and `torture`.
//!
//! A [`Member`] is one server of any etcd binary, and the only place that turns addresses and directories into
//! settings. A [`Cluster`] starts several. It is young and started with flags, unless its [`Setup`] says how it has
//! [`Lived`]. The [`Links`] between members are proxies in front of the peer listeners, which can block and delay each
//! direction of each link.
//!
//! Each server runs as a [`Process`], which does not outlive its owner. [`http`] sends requests.

mod background;
mod cluster;
pub mod external;
pub mod guide;
pub mod http;
mod links;
pub mod lived;
mod member;
pub mod namespace;
pub mod pki;
mod ports;
pub mod process;
pub mod reference;
mod settings;
mod supervisor;
pub mod timers;
mod wait;

pub use background::{Process, log_tail};
pub use cluster::{Cluster, Setup};
pub use http::http_get;
pub use links::Links;
pub use lived::Lived;
pub use member::{Host, Member, start_single};
pub use ports::{Ports, free_port};
pub use wait::{WAIT_MAX, eventually, pause_since};
