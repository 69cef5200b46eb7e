//! Parses the output of `etcdctl get -w json`, and the responses of the JSON gateway to range requests.
use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use kubernetes::printable_line;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::error::Category;

const ADVICE: &str = "create the file with `etcdctl get PREFIX --prefix -w json`";

/// The keys of a file.
#[derive(Default)]
pub struct Dump {
    pub(super) records: BTreeMap<Bytes, Record>,
    pub(super) warnings: Vec<String>,
}

#[derive(PartialEq)]
pub(super) struct Record {
    pub value: Bytes,
    pub has_lease: bool,
}

/// Unknown fields are refused, because the output of other commands would look like an empty range.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    header: Option<IgnoredAny>,
    kvs: Option<Vec<Pair>>,
    more: Option<bool>,
    count: Option<Value>,
}

/// Unknown fields are refused, because a misspelled `value` would look like an empty one.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pair {
    key: Base64,
    value: Option<Base64>,
    lease: Option<Value>,
    #[serde(rename = "create_revision", alias = "createRevision")]
    _create_revision: Option<IgnoredAny>,
    #[serde(rename = "mod_revision", alias = "modRevision")]
    _mod_revision: Option<IgnoredAny>,
    #[serde(rename = "version")]
    _version: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(try_from = "String")]
struct Base64(Bytes);

impl TryFrom<String> for Base64 {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Base64, Self::Error> {
        BASE64_STANDARD.decode(text).map(|bytes| Base64(bytes.into()))
    }
}

impl Dump {
    /// Parses one or more documents. An error says what to do, and has no values.
    ///
    /// A document without any value needs `allow_empty_values`, because `get --keys-only` prints the same.
    pub fn parse(bytes: Vec<u8>, allow_empty_values: bool) -> Result<Dump, String> {
        let text = decode(bytes)?;
        if text.trim().is_empty() {
            return Err(format!("it is empty; {ADVICE}"));
        }

        let mut dump = Dump::default();
        let mut has_count = false;
        let mut has_more = false;
        for document in serde_json::Deserializer::from_str(&text).into_iter::<Document>() {
            let Document { header, kvs, more, count } = document.map_err(|error| describe(&error))?;
            if header.is_none() && kvs.is_none() {
                return Err(format!("it has no field \"kvs\"; {ADVICE}"));
            }
            has_count |= is_nonzero(count.as_ref());
            has_more |= more == Some(true);
            dump.add(kvs.unwrap_or_default(), allow_empty_values)?;
        }

        if dump.records.is_empty() {
            if has_count {
                return Err(format!("it has a count but no keys, as after --count-only; {ADVICE}"));
            }
            dump.warnings.push("the file has no keys; check that `etcdctl get` had --prefix".into());
        }
        if has_more {
            let text =
                "the file may have only a part of its range; for all keys, run `etcdctl get` without --limit";
            dump.warnings.push(text.into());
        }
        Ok(dump)
    }

    /// Returns the number of distinct keys.
    pub fn key_count(&self) -> usize {
        self.records.len()
    }

    fn add(&mut self, pairs: Vec<Pair>, allow_empty_values: bool) -> Result<(), String> {
        let has_values = pairs.iter().flat_map(|pair| &pair.value).any(|value| !value.0.is_empty());
        for Pair { key: Base64(key), value, lease, .. } in pairs {
            let record = Record { value: value.unwrap_or_default().0, has_lease: is_nonzero(lease.as_ref()) };
            if key.is_empty() {
                return Err("it has an empty key, which etcd does not permit; remove that entry".into());
            }
            if !has_values && !record.has_lease && !allow_empty_values {
                return Err(format!(
                    "the list with the key {} has no values; run `etcdctl get` without --keys-only, or add \
                     --allow-empty-values if they are really empty",
                    printable_line(&key)
                ));
            }
            if self.records.get(&key).is_some_and(|earlier| *earlier != record) {
                return Err(format!(
                    "the key {} occurs twice with different contents; remove one, or import the parts one by one",
                    printable_line(&key)
                ));
            }
            self.records.insert(key, record);
        }
        Ok(())
    }
}

