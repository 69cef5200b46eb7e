//! Changes bytes of a valid bolt file. Reading, checking, writing and defragmenting the file may fail, but must not
//! panic or hang.
#![no_main]

use std::path::Path;
use std::sync::{Arc, OnceLock};

use backend::{Backend, Bucket, Error, Options};
use bytes::Bytes;
use disk::{Disk, MemDisk, Open};
use libfuzzer_sys::fuzz_target;

fn open(disk: &MemDisk) -> Result<Backend, Error> {
    let opts = Options { page_size: 1024, growth_bytes: 0, map_min_bytes: 1 << 20, ..Options::default() };
    Backend::open(Arc::new(disk.clone()), Path::new("/db"), opts)
}

fn put(backend: &mut Backend, n: u64, len: usize) {
    // The fields `key` and `value` of a `KeyValue`, which the checksums tell apart.
    let mut record = vec![0x0a, 1, b'k', 0x2a, len as u8 | 0x80, (len >> 7) as u8];
    record.resize(record.len() + len, 7);
    backend.put(Bucket::Key, Bytes::copy_from_slice(&n.to_be_bytes()), record.into());
}

fn valid_image() -> &'static [u8] {
    static IMAGE: OnceLock<Vec<u8>> = OnceLock::new();
    IMAGE.get_or_init(|| {
        let disk = MemDisk::new(0);
        let mut backend = open(&disk).expect("a new file");
        for n in 0..120 {
            put(&mut backend, n, if n == 60 { 2000 } else { n as usize % 90 });
            backend.put(Bucket::Members, Bytes::copy_from_slice(&[n as u8 % 3 + 1]), Bytes::new());
            if n % 40 == 0 {
                backend.commit().expect("a commit");
            }
        }
        backend.commit().expect("a commit");
        drop(backend);
        let file = disk.open(Path::new("/db"), Open::read()).expect("the file");
        let mut image = vec![0; file.len().expect("its length") as usize];
        file.read_exact_at(&mut image, 0).expect("its contents");
        image
    })
}

fn exercise(image: &[u8]) -> Result<(), Error> {
    let disk = MemDisk::new(0);
    disk.open(Path::new("/db"), Open::create(0o600))
        .and_then(|file| file.write_at(image, 0))
        .expect("memory");
    let mut backend = open(&disk)?;
    let _ = backend.check();
    for bucket in Bucket::ALL {
        let read = backend.read();
        let _ = read.range(bucket, b"", None).count() + read.range_rev(bucket, b"", None).count();
    }
    let keys = Vec::from_iter((0..130).map(u64::to_be_bytes));
    let _ = backend.read().lookup(Bucket::Key).find_all(&keys, |_, _| {});
    let _ = backend.read().snapshot_source().read_at(&mut vec![0; image.len()], 0);
    for n in 0..60 {
        put(&mut backend, n * 3, 40);
        backend.delete(Bucket::Key, &(n * 2).to_be_bytes());
    }
    backend.commit()?;
    backend.defragment()
}

// The input consists of changes of three bytes: position (16 bits) and new value.
fuzz_target!(|changes: &[u8]| {
    let mut image = valid_image().to_vec();
    for change in changes.as_chunks::<3>().0 {
        let at = usize::from(u16::from_le_bytes([change[0], change[1]])) % image.len();
        image[at] = change[2];
    }
    let _ = exercise(&image);
    // With valid checksums, the changes reach the parsers.
    backend::bolt::reseal(&mut image);
    let _ = exercise(&image);
});
