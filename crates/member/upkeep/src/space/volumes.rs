//! Measures the volumes of this member.
//!
//! A scrape only reads the last result, because a disk may hang.

use std::time::Duration;

use disk::{Disk, OsDisk, Volume};
use engine::metrics::{Family, Gauge};

use super::Space;

pub(super) const INTERVAL: Duration = Duration::from_secs(5);

engine::define_metrics! {
    balsa_disk_database_limit_bytes: Gauge = "gauge" Gauge::default(),
        "The largest database that the volume of this member holds, or 0 if its file system has no such limit.";
    balsa_disk_free_bytes: Family<Gauge> = "gauge" Family::new(&["dir"], Gauge::default),
        "Space that this member can still use on the file system of its database or its WAL, if that is reported.";
    balsa_disk_size_bytes: Family<Gauge> = "gauge" Family::new(&["dir"], Gauge::default),
        "Total size of the file system of the database or the WAL, without its reserves, if that is reported.";
    balsa_quota_configured_bytes: Gauge = "gauge" Gauge::default(),
        "The value of --quota-backend-bytes. etcd_server_quota_backend_bytes is lower if the volumes of a quorum cannot hold it.";
}

/// Keeps the limits of this member, its metrics and the free space current, since volumes grow. Never returns.
pub async fn measure(space: &Space) {
    let Space { engine, metrics, .. } = space;
    metrics.balsa_quota_configured_bytes.set(engine.store().quota().configured_bytes.unwrap_or(0) as f64);
    loop {
        let member = engine.clone();
        let work = move || {
            let volumes = member.measure_volumes();
            let config = member.config();
            let dirs =
                [("database", volumes.database, config.snap_path()), ("wal", volumes.log, config.wal_path())];
            dirs.map(|(name, volume, dir)| (name, volume, OsDisk.free_bytes(&dir)))
        };

        for (name, volume, free_bytes) in engine.background().run(work).await.into_iter().flatten() {
            if name == "database" {
                *space.disk_free_bytes.lock() = *free_bytes.as_ref().unwrap_or(&u64::MAX);
            }
            if let Some(free_bytes) = free_bytes.ok().filter(|_| volume != Volume::UNKNOWN) {
                metrics.balsa_disk_free_bytes.with(&[name]).set(free_bytes as f64);
                metrics.balsa_disk_size_bytes.with(&[name]).set(volume.bytes as f64);
            }
        }
        metrics.balsa_disk_database_limit_bytes.set(engine.volume_limit().unwrap_or(0) as f64);
        tokio::time::sleep(INTERVAL).await;
    }
}