fn decode(bytes: Vec<u8>) -> Result<String, String> {
    if bytes.starts_with(b"\x1f\x8b") {
        return Err("it is compressed; run `gzip -dc FILE | etcdctl import -`".into());
    }
    let mut text = golang::yaml::decode(bytes).map_err(|error| {
        format!("line {} is not text; {ADVICE}. For a snapshot, use `etcdctl revert --snapshot`", error.line)
    })?;
    // Each of several joined files can begin with a byte order mark, or with the prompt that `get --user` prints on
    // stdout. Neither can be part of base64.
    for noise in ["\u{feff}", "Password: "] {
        if text.contains(noise) {
            text = text.replace(noise, "");
        }
    }
    Ok(text)
}

/// The gateway prints numbers as strings, and `jq` may print large ones as floats.
fn is_nonzero(number: Option<&Value>) -> bool {
    number.is_some_and(|number| number.as_f64() != Some(0.0) && number.as_str() != Some("0"))
}

/// Replaces the message of the parser, which can quote a value.
fn describe(error: &serde_json::Error) -> String {
    let problem = match error.classify() {
        Category::Eof => "the JSON is truncated",
        Category::Data => r#"expected {"kvs":[{"key":BASE64,"value":BASE64}]}"#,
        Category::Syntax | Category::Io => "this is not JSON",
    };
    format!("line {}, column {}: {problem}; {ADVICE}", error.line(), error.column())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = r#"{"header":{"revision":4},"kvs":[{"key":"YQ==","version":1,"value":"MQ=="},{"key":"Yg=="},{"key":"Yw==","lease":7}],"count":3}"#;

    #[test]
    fn all_forms_of_a_dump_have_the_same_keys() {
        let pretty = format!("\u{feff}{:#}\n", PLAIN.parse::<Value>().unwrap()).replace('\n', "\r\n");
        let forms: [Vec<u8>; 8] = [
            PLAIN.into(),
            pretty.repeat(2).into(),
            pretty.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            pretty.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            format!("Password: \n{PLAIN}").into(),
            PLAIN.replace('7', "7.5e+18").into(),
            PLAIN.replace('7', r#""7""#).replace(r#""version":1"#, r#""lease":"0""#).into(),
            (PLAIN.to_owned() + r#"{"header":{}}"#).into(),
        ];
        for form in forms {
            let dump = Dump::parse(form, false).unwrap();
            let records =
                dump.records.iter().map(|(key, record)| (key[0], record.value.to_vec(), record.has_lease));
            assert_eq!(
                Vec::from_iter(records),
                [(b'a', vec![b'1'], false), (b'b', vec![], false), (b'c', vec![], true)]
            );
            assert!(dump.warnings.is_empty());
        }
    }

    #[test]
    fn every_truncation_is_refused() {
        for len in 0..PLAIN.len() {
            assert!(Dump::parse(PLAIN[..len].into(), true).is_err(), "{len}");
        }
    }

    #[test]
    fn errors_name_the_cause_but_no_value() {
        for (text, cause) in [
            ("key\nsecret\n", "not JSON"),
            ("{}", "no field"),
            (r#""secret""#, "expected"),
            (r#"[{"kvs":[]}]"#, "expected"),
            (r#"{"header":{},"members":[]}"#, "expected"),
            (r#"{"header":{},"count":2}"#, "--count-only"),
            (r#"{"kvs":[{"key":"YQ=="}]}"#, "--keys-only"),
            (r#"{"kvs":[{"key":"","value":"MQ=="}]}"#, "empty key"),
            (r#"{"kvs":[{"key":"YQ==","value":"secret"}]}"#, "BASE64"),
            (r#"{"kvs":[{"key":"YQ==","Value":"MQ=="}]}"#, "expected"),
            (r#"{"kvs":[{"key":"YQ==","value":"MQ=="},{"key":"YQ=="}]}"#, "a occurs twice"),
        ] {
            let error = Dump::parse(text.into(), false).err().unwrap();
            assert!(error.contains(cause) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
