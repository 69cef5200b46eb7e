//! A member of a cluster: connects `start`, `engine`, `service` and `upkeep`. This crate is internal to Balsa; other
//! programs use the crate `balsa`.
//!
//! A member owns its threads, metrics and files, so a process can run several and start them again. It installs no
//! signal handler, allocator or panic hook, and never ends the process: a fatal error is an [`End`].

mod caller;
#[cfg(test)]
mod outcome_tests;
mod running;
mod runtime;
mod steps;
mod wiring;

pub use engine::end_reason::{End, Fatal, StartError};
pub use engine::listeners::{ClientTlsError, SelfSignedError};
pub use engine::{Host, lifecycle_log};
pub use lifecycle::permits_wait;
pub use replica::BUS_ERROR_MARKER;
pub use running::RunningMember;
pub use settings as config;
pub use start::{Error as BootstrapError, InitialClusterError};
pub use wiring::check;
// For the fuzz targets and the tests of the program.
#[doc(hidden)]
pub use {
    engine::peer::codec as peer_codec, service::PATHS as RPC_PATHS, service::Tokens, start::new_cluster,
};
