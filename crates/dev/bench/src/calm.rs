//! Waits until the disk has finished the work that an earlier run has left.
//!
//! A disk can stall for hundreds of milliseconds while it discards deleted files. A virtual disk also does so for many
//! seconds after large writes have been synced. The kernel sees no pending work then, so only the time of a sync tells.
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use crate::Result;
use crate::options::{Length, Options};
use crate::scenario::settle;

/// A sync that takes longer is a stall.
const SYNC_MAX: Duration = Duration::from_millis(50);
const SYNC_INTERVAL: Duration = Duration::from_millis(10);
/// Stalls of a virtual disk can be two seconds apart.
const CALM_TIME: Duration = Duration::from_millis(2_500);
const WAIT_MAX: Duration = Duration::from_secs(30);

/// Syncs the file system of the data, and waits until small syncs have been fast for a while.
pub fn await_calm_disk(options: &Options) -> Result<()> {
    settle(&options.dir, Duration::ZERO)?;
    if options.scale.length == Length::Short {
        return Ok(());
    }

    let file = tempfile::tempfile_in(&options.dir)?;
    let start = Instant::now();
    let mut calm_since = start;
    while calm_since.elapsed() < CALM_TIME {
        if start.elapsed() > WAIT_MAX {
            eprintln!(
                "syncs still take over {SYNC_MAX:?} after {WAIT_MAX:?}; expect noise, or choose another --dir"
            );
            break;
        }

        let sync_start = Instant::now();
        file.write_all_at(&[1; 512], 0)?;
        file.sync_data()?;
        if sync_start.elapsed() > SYNC_MAX {
            calm_since = Instant::now();
        }
        std::thread::sleep(SYNC_INTERVAL);
    }
    Ok(())
}
