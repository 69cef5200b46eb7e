//! Checksums of nodes and records: damage is never read or made valid, and costs no page while there is none.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use backend::{Backend, Bucket, Error, Options, ReadTx, ValueRef};
use bytes::Bytes;
use disk::OsDisk;
use tempfile::TempDir;

use crate::layout::{self, nodes, record, record_of_size};

type Records = Vec<(Bytes, Bytes)>;

/// A database on the real disk, whose mapping shows damage at once.
struct Db {
    backend: Backend,
    file: std::fs::File,
    _dir: TempDir,
}

impl Db {
    fn new(page_size: usize) -> Db {
        Db::open(tempfile::tempdir().unwrap(), page_size, u64::MAX)
    }

    fn from_image(image: &[u8]) -> Db {
        Db::with_quota(image, u64::MAX)
    }

    fn with_quota(image: &[u8], quota_bytes: u64) -> Db {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("db"), image).unwrap();
        Db::open(dir, layout::page_size(image), quota_bytes)
    }

    fn open(dir: TempDir, page_size: usize, quota_bytes: u64) -> Db {
        let path = dir.path().join("db");
        let options = Options {
            page_size: page_size as u32,
            growth_bytes: 0,
            quota_bytes,
            unsafe_no_sync: true,
            ..Options::default()
        };
        let backend = Backend::open(Arc::new(OsDisk), &path, options).unwrap();
        Db { backend, file: std::fs::File::options().write(true).open(path).unwrap(), _dir: dir }
    }

    fn put(&mut self, bucket: Bucket, records: impl IntoIterator<Item = (Bytes, Bytes)>) {
        records.into_iter().for_each(|(key, value)| self.backend.put(bucket, key, value));
        self.backend.commit().unwrap();
    }

    fn overwrite(&self, at: usize, bytes: &[u8]) {
        self.file.write_all_at(bytes, at as u64).unwrap();
    }

    fn image(&self) -> Vec<u8> {
        layout::copy(&self.backend.read()).unwrap()
    }

    fn contents(&self) -> BTreeMap<Bucket, Records> {
        let records = |bucket| self.backend.range(bucket, b"", None).map(Result::unwrap).collect();
        [Bucket::Key, Bucket::Lease, Bucket::Meta].map(|bucket| (bucket, records(bucket))).into()
    }
}

/// Returns a database with branches, leaves of both kinds, overflow pages and inline buckets.
fn sample() -> Db {
    let mut db = Db::new(1024);
    let sizes = [240, 240, 240, 240, 2000, 90, 100, 110];
    db.put(Bucket::Key, (2..).zip(sizes).map(|(revision, size)| record_of_size(revision, size)));
    db.put(Bucket::Lease, (1..6).map(|id| record_of_size(id, 210)));
    db.put(Bucket::Meta, [("term".into(), "12345678".into())]);
    db
}

/// Returns offsets and new bytes: each sector of each node zeroed, each bit of its header and first element flipped, and
/// one bit of each further byte. Long nodes are sampled.
fn damages(image: &[u8]) -> Vec<(usize, Vec<u8>)> {
    let mut damages = Vec::new();
    for node in nodes(image) {
        let flip = |at: usize, bit: usize| (at, vec![image[at] ^ (1 << bit)]);
        let dense_end = node.end.min(node.start + 200);
        let further = (node.start + 32..dense_end).chain((dense_end..node.end).rev().step_by(7));
        damages.extend((0..32 * 8).map(|bit| flip(node.start + bit / 8, bit % 8)));
        damages.extend(further.map(|at| flip(at, at % 8)));
        damages.extend((node.start..node.end).step_by(512).map(|at| (at, vec![0; 512])));
    }
    damages.retain(|(at, bytes)| !image[*at..].starts_with(bytes));
    damages
}

