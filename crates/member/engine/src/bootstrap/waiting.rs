//! What a member without data tells the operator, with or without a members file.

use logging as log;
use settings::Settings;

use crate::probes::Probes;

/// Tells the log and the probes why the member waits.
pub fn announce(config: &Settings, probes: &Probes, reason: &str) {
    log::warning!(
        "this member has no data, and waits",
        "data-dir" = &config.data_dir,
        "reason" = reason.to_owned()
    );
    probes.set_reason(&format!("this member has no data, and waits: {reason}"));
}

/// All members must print the same token. It is new, because each restored cluster begins a timeline.
pub fn restore_token(last_timeline: u64) -> String {
    format!("--initial-cluster-token=restored-after-timeline-{last_timeline}")
}
