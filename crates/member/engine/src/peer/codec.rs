//! Encoder and decoder of the two kinds of stream between members, without I/O. The formats are etcd's.
//!
//! A message stream contains messages, each preceded by its length. A msgapp stream also has a short form for appends:
//! if an append continues the previous one, only its entries and the commit index are sent.

use std::collections::VecDeque;
use std::fmt::Write as _;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raft::{Entry, Index, MemberId, Message, MessageKind, Term};
use thiserror::Error;
use wal::codec::{self, DecodeError};

/// Limit on the length of a message.
pub const MESSAGE_BYTES_MAX: u64 = 512 << 20;
/// Shorter byte strings are copied into the output buffer, longer ones are sent without a copy.
const SPLICE_BYTES: usize = 8 * 1024;
/// The output buffer takes its memory in blocks of this size.
const BLOCK_BYTES: usize = 32 * 1024;
/// Limit on the memory that is reserved for a message before its data arrives, because the announced length may be
/// wrong.
const RESERVE_BYTES: usize = 2 << 20;
/// Memory that each entry of a message takes besides its data. It counts towards [`MESSAGE_BYTES_MAX`].
const ENTRY_BYTES: u64 = 64;

pub use link::Kind;

/// Types of the frames of a msgapp stream.
const HEARTBEAT: u8 = 0;
const ENTRIES: u8 = 1;
const FULL_MESSAGE: u8 = 2;

/// End of the last append of a msgapp stream. Sender and receiver both track it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
struct Position {
    term: Term,
    index: Index,
}

impl Position {
    /// Returns whether `message` is an append that starts at this position, in the same term.
    fn is_continued_by(self, message: &Message) -> bool {
        message.kind == MessageKind::App
            && self.index == message.index
            && self.term == message.log_term
            && message.log_term == message.term
    }

    fn after(message: &Message) -> Position {
        let index = message.entries.last().map_or(message.index, |entry| entry.index);
        Position { term: message.term, index }
    }
}

/// Output buffer that holds long byte strings without copying them.
#[derive(Default, Debug)]
pub struct ChunkBuffer {
    /// Chunks that are ready to be sent.
    done: VecDeque<Bytes>,
    /// The chunk into which short byte strings are copied. It follows those in `done`.
    open: BytesMut,
    len: usize,
}

impl ChunkBuffer {
    fn add(&mut self, bytes: &Bytes) {
        if bytes.len() < SPLICE_BYTES {
            return self.copy(bytes);
        }
        self.close();
        self.len += bytes.len();
        self.done.push_back(bytes.clone());
    }

    fn copy(&mut self, bytes: &[u8]) {
        if self.open.capacity() - self.open.len() < bytes.len() {
            // Blocks of one size need no growth, and leave no large buffer with an idle stream.
            self.close();
            self.open.reserve(BLOCK_BYTES);
        }
        self.len += bytes.len();
        self.open.put_slice(bytes);
    }

    /// Turns the buffered bytes into one chunk of HTTP/1.1.
    pub fn frame_as_chunk(&mut self) {
        let len = self.len;
        self.copy(b"\r\n");
        // A short chunk stays one piece with its head, because rustls allocates for each write of several pieces.
        if !self.done.is_empty() {
            self.close();
        }

        let body_len = self.open.len();
        let _ = write!(self.open, "{len:x}\r\n");
        let head_len = self.open.len() - body_len;
        self.open.rotate_right(head_len);
        self.len += head_len;
        self.done.push_front(self.open.split().freeze());
    }

    fn close(&mut self) {
        if !self.open.is_empty() {
            self.done.push_back(self.open.split().freeze());
        }
    }

    fn number(&mut self, number: u64) {
        self.copy(&number.to_be_bytes());
    }

    fn byte(&mut self, byte: u8) {
        self.copy(&[byte]);
    }

    /// Removes and returns the next bytes to send.
    pub fn next_piece(&mut self) -> Option<Bytes> {
        if self.done.is_empty() {
            self.close();
        }
        let piece = self.done.pop_front()?;
        self.len -= piece.len();
        Some(piece)
    }