/// Reads in all ways. Each must return `records`, or a part of them and then an error.
fn assert_right_or_error(read: &ReadTx, bucket: Bucket, records: &Records, at: usize) {
    let judge = |way: &str, found: Records, expected: &[(Bytes, Bytes)], result: Result<(), Error>| {
        let is_right = match result {
            Ok(()) => found == expected,
            Err(error) => matches!(error, Error::Damaged { .. }) && expected.starts_with(&found),
        };
        assert!(is_right, "{way} in {bucket:?} is wrong after damage at {at}");
    };

    let reversed = records.iter().rev().cloned().collect();
    for (mut range, expected) in
        [(read.range(bucket, b"", None), records), (read.range_rev(bucket, b"", None), &reversed)]
    {
        let mut found = Vec::new();
        let result = range.try_for_each(|record| record.map(|record| found.push(record)));
        judge("range", found, expected, result);
    }

    let mut found = Vec::new();
    let result = read.for_each(bucket, b"", None, |key, value| {
        found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        Ok(())
    });
    judge("for_each", found, records, result);

    for (key, value) in records {
        if let Ok(found) = read.get(bucket, key) {
            assert_eq!(found.as_ref(), Some(value), "get after damage at {at}");
        }
    }

    let keys = Vec::from_iter(records.iter().map(|(key, _)| key.clone()));
    let mut found = Vec::new();
    let result = read.lookup(bucket).find_all(&keys, |nth, value| {
        found.push((keys[nth].clone(), value.map(Bytes::from).unwrap_or_default()));
    });
    judge("lookup", found, records, result);

    let _ = read.lookup(bucket).without_values().find_all(&keys, |nth, value| {
        if let ValueRef::Committed(committed) = value.unwrap()
            && let Ok(value) = read.value_at(committed.location()).unwrap().value()
        {
            assert_eq!(value, records[nth].1, "value_at after damage at {at}");
        }
    });
}

#[test]
fn damage_after_a_read_gives_an_error_or_the_right_data() {
    let db = sample();
    let image = db.image();
    let contents = db.contents();
    let read = db.backend.read();
    for (at, bytes) in damages(&image) {
        db.overwrite(at, &bytes);
        for (bucket, records) in &contents {
            assert_right_or_error(&read, *bucket, records, at);
        }
        assert!(!read.check().is_empty(), "the check misses damage at {at}");
        let copied = layout::copy(&read).map(drop).map_err(|error| error.kind());
        assert_eq!(copied, Err(std::io::ErrorKind::InvalidData), "damage at {at}");
        db.overwrite(at, &image[at..at + bytes.len()]);
    }
    assert!(read.check().is_empty());
}

#[test]
fn rewrite_never_makes_damage_valid() {
    let intact = sample();
    let image = intact.image();
    let mut commits = 0;
    for (at, bytes) in damages(&image).into_iter().step_by(13) {
        let mut db = Db::from_image(&image);
        let mut contents = intact.contents();
        db.overwrite(at, &bytes);
        for (bucket, records) in &mut contents {
            db.backend.delete(*bucket, &records.remove(0).0);
            let (key, value) = record_of_size(100, 100);
            db.backend.put(*bucket, key.clone(), value.clone());
            records.push((key, value));
        }
        if let Err(error) = db.backend.defragment() {
            assert!(matches!(error, Error::Damaged { .. }), "{error}");
            continue;
        }
        commits += 1;
        for (bucket, records) in &contents {
            assert_right_or_error(&db.backend.read(), *bucket, records, at);
        }
    }
    assert!(commits > 20, "{commits}");
}

