//! The value of a key in all its forms. A Secret is withheld until the user asks for it.
use std::fmt::{self, Display, Write};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kubernetes::{Decoded, secrets};
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::leases;
use crate::key::Key;
use crate::past::{Moment, Past};
use crate::problem::Result;
use crate::source::{Source, blocking};

/// A longer form is left out. Indentation makes a deeply nested value a hundred times as long.
const FORM_BYTES_MAX: usize = 16 << 20;
/// Values that are formatted at a time. The forms take several times their final size while they grow.
static FORMATTING: Semaphore = Semaphore::const_new(2);

#[derive(Deserialize)]
pub struct Request {
    key: Key,
    #[serde(flatten)]
    moment: Moment,
    #[serde(default)]
    reveal: bool,
}

pub async fn show(source: &Source, past: &Past, request: Request) -> Result<Value> {
    let state = past.state(source, request.moment, &request.key.0).await?;
    let Some(kv) = state.get(&request.key.0).await? else { return Ok(Value::Null) };
    let permit = FORMATTING.acquire().await;
    blocking(move || {
        let _permit = permit;
        Ok(describe(&kv, request.reveal))
    })
    .await
}

fn describe(kv: &KeyValue, reveal: bool) -> Value {
    let decoded = kubernetes::decode(&kv.value);
    let is_secret = is_secret(kv, &decoded);
    let kind = match &decoded {
        Decoded::Object(object) | Decoded::UnknownKind(object) => {
            Some(format!("{} {}", object.kind, object.api_version))
        }
        _ => None,
    };
    json!({
        "revision": kv.mod_revision,
        "created": kv.create_revision,
        "version": kv.version,
        "lease": (kv.lease != 0).then(|| leases::id_text(kv.lease)),
        "size": kv.value.len(),
        "kind": kind,
        "note": decoded.note(),
        "isSecret": is_secret,
        "content": (reveal || !is_secret).then(|| forms(&kv.value, &decoded)),
    })
}

/// Returns the revision in which a key was last written, or 0. The page asks this to follow an open key.
pub async fn revision(source: &Source, Request { key, .. }: Request) -> Result<Value> {
    let response = source.range(RangeRequest { keys_only: true, ..client::range::key(key.0) }).await?;
    Ok(json!(response.kvs.first().map_or(0, |kv| kv.mod_revision)))
}

/// Returns whether a value may be a Secret in plain text.
pub fn is_secret(kv: &KeyValue, decoded: &Decoded<'_>) -> bool {
    // The kind does not tell if the value is damaged or not from Kubernetes.
    let is_below_secrets = secrets::is_below_secrets(&kv.key);
    match decoded {
        Decoded::Object(object) | Decoded::UnknownKind(object) => {
            let lists_secret = object.kind.ends_with("List") && secrets::names_secret_kind(&kv.value);
            object.is_secret() || lists_secret || is_below_secrets
        }
        Decoded::Encrypted { .. } => false,
        Decoded::TooComplex | Decoded::Unsupported(_) => true,
        _ => is_below_secrets || secrets::names_secret_kind(&kv.value),
    }
}

fn forms(value: &[u8], decoded: &Decoded<'_>) -> Value {
    json!({"base64": BASE64_STANDARD.encode(value), "json": json_form(value, decoded), "yaml": yaml_form(value, decoded)})
}

pub fn json_form(value: &[u8], decoded: &Decoded<'_>) -> Option<String> {
    let content = decoded.content()?;
    match json_text(value) {
        Some(text) => bounded(Indented(text)),
        None => bounded(format_args!("{content:#}")),
    }
}

pub fn yaml_form(value: &[u8], decoded: &Decoded<'_>) -> Option<String> {
    decoded.content()?;
    // The parser rounds long numbers, so they pass through it as strings with a marker that no value has.
    let marker = format!("number{:032x}", rand::random::<u128>());
    let Some(marked) = json_text(value).and_then(|text| mark_long_numbers(text, &marker)) else {
        return bounded(decoded);
    };
    let decoded = kubernetes::decode(marked.as_bytes());
    decoded.content()?;
    Some(bounded(decoded)?.replace(&marker, ""))
}

