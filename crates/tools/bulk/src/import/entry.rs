//! Checks the fields of one key in a file. Errors begin with a position, and have no values.
use std::borrow::Cow;
use std::fmt;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use golang::quote;
use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value;

use super::input::Position;

/// Unknown fields are refused, because a misspelled `value` would look like an empty one.
const EXPORT_FIELDS: &[&str] = &["key", "key_base64", "value", "value_base64"];
const RANGE_FIELDS: &[&str] =
    &["key", "value", "lease", "create_revision", "createRevision", "mod_revision", "modRevision", "version"];

/// The command that has written a list of keys.
#[derive(Clone, Copy, PartialEq)]
pub enum Format {
    /// `etcdctl export`
    Export,
    /// `etcdctl get -w json`, or a range request to the JSON gateway.
    Range,
}

pub struct Field {
    pub name: String,
    pub value: Value,
    /// Where the name ends.
    pub at: Position,
}

pub struct Entry<'f> {
    pub key: Cow<'f, [u8]>,
    pub value: Cow<'f, [u8]>,
    pub has_lease: bool,
}

impl<'f> Entry<'f> {
    /// `at` is where the entry begins.
    pub fn new(format: Format, fields: &'f [Field], at: Position) -> Result<Entry<'f>, String> {
        let known = if format == Format::Export { EXPORT_FIELDS } else { RANGE_FIELDS };
        for (index, Field { name, at, .. }) in fields.iter().enumerate() {
            if !known.contains(&name.as_str()) {
                let name = quote(name.as_bytes());
                return Err(format!("{at}: unknown field {name}; expected \"key\" and \"value\""));
            }
            if fields[..index].iter().any(|earlier| earlier.name == *name) {
                return Err(format!("{at}: the field \"{name}\" occurs twice; remove one"));
            }
        }

        let find = |name: &str| fields.iter().find(|field| field.name == name);
        let missing = |name: &str| format!("{at}: the field \"{name}\" is missing; add it");
        let text_or_base64 = |name: &str, encoded_name: &str| match (find(name), find(encoded_name)) {
            (Some(field), None) => Ok(Cow::Borrowed(field.text()?.as_bytes())),
            (None, Some(field)) => field.base64(&format!("for text, name the field \"{name}\"")),
            (None, None) => Err(missing(name)),
            (Some(_), Some(_)) => Err(format!("{at}: give only one of \"{name}\" and \"{encoded_name}\"")),
        };
        match format {
            Format::Export => Ok(Entry {
                key: text_or_base64("key", "key_base64")?,
                value: text_or_base64("value", "value_base64")?,
                has_lease: false,
            }),
            Format::Range => {
                let advice = "to edit keys as text, create the file with `etcdctl export`";
                let value = find("value").filter(|field| !field.value.is_null());
                Ok(Entry {
                    key: find("key").ok_or_else(|| missing("key"))?.base64(advice)?,
                    value: value.map_or(Ok(Cow::default()), |field| field.base64(advice))?,
                    has_lease: find("lease").is_some_and(|field| is_nonzero(&field.value)),
                })
            }
        }
    }
}

impl Field {
    fn text(&self) -> Result<&str, String> {
        let Field { name, value, at } = self;
        value.as_str().ok_or_else(|| {
            format!(
                r#"{at}: "{name}" must be a string; put it in quotes, and write \" for each quote within"#
            )
        })
    }

    fn base64(&self, advice: &str) -> Result<Cow<'static, [u8]>, String> {
        let Field { name, at, .. } = self;
        BASE64_STANDARD
            .decode(self.text()?)
            .map(Cow::Owned)
            .map_err(|_| format!("{at}: \"{name}\" is not base64; {advice}"))
    }
}

/// The value of a field. A list or an object is empty, because no field needs its contents, and a
/// [`Value`] would take many times the size of their text.
pub struct Scalar(pub Value);

impl<'de> Deserialize<'de> for Scalar {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Scalar, D::Error> {
        deserializer.deserialize_any(ScalarVisitor).map(Scalar)
    }
}

struct ScalarVisitor;

impl<'de> Visitor<'de> for ScalarVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Value, A::Error> {
        IgnoredAny.visit_seq(list).map(|_| Value::Array(Vec::new()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Value, A::Error> {
        IgnoredAny.visit_map(map).map(|_| Value::Object(Default::default()))
    }
}

/// The gateway prints numbers as strings, and `jq` may print large ones as floats.
pub fn is_nonzero(number: &Value) -> bool {
    !number.is_null() && number.as_f64() != Some(0.0) && number.as_str() != Some("0")
}
