//! Converts a JSON object to a gRPC message, by the rules of Go's protobuf library. The message is encoded while the
//! text is parsed, so it never takes much more memory than the text.

use std::fmt;

use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use proto::methods::Method;
use serde::de::{self, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::{Error, FRAME_HEADER_BYTES, Ignored, descriptor, excerpt, invalid_character, scalar};

/// Maximum nesting of messages. A nested txn takes two levels, and a member accepts 256 of those.
pub const NESTING_MAX: usize = 2 * 256 + 4;
/// Number of characters of a refused value that an error repeats.
const VALUE_CHARS_MAX: usize = 128;

/// A converted request.
#[derive(Debug)]
pub struct Request {
    /// The message, with its gRPC frame header.
    pub frame: Bytes,
    /// The names that were left out.
    pub ignored: Ignored,
}

/// Converts one JSON object to a request of `method`.
pub fn request(method: Method, object: &[u8]) -> Result<Request, Error> {
    let text = std::str::from_utf8(object)
        .map_err(|error| Error::Invalid(format!("proto: syntax error: invalid UTF-8 in string ({error})")))?;
    let mut out = Vec::with_capacity(FRAME_HEADER_BYTES + text.len() / 4 * 3);
    out.extend([0; FRAME_HEADER_BYTES]);
    let mut encoder = Encoder { text, out, depth: 0, ignored: Ignored::default(), error: None };

    let mut parser = serde_json::Deserializer::from_str(text);
    // `Encoder::depth` limits the recursion. The parser skips unknown values without recursing.
    parser.disable_recursion_limit();
    let fields = Fields { encoder: &mut encoder, message: descriptor(method.info().request) };
    if let Err(error) = parser.deserialize_map(fields) {
        return Err(encoder.error.unwrap_or_else(|| syntax_error(text, &error)));
    }

    let Encoder { mut out, ignored, .. } = encoder;
    let len = u32::try_from(out.len() - FRAME_HEADER_BYTES).map_err(|_| Error::TooLong(u32::MAX as usize))?;
    out[1..FRAME_HEADER_BYTES].copy_from_slice(&len.to_be_bytes());
    Ok(Request { frame: out.into(), ignored })
}

fn syntax_error(text: &str, error: &serde_json::Error) -> Error {
    let reason = excerpt(&error.to_string(), 2 * VALUE_CHARS_MAX);
    let line = text.split('\n').nth(error.line().saturating_sub(1)).unwrap_or_default();
    Error::Invalid(match line.as_bytes().get(error.column().saturating_sub(1)) {
        _ if error.is_eof() => "unexpected EOF".into(),
        Some(byte) if error.is_syntax() => format!("{}: {reason}", invalid_character(*byte)),
        _ => format!("proto: syntax error: {reason}"),
    })
}

/// The state of a conversion. All texts that its methods take are parts of `text`.
struct Encoder<'a> {
    text: &'a str,
    out: Vec<u8>,
    depth: usize,
    ignored: Ignored,
    /// The reason why the parser was stopped.
    error: Option<Error>,
}

impl<'a> Encoder<'a> {
    fn offset_of(&self, part: &str) -> usize {
        part.as_ptr().addr() - self.text.as_ptr().addr()
    }

