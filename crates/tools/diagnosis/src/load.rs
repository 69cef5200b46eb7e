//! Computes the rates and latencies of requests from the metrics at two times.
use crate::metrics::Metrics;

/// Metric with the durations of requests.
pub const LATENCY: &str = "etcd_server_request_duration_seconds";
/// Duration in seconds above which a request counts as slow. Must be a bucket bound of [`LATENCY`].
pub const SLOW_S: f64 = 0.256;
/// gRPC methods whose latency has other names in the metrics.
const LATENCY_NAMES: [(&str, &[&str]); 2] = [("Txn", &["Txn", "ReadonlyTxn"]), ("Compact", &["Compaction"])];

/// Load of a gRPC method in an interval.
pub struct Method {
    pub name: String,
    /// Requests per second; messages for streams.
    pub rate: f64,
    /// Median and 99th percentile in seconds.
    pub latency: Option<(f64, f64)>,
    pub slow: f64,
}

/// Returns the methods that were called in an interval, the busiest first.
pub fn methods(before: &Metrics, now: &Metrics, interval_s: f64) -> Vec<Method> {
    const RECEIVED: &str = "grpc_server_msg_received_total";
    let earlier = before.by_label(RECEIVED, "grpc_method");
    let mut methods = Vec::new();

    for (name, count) in now.by_label(RECEIVED, "grpc_method") {
        let count_before = earlier.iter().find(|(known, _)| *known == name).map_or(0.0, |(_, count)| *count);
        // A counter below its earlier value started again from zero.
        let new = if count < count_before { count } else { count - count_before };
        if new == 0.0 {
            continue;
        }

        let own = [name];
        let types =
            LATENCY_NAMES.iter().find(|(method, _)| *method == name).map_or(&own[..], |(_, types)| types);
        let histogram =
            now.histogram_of(LATENCY, "type", types).since(&before.histogram_of(LATENCY, "type", types));
        let latency = histogram.quantile(0.5).zip(histogram.quantile(0.99));
        let slow = histogram.count_above(SLOW_S);
        methods.push(Method { name: name.to_owned(), rate: new / interval_s, latency, slow });
    }
    methods.sort_by(|left, right| right.rate.total_cmp(&left.rate).then_with(|| left.name.cmp(&right.name)));
    methods
}
