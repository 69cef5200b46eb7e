//! Tells a member without data whether a cluster has written to its backup.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use settings::Config;

/// Reads the backup. Blocks.
pub type BackupProbe = Arc<dyn Fn() -> BackupContent + Send + Sync>;

/// What a member without data finds in its backup.
pub enum BackupContent {
    /// The backup can be read and written, and no cluster has written to it. Also used if no backup is configured.
    Empty,
    /// A cluster has written to it.
    History { last_timeline: u64 },
    /// It cannot be read or written, for this reason.
    Unusable(String),
}

/// Returns a probe of the backup in `config`.
pub fn backup_probe(config: &Config) -> BackupProbe {
    let config = config.backup.clone();
    let has_seen_history = AtomicBool::new(false);
    Arc::new(move || match super::last_timeline(&config) {
        // A share that is no longer mounted looks like an empty backup.
        Ok(None) if has_seen_history.load(Ordering::Relaxed) => BackupContent::Unusable(
            "its history has disappeared; if you have deleted it to begin anew, restart this member".into(),
        ),
        Ok(None) => BackupContent::Empty,
        Ok(Some(last_timeline)) => {
            has_seen_history.store(true, Ordering::Relaxed);
            BackupContent::History { last_timeline }
        }
        Err(error) => BackupContent::Unusable(error.to_string()),
    })
}
