//! Finds the ends of the messages in a stream of responses, so that each message begins a DATA frame as in gRPC for Go.
//! Some clients, such as eetcd, decode only one message for each frame.

use crate::response_body::FRAME_HEADER_BYTES;

/// The position within the current message.
#[derive(Default)]
pub struct MessageEnds {
    header_bytes_seen: usize,
    /// The bytes of the message that have not been seen, once its header is complete.
    bytes_left: u32,
}

impl MessageEnds {
    /// Passes the beginning of `bytes` that belongs to the current message, and returns its length.
    pub fn advance(&mut self, bytes: &[u8]) -> usize {
        let header = &bytes[..bytes.len().min(FRAME_HEADER_BYTES - self.header_bytes_seen)];
        // The four bytes of the length shift the flag of compression out.
        self.bytes_left = header.iter().fold(self.bytes_left, |len, byte| len << 8 | u32::from(*byte));
        self.header_bytes_seen += header.len();

        let body_len = (bytes.len() - header.len()).min(self.bytes_left as usize);
        self.bytes_left -= body_len as u32;
        if self.header_bytes_seen == FRAME_HEADER_BYTES && self.bytes_left == 0 {
            self.header_bytes_seen = 0;
        }
        header.len() + body_len
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_is_cut_at_the_ends_of_messages_and_of_chunks() {
        let (mut stream, mut message_ends) = (Vec::new(), Vec::new());
        for (flag, len) in [(0, 3_u32), (1, 0), (0, 0), (1, 300), (0, 1)] {
            stream.push(flag);
            stream.extend(len.to_be_bytes());
            stream.extend(vec![0xff; len as usize]);
            message_ends.push(stream.len());
        }

        for chunk_len in 1..=stream.len() {
            let (mut ends, mut cuts, mut position) = (MessageEnds::default(), Vec::new(), 0);
            for mut chunk in stream.chunks(chunk_len) {
                while !chunk.is_empty() {
                    let len = ends.advance(chunk);
                    chunk = &chunk[len..];
                    position += len;
                    cuts.push(position);
                }
            }
            let is_end = |at: &usize| at.is_multiple_of(chunk_len) || message_ends.contains(at);
            assert_eq!(cuts, Vec::from_iter((1..=stream.len()).filter(is_end)), "{chunk_len}");
        }
    }
}
