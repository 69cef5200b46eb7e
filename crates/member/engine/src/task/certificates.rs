//! Reports certificates that expire soon, and renews the self-signed ones.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use logging as log;
use settings::Config;
use tls::Expiry;

use crate::handle::Engine;
use crate::listeners;
use crate::stats::Stats;

/// Interval at which the files are checked.
const INTERVAL: Duration = Duration::from_secs(60);
/// A certificate that expires within this time is reported.
const EXPIRES_SOON: Duration = Duration::from_secs(30 * DAY_S);
/// Interval at which an expiring certificate is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(DAY_S);
pub const DAY_S: u64 = 24 * 60 * 60;

/// Returns the time until a certificate expires, which is negative afterwards.
pub fn seconds_left(certificate: &Expiry, now: SystemTime) -> f64 {
    match certificate.not_after.duration_since(now) {
        Ok(left) => left.as_secs_f64(),
        Err(ago) => -ago.duration().as_secs_f64(),
    }
}

/// Runs until the member stops.
pub async fn run(engine: Arc<Engine>) {
    let mut reported = HashMap::new();
    loop {
        let config = engine.config().clone();
        let Some(found) = engine.background().run(move || renew_and_list(&config)).await else { return };

        for certificate in &found {
            report(engine.stats(), certificate, SystemTime::now(), &mut reported);
        }
        *engine.stats().certificates.lock() = found;
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = engine.wait_stopping() => return,
        }
    }
}

/// Renews self-signed certificates that have expired, and returns the expiry of each configured certificate.
fn renew_and_list(config: &Config) -> Vec<Expiry> {
    let dir = Path::new(&config.data_dir).join("fixtures");
    let years = config.self_signed_cert_validity_years;
    let generated = [
        (config.client_auto_tls, "client", listeners::client_urls(config)),
        (config.peer_auto_tls, "peer", config.listen_peer_urls.clone()),
    ];
    for (_, side, urls) in generated.iter().filter(|(is_generated, ..)| *is_generated) {
        if let Err(error) = listeners::certificate(&dir.join(side), urls, years) {
            log::warning!("cannot generate cert", "error" = error.to_string());
        }
    }

    let mut found = [&config.client_tls, &config.peer_tls].map(tls::certificate_expiries).concat();
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found.dedup();
    found
}

/// Sets the metric of a certificate, and warns once a day if it expires soon.
fn report(stats: &Stats, certificate: &Expiry, now: SystemTime, reported: &mut HashMap<String, Instant>) {
    let Expiry { path, not_after } = certificate;
    let left = seconds_left(certificate, now);
    stats.metrics.etcd_tls_certificate_expiry_seconds.with(&[path]).set(left);

    let was_reported = reported.get(path).is_some_and(|at| at.elapsed() < REPORT_INTERVAL);
    if left > EXPIRES_SOON.as_secs_f64() || was_reported {
        return;
    }

    reported.insert(path.clone(), Instant::now());
    let text = if left > 0.0 {
        "certificate expires soon; replace the file (no restart required)"
    } else {
        "certificate has expired; replace the file (no restart required)"
    };
    log::warning!(text, "path" = path, "not-after" = golang::timestamp(*not_after));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_is_reported_once_a_day_during_its_last_month() {
        let stats = Stats::new(false);
        let (now, mut reported) = (SystemTime::now(), HashMap::new());
        let expiry = |path: &str, days| Expiry {
            path: path.into(),
            not_after: now + Duration::from_secs(days * DAY_S),
        };
        report(&stats, &expiry("fresh.pem", 31), now, &mut reported);
        assert!(reported.is_empty());
        report(&stats, &expiry("old.pem", 29), now, &mut reported);
        let first = reported["old.pem"];
        report(&stats, &expiry("old.pem", 29), now, &mut reported);
        assert_eq!(reported["old.pem"], first);
        let left = stats.metrics.etcd_tls_certificate_expiry_seconds.with(&["old.pem"]).get();
        assert!((left - 29.0 * DAY_S as f64).abs() < 1.0, "{left}");
    }
}
