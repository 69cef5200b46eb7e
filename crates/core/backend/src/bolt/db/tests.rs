//! Tests of the open file, its commits and its defragmentation.

use std::ops::Range;

use bytes::Bytes;
use disk::MemDisk;

use super::write::TRUNCATE_BYTES_MAX;
use super::*;
use crate::bolt::meta::NO_FREELIST;
use crate::bolt::page::PageId;
use crate::bolt::tx::Phase;

const PATH: &str = "/db";

#[test]
fn mapping_covers_the_file_with_any_minimum() {
    let len = |map_min_bytes| map_len(5000, &Options { map_min_bytes, ..Options::default() });
    assert_eq!([0, 5000, 10_000].map(len), [8192, 8192, 16_384]);
    assert_eq!([1 << 63, u64::MAX].map(len), [8192; 2]);
    assert_eq!(len(i64::MAX.unsigned_abs()), 1 << 63);
}

fn open(disk: &MemDisk) -> Result<Db, Error> {
    let opts = Options { growth_bytes: 0, ..Options::default() };
    Db::open(Arc::new(disk.clone()), Path::new(PATH), opts)
}

fn put(db: &mut Db, from: u64, to: u64) {
    let buffer = WriteBuffer::default();
    for n in from..to {
        buffer.put(Bucket::Key, Bytes::copy_from_slice(&n.to_be_bytes()), Bytes::from(vec![1; 100]));
    }
    db.commit_buffer(&buffer, &mut |_| {}).unwrap();
}

