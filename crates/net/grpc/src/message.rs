//! Response messages: complete ones, lists of stored records, and batches for a stream.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message as _;

use crate::memory::Reservation;
use crate::status::Status;

/// Parts of a [`Batch`] of at least this size are not copied. Smaller ones are cheaper to copy into a chunk.
pub const ZERO_COPY_MIN_BYTES: usize = 8 * 1024;

/// The response of a unary handler.
pub trait Reply: Send {
    /// Returns the response message.
    fn into_message(self) -> Message;
}

impl<M: prost::Message> Reply for M {
    fn into_message(self) -> Message {
        Message::of(&self)
    }
}

impl Reply for Message {
    fn into_message(self) -> Message {
        self
    }
}

/// One or several response messages. Long lists are encoded when the transport requests data.
pub enum Message {
    /// An encoded message without its gRPC frame header.
    Encoded(Bytes),
    /// An encoded message with its gRPC frame header.
    Framed(Bytes),
    /// A message that consists of `head`, the records as field 2 (length-delimited), and `tail`.
    List {
        /// Encoded fields before the records.
        head: Bytes,
        /// Encoded `mvccpb.KeyValue` messages.
        records: Records,
        /// Encoded fields after the records.
        tail: Bytes,
    },
    /// Several messages of a stream.
    Batch(Batch),
    /// A message that keeps its memory reserved until it has been sent.
    Reserved(Box<(Message, Reservation)>),
}

/// The records of a list.
pub enum Records {
    /// Records in memory.
    InMemory(std::vec::IntoIter<Bytes>),
    /// Records that are read when the transport requests data.
    Lazy(Box<dyn LazyRecords>),
}

/// Records whose size is known before they are read.
pub trait LazyRecords: Send {
    /// Returns the number of records that were not read yet.
    fn remaining(&self) -> usize;

    /// Returns the size of all records in bytes, including the field headers.
    fn encoded_len(&self) -> usize;

    /// Returns the key of the last record, if it is known.
    fn last_key(&self) -> Option<Bytes>;

    /// Appends records with their field headers until `out` has `until` bytes.
    ///
    /// # Errors
    /// The records cannot be read any more. The call ends with this status.
    fn read(&mut self, out: &mut BytesMut, until: usize) -> Result<(), Status>;

    /// Returns a second reader of the records that were not read yet.
    fn fork(&self) -> Box<dyn LazyRecords>;
}

impl Records {
    /// Returns whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        match self {
            Records::InMemory(records) => records.len(),
            Records::Lazy(range) => range.remaining(),
        }
    }

    /// Returns the key of the last record. For [`LazyRecords`], it may be unknown.
    pub fn last_key(&self) -> Option<Bytes> {
        match self {
            Records::InMemory(records) => {
                let last = records.as_slice().last()?;
                proto::mvccpb::KeyValue::decode(last.clone()).ok().map(|kv| kv.key)
            }
            Records::Lazy(range) => range.last_key(),
        }
    }

    /// Returns the size in bytes, including the field headers.
    pub fn encoded_len(&self) -> usize {
        match self {
            Records::InMemory(records) => {
                records.as_slice().iter().map(|record| framed_len(record.len())).sum()
            }
            Records::Lazy(range) => range.encoded_len(),
        }
    }
}

impl From<Vec<Bytes>> for Records {
    fn from(records: Vec<Bytes>) -> Records {
        Records::InMemory(records.into_iter())
    }
}

/// Several messages of a stream with their gRPC frame headers. Large parts are not copied.
#[derive(Default)]
pub struct Batch {
    messages: usize,
    len_bytes: usize,
    pub(crate) pieces: Vec<Bytes>,
    pub(crate) open: BytesMut,
}

/// Returns `bytes` in a form that keeps `owner` alive until they are sent.
pub(crate) fn holding(bytes: impl AsRef<[u8]> + Send + 'static, owner: impl Send + 'static) -> Bytes {
    struct Held<B, T>(B, T);

    impl<B: AsRef<[u8]>, T> AsRef<[u8]> for Held<B, T> {
        fn as_ref(&self) -> &[u8] {
            self.0.as_ref()
        }
    }
    Bytes::from_owner(Held(bytes, owner))
}

impl Batch {
    /// Creates an empty batch with a buffer of `bytes` for the parts that are copied.
    pub fn with_capacity(bytes: usize) -> Batch {
        Batch { open: BytesMut::with_capacity(bytes), ..Batch::default() }
    }

