//! The size of the file in relation to its data: after puts, with regular compaction, and after a defragmentation.
//! Also the part of the file that stays resident.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use backend::{Backend, Bucket, DefragmentError, Options};
use bytes::Bytes;
use disk::{MemDisk, SpaceReport};
use fastrand::Rng;

const MIXED: Range<usize> = 700..4200;
const PUTS_PER_COMMIT: u64 = 20;
const DELETES_PER_COMMIT: usize = 20;

/// A backend with records of random sizes.
struct Records {
    disk: MemDisk,
    backend: Backend,
    random: Rng,
    sizes: Range<usize>,
    /// Sizes of the stored values, by revision.
    stored: BTreeMap<u64, usize>,
    revision: u64,
}

fn key(revision: u64) -> Bytes {
    [&revision.to_be_bytes()[..], b"_\0\0\0\0\0\0\0\0"].concat().into()
}

impl Records {
    fn new(sizes: Range<usize>, bytes: usize) -> Records {
        let options = Options { growth_bytes: 1 << 20, ..Options::default() };
        let disk = MemDisk::new(0);
        let backend = Backend::open(Arc::new(disk.clone()), "/db".as_ref(), options).unwrap();
        let count = bytes / sizes.start.midpoint(sizes.end);
        let mut records =
            Records { disk, backend, random: Rng::with_seed(1), sizes, stored: BTreeMap::new(), revision: 0 };
        records.put(count);
        records
    }

    fn put(&mut self, count: usize) {
        for _ in 0..count {
            let size = self.random.usize(self.sizes.clone());
            self.revision += 1;
            self.stored.insert(self.revision, size);
            self.backend.put(Bucket::Key, key(self.revision), vec![self.revision as u8; size].into());
            if self.revision.is_multiple_of(PUTS_PER_COMMIT) {
                self.backend.commit().unwrap();
            }
        }
        self.backend.commit().unwrap();
    }

    /// Deletes random records in ascending order, like a compaction.
    fn delete(&mut self, count: usize) {
        let mut revisions = self.random.choose_multiple(self.stored.keys().copied(), count);
        revisions.sort_unstable();
        for part in revisions.chunks(DELETES_PER_COMMIT) {
            for revision in part {
                self.stored.remove(revision);
                self.backend.delete(Bucket::Key, &key(*revision));
            }
            self.backend.commit().unwrap();
        }
    }

    /// Defragments the file, and returns by how many bytes it grew in the meantime.
    fn defragment(&mut self) -> u64 {
        let (before, mut growth) = (self.backend.size(), 0);
        self.backend.start_defragment();
        while self.backend.committer().commit_sealed().unwrap() {
            growth = growth.max(self.backend.size().saturating_sub(before));
        }
        growth
    }

    /// Checks the content, and returns the size of the file divided by that of the values.
    fn checked_ratio(&self) -> f64 {
        assert!(self.backend.check().is_empty());
        let expected = self.stored.iter().map(|(n, size)| (key(*n), Bytes::from(vec![*n as u8; *size])));
        assert!(self.backend.range(Bucket::Key, &[], None).map(Result::unwrap).eq(expected));
        self.backend.size() as f64 / self.stored.values().sum::<usize>() as f64
    }
}

#[test]
fn leaves_have_little_padding() {
    for sizes in [700, 1400, 2100, 3000, 4200].map(|size| size..size + 1).into_iter().chain([MIXED]) {
        let ratio = Records::new(sizes.clone(), 4 << 20).checked_ratio();
        println!("{sizes:?}: {ratio:.3}");
        assert!(ratio < 1.2, "{sizes:?}: {ratio}");
    }
}

#[test]
fn file_stays_small_with_regular_compaction() {
    for (sizes, percent) in [(MIXED, 5), (MIXED, 30), (MIXED, 80), (2100..2101, 20), (4200..4201, 20)] {
        let mut records = Records::new(sizes.clone(), 8 << 20);
        let count = records.stored.len() * percent / 100;
        for _ in 0..400 / percent {
            records.delete(count);
            records.put(count);
        }
        let ratio = records.checked_ratio();
        println!("{sizes:?}, {percent} %: {ratio:.3}");
        assert!(ratio < 1.25, "{sizes:?}, {percent} %: {ratio}");
    }
}

#[test]
fn defragmentation_closes_gaps_that_are_smaller_than_the_leaves() {
    let large = 500_000..1_500_000;
    for (first, later) in
        [(MIXED, MIXED), (MIXED, large.clone()), (40_000..90_000, large.clone()), (large.clone(), large)]
    {
        let mut records = Records::new(first.clone(), 24 << 20);
        records.sizes = later.clone();
        records.put((24 << 20) / later.end);
        records.delete(records.stored.len() / 3);
        let growth = records.defragment();
        let free = records.backend.size() - records.backend.size_in_use();
        println!("{first:?}, {later:?}: {free} bytes free, grew by {growth}");
        assert!(free < 1 << 20 && growth < 8 << 20);
        assert!(records.checked_ratio() < 1.2);
    }
}

