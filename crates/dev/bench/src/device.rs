//! The kernel's counters of the block device below a directory. They include the writes of all programs.
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use benchmark::report::Figure;

use crate::Result;

pub const BYTES: &str = "written to the device, kB per put";
pub const FLUSHES: &str = "flushes of the device per put";

/// The unit of the counters, on any device.
const SECTOR_BYTES: u64 = 512;

#[derive(Debug, PartialEq)]
struct Counters {
    written_bytes: u64,
    flushes: u64,
}

impl Counters {
    fn read(dir: &Path) -> Option<Counters> {
        let number = dir.metadata().ok()?.dev();
        let major = (number >> 8) & 0xfff;
        let minor = (number & 0xff) | ((number >> 12) & 0xf_ff00);
        let device = Path::new("/sys/dev/block").join(format!("{major}:{minor}"));
        // The kernel counts flushes only for whole disks.
        let file = if device.join("partition").exists() { "../stat" } else { "stat" };
        Counters::parse(&std::fs::read_to_string(device.join(file)).ok()?)
    }

    /// Parses the format of Linux's Documentation/block/stat.rst, which has flushes since version 5.5.
    fn parse(line: &str) -> Option<Counters> {
        let field = |index| line.split_whitespace().nth(index)?.parse::<u64>().ok();
        Some(Counters { written_bytes: field(6)? * SECTOR_BYTES, flushes: field(15).unwrap_or(0) })
    }
}

/// Runs a load that returns its number of puts. Returns the figures for which the device has counters.
pub fn per_put(dir: &Path, load: impl FnOnce() -> Result<u64>) -> Result<Vec<Figure>> {
    let before = Counters::read(dir);
    let puts = load()? as f64;
    let Some((before, after)) = before.zip(Counters::read(dir)) else {
        eprintln!(
            "bytes and flushes are not measured: {} has no block device with counters; use --dir on ext4 or XFS",
            dir.display()
        );
        return Ok(Vec::new());
    };
    let mut figures =
        vec![Figure::less(BYTES, (after.written_bytes - before.written_bytes) as f64 / 1e3 / puts)];
    if after.flushes == 0 {
        eprintln!(
            "flushes are not measured: the device of {} has no write cache or no counter",
            dir.display()
        );
    } else {
        figures.push(Figure::less(FLUSHES, (after.flushes - before.flushes) as f64 / puts));
    }
    Ok(figures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_old_and_new_kernels_are_parsed() {
        let old = "  1 2 3 4 5 6 7 8 9 10 11";
        let counters = |flushes| Some(Counters { written_bytes: 3584, flushes });
        assert_eq!(Counters::parse(old), counters(0));
        assert_eq!(Counters::parse(&format!("{old} 12 13 14 15 16 17")), counters(16));
        assert_eq!(Counters::parse(""), None);
    }
}
