//! The tasks that every member of an etcd cluster runs. Others are a [`crate::Feature`].

pub mod advance;
pub mod certificates;
pub mod compact;
pub mod flags;
pub mod lease;
pub mod publish;
pub mod releases;
pub mod root_user;
pub mod version;

use std::sync::Arc;
use std::time::Duration;

use logging as log;
use replica::FileJob;
use settings::Config;

use crate::handle::Engine;
use crate::thread::mailbox::Sender;

/// Interval at which old snapshots and WAL segments are purged.
const PURGE_INTERVAL: Duration = Duration::from_secs(30);

/// Purges old WAL segments and snapshots periodically, until the member stops.
pub async fn purge(engine: Arc<Engine>, snap: Sender<FileJob>) {
    log_purging(engine.config(), PURGE_INTERVAL);
    loop {
        tokio::select! {
            () = tokio::time::sleep(PURGE_INTERVAL) => {}
            () = engine.wait_stopping() => return,
        }
        if snap.push(FileJob::Purge).is_err() {
            return;
        }
    }
}

/// Logs that old snapshots and WAL segments will be purged.
fn log_purging(config: &Config, interval: Duration) {
    let places =
        [("snap", config.snap_path(), config.max_snapshots), ("wal", config.wal_path(), config.max_wals)];
    for (suffix, dir, keep) in places.into_iter().filter(|(.., keep)| *keep > 0) {
        log::info!(
            "started to purge file",
            "dir" = log::Value::text(dir.display()),
            "suffix" = suffix,
            "max" = keep,
            "interval" = interval
        );
    }
}
