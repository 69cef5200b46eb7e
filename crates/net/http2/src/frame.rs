//! Encoding of frames (RFC 9113, sections 4 to 7).

use std::ops::Range;

use bytes::BufMut;

use crate::Error;

/// Length of a frame header.
pub(crate) const HEAD_LEN: usize = 9;
/// The connection preface, which a client sends first.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Default maximum length of a payload. This side never sends longer ones.
pub const PAYLOAD_MAX: usize = 16_384;
/// Length of a stream dependency with its weight.
pub(crate) const PRIORITY_LEN: usize = 5;
/// Length of one setting: its identifier and its value.
pub(crate) const SETTING_LEN: usize = 6;
pub(crate) const PING_LEN: usize = 8;
/// Length of the payload of GOAWAY without debug data.
pub(crate) const GOAWAY_LEN_MIN: usize = 8;
/// Stream ids and window increments have 31 bits. The highest bit is reserved, or has another meaning.
pub(crate) const U31_MASK: u32 = 0x7fff_ffff;

pub(crate) const DATA: u8 = 0;
pub(crate) const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub(crate) const RST_STREAM: u8 = 3;
pub(crate) const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub(crate) const PING: u8 = 6;
pub(crate) const GOAWAY: u8 = 7;
pub(crate) const WINDOW_UPDATE: u8 = 8;
pub(crate) const CONTINUATION: u8 = 9;

pub(crate) const END_STREAM: u8 = 0x1;
pub(crate) const ACK: u8 = 0x1;
pub(crate) const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITIZED: u8 = 0x20;

/// Error codes (RFC 9113, section 7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are the standard's")]
#[repr(u32)]
pub enum Reason {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Cancel = 8,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// A frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub len: usize,
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
}

impl Head {
    /// Returns `None` if the header is incomplete.
    pub fn parse(bytes: &[u8]) -> Option<Head> {
        let [a, b, c, kind, flags, stream @ ..] = bytes.first_chunk::<HEAD_LEN>()?;
        let len = u32::from_be_bytes([0, *a, *b, *c]) as usize;
        Some(Head { len, kind: *kind, flags: *flags, stream: u32::from_be_bytes(*stream) & U31_MASK })
    }

    pub fn has(&self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

pub(crate) fn put_head(out: &mut impl BufMut, len: usize, kind: u8, flags: u8, stream: u32) {
    let mut head = [0; HEAD_LEN];
    head[..3].copy_from_slice(&(len as u32).to_be_bytes()[1..]);
    head[3] = kind;
    head[4] = flags;
    head[5..].copy_from_slice(&stream.to_be_bytes());
    out.put_slice(&head);
}

pub(crate) fn put_window_update(out: &mut impl BufMut, stream: u32, increment: u32) {
    put_head(out, 4, WINDOW_UPDATE, 0, stream);
    out.put_u32(increment);
}

pub(crate) fn put_reset(out: &mut impl BufMut, stream: u32, reason: Reason) {
    put_head(out, 4, RST_STREAM, 0, stream);
    out.put_u32(reason as u32);
}

pub(crate) fn put_goaway(out: &mut impl BufMut, last_stream: u32, reason: Reason, text: &[u8]) {
    put_head(out, GOAWAY_LEN_MIN + text.len(), GOAWAY, 0, 0);
    out.put_u32(last_stream);
    out.put_u32(reason as u32);
    out.put_slice(text);
}

/// Returns the range of a payload without padding and priority.
pub(crate) fn content_range(head: Head, payload: &[u8]) -> Result<Range<usize>, Error> {
    let mut start = 0;
    let mut padding = 0;
    if head.has(PADDED) {
        padding =
            usize::from(*payload.first().ok_or(Error::protocol("frame too short for its padding length"))?);
        start = 1;
    }
    if head.kind == HEADERS && head.has(PRIORITIZED) {
        start += PRIORITY_LEN;
        if payload.len() < start {
            return Err(Error::protocol("HEADERS frame too short for its priority"));
        }
    }

    let end = payload.len().checked_sub(padding).filter(|end| *end >= start);
    Ok(start..end.ok_or(Error::protocol("padding longer than the payload"))?)
}

/// Returns the stream dependency in a PRIORITY or HEADERS frame.
pub(crate) fn dependency(head: Head, payload: &[u8]) -> Option<u32> {
    let start = match head.kind {
        HEADERS if !head.has(PRIORITIZED) => return None,
        HEADERS => usize::from(head.has(PADDED)),
        _ => 0,
    };
    payload.get(start..)?.first_chunk().map(|bytes| u32::from_be_bytes(*bytes) & U31_MASK)
}

/// Decodes a payload of exactly four bytes.
pub(crate) fn parse_u32(payload: &[u8]) -> Result<u32, Error> {
    let bytes =
        payload.try_into().map_err(|_| Error::new(Reason::FrameSize, "payload is not four bytes long"))?;
    Ok(u32::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_header_round_trips() {
        let mut out = Vec::new();
        put_head(&mut out, 0x01_0203, DATA, END_STREAM, 7);
        assert_eq!(Head::parse(&out[..8]), None);
        let head = Head { len: 0x01_0203, kind: DATA, flags: END_STREAM, stream: 7 };
        assert_eq!(Head::parse(&out), Some(head));
        out[5] |= 0x80;
        assert_eq!(Head::parse(&out).unwrap().stream, 7, "the reserved bit is ignored");
    }

    #[test]
    fn padding_and_priority_are_removed() {
        let content = |kind, flags, payload: &'static [u8]| {
            let head = Head { len: payload.len(), kind, flags, stream: 1 };
            content_range(head, payload).ok().map(|range| &payload[range])
        };
        assert_eq!(content(DATA, 0, b"abc").unwrap(), b"abc");
        assert_eq!(content(DATA, PADDED, b"\x02abc\0\0").unwrap(), b"abc");
        assert_eq!(content(HEADERS, PADDED | PRIORITIZED, b"\x01ppppwabc\0").unwrap(), b"abc");
        assert_eq!(content(DATA, PADDED, b"\x04abc"), None);
        assert_eq!(content(DATA, PADDED, b""), None);
        assert_eq!(content(HEADERS, PRIORITIZED, b"ppp"), None);
    }
}