    /// Returns the rest of the text, beginning at the value of `key`. The parser has not read that value yet.
    fn value_after(&self, key: &str) -> &'a str {
        self.text[self.offset_of(key) + key.len()..].trim_start_matches([' ', '\t', '\r', '\n', ':'])
    }

    fn stop<E: de::Error>(&mut self, error: Error) -> E {
        self.error = Some(error);
        E::custom("stopped")
    }

    /// Stops with an error about `part`. `kind` is empty or `syntax error `.
    fn refuse<E: de::Error>(&mut self, kind: &str, part: &str, reason: fmt::Arguments<'_>) -> E {
        let before = &self.text[..self.offset_of(part)];
        let line = 1 + before.matches('\n').count();
        let column = 1 + before.rsplit('\n').next().unwrap_or_default().chars().count();
        self.stop(Error::Invalid(format!("proto: {kind}(line {line}:{column}): {reason}")))
    }

    /// Checks that a list or a message begins with its bracket.
    fn expect<E: de::Error>(&mut self, bracket: char, value: &str) -> Result<(), E> {
        if value.starts_with(bracket) {
            return Ok(());
        }
        let len = if value.starts_with(['[', '{']) { Some(1) } else { value.find([',', '}', ']', '\n']) };
        let token = excerpt(&value[..len.unwrap_or(value.len())], VALUE_CHARS_MAX);
        Err(self.refuse("syntax error ", value, format_args!("unexpected token {token}")))
    }

    /// Encodes a value that is not a message. As in protobuf, zero is left out unless its presence matters.
    fn scalar<E: de::Error>(&mut self, field: &FieldDescriptor, value: &str) -> Result<(), E> {
        let keeps_zero = field.supports_presence() || field.is_list();
        let varint = |out: &mut Vec<u8>, number: u64| {
            if number != 0 || keeps_zero {
                encode_key(field.number(), WireType::Varint, out);
                encode_varint(number, out);
            }
        };
        let delimited = |out: &mut Vec<u8>, bytes: &[u8]| {
            if !bytes.is_empty() || keeps_zero {
                encode_key(field.number(), WireType::LengthDelimited, out);
                encode_varint(bytes.len() as u64, out);
                out.extend_from_slice(bytes);
            }
        };

        let out = &mut self.out;
        let (kind, encoded) = match field.kind() {
            Kind::Bool => ("bool", value.parse::<bool>().ok().map(|flag| varint(out, flag.into()))),
            Kind::Int32 => ("int32", scalar::integer::<i32>(value).map(|n| varint(out, i64::from(n) as u64))),
            Kind::Int64 => ("int64", scalar::integer::<i64>(value).map(|n| varint(out, n as u64))),
            Kind::Uint32 => ("uint32", scalar::integer::<u32>(value).map(|n| varint(out, n.into()))),
            Kind::Uint64 => ("uint64", scalar::integer(value).map(|n| varint(out, n))),
            Kind::String => ("string", scalar::string(value).map(|text| delimited(out, text.as_bytes()))),
            Kind::Bytes => ("bytes", scalar::bytes(value).map(|bytes| delimited(out, &bytes))),
            Kind::Enum(values) => {
                let number = enum_number(field, &values, value, &mut self.ignored);
                let encoded = number.map(|number| {
                    if let Some(number) = number {
                        varint(out, i64::from(number) as u64);
                    }
                });
                ("enum", encoded)
            }
            // `cargo generate` refuses other types.
            _ => ("unsupported", None),
        };

        encoded.ok_or_else(|| {
            let name = field.json_name();
            let shown = excerpt(value, VALUE_CHARS_MAX);
            self.refuse("", value, format_args!("invalid value for {kind} field {name}: {shown}"))
        })
    }
}

/// Returns the number of an enum value. The inner result is `None` for an unknown name, which counts as not set.
fn enum_number(
    field: &FieldDescriptor,
    values: &EnumDescriptor,
    value: &str,
    ignored: &mut Ignored,
) -> Option<Option<i32>> {
    let Some(name) = scalar::string(value) else { return scalar::number(value).map(Some) };
    let number = values.get_value_by_name(&name).map(|value| value.number());
    if number.is_none() {
        ignored.add(field.name(), &name, values.values().map(|value| value.name().to_owned()));
    }
    Some(number)
}

/// Encodes the fields of a message.
struct Fields<'e, 'a> {
    encoder: &'e mut Encoder<'a>,
    message: MessageDescriptor,
}

