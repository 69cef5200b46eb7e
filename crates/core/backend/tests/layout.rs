//! Builds records and finds nodes as docs/formats/bolt.md describes them, without the parsers of the crate.
#![allow(clippy::unwrap_used)]

use std::io;

use backend::ReadTx;
use bytes::Bytes;

/// A used leaf or branch. Offsets count from the beginning of the file.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) start: usize,
    /// The end of the last key or value.
    pub(crate) end: usize,
    pub(crate) pages: usize,
    pub(crate) count: usize,
    pub(crate) gap_bytes: usize,
    is_leaf: bool,
}

fn number(file: &[u8], at: usize, len: usize) -> usize {
    file[at..at + len].iter().rfold(0, |number, byte| number << 8 | usize::from(*byte))
}

/// Returns the committed state as a file. It is read in parts that end within nodes.
pub(crate) fn copy(read: &ReadTx) -> io::Result<Vec<u8>> {
    const PART_BYTES: usize = 5000;
    let source = read.snapshot_source();
    let mut file = vec![0; source.len() as usize];
    for (nth, part) in file.chunks_mut(PART_BYTES).enumerate() {
        source.read_at(part, (nth * PART_BYTES) as u64)?;
    }
    Ok(file)
}

pub(crate) fn page_size(file: &[u8]) -> usize {
    number(file, 24, 4)
}

/// Returns the nodes of a [`copy`], parents first.
pub(crate) fn nodes(file: &[u8]) -> Vec<Node> {
    let mut nodes = Vec::new();
    let mut unvisited = vec![number(file, 32, 8)];
    while let Some(id) = unvisited.pop() {
        let start = id * page_size(file);
        let is_leaf = file[start + 8] == 2;
        let count = number(file, start + 10, 2);
        let mut end = start + 16 + 16 * count;
        let mut gap_bytes = 0;
        for element in (start + 16..).step_by(16).take(count) {
            let field = |nth: usize| number(file, element + 4 * nth, 4);
            let key = element + field(usize::from(is_leaf));
            gap_bytes += key - end;
            if is_leaf {
                end = key + field(2) + field(3);
                let root = (field(0) == 1).then(|| number(file, key + field(2), 8));
                unvisited.extend(root.filter(|root| *root != 0));
            } else {
                end = key + field(1);
                unvisited.push(field(2));
            }
        }
        nodes.push(Node { start, end, pages: 1 + number(file, start + 12, 4), count, gap_bytes, is_leaf });
    }
    nodes
}

/// Gives all nodes of a [`copy`] the layout of Go etcd.
pub(crate) fn remove_checksums(file: &mut [u8]) {
    for node in nodes(file) {
        let gap = node.start + 16 + 16 * node.count;
        for element in (node.start + 16..gap).step_by(16) {
            let at = element + 4 * usize::from(node.is_leaf);
            let position = (number(file, at, 4) - node.gap_bytes) as u32;
            file[at..at + 4].copy_from_slice(&position.to_le_bytes());
        }
        file.copy_within(gap + node.gap_bytes..node.end, gap);
        file[node.end - node.gap_bytes..node.end].fill(0);
    }
}

fn varint(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// Returns the key of a revision and its `mvccpb.KeyValue`.
pub(crate) fn record(revision: u64, key: &str, value: &[u8]) -> (Bytes, Bytes) {
    let mut bucket_key = revision.to_be_bytes().to_vec();
    bucket_key.extend_from_slice(b"_\0\0\0\0\0\0\0\0");
    let mut out = vec![0x0a];
    varint(key.len() as u64, &mut out);
    out.extend_from_slice(key.as_bytes());
    for (tag, number) in [(0x10, revision), (0x18, revision), (0x20, 1)] {
        out.push(tag);
        varint(number, &mut out);
    }
    out.push(0x2a);
    varint(value.len() as u64, &mut out);
    out.extend_from_slice(value);
    (Bytes::from(bucket_key), Bytes::from(out))
}

/// Returns a [`record`] that adds exactly `size` bytes to a leaf, without its checksum.
pub(crate) fn record_of_size(revision: u64, size: usize) -> (Bytes, Bytes) {
    let value = vec![revision as u8; size - 70];
    let name = format!("{revision:06}");
    let (key, short) = record(revision, &name, &value);
    let padding = "-".repeat(size - 16 - key.len() - short.len());
    record(revision, &(name + &padding), &value)
}