fn json_text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok().filter(|text| text.trim_start().starts_with(['{', '[']))
}

/// Turns each number of valid JSON that may be rounded into a string that begins with `marker`. Returns `None` if there
/// is no such number.
fn mark_long_numbers(json: &str, marker: &str) -> Option<String> {
    let mut rest = json;
    let mut marked = String::new();
    while let Some(start) = rest.find(|c: char| c == '"' || c == '-' || c.is_ascii_digit()) {
        marked.push_str(&rest[..start]);
        rest = &rest[start..];
        let is_string = rest.starts_with('"');
        let len = match is_string {
            true => golang::quoted_len(rest.as_bytes())?,
            false => rest.find(|c: char| !c.is_ascii_digit() && !"+-.eE".contains(c))?,
        };
        let (token, after) = rest.split_at_checked(len)?;
        let is_exact = is_string || len <= f64::DIGITS as usize || token.parse::<i64>().is_ok();
        match is_exact {
            true => marked.push_str(token),
            false => marked.extend(["\"", marker, token, "\""]),
        }
        rest = after;
    }
    marked.push_str(rest);
    (marked.len() > json.len()).then_some(marked)
}

fn bounded(form: impl Display) -> Option<String> {
    struct Bounded(String);
    impl Write for Bounded {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            if self.0.len() + text.len() > FORM_BYTES_MAX { Err(fmt::Error) } else { self.0.write_str(text) }
        }
    }
    let mut text = Bounded(String::new());
    write!(text, "{form}").ok().map(|()| text.0)
}

/// Valid JSON with new white space. Parsing it would reorder fields, drop duplicates and round long numbers.
struct Indented<'a>(&'a str);

impl Display for Indented<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = self.0.trim();
        let mut previous = "";
        let mut indent = 0_usize;
        while !rest.is_empty() {
            let len = if rest.starts_with('"') { golang::quoted_len(rest.as_bytes()) } else { Some(1) };
            let (token, after) = len.and_then(|len| rest.split_at_checked(len)).ok_or(fmt::Error)?;
            let has_opened = matches!(previous, "{" | "[");
            let closes = matches!(token, "}" | "]");
            indent = (indent + 2 * usize::from(has_opened)).saturating_sub(2 * usize::from(closes));
            if has_opened != closes || previous == "," {
                write!(out, "\n{:indent$}", "")?;
            }
            out.write_str(if token == ":" { ": " } else { token })?;
            previous = token;
            rest = after.trim_start();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn forms_of(value: &str) -> Value {
        forms(value.as_bytes(), &kubernetes::decode(value.as_bytes()))
    }

    #[test]
    fn json_keeps_its_order_numbers_and_duplicates() {
        let forms = forms_of(r#" {"z":[ 1.0, {} ],"a":"ä\",{","a":123456789012345678901234567890}"#);
        let lines = [
            "{",
            r#"  "z": ["#,
            "    1.0,",
            "    {}",
            "  ],",
            r#"  "a": "ä\",{","#,
            r#"  "a": 123456789012345678901234567890"#,
            "}",
        ];
        assert_eq!(forms["json"], lines.join("\n"));
    }

    #[test]
    fn yaml_keeps_long_numbers() {
        let forms = forms_of(
            r#"{"a":12345678901234567890123,"b":-0.12345678901234567890e+5,"c":"x 1234567890123456789012"}"#,
        );
        let expected =
            "a: 12345678901234567890123\nb: -0.12345678901234567890e+5\nc: x 1234567890123456789012\n";
        assert_eq!(forms["yaml"], expected);
    }

    #[test]
    fn forms_that_would_be_huge_are_left_out() {
        let forms = forms_of(&format!("{}{}0{}", "[".repeat(120), "0,".repeat(80_000), "]".repeat(120)));
        assert!(forms["json"].is_null() && forms["yaml"].is_null() && forms["base64"].is_string());
    }
}
