//! What a client can tell about the load of members that do not count it, such as those of Go etcd.
use std::time::Duration;

use client::{Client, range};
use proto::etcdserverpb::WatchCreateRequest;
use tokio::time::{Instant, timeout_at};
use usage::{Counts, Name, Report};

use super::{Row, rows};
use crate::members::{self, Target, reason};
use crate::metrics::Metrics;

/// A watch ends at this weight, about 15,000 changes or 16 MB, so that it adds little to an overload.
const WEIGHT_MAX: u64 = 64 << 20;

/// Watches all keys for up to `window`, and returns the changes by prefix.
pub async fn writes(client: &Client, window: Duration) -> Result<Vec<Row>, String> {
    let (key, range_end) = range::prefix(b"");
    let mut watcher = client.watch(WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() });
    let start = Instant::now();
    let mut weight = 0;
    let mut changes = Vec::new();

    while weight < WEIGHT_MAX
        && let Ok(response) = timeout_at(start + window, watcher.next()).await
    {
        let response = response.map_err(|error| reason(&error))?.ok_or("the watch has ended")?;
        if response.canceled {
            return Err(response.cancel_reason);
        }
        for kv in response.events.iter().flat_map(|event| &event.kv) {
            let received_bytes = (kv.key.len() + kv.value.len()) as u64;
            let counts = Counts { requests: 1, keys: 1, received_bytes, ..Counts::default() };
            weight += counts.weight();
            changes.push(row(usage::prefix_text(usage::prefix_of(&kv.key)), counts));
        }
    }
    Ok(rows::sum([(&changes[..], start.elapsed().as_secs_f64())]))
}

/// Returns a report for each member that only has the requests of its methods during `window`.
pub async fn methods(
    client: &Client,
    targets: &[Target],
    urls: &[String],
    window: Duration,
) -> Vec<Result<Report, String>> {
    let start = Instant::now();
    let before = members::metrics(client, targets, urls).await;
    tokio::time::sleep_until(start + window).await;
    let seconds = start.elapsed().as_secs_f64();
    let after = members::metrics(client, targets, urls).await;
    let reports = before.into_iter().zip(after).map(|(before, after)| {
        let methods = crate::load::methods(&Metrics::parse(&before?), &Metrics::parse(&after?), seconds);
        let methods = methods.iter().map(|method| {
            let requests = (method.rate * seconds).round() as u64;
            row(with_service(&method.name).to_owned(), Counts { requests, ..Counts::default() })
        });
        Ok(Report { seconds, methods: methods.collect(), ..Report::default() })
    });
    reports.collect()
}

/// Returns the name that members of Balsa report, such as `KV/Put` for `Put`.
fn with_service(method: &str) -> &str {
    let path = proto::methods::PATHS.iter().find(|path| path.rsplit('/').next() == Some(method));
    path.and_then(|path| path.rsplit('.').next()).unwrap_or(method)
}

fn row(name: String, counts: Counts) -> usage::Row {
    usage::Row { name: Name { name, ..Name::default() }, counts }
}