#[test]
fn new_file_has_two_meta_pages_an_empty_freelist_and_an_empty_root() {
    let image = new_file(4096);
    assert_eq!(image.len(), 16384);
    assert_eq!(image[8192..8208], [2, 0, 0, 0, 0, 0, 0, 0, 0x10, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(image[12288..12304], [3, 0, 0, 0, 0, 0, 0, 0, 0x02, 0, 0, 0, 0, 0, 0, 0]);
    assert!(image[8208..12288].iter().chain(&image[12304..]).all(|byte| *byte == 0));
    assert_eq!(image[..12], [0, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0]);
}

/// Stores a freelist with `ids` on page `at`, like bbolt does by default.
fn store_freelist(disk: &MemDisk, at: PageId, ids: &[PageId]) {
    let file = disk.open(Path::new(PATH), Open::write()).unwrap();
    let mut page = vec![0; 4096];
    Header { id: at, flags: FREELIST, count: ids.len() as u16, overflow: 0 }.write(&mut page);
    for (n, id) in ids.iter().enumerate() {
        page[16 + n * 8..24 + n * 8].copy_from_slice(&id.to_le_bytes());
    }
    file.write_at(&page, at * 4096).unwrap();
    let meta = Meta::read(&*file, Path::new(PATH)).unwrap();
    assert_eq!(meta.freelist, NO_FREELIST);
    let meta = Meta { freelist: at, ..meta };
    file.write_at(&meta.page(meta.slot()), meta.slot() * 4096).unwrap();
}

/// Commits records of 1 MiB.
fn put_large(db: &mut Db, keys: Range<u64>, phase_done: &mut dyn FnMut(Phase)) {
    let (buffer, value) = (WriteBuffer::default(), Bytes::from(vec![1; 1 << 20]));
    keys.for_each(|n| buffer.put(Bucket::Key, Bytes::copy_from_slice(&n.to_be_bytes()), value.clone()));
    db.commit_buffer(&buffer, phase_done).unwrap();
}

/// Returns a database in which half of the records were deleted.
fn half_empty_db(growth_bytes: u64, count: u64) -> Db {
    let disk = MemDisk::new(0);
    let opts = Options { growth_bytes, ..Options::default() };
    let mut db = Db::open(Arc::new(disk), Path::new(PATH), opts).unwrap();
    put_large(&mut db, 0..count, &mut |_| {});
    let buffer = WriteBuffer::default();
    (0..count).step_by(2).for_each(|n| buffer.delete(Bucket::Key, &n.to_be_bytes()));
    db.commit_buffer(&buffer, &mut |_| {}).unwrap();
    db
}

#[test]
fn tiny_file_shrinks_too() {
    for count in 2..16u8 {
        let mut db = open(&MemDisk::new(0)).unwrap();
        let (puts, deletes) = (WriteBuffer::default(), WriteBuffer::default());
        (0..count).for_each(|n| puts.put(Bucket::Key, vec![n].into(), vec![n; 3000].into()));
        (1..count).for_each(|n| deletes.delete(Bucket::Key, &[n]));
        for buffer in [puts, deletes] {
            db.commit_buffer(&buffer, &mut |_| {}).unwrap();
        }
        db.defragment_request.start();
        while db.commit_defragment_step(&mut |_| {}).unwrap().is_some() {}
        assert!(db.snapshot.meta.hwm <= 10, "{count} values leave {} pages", db.snapshot.meta.hwm);
    }
}

#[test]
fn file_is_truncated_in_small_steps() {
    let mut db = half_empty_db(16 << 20, 40);
    let (before, mut cuts) = (db.file_len, Vec::new());
    db.defragment_request.start();
    for _ in 0..100 {
        let len = db.file_len;
        db.commit_defragment_step(&mut |_| {}).unwrap();
        cuts.push(len.saturating_sub(db.file_len));
    }
    assert!(!db.defragment_request.is_running());
    assert!(cuts.iter().all(|cut| *cut <= TRUNCATE_BYTES_MAX), "{cuts:?}");
    assert!(db.file_len < before / 2 && db.file_len == db.snapshot.meta.hwm * 4096, "{}", db.file_len);
    assert!(db.snapshot.check().is_empty());
}

#[test]
fn defragmentation_ends_although_every_commit_extends_the_file() {
    let mut db = half_empty_db(8 << 20, 10);
    db.defragment_request.start();
    for n in 10..50 {
        let len = db.file_len;
        put_large(&mut db, n * 10..n * 10 + 10, &mut |_| {});
        assert!(db.file_len > len);
        if !db.defragment_request.is_running() {
            break;
        }
    }
    assert!(!db.defragment_request.is_running() && db.snapshot.check().is_empty());
}

#[test]
fn defragmentation_requested_during_a_commit_continues_after_it() {
    let mut db = half_empty_db(0, 20);
    let (before, request) = (db.file_len, db.defragment_request());
    put_large(&mut db, 100..101, &mut |phase| {
        if phase == Phase::Change {
            request.start();
        }
    });
    assert!(request.is_running());
    (0..100).for_each(|_| drop(db.commit_defragment_step(&mut |_| {}).unwrap()));
    assert!(!request.is_running() && db.file_len < before * 2 / 3, "{before} {}", db.file_len);
}

#[test]
fn stored_freelist_is_checked_and_then_removed() {
    let disk = MemDisk::new(0);
    let mut db = open(&disk).unwrap();
    (0..20).for_each(|n| put(&mut db, n * 100, n * 100 + 100));
    drop(db);
    let free: Vec<PageId> = {
        let db = open(&disk).unwrap();
        (2..db.snapshot.meta.hwm).filter(|page| db.freelist.is_free(*page)).collect()
    };
    assert!(free.len() >= 2, "{free:?}");
    store_freelist(&disk, free[0], &free[1..]);
    let mut db = open(&disk).unwrap();
    assert!(!db.freelist.is_free(free[0]), "the page of the freelist is in use");
    assert!(db.snapshot.check().is_empty());
    put(&mut db, 5000, 5001);
    put(&mut db, 5001, 5002);
    assert_eq!(db.snapshot.meta.freelist, NO_FREELIST);
    assert!(db.snapshot.check().is_empty());
    let root = db.snapshot.meta.root;
    drop(db);
    store_freelist(&disk, free[0], &[root]);
    assert!(matches!(open(&disk), Err(Error::Damaged { .. })), "the freelist contains a used page");
}

#[test]
fn stored_freelist_that_cannot_be_true_is_refused() {
    type List = fn(&[PageId], PageId) -> Vec<PageId>;
    let lists: [(List, &str); 4] = [
        (|free, _| vec![1, free[1]], "outside of the file"),
        (|free, hwm| vec![free[1], hwm], "outside of the file"),
        (|free, _| vec![free[1], free[1]], "not in order"),
        (|free, _| vec![free[1], free[0]], "not in order"),
    ];
    for (list, reason) in lists {
        let disk = MemDisk::new(0);
        let mut db = open(&disk).unwrap();
        (0..20).for_each(|n| put(&mut db, n * 100, n * 100 + 100));
        drop(db);
        let db = open(&disk).unwrap();
        let hwm = db.snapshot.meta.hwm;
        let free: Vec<PageId> = (2..hwm).filter(|page| db.freelist.is_free(*page)).collect();
        drop(db);
        store_freelist(&disk, free[0], &list(&free, hwm));
        let error = open(&disk).err().expect(reason).to_string();
        assert!(error.contains(reason), "{error}");
    }
}

/// bbolt panics if it rebalances the only child of a branch.
#[test]
fn branches_keep_two_children_when_nearly_all_records_below_them_are_deleted() {
    // Long keys make the tree deep.
    let key = |n: u64| Bytes::from(n.to_be_bytes().repeat(60));
    for (bucket, survivor) in [(Bucket::Key, 700), (Bucket::Key, 1111), (Bucket::Lease, 900)] {
        let mut db = open(&MemDisk::new(0)).unwrap();
        let (puts, deletes) = (WriteBuffer::default(), WriteBuffer::default());
        (0..3000).for_each(|n| puts.put(bucket, key(n), Bytes::new()));
        (300..2000).filter(|n| *n != survivor).for_each(|n| deletes.delete(bucket, &key(n)));
        db.commit_buffer(&puts, &mut |_| {}).unwrap();
        let snapshot = db.commit_buffer(&deletes, &mut |_| {}).unwrap();
        let mut nodes = vec![snapshot.pages.root_page(snapshot.root(bucket).unwrap()).unwrap()];
        while let Some(node) = nodes.pop() {
            assert!(node.leaf || node.count >= 2, "page {}", node.id);
            let children = (0..node.count).filter_map(|index| node.branch_element(index).ok());
            nodes.extend(children.map(|element| snapshot.pages.page(element.child).unwrap()));
        }
    }
}

#[test]
fn defragmentation_ends_with_the_same_high_water_mark_in_both_meta_pages() {
    for pinned_steps in 0..20 {
        let mut db = open(&MemDisk::new(0)).unwrap();
        // The second commit moves the records to the end of the file, where the reader pins them.
        put(&mut db, 0, 1000);
        put(&mut db, 0, 1000);
        let reader = db.snapshot();
        let deletes = WriteBuffer::default();
        (0..1000_u64).for_each(|n| deletes.delete(Bucket::Key, &n.to_be_bytes()));
        db.commit_buffer(&deletes, &mut |_| {}).unwrap();

        db.defragment_request.start();
        for _ in 0..pinned_steps {
            db.commit_defragment_step(&mut |_| {}).unwrap();
        }
        drop(reader);
        while db.commit_defragment_step(&mut |_| {}).unwrap().is_some() {}

        let hwm = |slot: u64| {
            let mut page = [0; 4096];
            db.file.read_exact_at(&mut page, slot * 4096).unwrap();
            Meta::parse(&page).unwrap().hwm
        };
        assert_eq!(hwm(0), hwm(1), "the reader ends after {pinned_steps} steps");
    }
}
