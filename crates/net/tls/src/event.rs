//! Reports what a change of a file has caused. This crate has no logger of its own.

use std::sync::OnceLock;

use crate::{ClientCertificate, Error};

/// What a change of the file at `path` has caused.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub enum Event<'a> {
    /// The connection with `remote` is closed, because its certificate is on the revocation list.
    Revoked { path: &'a str, remote: &'a str, error: &'a Error },
    /// The connection with `remote` is closed, because its CA was removed.
    Untrusted { path: &'a str, remote: &'a str, error: &'a Error },
    /// The revocation list cannot be read. Open connections continue, and new ones are refused.
    UnreadableList { path: &'a str, error: &'a Error },
    /// New connections get another certificate.
    Reloaded { path: &'a str, certificate: &'a ClientCertificate },
    /// The first read of the CA file has skipped a damaged block.
    SkippedCa { path: &'a str },
    /// The CA file cannot be read in full. Its previous contents still apply.
    UnreadableCas { path: &'a str, error: &'a Error },
}

static REPORT: OnceLock<fn(Event<'_>)> = OnceLock::new();

/// Sets the function that logs all events of the process. Only the first call has an effect.
pub fn report_events(report: fn(Event<'_>)) {
    REPORT.get_or_init(|| report);
}

pub(crate) fn report(event: Event<'_>) {
    if let Some(report) = REPORT.get() {
        report(event);
    }
}
