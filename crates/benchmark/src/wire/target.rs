//! The server to which a client connects.
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::FlowControl;
use crate::encryption::Encryption;

static LOCAL_ENCRYPTION: Mutex<Option<Arc<Encryption>>> = Mutex::new(None);

/// A server, and what its connections need.
#[derive(Clone)]
pub struct Target {
    /// `host:port`.
    pub address: String,
    /// Maximum time to connect.
    pub dial_timeout: Option<Duration>,
    pub encryption: Option<Arc<Encryption>>,
    /// Authentication token for all calls.
    pub token: Option<Arc<str>>,
    pub flow_control: FlowControl,
}

impl Target {
    /// Sets the TLS settings of all targets that are created from a local port from now on.
    pub fn set_local_encryption(encryption: Option<Arc<Encryption>>) {
        *LOCAL_ENCRYPTION.lock() = encryption;
    }

    /// Returns the host, without brackets around an IPv6 address.
    pub fn host(&self) -> &str {
        let host = self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }
}

impl From<u16> for Target {
    /// Returns a server that this program has started on a local port.
    fn from(port: u16) -> Target {
        Target {
            address: format!("127.0.0.1:{port}"),
            dial_timeout: None,
            encryption: LOCAL_ENCRYPTION.lock().clone(),
            token: None,
            flow_control: FlowControl::Wide,
        }
    }
}
