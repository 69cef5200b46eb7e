//! The keys of a file. Values go to the spool, and all that grows with the number of keys is allocated fallibly.
use std::ops::Range;

use bytes::Bytes;
use kubernetes::printable_line;

use super::entry::Entry;
use super::input::Position;
use crate::Neighbours;
use crate::spool::{Spool, Stored};

pub const OUT_OF_MEMORY: &str =
    "the keys do not fit in memory; export and import them in parts, prefix by prefix";

/// How a file is read.
#[derive(Default)]
pub struct DumpOptions {
    /// Accepts output of `get` without any value, although `get --keys-only` prints the same.
    pub allow_empty_values: bool,
    /// The prefix that all keys must have, and its replacement.
    pub replace_prefix: Option<(Bytes, Bytes)>,
}

/// The keys of a file.
pub struct Dump {
    /// All keys, one after the other.
    keys: Bytes,
    /// Sorted by key, without duplicates.
    pub(super) records: Vec<Record>,
    pub(super) spool: Spool,
    pub(super) warnings: Vec<String>,
}

pub(super) struct Record {
    /// The position in [`Dump::keys`].
    pub key: Range<usize>,
    pub value: Stored,
    pub has_lease: bool,
    /// Where the entry begins in the file.
    at: Position,
}

impl Dump {
    /// Returns the number of distinct keys.
    pub fn key_count(&self) -> usize {
        self.records.len()
    }

    pub(super) fn key(&self, record: &Record) -> Bytes {
        self.keys.slice(record.key.clone())
    }
}

/// Collects the entries of a file.
pub(super) struct Builder<'a> {
    pub options: &'a DumpOptions,
    keys: Vec<u8>,
    records: Vec<Record>,
    spool: Spool,
    neighbours: Neighbours,
}

impl<'a> Builder<'a> {
    pub fn new(options: &'a DumpOptions) -> Builder<'a> {
        Builder {
            options,
            keys: Vec::new(),
            records: Vec::new(),
            spool: Spool::new(),
            neighbours: Neighbours::default(),
        }
    }

    pub fn add(&mut self, entry: &Entry<'_>, at: Position) -> Result<(), String> {
        let (old, new): (&[u8], &[u8]) = match &self.options.replace_prefix {
            Some((old, new)) => (old, new),
            None => (b"", b""),
        };
        let Some(rest) = entry.key.strip_prefix(old) else {
            return Err(format!(
                "{at}: the key {} does not begin with {}; correct --replace-prefix, or export only that prefix",
                printable_line(&entry.key),
                printable_line(old)
            ));
        };

        self.neighbours.add(rest);
        let key_len = new.len() + rest.len();
        if entry.key.is_empty() || key_len == 0 {
            return Err(format!("{at}: the key is empty, which etcd does not permit; remove that entry"));
        }

        self.keys.try_reserve(key_len).and(self.records.try_reserve(1)).map_err(|_| OUT_OF_MEMORY)?;
        let key = self.keys.len()..self.keys.len() + key_len;
        self.keys.extend_from_slice(new);
        self.keys.extend_from_slice(rest);
        let value = self.spool.add(&entry.value).map_err(|error| error.to_string())?;
        self.records.push(Record { key, value, has_lease: entry.has_lease, at });
        Ok(())
    }

    /// Sorts the keys. A key may occur twice with the same contents, as in exports whose prefixes overlap.
    pub fn finish(self) -> Result<Dump, String> {
        let Builder { options, keys, mut records, spool, neighbours } = self;
        let key = |record: &Record| &keys[record.key.clone()];
        let value = |record: &Record| spool.get(record.value).map_err(|error| error.to_string());
        records.sort_unstable_by_key(|record| (key(record), record.at));

        for (first, second) in records.iter().zip(records.iter().skip(1)) {
            if key(first) == key(second)
                && (first.has_lease != second.has_lease || value(first)? != value(second)?)
            {
                return Err(format!(
                    "{}: the key {} is also in {}, with other contents; remove one",
                    second.at,
                    printable_line(key(first)),
                    first.at
                ));
            }
        }

        records.dedup_by_key(|record| key(record));
        let warnings =
            Vec::from_iter(options.replace_prefix.as_ref().and_then(|(old, _)| neighbours.warning(old)));
        Ok(Dump { keys: keys.into(), records, spool, warnings })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;
    use crate::DumpError;
    use crate::export::Encoder;

    const PLAIN: &str = r#"{"header":{"revision":4},"kvs":[{"key":"YQ==","version":1,"value":"MQ=="},{"key":"Yg=="},{"key":"Yw==","lease":7}],"count":3}"#;
    const EXPORT: &str = r#"{"format": 1, "keys": [
  {"key": "a/1", "value": "secret"},
  {"key": "a/2", "value_base64": "/w=="},
  {"key": "a/3", "value": ""}
]}"#;

