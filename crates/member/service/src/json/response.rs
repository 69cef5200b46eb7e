//! Converts gRPC messages to JSON while their bytes arrive, so that a long range is never in memory as a whole.
//!
//! This module follows the nesting of messages and lists. `prost-reflect` converts the fields within them, one at a
//! time. Fields must come in the order of their numbers, which is also the order of Go's JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes, BytesMut};
use prost::Message as _;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions};
use proto::methods::Method;
use proto::mvccpb::KeyValue;

use super::{Error, FRAME_HEADER_BYTES, descriptor};

/// Maximum size of the key of a field together with its number or its length.
const FIELD_HEAD_BYTES_MAX: usize = 5 + 10;
/// Number of bytes that base64 encodes as one group of four characters.
const BASE64_GROUP_BYTES: usize = 3;
const OPTIONS: SerializeOptions = SerializeOptions::new().use_proto_field_name(true);

/// Why [`Responses::write`] has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// More bytes must be [pushed](Responses::push).
    NeedsInput,
    /// The output has reached the requested length.
    Paused,
    /// A message is complete.
    Complete,
}

/// Converts the responses of one call.
#[derive(Clone)]
pub struct Responses {
    message: MessageDescriptor,
    input: Bytes,
    /// Length of the current message.
    message_bytes: usize,
    /// The messages that have begun, from the outermost one.
    open: Vec<OpenMessage>,
    /// For a [`Counter`], the bytes of JSON that were left out.
    omitted_bytes: Option<usize>,
}

/// Counts the JSON that a converter has still to write for its current message.
pub struct Counter {
    converter: Responses,
    out: Vec<u8>,
    /// The bytes that were counted before the last pause.
    earlier_bytes: usize,
}

impl Counter {
    /// See [`Responses::push`].
    pub fn push(&mut self, chunk: Bytes) {
        self.converter.push(chunk);
    }

    /// Like [`Responses::write`]. It pauses after each `step_bytes`.
    pub fn count(&mut self, step_bytes: usize) -> Result<Progress, Error> {
        let progress = self.converter.write(&mut self.out, step_bytes)?;
        if progress == Progress::Paused {
            self.earlier_bytes = self.total_bytes();
            self.converter.omitted_bytes = Some(0);
            self.out.clear();
        }
        Ok(progress)
    }

    /// Returns the length of the JSON so far.
    pub fn total_bytes(&self) -> usize {
        self.earlier_bytes + self.out.len() + self.converter.omitted_bytes.unwrap_or(0)
    }
}

#[derive(Clone)]
struct OpenMessage {
    message: MessageDescriptor,
    /// Number of its bytes that are neither converted nor part of an open message within it.
    left_bytes: usize,
    /// The field that was written last.
    last: Option<FieldDescriptor>,
}

impl Responses {
    /// Returns a converter for the responses of `method`.
    pub fn new(method: Method) -> Responses {
        Responses {
            message: descriptor(method.info().response),
            input: Bytes::new(),
            message_bytes: 0,
            open: Vec::new(),
            omitted_bytes: None,
        }
    }

    /// Returns a counter that goes on from the current position.
    pub fn counter(&self) -> Counter {
        let converter = Responses { omitted_bytes: Some(0), ..self.clone() };
        Counter { converter, out: Vec::new(), earlier_bytes: 0 }
    }

    /// Appends bytes of gRPC messages, with their frame headers. Messages must not be compressed.
    pub fn push(&mut self, chunk: Bytes) {
        if self.input.is_empty() {
            self.input = chunk;
        } else {
            let mut joined = BytesMut::from(std::mem::take(&mut self.input));
            joined.extend_from_slice(&chunk);
            self.input = joined.freeze();
        }
    }

    /// Returns the number of bytes that were pushed, but not converted.
    pub fn input_len(&self) -> usize {
        self.input.len()
    }

    /// Returns the number of bytes of the current message that are not converted.
    fn left_bytes(&self) -> usize {
        self.open.iter().map(|open| open.left_bytes).sum()
    }

