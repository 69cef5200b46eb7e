//! The server to which a client connects.
use std::sync::Arc;
use std::time::Duration;

use super::FlowControl;
use crate::certificates;
use crate::encryption::Encryption;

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
    /// Returns the host, without brackets around an IPv6 address.
    pub fn host(&self) -> &str {
        let host = self.address.rsplit_once(':').map_or(self.address.as_str(), |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }
}

impl From<u16> for Target {
    /// Returns a server that this program has started on a local port.
    fn from(port: u16) -> Target {
        let encryption = certificates::client().cloned();
        Target {
            address: format!("127.0.0.1:{port}"),
            dial_timeout: None,
            encryption,
            token: None,
            flow_control: FlowControl::Wide,
        }
    }
}
