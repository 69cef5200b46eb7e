//! Metrics with etcd's names, in the Prometheus text format.
//!
//! [`Metrics`] has one field per metric, with the name of the metric. [`Metrics::text`] returns the page. Updates are
//! atomic; only the lookup by label values takes a lock. `names.rs` lists all metrics; to add one, add a row there.
//! Label values are passed in the order of the label names in that row:
//! `metrics.etcd_server_version.with(&["3.7.1"]).set(1.0)`.
mod grpc;
mod names;
mod process;
mod value;

pub use grpc::{CODES, RpcMetrics, is_listed_at_start};
pub use names::Metrics;
pub use value::{Counter, Histogram, enter_event_loop};

use std::fmt::Write;

/// Name, type and help text of a metric.
pub(crate) struct Head {
    pub name: &'static str,
    pub kind: &'static str,
    pub help: &'static str,
}

impl Metrics {
    /// Returns the page with all metrics that have a value, sorted by name.
    pub fn text(&self) -> String {
        let mut out = String::with_capacity(128 * 1024);
        process::refresh(self);
        for (head, metric) in self.all() {
            // As in Go, a family without members is omitted.
            if metric.is_empty() {
                continue;
            }
            let _ = writeln!(out, "# HELP {} {}\n# TYPE {} {}", head.name, head.help, head.name, head.kind);
            metric.collect(head.name, &mut out);
        }
        out
    }
}

#[cfg(test)]
mod tests;
