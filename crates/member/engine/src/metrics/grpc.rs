//! Methods and status codes in the metrics of RPCs.
use std::sync::Arc;

use grpc::status::Code;
use proto::methods::{Kind, Method};

use super::{Counter, Histogram, Metrics};

/// Returns whether a method has metrics before its first call. In etcd, those of locks and elections do not.
pub fn is_listed_at_start(method: Method) -> bool {
    !method.info().service.starts_with("v3")
}

/// Metrics of one RPC. Calls use them without looking them up by label.
pub struct RpcMetrics {
    /// Number of started calls.
    pub started: Arc<Counter>,
    /// Number of received messages.
    pub received: Arc<Counter>,
    /// Number of sent messages.
    pub sent: Arc<Counter>,
    /// Number of completed calls, by status code.
    pub handled: [Arc<Counter>; Code::ALL.len()],
    /// Duration of the calls. Only with `--metrics=extensive`.
    pub took: Option<Arc<Histogram>>,
}

impl Metrics {
    /// Returns the metrics of an RPC, and creates them at the first call. `extensive` adds the histogram of durations.
    pub fn rpc(&self, method: Method, extensive: bool) -> RpcMetrics {
        let service = method.info().service;
        let name = method.info().name;
        let kind = match method.info().kind {
            Kind::Unary => "unary",
            Kind::ServerStream => "server_stream",
            Kind::BidiStream => "bidi_stream",
        };
        let labels = [name, service, kind];
        RpcMetrics {
            started: self.grpc_server_started_total.with(&labels),
            received: self.grpc_server_msg_received_total.with(&labels),
            sent: self.grpc_server_msg_sent_total.with(&labels),
            handled: Code::ALL
                .map(|code| self.grpc_server_handled_total.with(&[code.name(), name, service, kind])),
            took: extensive.then(|| self.grpc_server_handling_seconds.with(&labels)),
        }
    }
}
