//! Faults of the simulated disk.
#![allow(clippy::unwrap_used, unsafe_code)]

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::Path;

use disk::{Disk, File, MemDisk, Open, StableBorrows};

const SEEDS: std::ops::Range<u64> = 0..200;

/// Returns a disk with a durable file `/d/f` that contains `durable`.
fn disk_with(durable: &[u8]) -> (MemDisk, std::sync::Arc<dyn File>) {
    let disk = MemDisk::new(7);
    disk.create_dir_all(Path::new("/d"), 0o700).unwrap();
    let file = disk.open(Path::new("/d/f"), Open::create_new(0o600)).unwrap();
    file.write_at(durable, 0).unwrap();
    file.sync().unwrap();
    disk.sync_dir(Path::new("/d")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    (disk, file)
}

fn content(disk: &MemDisk, path: &str) -> Option<Vec<u8>> {
    let file = disk.open(Path::new(path), Open::read()).ok()?;
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    Some(bytes)
}

/// Returns all possible contents of `/d/f` if a crash follows `change`.
fn crash_outcomes(durable: &[u8], change: impl Fn(&MemDisk, &dyn File)) -> BTreeSet<Option<Vec<u8>>> {
    SEEDS
        .map(|seed| {
            let (disk, file) = disk_with(durable);
            change(&disk, &*file);
            content(&disk.crash(seed), "/d/f")
        })
        .collect()
}

#[test]
fn synced_content_is_durable() {
    let restarted = crash_outcomes(b"old", |_, file| {
        file.write_at(b"new", 0).unwrap();
        file.sync().unwrap();
    });
    assert_eq!(restarted, BTreeSet::from([Some(b"new".to_vec())]));
}

#[test]
fn unsynced_writes_are_lost_or_kept_independently() {
    let restarted = crash_outcomes(b"....", |_, file| {
        file.write_at(b"a", 0).unwrap();
        file.write_at(b"b", 2).unwrap();
    });
    let expected = ["....", "a...", "..b.", "a.b."];
    assert_eq!(restarted, expected.iter().map(|s| Some(s.as_bytes().to_vec())).collect());
}

#[test]
fn writes_are_torn_only_at_sector_boundaries() {
    let mut torn = 0;
    for restarted in crash_outcomes(&[b'.'; 2048], |_, file| file.write_at(&[b'x'; 1300], 100).unwrap()) {
        let restarted = restarted.unwrap();
        assert_eq!(restarted.len(), 2048);
        for (from, to) in [(100, 512), (512, 1024), (1024, 1400)] {
            assert!(
                restarted[from..to].iter().all(|b| *b == restarted[from]),
                "a sector is written completely or not at all"
            );
        }
        assert!(restarted[..100].iter().chain(&restarted[1400..]).all(|b| *b == b'.'));
        torn += usize::from(restarted[100] != restarted[512] || restarted[512] != restarted[1024]);
    }
    assert!(torn > 2, "{torn}");
}

#[test]
fn unsynced_change_of_length_may_be_lost() {
    let lens = |change: fn(&dyn File)| -> BTreeSet<usize> {
        crash_outcomes(&[1; 1000], |_, file| change(file))
            .into_iter()
            .map(|restarted| restarted.unwrap().len())
            .collect()
    };
    assert_eq!(lens(|file| file.set_len(10).unwrap()), BTreeSet::from([10, 1000]));
    assert_eq!(lens(|file| file.allocate(5000).unwrap()), BTreeSet::from([1000, 5000]));
}

#[test]
fn extending_write_may_leave_zeros() {
    let restarted = crash_outcomes(b"", |_, file| file.write_at(&[1; 512], 0).unwrap());
    assert_eq!(restarted, BTreeSet::from([Some(vec![]), Some(vec![0; 512]), Some(vec![1; 512])]));
}

#[test]
fn unsynced_rename_is_atomic_and_may_be_lost() {
    let mut seen = BTreeSet::new();
    for seed in SEEDS {
        let (disk, _) = disk_with(b"f");
        disk.open(Path::new("/d/g"), Open::create(0o600)).unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        disk.rename(Path::new("/d/f"), Path::new("/d/g")).unwrap();
        let restarted = disk.crash(seed);
        seen.insert((content(&restarted, "/d/f"), content(&restarted, "/d/g")));
    }
    let undone = (Some(b"f".to_vec()), Some(vec![]));
    assert_eq!(seen, BTreeSet::from([undone, (None, Some(b"f".to_vec()))]));
}

#[test]
fn unsynced_removal_and_creation_may_be_lost() {
    let removed = crash_outcomes(b"f", |disk, _| disk.remove(Path::new("/d/f")).unwrap());
    assert_eq!(removed, BTreeSet::from([None, Some(b"f".to_vec())]));
    let created: BTreeSet<_> = SEEDS
        .map(|seed| {
            let (disk, _) = disk_with(b"");
            let file = disk.open(Path::new("/d/new"), Open::create(0o600)).unwrap();
            file.write_at(b"synced", 0).unwrap();
            file.sync().unwrap();
            content(&disk.crash(seed), "/d/new")
        })
        .collect();
    assert_eq!(
        created,
        BTreeSet::from([None, Some(b"synced".to_vec())]),
        "a synced file is lost if its name is not synced"
    );
}

#[test]
fn synced_names_are_durable() {
    let restarted = crash_outcomes(b"f", |disk, _| {
        disk.remove(Path::new("/d/f")).unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
    });
    assert_eq!(restarted, BTreeSet::from([None]));
}

#[test]
fn writes_of_a_failed_sync_may_be_lost_after_a_successful_one() {
    let restarted = crash_outcomes(b"...", |disk, file| {
        file.write_at(b"ab", 0).unwrap();
        disk.fail_next_sync(Path::new("/d/f")).unwrap();
        assert!(file.sync().is_err());
        file.write_at(b"B", 1).unwrap();
        file.sync().unwrap();
    });
    assert_eq!(restarted, BTreeSet::from([Some(b"aB.".to_vec()), Some(b".B.".to_vec())]), "order is kept");
}

#[test]
fn full_disk_writes_the_part_that_fits() {
    let (disk, file) = disk_with(b"12345");
    disk.set_capacity(Some(8));
    assert_eq!(disk.free_bytes(Path::new("/")).unwrap(), 3);
    assert_eq!(file.write_at(b"abcdef", 4).unwrap_err().kind(), ErrorKind::StorageFull);
    assert_eq!(content(&disk, "/d/f").unwrap(), b"1234abcd");
    assert_eq!(file.allocate(9).unwrap_err().kind(), ErrorKind::StorageFull);
    file.write_at(b"X", 0).unwrap();
    disk.set_capacity(None);
    file.allocate(9).unwrap();
}

#[test]
fn flipped_bit_is_visible_to_readers_and_maps_and_is_durable() {
    let (disk, file) = disk_with(&[0; 10]);
    // SAFETY: the slice below is created after the last change.
    let map = file.map(10, unsafe { StableBorrows::new_unchecked() }).unwrap();
    disk.flip_bit(Path::new("/d/f"), 3, 7).unwrap();
    assert_eq!(map.get(3, 1), Some(&[0x80][..]));
    assert_eq!(content(&disk.crash(1), "/d/f").unwrap(), [0, 0, 0, 0x80, 0, 0, 0, 0, 0, 0]);
}

#[test]
fn power_loss_at_the_nth_change_fails_all_later_calls() {
    let script = |disk: &MemDisk| -> std::io::Result<()> {
        let file = disk.open(Path::new("/f"), Open::create(0o600))?;
        disk.sync_dir(Path::new("/"))?;
        file.write_at(b"x", 0)?;
        file.sync()?;
        disk.rename(Path::new("/f"), Path::new("/g"))
    };
    let disk = MemDisk::new(0);
    script(&disk).unwrap();
    assert_eq!((disk.ops(), disk.syncs()), (5, 2));
    for n in 1..=5 {
        let disk = MemDisk::new(0);
        disk.crash_at_op(n);
        assert!(script(&disk).is_err());
        assert!(disk.has_lost_power());
        assert!(disk.list(Path::new("/")).is_err(), "all calls fail");
        let outcomes: BTreeSet<_> =
            SEEDS.map(|seed| ["/f", "/g"].map(|path| content(&disk.crash(seed), path))).collect();
        let count = match n {
            1 => 2, // the name exists or not
            2 => 2, // the same, because the sync of the directory was interrupted
            3 => 3, // the byte, a zero, or an empty file
            4 => 3,
            _ => 2, // renamed or not; the content is durable
        };
        assert_eq!(outcomes.len(), count, "{n}: {outcomes:?}");
    }
}

#[test]
fn equal_seeds_give_equal_results() {
    let run = |seed| {
        let (disk, file) = disk_with(&[1; 4000]);
        for i in 0..20u8 {
            file.write_at(&[i; 700], u64::from(i) * 333).unwrap();
        }
        content(&disk.crash(seed), "/d/f")
    };
    assert_eq!(run(5), run(5));
    assert_ne!(run(5), run(6));
}

#[test]
fn locks_are_released_by_a_crash() {
    let (disk, file) = disk_with(b"");
    assert!(file.lock(disk::Lock::Ofd).unwrap());
    let restarted = disk.crash(0);
    assert!(restarted.open(Path::new("/d/f"), Open::write()).unwrap().lock(disk::Lock::Ofd).unwrap());
}