#[test]
fn damaged_value_keeps_its_checksum_until_it_is_deleted() {
    // Alone, the record would be inline, have room for all checksums, for that of its node, or for none.
    for size in [100, 2000, 4072, 4079, 4080] {
        let mut db = Db::new(4096);
        let (key, value) = record_of_size(2, size);
        let neighbour = record_of_size(3, 1500);
        db.put(Bucket::Key, [(key.clone(), value.clone()), neighbour.clone()]);
        let mut image = db.image();
        let at = image.windows(value.len()).position(|bytes| bytes == value).unwrap();
        image[at + value.len() - 1] ^= 1;

        let mut db = Db::from_image(&image);
        assert_eq!(db.backend.get(Bucket::Key, &neighbour.0).unwrap(), Some(neighbour.1));
        db.backend.delete(Bucket::Key, &neighbour.0);
        db.backend.defragment().unwrap();
        assert!(matches!(db.backend.get(Bucket::Key, &key), Err(Error::Damaged { .. })), "{size}");

        db.backend.delete(Bucket::Key, &key);
        db.backend.commit().unwrap();
        assert!(db.backend.check().is_empty());
    }
}

#[test]
fn defragmentation_covers_a_full_file_that_has_no_checksums() {
    for count in [100, 2000, 10_000] {
        let mut db = Db::new(1024);
        db.put(Bucket::Key, (2..count).map(|n| record_of_size(n, 80 + n as usize * 37 % 700)));
        db.put(Bucket::Lease, (0..count / 10).map(|n| record_of_size(n, 80)));
        assert_eq!(db.backend.read().covered_share(), Some(1.0));
        let mut image = db.image();
        layout::remove_checksums(&mut image);

        let mut db = Db::from_image(&image);
        assert_eq!(db.backend.read().covered_share(), Some(0.0));
        db.put(Bucket::Key, [record_of_size(count, 100)]);
        let share = db.backend.read().covered_share();
        assert!(share > Some(0.0) && share < Some(0.5));
        assert_eq!(share, Db::from_image(&db.image()).backend.read().covered_share());

        let contents = db.contents();
        let before = db.backend.size();
        db.backend.defragment().unwrap();
        assert_eq!(db.backend.read().covered_share(), Some(1.0));
        assert!(nodes(&db.image()).iter().all(|node| node.gap_bytes > 0));
        assert!(db.contents() == contents && db.backend.check().is_empty());
        let after = db.backend.size();
        assert!(
            after <= before + before / 50 + 8 * 1024,
            "{count} records: {before} bytes have become {after}"
        );
    }
}

/// Returns a file without checksums that had 4,000 records, of which the oldest are deleted. Twelve records fill a page
/// exactly.
fn uncovered_image(deleted: u64) -> Vec<u8> {
    let mut db = Db::new(1024);
    db.put(Bucket::Key, (2..4002).map(|n| record_of_size(n, 84)));
    (2..2 + deleted).for_each(|n| db.backend.delete(Bucket::Key, &record(n, "", b"").0));
    db.backend.commit().unwrap();
    let mut image = db.image();
    layout::remove_checksums(&mut image);
    image
}

#[test]
fn defragmentation_never_grows_a_full_file_past_its_quota() {
    let image = uncovered_image(0);
    let quota_bytes = image.len() as u64 + 1024;
    let db = Db::with_quota(&image, quota_bytes);
    db.backend.start_defragment();
    while db.backend.is_defragmenting() {
        db.backend.committer().commit_sealed().unwrap();
        assert!(db.backend.size() < quota_bytes);
    }
    assert_eq!(db.backend.defragment_error(), None);
}

#[test]
fn defragmentation_at_the_quota_frees_space_and_the_next_adds_checksums() {
    let image = uncovered_image(3000);
    let quota_bytes = image.len() as u64;
    let mut db = Db::with_quota(&image, quota_bytes);
    let contents = db.contents();

    db.backend.defragment().unwrap();
    assert!(db.backend.size() < quota_bytes / 3);
    assert!(db.backend.read().covered_share() < Some(0.5));
    assert!(db.contents() == contents && db.backend.check().is_empty());

    db.backend.defragment().unwrap();
    assert_eq!(db.backend.read().covered_share(), Some(1.0));
    assert!(db.contents() == contents && db.backend.check().is_empty());
}

