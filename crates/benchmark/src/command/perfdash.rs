//! `--report-perfdash`: a file in the format of Kubernetes' perfdash.
use std::path::PathBuf;
use std::time::SystemTime;

use serde_json::json;

use super::recorder::Measurement;
use super::summary::{latencies, percentile};
use crate::Result;

/// Writes a file into the directory of the variable `ARTIFACTS`, or else into `_artifacts`.
pub fn write(measurement: &Measurement) -> Result<()> {
    let sorted = latencies(measurement);
    let milliseconds = |percent| (percentile(&sorted, percent).unwrap_or(0.0) * 1e3 * 1e4).round() / 1e4;
    let report = json!({
        "version": "v1",
        "dataItems": [{
            "data": { "Perc50": milliseconds(50.0), "Perc90": milliseconds(90.0), "Perc99": milliseconds(99.0) },
            "labels": { "Operation": measurement.operation.to_uppercase() },
            "unit": "ms",
        }],
    });

    let dir = std::env::var_os("ARTIFACTS").filter(|dir| !dir.is_empty());
    let dir = dir.map_or_else(|| PathBuf::from("./_artifacts"), PathBuf::from);
    std::fs::create_dir_all(&dir)?;
    let now = golang::timestamp(SystemTime::now());
    let seconds = now.split('.').next().unwrap_or(&now);
    let path = dir.join(format!("EtcdAPI_benchmark_{}_{seconds}Z.json", measurement.operation));
    std::fs::write(&path, format!("{report:#}"))?;
    println!("Successfully created a JSON perf report at {}", path.display());
    Ok(())
}
