//! What differs between the program `etcd` and a program that embeds a member.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::end_reason::Fatal;

/// The program in which a member runs. The default suits a library.
#[derive(Clone, Debug, Default)]
pub struct Host {
    /// The command line for `/debug/vars`, without secrets.
    pub command_line: Vec<String>,
    /// Whether a start waits while another member has locked the database, as in etcd. Otherwise it fails.
    pub waits_for_lock: bool,
    /// Called on the thread that meets a fatal error, before anything else happens. It may end the process.
    pub on_fatal: Option<fn(&Fatal)>,
}

/// Returns the current time in seconds since the Unix epoch.
pub fn unix_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}