    /// Estimates the length of the JSON of the current message from that of its converted part.
    pub fn expected_bytes(&self, written_bytes: usize) -> usize {
        let converted_bytes = self.message_bytes - self.left_bytes();
        written_bytes.saturating_mul(self.message_bytes) / converted_bytes.max(1)
    }

    /// Appends JSON to `out` until a message is complete, the input is exhausted, or `out` has `len_max` bytes.
    pub fn write(&mut self, out: &mut Vec<u8>, len_max: usize) -> Result<Progress, Error> {
        if self.open.is_empty() {
            if self.input.len() < FRAME_HEADER_BYTES {
                return Ok(self.needs_input());
            }
            self.input.advance(1);
            self.message_bytes = self.input.get_u32() as usize;
            self.open.push(OpenMessage::begin(self.message.clone(), self.message_bytes, out));
        }

        while let Some(open) = self.open.last_mut() {
            if open.left_bytes == 0 {
                open.end_field(out);
                out.push(b'}');
                self.open.pop();
            } else if out.len() + self.omitted_bytes.unwrap_or(0) >= len_max {
                return Ok(Progress::Paused);
            } else {
                match open.write_field(&mut self.input, out, self.omitted_bytes.as_mut())? {
                    Step::NeedsInput => return Ok(self.needs_input()),
                    Step::Written => {}
                    Step::Opened(inner) => self.open.push(inner),
                }
            }
        }
        Ok(Progress::Complete)
    }

    fn needs_input(&mut self) -> Progress {
        if self.input.is_empty() {
            // An idle stream must not keep the memory of its last message.
            self.input = Bytes::new();
        }
        Progress::NeedsInput
    }
}

enum Step {
    NeedsInput,
    Written,
    Opened(OpenMessage),
}

impl OpenMessage {
    fn begin(message: MessageDescriptor, left_bytes: usize, out: &mut Vec<u8>) -> OpenMessage {
        out.push(b'{');
        OpenMessage { message, left_bytes, last: None }
    }

    /// Converts the next field, or opens it if it is a message that contains messages.
    fn write_field(
        &mut self,
        input: &mut Bytes,
        out: &mut Vec<u8>,
        omitted_bytes: Option<&mut usize>,
    ) -> Result<Step, Error> {
        let Some(head) = input.get(..self.left_bytes.min(FIELD_HEAD_BYTES_MAX)) else {
            return Ok(Step::NeedsInput);
        };
        let (number, head_len, content_len) =
            field_head(head).ok_or_else(|| malformed("a field is invalid"))?;
        let len = head_len.saturating_add(content_len);
        let left_bytes = self.left_bytes.checked_sub(len).ok_or_else(|| malformed("a field is too long"))?;

        let field = self.message.get_field(number);
        if let Some(field) = &field
            && let Kind::Message(inner) = field.kind()
            && !is_record(&inner)
            && inner.fields().any(|field| field.kind().as_message().is_some())
        {
            self.left_bytes = left_bytes;
            input.advance(head_len);
            self.begin_field(field, out);
            return Ok(Step::Opened(OpenMessage::begin(inner, content_len, out)));
        }

        if input.len() < len {
            return Ok(Step::NeedsInput);
        }
        self.left_bytes = left_bytes;
        let mut encoded = input.split_to(len);
        match field {
            Some(field) if field.kind().as_message().is_some_and(is_record) => {
                encoded.advance(head_len);
                self.begin_field(&field, out);
                let mut record = KeyValue::decode(encoded).map_err(malformed)?;
                if let Some(omitted_bytes) = omitted_bytes {
                    // One group of base64 stands for the value, whose length is known without encoding it.
                    *omitted_bytes += base64_len(record.value.len().saturating_sub(BASE64_GROUP_BYTES));
                    record.value.truncate(BASE64_GROUP_BYTES);
                }
                write_record(&record, out);
            }
            Some(field) => self.write_value(&field, encoded, out)?,
            None => {}
        }
        Ok(Step::Written)
    }

