//! Converts protobuf messages to the JSON of the Kubernetes API. Fields that would be `null` are omitted.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use chrono::{DateTime, SecondsFormat};
use prost_reflect::{DynamicMessage, ReflectMessage, Value as Proto};
use serde_json::{Map, Value};

use crate::schema::Tag;
use crate::unknown;

/// Returns a JSON object with the fields of a message.
pub fn to_object(message: &DynamicMessage) -> Value {
    let mut fields = Map::new();
    let mut unknown_fields = Vec::new();
    collect(message, &mut fields, &mut unknown_fields);
    fields.retain(|_, value| !value.is_null());
    if !unknown_fields.is_empty() {
        fields.insert("unknownFields".to_owned(), unknown_fields.into());
    }
    Value::Object(fields)
}

fn collect(message: &DynamicMessage, fields: &mut Map<String, Value>, unknown_fields: &mut Vec<Value>) {
    for (field, value) in message.fields() {
        let tag = Tag::of(&field);
        match value {
            Proto::Message(inner) if tag.is_inline => collect(inner, fields, unknown_fields),
            _ if tag.omits_zero && value.is_default_for_field(&field) => {}
            _ => {
                fields.insert(tag.name.to_owned(), convert(value, &tag));
            }
        }
    }
    unknown_fields.extend(message.unknown_fields().filter_map(unknown::describe));
}

fn convert(value: &Proto, tag: &Tag<'_>) -> Value {
    match value {
        Proto::Bool(is_on) => Value::from(*is_on),
        Proto::I32(number) | Proto::EnumNumber(number) => Value::from(*number),
        Proto::I64(number) => Value::from(*number),
        Proto::U32(number) => Value::from(*number),
        Proto::U64(number) => Value::from(*number),
        Proto::F32(number) => Value::from(*number),
        Proto::F64(number) => Value::from(*number),
        Proto::String(text) => text.as_str().into(),
        Proto::Bytes(bytes) if tag.is_base64 => BASE64_STANDARD.encode(bytes).into(),
        Proto::Bytes(bytes) => String::from_utf8_lossy(bytes).into(),
        Proto::Message(message) => custom_form(message).unwrap_or_else(|| to_object(message)),
        Proto::List(items) => items.iter().map(|item| convert(item, tag)).collect(),
        Proto::Map(entries) => {
            entries.iter().map(|(key, item)| (key.as_str().unwrap_or_default(), convert(item, tag))).collect()
        }
    }
}

/// Converts a type that has its own form in JSON. Returns `None` for other types, and for values that do not fit the form.
fn custom_form(message: &DynamicMessage) -> Option<Value> {
    if message.unknown_fields().next().is_some() {
        return None;
    }
    let has = |name: &str| message.has_field_by_name(name);
    let get = |name: &str| field(message, name);
    match message.descriptor().name() {
        "Time" | "MicroTime" | "RawExtension" | "FieldsV1" | "JSON" if message.fields().next().is_none() => {
            Some(Value::Null)
        }
        "Time" => time(message, SecondsFormat::Secs),
        "MicroTime" => time(message, SecondsFormat::Micros),
        "Duration" => get("duration")?.as_i64().map(duration),
        "Quantity" => get("string"),
        "IntOrString" => get(if get("type")? == 0 { "intVal" } else { "strVal" }),
        "RawExtension" | "FieldsV1" | "JSON" => {
            serde_json::from_slice(message.get_field_by_number(1)?.as_bytes()?).ok()
        }
        "ExtraValue" | "Verbs" => get("items"),
        "JSONSchemaPropsOrArray" => get(if has("schema") { "schema" } else { "jSONSchemas" }),
        "JSONSchemaPropsOrBool" => get(if has("schema") { "schema" } else { "allows" }),
        "JSONSchemaPropsOrStringArray" => get(if has("schema") { "schema" } else { "property" }),
        _ => None,
    }
}

/// Converts one field, or its default if it is not set.
fn field(message: &DynamicMessage, name: &str) -> Option<Value> {
    let field = message.descriptor().get_field_by_name(name)?;
    Some(convert(&message.get_field(&field), &Tag::of(&field)))
}

fn time(message: &DynamicMessage, format: SecondsFormat) -> Option<Value> {
    let seconds = field(message, "seconds")?.as_i64()?;
    let nanos = u32::try_from(field(message, "nanos")?.as_i64()?).ok()?;
    Some(DateTime::from_timestamp(seconds, nanos)?.to_rfc3339_opts(format, true).into())
}

fn duration(nanos: i64) -> Value {
    let sign = if nanos < 0 { "-" } else { "" };
    format!("{sign}{}", golang::duration(Duration::from_nanos(nanos.unsigned_abs()))).into()
}
