//! The program `etcd`: flags and the configuration file, log outputs, signals, the limit of open files, and systemd.
//! Only this crate ends the process. The member itself is in the crate `member`, and the proxies are in `proxy`.
//!
//! To run a member within another program, use the crate `balsa`. The tests in `tests/` start the binary.

#[doc(hidden)]
pub mod bus_error;
#[doc(hidden)]
pub mod check_config;
pub mod config;
mod hints;
pub mod lifecycle_log;
pub mod log;
pub mod run;
pub mod signals;
mod system;

#[doc(hidden)]
pub use logging::log_line;
// For the fuzz targets and the tests in `tests/`.
#[doc(hidden)]
pub use member::{RPC_PATHS, peer_codec};
