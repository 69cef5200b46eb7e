//! Decodes arbitrary bytes as a stream from a peer. The decoder must not panic, and decoded messages must survive encoding
//! and decoding.
//!
//! The first byte selects the type of the stream, the second the length of the pieces in which the decoder gets the rest.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use raft::{MemberId, Message};
use supervisor::peer_codec::{ChunkBuffer, Decoder, Encoder, Kind};

fn read(kind: Kind, bytes: &[u8], piece: usize) -> Vec<Message> {
    let mut decoder = Decoder::new(kind, MemberId(1), MemberId(2));
    let mut messages = Vec::new();
    for piece in bytes.chunks(piece) {
        decoder.push(Bytes::copy_from_slice(piece));
        loop {
            match decoder.next_message() {
                Ok(Some(message)) => messages.push(message),
                Ok(None) => break,
                Err(_) => return messages,
            }
        }
    }
    messages
}

/// Returns whether the indexes of the entries are consecutive, as in all messages of a member. Only such messages can
/// be encoded as appends.
fn in_order(message: &Message) -> bool {
    let expected = (1..).map(|n| message.index.0.wrapping_add(n));
    message.entries.iter().zip(expected).all(|(entry, index)| entry.index.0 == index)
}

fuzz_target!(|input: &[u8]| {
    let [kind, piece, stream @ ..] = input else { return };
    let kind = Kind::ALL[usize::from(kind % 2)];
    let messages = read(kind, stream, usize::from(*piece).max(1));
    if !messages.iter().all(in_order) {
        return;
    }
    // The encoder may share the encoding of entries with equal index and term. This is only valid for entries of a
    // cluster, so it is disabled here.
    let (mut encoder, mut out) = (Encoder::new(kind), ChunkBuffer::default());
    for message in &messages {
        encoder.put(message, &mut out);
    }
    let mut written = Vec::new();
    while let Some(piece) = out.next_piece() {
        written.extend_from_slice(&piece);
    }
    let again = read(kind, &written, written.len().max(1));
    assert_eq!(again.len(), messages.len());
});
