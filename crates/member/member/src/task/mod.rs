//! Background tasks of a member.

pub mod advance;
pub mod backup;
pub mod certificates;
pub mod compact;
pub mod corruption;
pub mod integrity;
pub mod lease;
pub mod publish;
pub mod space;
pub mod version;

use std::sync::Arc;
use std::time::Duration;

use logging as log;
use replica::FileJob;

use crate::config::Config;
use crate::member::Member;
use crate::thread::mailbox::Sender;

/// Interval at which old snapshots and WAL segments are purged.
const PURGE_INTERVAL: Duration = Duration::from_secs(30);

/// Purges old WAL segments and snapshots periodically, until the member stops.
pub async fn purge(member: Arc<Member>, snap: Sender<FileJob>) {
    log_purging(&member.config, PURGE_INTERVAL);
    loop {
        tokio::select! {
            () = tokio::time::sleep(PURGE_INTERVAL) => {}
            () = member.wait_stopping() => return,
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