    /// Returns the number of buffered bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the buffer is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

/// Encodes the messages of one stream.
#[derive(Debug)]
pub struct Encoder {
    kind: Kind,
    position: Position,
}

impl Encoder {
    /// Creates the encoder of a new stream.
    pub fn new(kind: Kind) -> Encoder {
        Encoder { kind, position: Position::default() }
    }

    /// Appends a message to `out`.
    pub fn put(&mut self, message: &Message, out: &mut ChunkBuffer) {
        if self.kind == Kind::MsgApp {
            if self.position.is_continued_by(message) {
                out.byte(ENTRIES);
                out.number(message.entries.len() as u64);
                for entry in &message.entries {
                    let head = codec::entry_head(entry);
                    out.number((head.bytes().len() + entry.data.len()) as u64);
                    out.copy(head.bytes());
                    out.add(&entry.data);
                }
                out.number(message.commit.0);
                self.position.index.0 = message.index.0.wrapping_add(message.entries.len() as u64);
                return;
            }

            out.byte(FULL_MESSAGE);
            self.position = Position::after(message);
        }
        put_full_message(message, out);
    }

    /// Appends a keep-alive to `out`.
    pub fn put_heartbeat(&mut self, out: &mut ChunkBuffer) {
        match self.kind {
            Kind::MsgApp => out.byte(HEARTBEAT),
            Kind::Message => {
                put_full_message(&Message { kind: MessageKind::Heartbeat, ..Message::default() }, out);
            }
        }
    }
}

fn put_full_message(message: &Message, out: &mut ChunkBuffer) {
    let bytes = codec::encode_message(message);
    out.number(bytes.len() as u64);
    out.add(&bytes.into());
}

/// Why a stream is malformed.
#[derive(Debug, Error, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Error {
    #[error(transparent)]
    Raft(#[from] DecodeError),
    #[error("a message of {0} bytes is too long")]
    TooLong(u64),
    #[error("unknown type {0} in a msgapp stream")]
    UnknownType(u8),
    #[error("expected entry {expected}, but received entry {found}")]
    OutOfOrder { expected: Index, found: Index },
}

/// State of the decoder: what the next bytes of the stream are.
#[derive(Debug, Default)]
enum State {
    #[default]
    Begin,
    Size,
    FullMessage(usize),
    Count,
    EntrySize(Append),
    Entry(usize, Append),
}

/// A partly received append in its short form.
#[derive(Debug)]
struct Append {
    /// Entries that are still missing.
    left: u64,
    bytes: u64,
    entries: Vec<Entry>,
}

/// Decodes the messages of one stream.
#[derive(Debug)]
pub struct Decoder {
    kind: Kind,
    local: MemberId,
    remote: MemberId,
    position: Position,
    state: State,
    /// Received part of an incomplete unit. A unit is a frame type, a number, an entry or a message.
    partial: BytesMut,
    /// Received bytes that are not decoded yet.
    rest: Bytes,
}

impl Decoder {
    /// Creates the decoder of a new stream from `remote` to `local`.
    pub fn new(kind: Kind, local: MemberId, remote: MemberId) -> Decoder {
        Decoder {
            kind,
            local,
            remote,
            position: Position::default(),
            state: State::default(),
            partial: BytesMut::new(),
            rest: Bytes::new(),
        }
    }

    /// Adds received bytes. Call this only after [`Decoder::next_message`] has returned `None`.
    pub fn push(&mut self, piece: Bytes) {
        self.partial.extend_from_slice(&self.rest);
        self.rest = piece;
    }

    /// Like [`Decoder::push`], with one copy. Entries stay in memory for long, and must not keep a read buffer alive.
    pub fn push_copy(&mut self, piece: &[u8]) {
        let missing = if self.partial.is_empty() { 0 } else { self.next_unit_len() - self.partial.len() };
        let (continued, rest) = piece.split_at(missing.min(piece.len()));
        self.push(Bytes::copy_from_slice(rest));
        self.partial.extend_from_slice(continued);
    }

