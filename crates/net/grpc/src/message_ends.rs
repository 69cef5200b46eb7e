//! Divides a stream of responses into DATA frames as gRPC for Go does. Each message begins a frame, and a message that
//! fits into one frame is not split. Clients such as eetcd decode each frame as one message.

use bytes::Bytes;
use http2::{Connection, PAYLOAD_MAX, StreamId};

use crate::message::FRAME_HEADER_BYTES;

/// The position within the messages of a stream.
#[derive(Default)]
pub struct MessageEnds {
    /// The beginning of a message that may fit into one frame. It waits for the next chunk.
    held: Bytes,
    /// The bytes of a longer message that have not been sent.
    bytes_left: usize,
}

impl MessageEnds {
    /// Sends the next chunk of a stream. A chunk may begin and end anywhere.
    pub fn send(&mut self, connection: &mut Connection, stream: StreamId, mut chunk: Bytes) {
        if chunk.len() < self.bytes_left {
            self.bytes_left -= chunk.len();
            return connection.send_part(stream, chunk);
        }
        if let Some((head, rest)) = self.complete_held(&mut chunk) {
            connection.send_joined(stream, head, rest);
        }

        let unsent = connection.send_pieces(stream, chunk, |rest| self.advance(rest));
        // A reference would keep the whole chunk alive, with the memory that is reserved for it.
        self.held = Bytes::copy_from_slice(&unsent);
    }

    /// Takes the rest of the held message from `chunk`, and returns both parts. An event that many watchers share is
    /// thus not copied. If the message is still incomplete, `chunk` gets the held bytes instead.
    fn complete_held(&mut self, chunk: &mut Bytes) -> Option<(Bytes, Bytes)> {
        let held = std::mem::take(&mut self.held);
        if let Some(missing) = message_len(&held).map(|len| len - held.len())
            && missing <= chunk.len()
        {
            return Some((held, chunk.split_to(missing)));
        }
        if !held.is_empty() {
            *chunk = [&held[..], chunk].concat().into();
        }
        None
    }

    /// Advances over the beginning of `bytes` that belongs to the current message, and returns its length. Returns 0 if
    /// `bytes` must be held.
    fn advance(&mut self, bytes: &[u8]) -> usize {
        if self.bytes_left == 0 {
            let Some(message_len) = message_len(bytes) else { return 0 };
            if bytes.len() < message_len && message_len <= PAYLOAD_MAX {
                return 0;
            }
            self.bytes_left = message_len;
        }
        let len = self.bytes_left.min(bytes.len());
        self.bytes_left -= len;
        len
    }
}

/// Returns the length of the message that `bytes` begin with, including its header.
fn message_len(bytes: &[u8]) -> Option<usize> {
    let [_is_compressed, len @ ..] = bytes.first_chunk::<FRAME_HEADER_BYTES>()?;
    Some(FRAME_HEADER_BYTES + u32::from_be_bytes(*len) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_begins_a_piece_and_only_a_long_one_is_split() {
        let longest_whole = PAYLOAD_MAX - FRAME_HEADER_BYTES;
        let (mut stream, mut messages) = (Vec::new(), Vec::new());
        for (flag, len) in [(0, 3), (1, 0), (0, longest_whole), (0, 0), (1, longest_whole + 1), (0, 1)] {
            let start = stream.len();
            stream.push(flag);
            stream.extend((len as u32).to_be_bytes());
            stream.extend(vec![0xff; len]);
            messages.push(start..stream.len());
        }

        for chunk_len in (1..20).chain([5000, PAYLOAD_MAX, stream.len()]) {
            let (mut ends, mut sent, mut cuts) = (MessageEnds::default(), Vec::new(), Vec::new());
            for chunk in stream.chunks(chunk_len) {
                let mut rest = Bytes::copy_from_slice(chunk);
                if let Some((head, end)) = ends.complete_held(&mut rest) {
                    sent.extend([head, end].concat());
                    cuts.push(sent.len());
                }
                while let len @ 1.. = ends.advance(&rest) {
                    sent.extend(rest.split_to(len));
                    cuts.push(sent.len());
                }
                ends.held = rest;
            }
            assert!(sent == stream, "{chunk_len}");
            cuts.retain(|cut| *cut == messages[4].start || !messages[4].contains(cut));
            assert_eq!(cuts, Vec::from_iter(messages.iter().map(|message| message.end)), "{chunk_len}");
        }
    }
}
