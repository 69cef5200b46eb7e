//! Counts the TLS handshakes that fail, and remembers the recent ones.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tls::{Defect, ErrorKind};
use usage::connections::{FailedHandshakes, Reason};

/// Limit on the remembered combinations of host and reason, for each side.
const RECENT_MAX: usize = 64;
/// An error may quote a certificate, which the other side chooses.
const ERROR_CHARS_MAX: usize = 300;
/// A failure is forgotten after this time. Clients of gRPC try again after at most two minutes.
const RETENTION: Duration = Duration::from_secs(600);

/// Returns why a handshake has failed, or `None` if the other side has only gone away, as a TCP health check does.
pub fn reason(kind: &ErrorKind) -> Option<Reason> {
    Some(match kind {
        ErrorKind::Abandoned => return None,
        ErrorKind::NoCertificate => Reason::NoCertificate,
        ErrorKind::Unverified { defect: Defect::UnknownAuthority, .. } => Reason::UntrustedCertificate,
        ErrorKind::Unverified { defect: Defect::Expired, .. } => Reason::ExpiredCertificate,
        ErrorKind::Unverified { .. } | ErrorKind::Disallowed => Reason::InvalidCertificate,
        ErrorKind::Alert(alert) if is_about_certificate(*alert) => Reason::Refused,
        ErrorKind::NotTls => Reason::NotTls,
        _ => Reason::Other,
    })
}

fn is_about_certificate(alert: tls::Alert) -> bool {
    use tls::Alert::*;
    matches!(
        alert,
        BadCertificate
            | UnsupportedCertificate
            | CertificateRevoked
            | CertificateExpired
            | CertificateUnknown
            | CertificateRequired
            | UnknownCA
            // A CA of the same name, but with another key.
            | DecryptError
    )
}

/// The failed handshakes with clients, or those with peers.
#[derive(Default)]
pub struct Handshakes(Mutex<State>);

#[derive(Default)]
struct State {
    counts: BTreeMap<Reason, u64>,
    /// The most recent first.
    recent: VecDeque<(Instant, FailedHandshakes)>,
}

impl Handshakes {
    /// Records a failure with the host at `address`.
    pub fn add(&self, address: String, reason: Reason, error: &str, now: Instant) {
        let State { counts, recent } = &mut *self.0.lock();
        *counts.entry(reason).or_default() += 1;

        recent.retain(|(at, _)| now - *at < RETENTION);
        let same = recent.iter().position(|(_, known)| known.address == address && known.reason == reason);
        let earlier = same.and_then(|at| recent.remove(at));
        let count = earlier.map_or(0, |(_, known)| known.count) + 1;

        let error = error.chars().take(ERROR_CHARS_MAX).collect();
        recent.push_front((now, FailedHandshakes { address, reason, error, count, last_s_ago: 0 }));
        recent.truncate(RECENT_MAX);
    }

    /// Returns the number of failures since the start.
    pub fn count(&self, reason: Reason) -> u64 {
        self.0.lock().counts.get(&reason).copied().unwrap_or(0)
    }

    /// Returns the recent failures, the latest first.
    pub fn recent(&self, now: Instant) -> Vec<FailedHandshakes> {
        let state = self.0.lock();
        let recent = state.recent.iter().filter(|(at, _)| now - *at < RETENTION);
        recent
            .map(|(at, failed)| FailedHandshakes { last_s_ago: (now - *at).as_secs(), ..failed.clone() })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_merged_bounded_and_forgotten_but_stay_counted() {
        let (handshakes, start) = (Handshakes::default(), Instant::now());
        for host in (0..100).chain([99]) {
            handshakes.add(format!("10.0.0.{host}"), Reason::Refused, &"x".repeat(1000), start);
        }

        let recent = handshakes.recent(start + Duration::from_secs(7));
        let latest = &recent[0];
        assert_eq!((recent.len(), latest.error.len()), (64, 300));
        assert_eq!((latest.address.as_str(), latest.count, latest.last_s_ago), ("10.0.0.99", 2, 7));
        assert!(handshakes.recent(start + RETENTION).is_empty());
        assert_eq!(handshakes.count(Reason::Refused), 101);
    }
}
