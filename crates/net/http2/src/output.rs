//! Output buffer. Copies short pieces and keeps references to long ones.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Minimum length of pieces that are not copied.
pub(crate) const SPLICE_BYTES: usize = 4 * 1024;

/// Maximum capacity that is kept when the buffer is empty.
const KEPT_BYTES: usize = 64 * 1024;

/// Bytes that were written but not sent.
#[derive(Debug, Default)]
pub(crate) struct Output {
    pieces: VecDeque<Bytes>,
    open: BytesMut,
    len: usize,
    /// Set when a HEADERS or DATA frame is appended.
    pub has_response_frames: bool,
    /// Payload of all DATA frames that were ever appended.
    pub data_bytes: u64,
}

impl Output {
    pub fn len(&self) -> usize {
        self.len
    }

    /// Appends the bytes that `write` writes.
    pub fn put(&mut self, write: impl FnOnce(&mut BytesMut)) {
        let before = self.open.len();
        write(&mut self.open);
        self.len += self.open.len() - before;
    }

    /// Like [`Output::put`], for about `bytes` bytes. A long write gets a buffer of its own that is freed once it is
    /// sent, so that the next connection finds that memory in the processor's cache.
    pub fn put_sized(&mut self, bytes: usize, write: impl FnOnce(&mut BytesMut)) {
        if bytes < SPLICE_BYTES {
            return self.put(write);
        }
        let mut piece = BytesMut::with_capacity(bytes);
        write(&mut piece);
        self.push(piece.freeze());
    }

    /// Appends `bytes`, without copying them if they are long.
    pub fn push(&mut self, bytes: Bytes) {
        if bytes.len() < SPLICE_BYTES {
            return self.put(|out| out.put_slice(&bytes));
        }
        self.len += bytes.len();
        if !self.open.is_empty() {
            self.pieces.push_back(self.open.split().freeze());
        }
        self.pieces.push_back(bytes);
    }

    /// Fills `into` with the first pieces for a vectored write. Returns the number of slices filled.
    pub fn slices<'a>(&'a self, into: &mut [IoSlice<'a>]) -> usize {
        let open = (!self.open.is_empty()).then_some(&self.open[..]);
        let all = self.pieces.iter().map(|piece| &piece[..]).chain(open);
        into.iter_mut().zip(all).map(|(slot, piece)| *slot = IoSlice::new(piece)).count()
    }

    /// Removes the first `sent` bytes.
    pub fn sent(&mut self, mut sent: usize) {
        self.len -= sent;
        while sent > 0 {
            let Some(piece) = self.pieces.front_mut() else {
                self.open.advance(sent);
                break;
            };
            let part = sent.min(piece.len());
            piece.advance(part);
            sent -= part;
            if piece.is_empty() {
                self.pieces.pop_front();
            }
        }

        if self.len > 0 {
            return;
        }
        if self.open.capacity() > KEPT_BYTES {
            self.open = BytesMut::new();
        }
        // Reuse the memory from its start, so that later writes need not reallocate.
        let _ = self.open.try_reclaim(self.open.capacity() + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_reused_after_everything_was_sent() {
        let mut output = Output::default();
        let mut addresses = Vec::new();
        for _ in 0..20 {
            (0..100).for_each(|_| output.push(Bytes::from_static(&[1; 300])));
            addresses.push(output.open.as_ptr());
            output.sent(20_000);
            output.sent(10_000);
        }
        assert_eq!(addresses, [addresses[0]; 20]);
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn bytes_are_sent_in_order() {
        for step in [1, 7, 5000, 100_000] {
            let (mut output, mut expected) = (Output::default(), Vec::new());
            for n in 0..20_u8 {
                let piece = vec![n; if n % 3 == 0 { 6000 } else { 10 }];
                expected.extend_from_slice(&piece);
                output.push(piece.into());
                output.put(|out| out.put_u8(n));
                expected.push(n);
            }
            let mut got: Vec<u8> = Vec::new();
            while output.len() > 0 {
                let mut slices = [IoSlice::new(&[]); 4];
                let count = output.slices(&mut slices);
                let before = got.len();
                got.extend(slices[..count].iter().flat_map(|slice| slice.iter()).take(step));
                output.sent(got.len() - before);
            }
            assert!(got == expected, "{step}");
        }
    }
}
