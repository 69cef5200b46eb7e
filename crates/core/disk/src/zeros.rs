//! Long runs of zeros, as in preallocated files and padded pages. These functions compare and copy blocks, which is
//! fast in a build without optimization too.

static BLOCK: [u8; 4096] = [0; 4096];

/// Returns whether all bytes are zero.
pub fn is_zeros(bytes: &[u8]) -> bool {
    bytes.chunks(BLOCK.len()).all(|chunk| *chunk == BLOCK[..chunk.len()])
}

/// Appends zeros until `bytes` has at least the length `len`.
pub fn pad_with_zeros(bytes: &mut Vec<u8>, len: usize) {
    bytes.reserve(len.saturating_sub(bytes.len()));
    while bytes.len() < len {
        bytes.extend_from_slice(&BLOCK[..BLOCK.len().min(len - bytes.len())]);
    }
}
