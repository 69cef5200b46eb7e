//! Counts calls and their messages.

use std::sync::Arc;
use std::time::Instant;

use grpc::MessageCounter;
use proto::methods::{Kind, Method};

use super::Stats;
use crate::metrics::{Counter, RpcMetrics};

/// Maximum number of client versions that are counted separately. All others are counted as "unknown".
const CLIENT_VERSIONS_MAX: usize = 32;
/// Longer client versions are counted as "unknown".
const CLIENT_VERSION_BYTES: usize = 64;

/// The counters of one method. Each connection has its own value, so that event loops do not contend for the reference
/// count on each call.
pub struct MethodStats {
    stats: Arc<Stats>,
    rpc: Arc<RpcMetrics>,
    is_stream: bool,
}

impl MethodStats {
    /// Returns the counters of `method`.
    pub fn new(stats: &Arc<Stats>, method: Method) -> Arc<MethodStats> {
        let is_stream = method.info().kind != Kind::Unary;
        Arc::new(MethodStats { stats: stats.clone(), rpc: stats.rpc(method).clone(), is_stream })
    }

    /// Returns the counter of calls by clients of `version`.
    pub fn client_requests(&self, version: &str) -> Arc<Counter> {
        let version = if version.len() > CLIENT_VERSION_BYTES { "unknown" } else { version };
        let kind = if self.is_stream { "stream" } else { "unary" };
        let requests = &self.stats.metrics.etcd_server_client_requests_total;
        requests.with_at_most(CLIENT_VERSIONS_MAX, &[version, kind], &["unknown", kind])
    }

    /// Counts the start of a call.
    pub fn start_call(self: &Arc<Self>) -> CallStats {
        self.rpc.started.inc();
        CallStats { method: self.clone(), started_at: Instant::now() }
    }
}

impl MessageCounter for MethodStats {
    fn count_received(&self, len_bytes: usize) {
        self.stats.metrics.etcd_network_client_grpc_received_bytes_total.add(len_bytes as u64);
        self.rpc.received.inc();
    }

    fn count_sent(&self, messages: usize, len_bytes: usize) {
        self.stats.metrics.etcd_network_client_grpc_sent_bytes_total.add(len_bytes as u64);
        self.rpc.sent.add(messages as u64);
    }
}

/// A running call.
#[derive(Clone)]
pub struct CallStats {
    method: Arc<MethodStats>,
    started_at: Instant,
}

impl CallStats {
    /// Returns the counter for the messages of the call.
    pub fn messages(&self) -> &impl MessageCounter {
        &*self.method
    }

    /// Counts the response of a unary call.
    pub fn count_response(&self, len_bytes: usize) {
        self.method.count_sent(1, len_bytes);
    }

    /// Returns the stats of the whole member.
    pub fn member(&self) -> &Stats {
        &self.method.stats
    }

    /// Returns when the call started.
    pub fn started_at(&self) -> Instant {
        self.started_at
    }

    /// Counts the end of the call.
    pub fn count_handled(&self, code: u8) {
        if let Some(counter) = self.method.rpc.handled.get(usize::from(code)) {
            counter.inc();
        }
        if let Some(took) = &self.method.rpc.took {
            took.observe_time(self.started_at.elapsed());
        }
    }
}
