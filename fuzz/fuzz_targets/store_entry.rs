//! Applies arbitrary bytes as log entries. They may be rejected, but must not cause a fatal error, and the store must
//! be able to open the resulting database. The first byte of each entry is its length.
#![no_main]

use std::path::Path;
use std::sync::Arc;

use backend::Backend;
use bytes::Bytes;
use disk::{Disk, MemDisk};
use libfuzzer_sys::fuzz_target;
use store::{Entry, Options, Store};

fn open(disk: &MemDisk) -> Store {
    let small = backend::Options { growth_bytes: 64 << 10, map_min_bytes: 1 << 20, ..Default::default() };
    let backend =
        Backend::open(Arc::new(disk.clone()), Path::new("/data/db"), small).expect("a working disk");
    Store::open(backend, Options::default()).expect("the committed database is valid")
}

fuzz_target!(|input: &[u8]| {
    let disk = MemDisk::new(0);
    disk.create_dir_all(Path::new("/data"), 0o700).expect("an empty disk");
    let mut store = open(&disk);
    let mut rest = input;
    let mut index = 0;
    while let Some((len, tail)) = rest.split_first() {
        let (piece, tail) = tail.split_at(tail.len().min(*len as usize));
        rest = tail;
        index += 1;
        let data = Bytes::copy_from_slice(piece);
        let outcome = store.apply(Entry { index, term: 1, data: &data }, |_| index % 2 == 0);
        // Only a cluster version above the version of the server may cause a fatal error.
        if let Err(error) = outcome.result
            && error.is_fatal()
        {
            assert!(error.to_string().contains("higher than server version"), "{error}");
            return;
        }
    }
    store.commit().expect("applied entries can be committed");
    drop(store);
    open(&disk);
});
