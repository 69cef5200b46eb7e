//! The background features of a member. Each has a folder with its state, tasks, routes and metrics, implements
//! [`Feature`], and is listed in [`Upkeep::features`].

mod backup;
mod faults;
mod integrity;
mod members;
mod sender;
mod space;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use engine::bootstrap::{BackupContent, StartError};
use engine::{Engine, Feature};
use objects::Remote;
use settings::Settings;
use tokio::sync::Notify;

use self::backup::Backup;
use faults::Faults;
use integrity::Integrity;
pub use integrity::repair::Repairer;
use members::Members;
pub use members::stopped;
use space::Space;
use stopped::Recoveries;

/// Lets the features stop a run.
pub struct Stops {
    /// See [`lifecycle::Table::repair_delay_ms`].
    pub repair_delay_ms: u64,
    /// Notified when the member must stop for a repair.
    pub repair: Arc<Notify>,
    /// Gets an approved recovery.
    pub recoveries: Arc<Recoveries>,
}

/// What the features open before the engine starts, so that wrong settings leave no data directory behind.
pub struct Upkeep {
    backup_store: Option<Remote>,
}

impl Upkeep {
    /// Checks the settings, and the files that they name.
    pub fn open(config: &Settings) -> Result<Upkeep, StartError> {
        Ok(Upkeep { backup_store: backup::open(&config.backup)? })
    }

    /// Returns the function for [`engine::Hooks::backup_has_history`].
    pub fn backup_probe(config: &Settings) -> engine::bootstrap::BackupProbe {
        let config = config.backup.clone();
        let has_seen_history = AtomicBool::new(false);
        Arc::new(move || match backup::last_timeline(&config) {
            // A share that is no longer mounted looks like an empty backup.
            Ok(None) if has_seen_history.load(Ordering::Relaxed) => BackupContent::Unusable(
                "its history has disappeared; if you have deleted it to begin anew, restart this member"
                    .into(),
            ),
            Ok(None) => BackupContent::Empty,
            Ok(Some(last_timeline)) => {
                has_seen_history.store(true, Ordering::Relaxed);
                BackupContent::History { last_timeline }
            }
            Err(error) => BackupContent::Unusable(error.to_string()),
        })
    }

    /// Whether a feature may need any entry of the log when it starts.
    pub fn holds_log(&self) -> bool {
        self.backup_store.is_some()
    }

    /// Returns all features, in the order of their fields on the health page.
    pub fn features(self, engine: &Arc<Engine>, stops: &Stops) -> Vec<Arc<dyn Feature>> {
        let integrity = Arc::new(Integrity::new(engine.clone(), stops.repair_delay_ms, stops.repair.clone()));
        let backup = Arc::new(Backup::new(engine.clone(), integrity.clone(), self.backup_store));
        let mut features: Vec<Arc<dyn Feature>> = vec![
            Arc::new(Space::new(engine.clone())),
            integrity,
            backup,
            Arc::new(Faults::new(engine.clone())),
        ];
        if !engine.config().members_file.is_empty() {
            features.push(Arc::new(Members::new(engine.clone(), stops.recoveries.clone())));
        }
        features
    }
}