    type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

    fn parse(mut bytes: &[u8], options: &DumpOptions) -> Result<Dump, String> {
        Dump::parse(&mut bytes, options).map_err(|error| match error {
            DumpError::Refused(text) => text,
            DumpError::Read(error) => panic!("{error}"),
        })
    }

    fn pairs(dump: &Dump) -> Pairs {
        let pair = |record: &Record| (dump.key(record).to_vec(), dump.spool.get(record.value).unwrap());
        dump.records.iter().map(pair).collect()
    }

    fn round_trip(pairs_in: &Pairs) -> Pairs {
        let mut encoder = Encoder::default();
        let mut file = Vec::new();
        pairs_in.iter().for_each(|(key, value)| encoder.add(key, value, &mut file));
        encoder.finish(&mut file);
        pairs(&parse(&file, &DumpOptions::default()).unwrap())
    }

    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![any::<String>().prop_map(String::into_bytes), any::<Vec<u8>>()]
    }

    proptest! {
        #[test]
        fn export_is_read_back_exactly(mut keys in prop::collection::btree_map(bytes(), bytes(), 0..10)) {
            keys.remove(&Vec::new());
            let keys = Vec::from_iter(keys);
            prop_assert_eq!(round_trip(&keys), keys);
        }
    }

    #[test]
    fn noise_within_a_value_is_kept() {
        let keys = vec![(b"Password: ".to_vec(), "\u{feff}Password: x".into())];
        assert_eq!(round_trip(&keys), keys);
    }

    #[test]
    fn mistakes_in_an_edited_export_are_refused_with_their_line_and_column() {
        for (right, wrong, line, cause) in [
            ("1,", "2,", 1, "the number 1"),
            ("keys", "Keys", 1, "unknown field"),
            (r#"secret"},"#, r#"secret"}"#, 3, "expected `,` or `]`"),
            (r#"secret"},"#, r#"secret","#, 3, "key must be a string"),
            (r#"secret""#, "secret", 2, "control character"),
            ("secret", r#"a "secret" b"#, 2, "expected `,` or `}`"),
            ("secret", r"C:\secret", 2, "invalid escape"),
            (r#""secret""#, "'secret'", 2, "expected value"),
            (r#""secret""#, "8080", 2, "must be a string"),
            (r#""secret""#, "null", 2, "must be a string"),
            (r#""secret""#, r#""secret", "value": "b""#, 2, "occurs twice"),
            (r#""secret""#, r#""secret", "value_base64": """#, 2, "only one"),
            (r#", "value": "secret""#, "", 2, "is missing"),
            (r#""value": "secret""#, r#""valeu": "secret""#, 2, "unknown field"),
            (r#"{"key": "a/1", "value": "secret"}"#, r#""secret""#, 2, "list of entries"),
            (r#"{"key": "a/1", "value": "secret"}"#, r#"["secret"]"#, 2, "list of entries"),
            (r#"{"key": "a/1", "value": "secret"}"#, "null", 2, "list of entries"),
            ("[", r#""secret", "keys": ["#, 1, "list of entries"),
            (r#""secret""#, r#"{"secret": ["secret"]}"#, 2, "must be a string"),
            ("a/1", "", 2, "key is empty"),
            ("/w==", "secret!", 3, "not base64"),
            (r#"  {"key": "a/2""#, "<<<<<<< HEAD\n", 3, "expected value"),
            ("a/3", "a/1", 4, "also in line 2"),
            (r#"""}"#, r#"""},"#, 5, "trailing comma"),
            ("\n]}", "\n", 4, "truncated"),
            ("]}", "]}\n,", 6, "follows the end"),
        ] {
            let error =
                parse(EXPORT.replacen(right, wrong, 1).as_bytes(), &DumpOptions::default()).err().unwrap();
            let is_right = error.starts_with(&format!("line {line}, column ")) && error.contains(cause);
            assert!(is_right && !error.contains("secret"), "{wrong}: {error}");
        }
    }

    #[test]
    fn entries_and_lines_are_right_beyond_the_buffer() {
        let sizes = [1, 3 << 20, 2, 9 << 20, 3 << 20, 3];
        let entry = |(at, size)| format!("{{\"key\": \"{at}\",\n\"value\": \"{}\"}}", "v".repeat(size));
        let entries = Vec::from_iter(sizes.into_iter().enumerate().map(entry)).join(" ,\r\n");
        let dump = parse(format!("{{\"keys\": [{entries}]}}").as_bytes(), &DumpOptions::default()).unwrap();
        let found =
            Vec::from_iter(dump.records.iter().map(|record| (record.at.to_string(), record.value.len)));
        let start = |line| format!("line {line}, column {}", if line == 1 { 11 } else { 1 });
        assert_eq!(found, Vec::from_iter((1..).step_by(2).map(start).zip(sizes)));

        let error = parse(format!("{{\"keys\": [{entries}, 'a']}}").as_bytes(), &DumpOptions::default());
        assert!(error.err().unwrap().starts_with("line 12, column 18: "));
    }

    #[test]
    fn result_is_the_same_wherever_a_read_ends() {
        let describe = |file: &mut dyn Read| {
            let dump = Dump::parse(file, &DumpOptions::default());
            let leases = |dump: &Dump| Vec::from_iter(dump.records.iter().map(|record| record.has_lease));
            format!("{:?}", dump.map(|dump| (pairs(&dump), leases(&dump))))
        };
        let joined = format!("{PLAIN}\u{feff}Password: {EXPORT}");
        for (right, changed, is_valid) in [
            ("secret", r"ä \u00e4 \ud83d\ude00 \\", true),
            (":4", ":-4.5e+1", true),
            (":7", ":0.5", true),
            (r#""secret""#, "“secret”", false),
            ("\n]}", "", false),
        ] {
            let file = joined.replacen(right, changed, 1).into_bytes();
            let whole = describe(&mut &file[..]);
            assert_eq!(whole.starts_with("Ok"), is_valid, "{whole}");
            for len in 0..file.len() {
                assert_eq!(describe(&mut file[..len].chain(&file[len..])), whole, "{changed} {len}");
            }
        }
    }

    #[test]
    fn positions_count_from_the_start_of_the_file() {
        let file = format!("Password: \n{EXPORT}{}", EXPORT.replacen(':', ";", 1));
        let error = parse(file.as_bytes(), &DumpOptions::default()).err().unwrap();
        assert!(error.starts_with("line 6, column 12: expected `:`; "), "{error}");
    }

    #[test]
    fn invalid_utf_8_is_refused_with_or_without_a_byte_order_mark() {
        for mark in ["", "\u{feff}"] {
            let file = [mark.as_bytes(), br#"{"keys": [{"key": "a", "value": ""#, b"\xe9\"}]}"].concat();
            let error = parse(&file, &DumpOptions::default()).err().unwrap();
            assert!(error.starts_with("line 1, column 34: ") && error.contains("UTF-8"), "{error}");
        }
    }

    #[test]
    fn invalid_utf_16_is_refused_but_the_replacement_character_is_kept() {
        let parse_with = |wanted: u16| {
            let text = "\u{feff}{\"keys\": [{\"key\": \"a\", \"value\": \"?\"}]}".encode_utf16();
            let units = text.map(|unit| if unit == u16::from(b'?') { wanted } else { unit });
            parse(&Vec::from_iter(units.flat_map(u16::to_le_bytes)), &DumpOptions::default())
        };
        let error = parse_with(0xd800).err().unwrap();
        assert!(error.starts_with("line 1, column 34: this is no text"), "{error}");
        assert_eq!(pairs(&parse_with(0xfffd).unwrap())[0].1, "\u{fffd}".as_bytes());
    }

    #[test]
    fn gzip_is_refused_with_advice() {
        assert!(parse(b"\x1f\x8b\x08\0", &DumpOptions::default()).err().unwrap().contains("gzip -dc"));
    }

    #[test]
    fn prefix_is_replaced_in_all_keys_or_the_file_is_refused() {
        let replace = |old: &'static str, new: &'static str| {
            let options =
                DumpOptions { replace_prefix: Some((old.into(), new.into())), ..DumpOptions::default() };
            parse(EXPORT.as_bytes(), &options).map(|dump| pairs(&dump).remove(0).0)
        };
        assert_eq!(replace("a/", "b/c/").unwrap(), b"b/c/1");
        assert_eq!(replace("", "b/").unwrap(), b"b/a/1");
        assert_eq!(replace("a/", "").unwrap(), b"1");
        assert!(replace("a/1", "b").unwrap_err().starts_with("line 3, column 3: the key a/2 does not begin"));
        assert!(replace("a/1", "").unwrap_err().starts_with("line 2, column 3: the key is empty"));
    }

    #[test]
    fn all_forms_of_a_dump_have_the_same_keys() {
        let pretty = format!("\u{feff}{:#}\n", PLAIN.parse::<Value>().unwrap()).replace('\n', "\r\n");
        let forms: [Vec<u8>; 10] = [
            PLAIN.into(),
            pretty.repeat(2).into(),
            pretty.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            pretty.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            format!("{PLAIN}\u{feff}{PLAIN}").into(),
            format!(r#"{PLAIN}{{"kvs":null}}"#).into(),
            format!("Password: \n{PLAIN}").into(),
            PLAIN.replace('7', "7.5e+18").into(),
            PLAIN.replace('7', r#""7""#).replace(r#""version":1"#, r#""lease":"0""#).into(),
            (PLAIN.to_owned() + r#"{"header":{}}"#).into(),
        ];
        for form in forms {
            let dump = parse(&form, &DumpOptions::default()).unwrap();
            let records = pairs(&dump)
                .into_iter()
                .zip(&dump.records)
                .map(|((key, value), record)| (key[0], value, record.has_lease));
            assert_eq!(
                Vec::from_iter(records),
                [(b'a', vec![b'1'], false), (b'b', vec![], false), (b'c', vec![], true)]
            );
            assert!(dump.warnings.is_empty());
        }
    }

    #[test]
    fn every_truncation_is_refused() {
        let options = DumpOptions { allow_empty_values: true, ..DumpOptions::default() };
        for file in [PLAIN.as_bytes(), EXPORT.as_bytes()] {
            assert!(parse(file, &options).is_ok());
            for len in 0..file.len() {
                assert!(parse(&file[..len], &options).is_err(), "{len}");
            }
        }
    }

    #[test]
    fn errors_name_the_cause_but_no_value() {
        for (text, cause) in [
            ("key\nsecret\n", "not JSON"),
            ("{}", "no field"),
            (r#""secret""#, "not JSON"),
            (r#"[{"kvs":[]}]"#, "not JSON"),
            (r#"{"header":{},"members":[]}"#, "expected"),
            (r#"{"header":{},"count":2}"#, "--count-only"),
            (r#"{"kvs":[{"key":"YQ=="}]}"#, "--keys-only"),
            (r#"{"kvs":[{"key":"","value":"MQ=="}]}"#, "key is empty"),
            (r#"{"kvs":[{"key":"YQ==","value":"secret"}]}"#, "not base64"),
            (r#"{"kvs":[{"key":"YQ==","Value":"MQ=="}]}"#, "expected"),
            (r#"{"kvs":[{"key":"YQ==","value":"MQ=="},{"key":"YQ=="}]}"#, "key a is also in line 1"),
        ] {
            let error = parse(text.as_bytes(), &DumpOptions::default()).err().unwrap();
            assert!(error.contains(cause) && !error.contains("secret"), "{text}: {error}");
        }
    }
}