#[test]
fn defragmentation_stops_extending_the_file_if_a_reader_pins_the_moved_pages() {
    let mut records = Records::new(40_000..90_000, 40 << 20);
    records.delete(records.stored.len() / 2);
    records.sizes = 1_000_000..1_000_001;
    records.put(20);
    let _reader = records.backend.read();
    assert!(records.defragment() < 8 << 20);
    assert_eq!(records.backend.defragment_error(), Some(DefragmentError::Pinned));
}

fn half_deleted(bytes: usize) -> Records {
    let mut records = Records::new(MIXED, bytes);
    for revision in 1..records.revision / 2 {
        records.stored.remove(&revision);
        records.backend.delete(Bucket::Key, &key(revision));
    }
    records.backend.commit().unwrap();
    records
}

#[test]
fn defragmentation_in_place_works_on_a_full_disk() {
    let mut records = half_deleted(1 << 20);
    records.disk.leave_free(0);
    records.defragment();
    assert!(records.backend.defragment_error().is_none() && records.checked_ratio() < 1.4);
}

#[test]
fn defragmentation_leaves_space_if_overwriting_takes_some() {
    for (report, left_mib) in [(SpaceReport::Exact, 4), (SpaceReport::HidesCopies, 2)] {
        let mut records = half_deleted(12 << 20);
        records.disk.set_copy_on_write(true);
        records.disk.set_space_report(report);
        records.disk.leave_free(5 << 20);
        for _ in 0..3 {
            records.defragment();
            assert!(matches!(records.backend.defragment_error(), Some(DefragmentError::DiskFull { .. })));
        }
        assert!(records.disk.left_bytes() > Some(left_mib << 20), "{report:?}");
    }
}

#[test]
fn defragmentation_moves_nothing_unless_there_is_space_to_move_all() {
    let mut records = half_deleted(12 << 20);
    records.disk.set_copy_on_write(true);
    records.disk.leave_free(20 << 20);
    records.defragment();
    assert!(matches!(records.backend.defragment_error(), Some(DefragmentError::DiskFull { .. })));
    assert!(records.disk.left_bytes() > Some((20 << 20) - (64 << 10)), "{:?}", records.disk.left_bytes());
}

#[test]
fn step_that_meets_a_full_disk_is_rolled_back() {
    let mut failures = 0;
    // The disk fills within each page that the defragmentation writes, including the meta pages.
    for pages in 0..70 {
        let mut records = half_deleted(400 << 10);
        records.disk.set_copy_on_write(true);
        records.disk.set_space_report(SpaceReport::HidesSize);
        records.disk.leave_free(pages * 4096 + 1024);
        records.defragment();
        failures += u64::from(records.backend.defragment_error().is_some());
        records.disk.set_capacity(None);
        let reopen =
            |disk: MemDisk| Backend::open(Arc::new(disk), "/db".as_ref(), Options::default()).unwrap();
        assert!(reopen(records.disk.copy_after_crash(pages)).check().is_empty());
        records.put(10);
        records.defragment();
        assert!(records.backend.defragment_error().is_none() && records.checked_ratio() < 1.7, "{pages}");
        assert_eq!(
            reopen(records.disk.crash(pages)).size_in_use(),
            records.backend.size_in_use(),
            "no page is lost"
        );
    }
    assert!(failures > 20, "{failures}");
}

#[test]
#[cfg(target_os = "linux")]
fn commit_releases_the_pages_that_a_compaction_has_scanned() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().canonicalize().unwrap().join("db");
    let resident_kib = || -> u64 {
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let (_, map) = maps.split_once(path.to_str().unwrap()).unwrap();
        map.split_whitespace().skip_while(|word| *word != "Rss:").nth(1).unwrap().parse().unwrap()
    };
    let mut backend = Backend::open(Arc::new(disk::OsDisk), &path, Options::default()).unwrap();
    (1..8000).for_each(|revision| backend.put(Bucket::Key, key(revision), vec![1; 3000].into()));
    backend.commit().unwrap();
    let mut pruning = backend::Pruning::default();
    for (key, value) in backend.range(Bucket::Key, &[], None).map(Result::unwrap) {
        pruning.keep(&key, &value);
    }
    pruning.delete(&key(1), &[]);
    let scanned_kib = resident_kib();
    backend.prune(pruning);
    backend.commit().unwrap();
    assert!(resident_kib() < scanned_kib / 4, "{} of {scanned_kib} KiB", resident_kib());
}
