//! Metrics with etcd's names, in the Prometheus text format.
//!
//! [`Metrics`] has one field per metric, with the name of the metric. [`Metrics::text`] returns the page. Updates are
//! atomic; only the lookup by label values takes a lock. A metric is a row in `names.rs`, or in the list of a feature.
//! Label values are passed in the order of the label names in that row:
//! `metrics.etcd_server_version.with(&["3.7.1"]).set(1.0)`.
mod grpc;
mod names;
mod process;
mod value;

pub use grpc::{RpcMetrics, is_listed_at_start};
pub use names::Metrics;
pub use value::{Collect, Counter, Family, Gauge, Histogram, enter_event_loop, exponential};

use std::fmt::Write;

/// Name, type and help text of a metric.
pub struct Head {
    pub name: &'static str,
    pub kind: &'static str,
    pub help: &'static str,
}

/// A metric with its description.
pub type Row<'a> = (Head, &'a dyn Collect);

/// Defines a struct `Metrics` with a field for each row.
#[macro_export]
macro_rules! define_metrics {
    ($($name:ident: $type:ty = $kind:literal $make:expr, $help:literal;)*) => {
        /// Each field has the name of its metric.
        pub struct Metrics {
            $(#[doc = $help] pub $name: $type,)*
        }

        impl Default for Metrics {
            fn default() -> Metrics {
                Metrics { $($name: $make,)* }
            }
        }

        impl Metrics {
            /// Returns all metrics.
            pub fn all(&self) -> Vec<$crate::metrics::Row<'_>> {
                vec![$(($crate::metrics::Head { name: stringify!($name), kind: $kind, help: $help }, &self.$name),)*]
            }
        }
    };
}

impl Metrics {
    /// Returns the page with these metrics and `others`, sorted by name.
    pub fn text<'a>(&'a self, others: impl IntoIterator<Item = Row<'a>>) -> String {
        let mut out = String::with_capacity(128 * 1024);
        process::refresh(self);
        let mut all = self.all();
        all.extend(others);
        all.sort_unstable_by_key(|(head, _)| head.name);

        for (head, metric) in all {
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