#[test]
fn defragmentation_at_the_quota_keeps_checksums_and_covers_new_records() {
    let mut db = Db::with_quota(&uncovered_image(3000), 0);
    db.put(Bucket::Key, (5000..5100).map(|n| record_of_size(n, 84)));
    db.backend.start_defragment();
    db.put(Bucket::Key, (5100..5200).map(|n| record_of_size(n, 84)));
    db.backend.defragment().unwrap();

    let image = db.image();
    for (key, value) in [5050, 5150].map(|n| record_of_size(n, 84)) {
        // Free pages can hold earlier copies.
        for (at, _) in image.windows(value.len()).enumerate().filter(|(_, bytes)| **bytes == value[..]) {
            let last = at + value.len() - 1;
            db.overwrite(last, &[image[last] ^ 1]);
        }
        assert!(matches!(db.backend.get(Bucket::Key, &key), Err(Error::Damaged { .. })));
    }
}

#[test]
fn checksums_never_take_a_further_page() {
    for page_size in [4096, 16_384, 65_536] {
        let mut db = Db::new(page_size);
        let sizes = [1, 2, 8].into_iter().flat_map(|pages| pages * page_size - 20..=pages * page_size + 1);
        for (size, count) in sizes.flat_map(|size| [(size, 1), (size, 3)]) {
            let mut records = Vec::from_iter((1..count).map(|n| record_of_size(n as u64, 100)));
            records.push(record_of_size(9, size - 16 - 100 * (count - 1)));
            for bucket in [Bucket::Key, Bucket::Lease] {
                (1..3).for_each(|n| db.backend.delete(bucket, &record(n, "", b"").0));
                db.backend.commit().unwrap();
                db.put(bucket, records.clone());
                assert!(db.contents()[&bucket] == records);
            }
            for node in nodes(&db.image()) {
                let content_bytes = node.end - node.start - node.gap_bytes;
                assert_eq!(node.pages, content_bytes.div_ceil(page_size), "{node:?}");
                let has_no_room = node.count == 1 && content_bytes + 7 > node.pages * page_size;
                assert_eq!(node.gap_bytes == 0, has_no_room, "{node:?}");
            }
        }
    }
}

/// Existing files have these bytes. Never change them.
#[test]
fn leaves_have_the_frozen_format() {
    let frozen = [
        (
            Bucket::Key,
            "0200020000000000000000002f000000110000006f000000000000009f000000110000006f000000\
             6373314ecc249f9dc0e52e4546c133",
        ),
        (
            Bucket::Lease,
            "02000200000000000000000027000000110000006f0000000000000097000000110000006f000000\
             637331fd7a6de9",
        ),
    ];
    for (bucket, expected) in frozen {
        let mut db = Db::new(1024);
        db.put(bucket, [record(2, "a", &[b'x'; 100]), record(3, "b", &[b'y'; 100])]);
        let image = db.image();
        let leaf = nodes(&image).pop().unwrap();
        let head = &image[leaf.start + 8..leaf.start + 48 + leaf.gap_bytes];
        assert_eq!(Vec::from_iter(head.iter().map(|byte| format!("{byte:02x}"))).concat(), expected);
    }
}

#[test]
fn reseal_makes_changed_values_valid() {
    let db = sample();
    let intact = db.image();
    let mut image = intact.clone();
    backend::bolt::reseal(&mut image);
    assert!(image == intact);

    for bucket in [Bucket::Key, Bucket::Lease] {
        let (key, value) = &db.contents()[&bucket][0];
        let at = image.windows(value.len()).position(|bytes| bytes == value).unwrap();
        image[at + value.len() - 1] = b'!';
        backend::bolt::reseal(&mut image);
        let changed = Db::from_image(&image);
        assert!(changed.backend.check().is_empty());
        assert!(changed.backend.get(bucket, key).unwrap().unwrap().ends_with(b"!"));
    }
    (0..image.len()).step_by(500).for_each(|len| backend::bolt::reseal(&mut image[..len]));
}