    /// Converts a field as the only one of its message, and copies the value from the result.
    fn write_value(
        &mut self,
        field: &FieldDescriptor,
        encoded: Bytes,
        out: &mut Vec<u8>,
    ) -> Result<(), Error> {
        let message = DynamicMessage::decode(self.message.clone(), encoded).map_err(malformed)?;
        let mut object = Vec::with_capacity(160);
        message
            .serialize_with_options(&mut serde_json::Serializer::new(&mut object), &OPTIONS)
            .map_err(malformed)?;
        let brackets = usize::from(field.is_list());
        let start = r#"{"":"#.len() + field.name().len() + brackets;
        let end = object.len() - 1 - brackets;
        // The object is empty if the value is zero.
        if let Some(value) = object.get(start..end) {
            self.begin_field(field, out);
            out.extend_from_slice(value);
        }
        Ok(())
    }

    /// Writes what precedes a value: a comma, and the name unless the value continues a list.
    fn begin_field(&mut self, field: &FieldDescriptor, out: &mut Vec<u8>) {
        if field.is_list() && self.last.as_ref() == Some(field) {
            out.push(b',');
            return;
        }
        debug_assert!(
            self.last.as_ref().is_none_or(|last| last.number() < field.number()),
            "{} is out of order",
            field.full_name()
        );

        self.end_field(out);
        let previous = self.last.replace(field.clone());
        if previous.is_some() {
            out.push(b',');
        }
        out.push(b'"');
        out.extend_from_slice(field.name().as_bytes());
        out.extend_from_slice(if field.is_list() { b"\":[" } else { b"\":" });
    }

    fn end_field(&self, out: &mut Vec<u8>) {
        if self.last.as_ref().is_some_and(FieldDescriptor::is_list) {
            out.push(b']');
        }
    }
}

/// Returns the number of a field, the length of its head, and the length of its content.
fn field_head(head: &[u8]) -> Option<(u32, usize, usize)> {
    let mut rest = head;
    let (number, wire_type) = decode_key(&mut rest).ok()?;
    let varint = decode_varint(&mut rest).ok()?;
    let content_len = match wire_type {
        WireType::Varint => 0,
        WireType::LengthDelimited => usize::try_from(varint).ok()?,
        _ => return None,
    };
    Some((number, head.len() - rest.len(), content_len))
}

fn malformed(reason: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("the response cannot be converted to JSON: {reason}"))
}

fn is_record(message: &MessageDescriptor) -> bool {
    message.full_name() == "mvccpb.KeyValue"
}

/// Writes a record without reflection, because records are nearly all of a range or a watch.
fn write_record(record: &KeyValue, out: &mut Vec<u8>) {
    let KeyValue { key, create_revision, mod_revision, version, value, lease } = record;
    let start = out.len();
    write_bytes(br#","key":""#, key, out);
    write_integer(br#","create_revision":""#, *create_revision, out);
    write_integer(br#","mod_revision":""#, *mod_revision, out);
    write_integer(br#","version":""#, *version, out);
    write_bytes(br#","value":""#, value, out);
    write_integer(br#","lease":""#, *lease, out);
    match out.get_mut(start) {
        Some(first_comma) => *first_comma = b'{',
        None => out.push(b'{'),
    }
    out.push(b'}');
}

fn write_bytes(name: &[u8], bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        out.extend_from_slice(name);
        let start = out.len();
        out.resize(start + base64_len(bytes.len()), 0);
        // The slice has exactly the length of the result.
        let _ = STANDARD.encode_slice(bytes, &mut out[start..]);
        out.push(b'"');
    }
}

fn base64_len(bytes: usize) -> usize {
    bytes.div_ceil(BASE64_GROUP_BYTES) * 4
}

fn write_integer(name: &[u8], number: i64, out: &mut Vec<u8>) {
    if number != 0 {
        out.extend_from_slice(name);
        // Writing to a vector cannot fail.
        let _ = serde_json::to_writer(&mut *out, &number);
        out.push(b'"');
    }
}