    /// Appends a message: `head_len` bytes that `head` writes, followed by `rest`.
    pub fn add(&mut self, head_len: usize, head: impl FnOnce(&mut BytesMut), rest: &[Bytes]) {
        let len = head_len + rest.iter().map(Bytes::len).sum::<usize>();
        if self.open.capacity() == 0 {
            // A single message gets a buffer of exactly its size.
            let copied = rest.iter().map(Bytes::len).filter(|len| *len < ZERO_COPY_MIN_BYTES).sum::<usize>();
            self.open.reserve(FRAME_HEADER_BYTES + head_len + copied);
        }

        self.messages += 1;
        self.len_bytes += len;
        put_frame_header(&mut self.open, len);
        head(&mut self.open);
        for piece in rest {
            if piece.len() < ZERO_COPY_MIN_BYTES {
                self.open.extend_from_slice(piece);
            } else {
                self.pieces.push(self.open.split().freeze());
                self.pieces.push(piece.clone());
            }
        }
    }

    /// Keeps `owner` alive until the messages that were added so far have been sent.
    pub fn hold(&mut self, owner: impl Send + 'static) {
        let last = match self.pieces.pop_if(|_| self.open.is_empty()) {
            Some(piece) => piece,
            None => self.open.split().freeze(),
        };
        self.pieces.push(holding(last, owner));
    }

    /// Returns the number of messages.
    pub fn len(&self) -> usize {
        self.messages
    }

    /// Returns whether there are no messages.
    pub fn is_empty(&self) -> bool {
        self.messages == 0
    }

    pub(crate) fn into_pieces(mut self) -> VecDeque<Bytes> {
        if !self.open.is_empty() {
            self.pieces.push(self.open.freeze());
        }
        self.pieces.into()
    }
}

impl Message {
    /// Encodes a message with its gRPC frame header.
    pub fn of(message: &impl prost::Message) -> Message {
        let len = message.encoded_len();
        let mut out = Vec::with_capacity(FRAME_HEADER_BYTES + len);
        put_frame_header(&mut out, len);
        message.encode_raw(&mut out);
        Message::Framed(out.into())
    }

    /// Returns an empty batch. It makes a stream send its headers, which otherwise wait for the first message.
    pub fn none() -> Message {
        Message::Batch(Batch::default())
    }

    /// Keeps `memory` reserved until this message has been sent.
    #[inline]
    #[must_use]
    pub fn holding(self, memory: Option<Reservation>) -> Message {
        let Some(mut memory) = memory else { return self };
        memory.set_awaits_client(true);
        Message::Reserved(Box::new((self, memory)))
    }

    /// Returns the size of the encoded messages in bytes, without gRPC frame headers.
    pub fn encoded_len(&self) -> usize {
        match self {
            Message::Encoded(bytes) => bytes.len(),
            Message::Framed(bytes) => bytes.len().saturating_sub(FRAME_HEADER_BYTES),
            Message::List { head, records, tail } => list_len(head, records, tail),
            Message::Batch(batch) => batch.len_bytes,
            Message::Reserved(reserved) => reserved.0.encoded_len(),
        }
    }

    /// Returns the number of messages.
    pub fn count(&self) -> usize {
        match self {
            Message::Batch(batch) => batch.messages,
            Message::Reserved(reserved) => reserved.0.count(),
            _ => 1,
        }
    }
}

/// Size of a gRPC frame header.
pub const FRAME_HEADER_BYTES: usize = 5;

/// Writes the tag and length of a record: field 2, wire type 2.
pub(crate) fn put_record_header(out: &mut impl BufMut, len: usize) {
    const RECORD_TAG: u8 = 0x12;

    out.put_u8(RECORD_TAG);
    prost::encoding::encode_varint(len as u64, out);
}

/// Returns the size of a [`Message::List`] in bytes.
pub fn list_len(head: &Bytes, records: &Records, tail: &Bytes) -> usize {
    head.len() + tail.len() + records.encoded_len()
}

fn framed_len(len: usize) -> usize {
    1 + prost::encoding::encoded_len_varint(len as u64) + len
}

/// Writes a gRPC frame header: the flag for uncompressed messages, and the length.
pub fn put_frame_header(out: &mut impl BufMut, len: usize) {
    let mut header = [0; FRAME_HEADER_BYTES];
    header[1..].copy_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
    out.put_slice(&header);
}
