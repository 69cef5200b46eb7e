//! A burst of writes outruns the backup on a small volume. The clock is simulated.

use super::*;

const MB: u64 = 1_000_000;
const VOLUME_BYTES: u64 = 128 * MB;
/// More than twice what the volume can keep beside the database.
const ENTRIES: u64 = 150;

#[derive(Clone, Copy)]
struct Burst {
    /// Time for the upload of one entry. A write takes one millisecond.
    upload_ms: u64,
    is_leader: bool,
    /// The time at which another member becomes the leader, and this one must accept its entries.
    deposed_ms: u64,
    /// The time at which another program takes all but 14 MB of the free space.
    filled_ms: u64,
}

const HEALTHY: Burst = Burst { upload_ms: 5, is_leader: true, deposed_ms: u64::MAX, filled_ms: u64::MAX };
const DOWN: Burst = Burst { upload_ms: u64::MAX, ..HEALTHY };

#[derive(Debug, PartialEq)]
struct Outcome {
    has_gap: bool,
    waited_ms: u64,
}

impl Burst {
    /// Writes entries of 1 MB beside a database of 40 MB, and takes a snapshot after each. A full volume fails the write.
    fn run(self) -> Outcome {
        let dir = Path::new("/wal");
        let disk = Arc::new(disk::MemDisk::new(0));
        disk.set_volume_bytes(VOLUME_BYTES);
        let database = disk.open(Path::new("/db"), disk::Open::create(0o600)).unwrap();
        database.set_len(40 * MB).unwrap();
        let mut wal = Wal::create(disk.clone(), dir, b"id", wal::Options::default()).unwrap();
        let keep = Retention { segments: 5, snapshots: 0 };
        let mut files = SnapshotFiles::new(disk.clone(), dir.into(), dir.into(), keep, Index(0));
        files.push(FileJob::Hold(Some(Index(1))));

        let mut outcome = Outcome { has_gap: false, waited_ms: 0 };
        let mut written = 0;
        let mut uploaded = 1;
        for now_ms in 1.. {
            if now_ms == self.filled_ms {
                database.set_len(40 * MB + disk.free_bytes(dir).unwrap() - 14 * MB).unwrap();
                files.push(FileJob::Purge);
            }
            if now_ms % self.upload_ms == 0 && uploaded < written && !outcome.has_gap {
                uploaded += 1;
                files.push(FileJob::Hold(Some(Index(uploaded))));
            }

            files.observe(Duration::from_millis(now_ms), self.is_leader && now_ms < self.deposed_ms);
            while files.next_step().is_some() {
                files.step().unwrap();
            }
            let oldest = Wal::oldest_segment(&*disk, dir).unwrap();
            outcome.has_gap |= oldest.is_some_and(|oldest| oldest.start > Index(uploaded + 1));

            if files.backup_wait().is_some() {
                outcome.waited_ms += 1;
            } else if written == ENTRIES {
                break;
            } else {
                written += 1;
                files.push(FileJob::Release(write(&mut wal, Index(written))));
            }
        }
        outcome
    }
}

/// Appends an entry with a snapshot of it, and releases the earlier segments.
fn write(wal: &mut Wal, index: Index) -> Index {
    let term = Term(1);
    let entry = Entry { index, term, data: vec![0; MB as usize].into(), ..Entry::default() };
    wal.append(Some(&raft::HardState { term, commit: index, ..Default::default() }), &[entry]).unwrap();
    wal.save_snapshot(&SnapshotRecord { index, term, conf_state: Some(Default::default()) }).unwrap();
    wal.sync().unwrap();
    wal.release().unwrap()
}

#[test]
fn writes_wait_for_a_backup_that_a_burst_outruns() {
    let outcome = HEALTHY.run();
    assert!(!outcome.has_gap && (1..950).contains(&outcome.waited_ms), "{outcome:?}");
}

#[test]
fn writes_do_not_wait_while_the_log_has_room() {
    assert_eq!(Burst { upload_ms: 1, ..HEALTHY }.run(), Outcome { has_gap: false, waited_ms: 0 });
}

#[test]
fn slow_or_failed_store_gets_its_gap_after_less_than_a_second() {
    for burst in [Burst { upload_ms: 50, ..HEALTHY }, DOWN] {
        assert_eq!(burst.run(), Outcome { has_gap: true, waited_ms: 950 });
    }
}

#[test]
fn follower_purges_without_waiting() {
    assert_eq!(Burst { is_leader: false, ..HEALTHY }.run(), Outcome { has_gap: true, waited_ms: 0 });
}

#[test]
fn wait_ends_with_the_leadership_or_the_free_space() {
    for burst in [Burst { deposed_ms: 200, ..DOWN }, Burst { filled_ms: 200, ..DOWN }] {
        let outcome = burst.run();
        assert!(outcome.has_gap && (1..200).contains(&outcome.waited_ms), "{outcome:?}");
    }
}
