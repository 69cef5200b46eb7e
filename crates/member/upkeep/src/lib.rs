//! The background features of a member. Each has a folder with its state, tasks, routes and metrics, implements
//! [`Feature`], and is listed in [`Upkeep::features`]. A stopped member shares [`members_file`] and [`reports`].
#![allow(missing_docs, rustdoc::private_intra_doc_links, reason = "internal crate")]

mod backup;
mod faults;
mod integrity;
mod members;
pub mod members_file;
pub mod reports;
mod sender;
mod space;

use std::sync::Arc;

use engine::end_reason::StartError;
use engine::{Engine, Feature};
use objects::Remote;
use settings::Config;
use tokio::sync::Notify;

use self::backup::Backup;
pub use self::backup::probe::{BackupContent, BackupProbe, backup_probe};
pub use ::backup::Error as BackupError;
use faults::Faults;
use integrity::Integrity;
pub use integrity::survey::Survey;
use members::Members;
pub use members::recoveries::{ApprovedRecovery, Recoveries};
use space::Space;

/// Lets the features stop a run.
pub struct Stops {
    /// Time after the start for which the member does not stop for a repair.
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
    pub fn open(config: &Config) -> Result<Upkeep, StartError> {
        Ok(Upkeep { backup_store: backup::open(&config.backup)? })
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
