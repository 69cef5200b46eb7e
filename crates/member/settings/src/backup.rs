//! Settings of the continuous backup.

use std::time::Duration;

/// Marks are this far apart, so a shorter interval would only cost requests.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Settings of the continuous backup, which exists only in Balsa.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// `file:///DIR`, or `BUCKET/PREFIX` after `s3://`, `gs://` or `az://`. Empty disables the backup.
    pub url: String,
    /// File with the keys that encrypt the backup.
    pub key_file: String,
    /// Permits a backup without a key file.
    pub unencrypted: bool,
    /// Time between two uploads of entries.
    pub interval: Duration,
    /// Time between two copies of the database.
    pub base_interval: Duration,
    /// Period that stays restorable. With 0, nothing is deleted.
    pub retention: Duration,
    /// Permits asking the metadata service of the cloud for credentials.
    pub cloud_metadata: bool,
}

impl Default for Backup {
    fn default() -> Backup {
        Backup {
            url: String::new(),
            key_file: String::new(),
            unencrypted: false,
            interval: Duration::from_secs(10),
            base_interval: DAY,
            retention: 7 * DAY,
            cloud_metadata: false,
        }
    }
}

impl Backup {
    /// Returns why the settings are invalid.
    pub fn problem(&self) -> Option<&'static str> {
        let has_key = !self.key_file.is_empty();
        if self.url.is_empty() {
            return (has_key || self.unencrypted)
                .then_some("--backup-key-file and --backup-unencrypted require --backup-url");
        }

        if has_key == self.unencrypted {
            Some(
                "--backup-url requires either --backup-key-file (see 'etcdutl backup keygen') or --backup-unencrypted",
            )
        } else if self.interval < INTERVAL_MIN {
            Some("--backup-interval must be at least 100ms")
        } else if self.base_interval < self.interval {
            Some("--backup-base-interval must be at least --backup-interval")
        } else if !self.retention.is_zero() && self.retention < self.interval {
            Some("--backup-retention must be 0 or at least --backup-interval")
        } else {
            None
        }
    }
}