impl<'a> Visitor<'a> for Fields<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object with the fields of {}", self.message.full_name())
    }

    fn visit_map<M: MapAccess<'a>>(mut self, mut map: M) -> Result<(), M::Error> {
        let mut seen = Vec::new();
        while let Some(key) = map.next_key::<&RawValue>()? {
            match self.field(key.get(), &mut seen)? {
                Some(field) => {
                    map.next_value_seed(Value { encoder: self.encoder, field: &field, is_element: false })?
                }
                None => _ = map.next_value::<IgnoredAny>()?,
            }
        }
        Ok(())
    }
}

impl Fields<'_, '_> {
    /// Returns the field of a key, or `None` if its value is to be skipped. `seen` has the earlier fields, and whether
    /// they had a value.
    fn field<E: de::Error>(
        &mut self,
        key: &str,
        seen: &mut Vec<(FieldDescriptor, bool)>,
    ) -> Result<Option<FieldDescriptor>, E> {
        let encoder = &mut *self.encoder;
        let message = &self.message;
        let Some(name) = scalar::string(key) else {
            return Err(encoder.refuse("syntax error ", key, format_args!("invalid escape code in string")));
        };
        let Some(field) = message.get_field_by_name(&name).or_else(|| message.get_field_by_json_name(&name))
        else {
            encoder.ignored.add("field", &name, message.fields().map(|field| field.name().to_owned()));
            return Ok(None);
        };

        if seen.iter().any(|(earlier, _)| *earlier == field) {
            return Err(encoder.refuse("", key, format_args!("duplicate field {key}")));
        }
        let value = encoder.value_after(key);
        let has_value = !value.starts_with("null");
        if let Some(oneof) = field.containing_oneof().filter(|_| has_value)
            && seen
                .iter()
                .any(|(earlier, is_set)| *is_set && earlier.containing_oneof().as_ref() == Some(&oneof))
        {
            let oneof = oneof.full_name();
            return Err(encoder.refuse(
                "",
                key,
                format_args!("error parsing {key}, oneof {oneof} is already set"),
            ));
        }

        seen.push((field.clone(), has_value));
        if has_value && field.is_list() {
            encoder.expect('[', value)?;
        } else if has_value && field.kind().as_message().is_some() {
            encoder.expect('{', value)?;
        }
        Ok(has_value.then_some(field))
    }
}

/// Encodes the value of a field, or an element of its list.
struct Value<'e, 'a> {
    encoder: &'e mut Encoder<'a>,
    field: &'e FieldDescriptor,
    is_element: bool,
}

impl<'a> DeserializeSeed<'a> for Value<'_, 'a> {
    type Value = ();

    fn deserialize<D: Deserializer<'a>>(self, parser: D) -> Result<(), D::Error> {
        if self.field.is_list() && !self.is_element {
            return parser.deserialize_seq(self);
        }
        let Value { encoder, field, .. } = self;
        let Kind::Message(message) = field.kind() else {
            return encoder.scalar(field, <&RawValue as de::Deserialize>::deserialize(parser)?.get());
        };
        if encoder.depth == NESTING_MAX {
            return Err(encoder.stop(Error::TooDeep));
        }

        encode_key(field.number(), WireType::LengthDelimited, &mut encoder.out);
        let start = encoder.out.len();
        encoder.depth += 1;
        parser.deserialize_map(Fields { encoder, message })?;
        encoder.depth -= 1;

        // The length is only known now, and belongs before the fields.
        let end = encoder.out.len();
        encode_varint((end - start) as u64, &mut encoder.out);
        let length_bytes = encoder.out.len() - end;
        encoder.out[start..].rotate_right(length_bytes);
        Ok(())
    }
}

impl<'a> Visitor<'a> for Value<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<S: SeqAccess<'a>>(self, mut list: S) -> Result<(), S::Error> {
        let Value { encoder, field, .. } = self;
        while list.next_element_seed(Value { encoder, field, is_element: true })?.is_some() {}
        Ok(())
    }
}