    /// Returns the next message, or `None` if more bytes are needed. Keep-alives are skipped.
    pub fn next_message(&mut self) -> Result<Option<Message>, Error> {
        while let Some(unit) = self.take_unit() {
            if let Some(message) = self.step(unit)? {
                return Ok(Some(message));
            }
        }
        Ok(None)
    }

    /// Returns the bytes for the next step. Copies them only if they were received in several parts.
    fn take_unit(&mut self) -> Option<Bytes> {
        let wanted = self.next_unit_len();
        if self.partial.is_empty() && self.rest.len() >= wanted {
            return Some(self.rest.split_to(wanted));
        }

        let missing = wanted.saturating_sub(self.partial.len()).min(self.rest.len());
        if self.partial.is_empty() {
            self.partial.reserve(wanted.min(RESERVE_BYTES));
        }
        self.partial.extend_from_slice(&self.rest.split_to(missing));
        (self.partial.len() >= wanted).then(|| self.partial.split_to(wanted).freeze())
    }

    /// Returns the length of the next unit.
    fn next_unit_len(&self) -> usize {
        match (&self.state, self.kind) {
            (State::Begin, Kind::MsgApp) => 1,
            (State::FullMessage(len) | State::Entry(len, _), _) => *len,
            _ => size_of::<u64>(),
        }
    }

    /// Decodes a unit. Returns the message that it completes.
    fn step(&mut self, mut unit: Bytes) -> Result<Option<Message>, Error> {
        match std::mem::take(&mut self.state) {
            State::Begin if self.kind == Kind::MsgApp => {
                self.state = match unit.get_u8() {
                    HEARTBEAT => State::Begin,
                    ENTRIES => State::Count,
                    FULL_MESSAGE => State::Size,
                    other => return Err(Error::UnknownType(other)),
                };
            }
            State::Begin | State::Size => self.state = State::FullMessage(checked_len(unit.get_u64(), 0)?),
            State::FullMessage(_) => {
                let message = codec::decode_message(unit)?;
                if self.kind == Kind::MsgApp {
                    self.position = Position::after(&message);
                }
                return Ok(Some(message).filter(|message| !is_keep_alive(message)));
            }
            State::Count => {
                let left = unit.get_u64();
                self.state = State::EntrySize(Append { left, bytes: 0, entries: Vec::new() });
            }
            State::EntrySize(append) if append.left == 0 => {
                return Ok(Some(self.append(append.entries, Index(unit.get_u64()))));
            }
            State::EntrySize(mut append) => {
                let len = checked_len(unit.get_u64(), append.bytes)?;
                append.bytes += len as u64 + ENTRY_BYTES;
                self.state = State::Entry(len, append);
            }
            State::Entry(_, mut append) => {
                let entry = codec::decode_entry(unit)?;
                let expected = Index(self.position.index.0.wrapping_add(1 + append.entries.len() as u64));
                if entry.index != expected {
                    return Err(Error::OutOfOrder { expected, found: entry.index });
                }
                append.entries.push(entry);
                append.left -= 1;
                self.state = State::EntrySize(append);
            }
        }
        Ok(None)
    }

    /// Restores an append from its short form.
    fn append(&mut self, entries: Vec<Entry>, commit: Index) -> Message {
        let Position { term, index } = self.position;
        self.position.index.0 = index.0.wrapping_add(entries.len() as u64);
        Message {
            kind: MessageKind::App,
            from: self.remote,
            to: self.local,
            term,
            log_term: term,
            index,
            entries,
            commit,
            ..Message::default()
        }
    }
}

/// Checks a received length: together with the `before` bytes of the same message, it must not exceed the limit.
fn checked_len(size: u64, before: u64) -> Result<usize, Error> {
    let all = size.saturating_add(before);
    usize::try_from(size).ok().filter(|_| all <= MESSAGE_BYTES_MAX).ok_or(Error::TooLong(all))
}

/// Returns whether a message is a keep-alive of the stream, and not a heartbeat of a leader: it has neither sender nor
/// receiver.
fn is_keep_alive(message: &Message) -> bool {
    message.kind == MessageKind::Heartbeat && message.from.is_none() && message.to.is_none()
}

#[cfg(test)]
mod tests;
