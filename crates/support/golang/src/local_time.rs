//! Times of log lines. They are in the zone that `TZ` names, or else in that of the system.

use std::time::SystemTime;

use chrono::{DateTime, Local, SecondsFormat};

/// Formats a time like `2026-11-21T21:04:43.940000+0100`, with `Z` for an offset of zero.
pub fn local_timestamp(at: SystemTime) -> String {
    let mut text = DateTime::<Local>::from(at).to_rfc3339_opts(SecondsFormat::Micros, true);
    if !text.ends_with('Z') {
        text.remove(text.len() - ":00".len());
    }
    text
}

/// Formats a time like `2026-11-21T21:04:43+01:00`, with `Z` for an offset of zero.
pub fn local_rfc3339(at: SystemTime) -> String {
    DateTime::<Local>::from(at).to_rfc3339_opts(SecondsFormat::Secs, true)
}
