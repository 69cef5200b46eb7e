//! Copies the database of a member to a temporary file.
//!
//! The copy contains Secrets. Its file has no name, so that it is removed however the process ends.
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use backend::ReadTx;
use disk::OsDisk;
use http::StatusCode;
use tokio::time::timeout;

use super::{Cluster, blocking};
use crate::problem::{Problem, Result};

const SILENCE_MAX: Duration = Duration::from_secs(30);
const BATCH_BYTES: usize = 4 << 20;

impl Cluster {
    /// Calls `report` with the bytes that have arrived, and their total.
    pub(crate) async fn download(&self, report: impl Fn(u64, u64)) -> Result<ReadTx> {
        let mut file = tempfile::tempfile().map_err(not_stored)?;
        let space = rustix::fs::fstatvfs(&file).map_err(not_stored)?;
        let mut incoming = self.client.snapshot().await?;
        let mut received = 0_u64;
        let mut batch = Vec::new();
        while let Some(piece) =
            timeout(SILENCE_MAX, incoming.next()).await.map_err(|_| client::Error::Deadline)??
        {
            received += piece.blob.len() as u64;
            let total = received.saturating_add(piece.remaining_bytes);
            // A member may use the same disk.
            if total > space.f_bavail.saturating_mul(space.f_frsize) / 2 {
                return Err(not_stored(io::ErrorKind::StorageFull));
            }
            batch.extend_from_slice(&piece.blob);
            if batch.len() >= BATCH_BYTES {
                let batch = std::mem::take(&mut batch);
                file = blocking(move || file.write_all(&batch).map(|()| file).map_err(not_stored)).await?;
                report(received, total);
            }
        }

        blocking(move || {
            file.write_all(&batch).map_err(not_stored)?;
            Ok(ReadTx::open(&OsDisk, Path::new(&format!("/dev/fd/{}", file.as_raw_fd())))?)
        })
        .await
    }
}

fn not_stored(cause: impl std::fmt::Display) -> Problem {
    Problem::new(
        StatusCode::INSUFFICIENT_STORAGE,
        format!("A temporary copy of the database cannot be stored: {cause}."),
        "Restart the console with `TMPDIR` set to a directory with space for twice the database.",
    )
}
