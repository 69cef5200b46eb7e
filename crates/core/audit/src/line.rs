//! Formats records and events as JSON lines.
use std::io::Write;
use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use chrono::DateTime;

use crate::chain::{Chain, Hash};
use crate::record::{Keys, Operation, Operations, Record, Stage, Subject};

/// Maximum length of texts and keys; longer ones are truncated. Requests may contain names and keys of up to the
/// maximum request size, even if they are refused.
const TEXT_BYTES_MAX: usize = 4 << 10;
/// Unix time of the last second of the year 9999.
const SECONDS_MAX: u64 = 253_402_300_799;

/// An event of the log itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// First line of a file.
    Opened {
        /// Hash of the last line of the previous file; zeros if there is none.
        previous: Hash,
    },
    /// The member has started.
    Started,
    /// The member has stopped. If this line is missing before [`Event::Started`], the process was killed, and its last
    /// lines may not have been written.
    Stopped,
    /// The previous line is incomplete because the process or the machine stopped.
    Recovered {
        /// Length of the incomplete line in bytes, without its newline.
        len: u64,
        /// Hash of these bytes.
        hash: Hash,
    },
    /// This number of records was dropped here.
    Dropped(u64),
    /// This number of requests was refused here, without being executed or recorded.
    Refused(u64),
}

/// Formats the lines of a log.
pub struct Writer {
    chain: Chain,
    /// `,"member":"…"`
    member: Vec<u8>,
    clock: Clock,
}

impl Writer {
    /// Creates a writer for the member with the given id, which continues the log after `chain`.
    pub fn new(member: u64, chain: Chain) -> Writer {
        Writer { chain, member: format!(",\"member\":\"{member:x}\"").into_bytes(), clock: Clock::default() }
    }

    /// Returns number and hash of the last line.
    pub fn chain(&self) -> Chain {
        self.chain
    }

    /// Appends the line of a request to `out`.
    pub fn record(&mut self, record: &Record, out: &mut Vec<u8>) {
        let Writer { chain, member, clock } = self;
        chain.append(out, |out| {
            clock.put(record.time, out);
            out.extend_from_slice(member);
            fields(record, out);
        });
    }

    /// Appends the line of an event to `out`.
    pub fn event(&mut self, event: &Event, now: SystemTime, out: &mut Vec<u8>) {
        let Writer { chain, member, clock } = self;
        chain.append(out, |out| {
            clock.put(now, out);
            out.extend_from_slice(member);
            out.extend_from_slice(b",\"event\":\"");
            // Writing to a vector does not fail.
            let _ = match event {
                Event::Opened { previous } => write!(out, "opened\",\"previous\":\"{previous}\""),
                Event::Started => write!(out, "started\""),
                Event::Stopped => write!(out, "stopped\""),
                Event::Recovered { len, hash } => {
                    write!(out, "recovered\",\"torn_bytes\":{len},\"torn_sha256\":\"{hash}\"")
                }
                Event::Dropped(count) => write!(out, "dropped\",\"count\":{count}"),
                Event::Refused(count) => write!(out, "refused\",\"count\":{count}"),
            };
        });
    }
}

fn fields(record: &Record, out: &mut Vec<u8>) {
    if let Some(peer) = record.peer {
        name(out, "peer");
        out.push(b'"');
        address(out, peer);
        out.push(b'"');
    }
    if let Some(user) = &record.user {
        text(out, "user", user);
    }
    if let Some(certificate) = &record.certificate {
        text(out, "cert_cn", &certificate.common_name);
        text(out, "cert_serial", &certificate.serial);
    }

    write_unescaped(out, "method", record.method);
    match record.stage {
        Stage::Completed => {}
        Stage::Created => write_unescaped(out, "stage", "created"),
        Stage::Ended => write_unescaped(out, "stage", "ended"),
    }

    subject(&record.subject, out);
    if let Some(succeeded) = record.succeeded {
        name(out, "succeeded");
        out.extend_from_slice(if succeeded { b"true" } else { b"false" });
    }
    if record.revision != 0 {
        name(out, "revision");
        number(out, record.revision.unsigned_abs());
    }

    write_unescaped(out, "code", record.code);
    name(out, "duration_us");
    number(out, u64::try_from(record.duration.as_micros()).unwrap_or(u64::MAX));
}

fn subject(subject: &Subject, out: &mut Vec<u8>) {
    if let Some(name) = &subject.name {
        key(out, "key", name);
    }
    match &subject.keys {
        Keys::Unknown | Keys::None => {}
        Keys::Named(one) | Keys::Permission(one) => one.iter().for_each(|operation| keys(&operation, out)),
        Keys::Txn(all) | Keys::Implied(all) => operations(all, out),
    }

    if let Some(user) = &subject.user {
        text(out, "target_user", user);
    }
    if let Some(role) = &subject.role {
        text(out, "target_role", role);
    }

    // Writing to a vector does not fail.
    if subject.lease != 0 {
        let _ = write!(out, ",\"lease\":\"{:016x}\"", subject.lease);
    }
    if subject.member != 0 {
        let _ = write!(out, ",\"target_member\":\"{:x}\"", subject.member);
    }
    if subject.at_revision != 0 {
        let _ = write!(out, ",\"at_revision\":{}", subject.at_revision);
    }
}

fn operations(operations: &Operations, out: &mut Vec<u8>) {
    name(out, "operations");
    let mut separator = b'[';
    for operation in operations.iter() {
        out.push(separator);
        out.extend_from_slice(b"{\"action\":\"");
        out.extend_from_slice(operation.action.name().as_bytes());
        out.push(b'"');
        if operation.is_else {
            out.extend_from_slice(b",\"else\":true");
        }
        keys(&operation, out);
        out.push(b'}');
        separator = b',';
    }
    out.extend_from_slice(if separator == b'[' { b"[]" } else { b"]" });
}

fn keys(operation: &Operation<'_>, out: &mut Vec<u8>) {
    key(out, "key", operation.key);
    if !operation.range_end.is_empty() {
        key(out, "range_end", operation.range_end);
    }
}

/// Writes a key as text, or, if it is not UTF-8, in hexadecimal with the suffix `_hex` in the name of the field.
fn key(out: &mut Vec<u8>, field: &str, bytes: &[u8]) {
    if let Ok(key) = std::str::from_utf8(bytes) {
        return text(out, field, key);
    }
    // Writing to a vector does not fail.
    let _ = write!(out, ",\"{field}_hex\":\"");
    out.extend_from_slice(
        data_encoding::HEXLOWER.encode(&bytes[..bytes.len().min(TEXT_BYTES_MAX)]).as_bytes(),
    );
    out.push(b'"');
    length_if_truncated(out, field, bytes.len());
}

/// Writes the original length of a text or key if it was truncated.
fn length_if_truncated(out: &mut Vec<u8>, field: &str, len: usize) {
    if len > TEXT_BYTES_MAX {
        // Writing to a vector does not fail.
        let _ = write!(out, ",\"{field}_bytes\":{len}");
    }
}

fn name(out: &mut Vec<u8>, name: &str) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
}

/// Writes a text that does not need escaping.
fn write_unescaped(out: &mut Vec<u8>, field: &str, value: &str) {
    name(out, field);
    out.push(b'"');
    out.extend_from_slice(value.as_bytes());
    out.push(b'"');
}

fn text(out: &mut Vec<u8>, field: &str, value: &str) {
    name(out, field);
    let len = value.len().min(TEXT_BYTES_MAX);
    let truncated_len = (0..=len).rev().find(|end| value.is_char_boundary(*end)).unwrap_or(0);
    // Writing a text to a vector does not fail.
    let _ = serde_json::to_writer(&mut *out, &value[..truncated_len]);
    length_if_truncated(out, field, value.len());
}

/// Writes an address. `Display` would take as long as all other fields together, so IPv4 addresses are written by hand.
fn address(out: &mut Vec<u8>, address: SocketAddr) {
    let SocketAddr::V4(address) = address else {
        // Writing to a vector does not fail.
        let _ = write!(out, "{address}");
        return;
    };
    for (octet, separator) in address.ip().octets().into_iter().zip(*b"...:") {
        number(out, octet.into());
        out.push(separator);
    }
    number(out, address.port().into());
}

/// Writes a number in decimal.
pub(crate) fn number(out: &mut Vec<u8>, number: u64) {
    // Writing a number to a vector does not fail.
    let _ = serde_json::to_writer(out, &number);
}

/// Formats times. Keeps the formatted second, since most lines have the same one as the previous line.
#[derive(Default)]
struct Clock {
    second: u64,
    /// `,"time":"2026-12-17T21:30:52.`
    text: Vec<u8>,
}

impl Clock {
    /// Appends a time in UTC with microseconds.
    fn put(&mut self, time: SystemTime, out: &mut Vec<u8>) {
        let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        if self.text.is_empty() || since_epoch.as_secs() != self.second {
            self.second = since_epoch.as_secs();
            self.text.clear();
            let time = DateTime::from_timestamp(self.second.min(SECONDS_MAX).cast_signed(), 0);
            // Writing to a vector does not fail.
            let _ = write!(self.text, ",\"time\":\"{}.", time.unwrap_or_default().format("%FT%T"));
        }

        out.extend_from_slice(&self.text);
        let mut digits = [b'0'; 6];
        let mut rest = since_epoch.subsec_micros();
        for digit in digits.iter_mut().rev() {
            *digit += (rest % 10) as u8;
            rest /= 10;
        }
        out.extend_from_slice(&digits);
        out.extend_from_slice(b"Z\"");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::record::{Action, Certificate};

    fn record(subject: Subject) -> Record {
        Record {
            time: UNIX_EPOCH + Duration::from_micros(1_797_543_052_000_042),
            duration: Duration::from_micros(153),
            method: "KV/Put",
            peer: Some(([127, 0, 0, 1], 50_000).into()),
            user: None,
            certificate: None,
            stage: Stage::Completed,
            subject,
            revision: 5,
            succeeded: None,
            code: "OK",
        }
    }

    fn line(record: &Record) -> String {
        let mut out = Vec::new();
        Writer::new(0x8e9e, Chain::default()).record(record, &mut out);
        let text = String::from_utf8(out).unwrap();
        serde_json::from_str::<serde_json::Value>(&text).expect("valid JSON");
        text.split(",\"hash\"").next().unwrap().to_owned()
    }

    const BEGINNING: &str =
        r#"{"seq":1,"time":"2026-12-17T21:30:52.000042Z","member":"8e9e","peer":"127.0.0.1:50000""#;
    const END: &str = r#","revision":5,"code":"OK","duration_us":153"#;

    #[test]
    fn put_contains_its_key() {
        let put = record(Subject::from(Keys::named(Action::Put, b"a\"b\n", b"")));
        assert_eq!(line(&put), format!(r#"{BEGINNING},"method":"KV/Put","key":"a\"b\n"{END}"#));
    }

    #[test]
    fn key_that_is_not_utf_8_is_written_in_hexadecimal() {
        let range = record(Subject::from(Keys::named(Action::Range, b"a", &[0xff, 0x0a])));
        let expected = format!(r#"{BEGINNING},"method":"KV/Put","key":"a","range_end_hex":"ff0a"{END}"#);
        assert_eq!(line(&range), expected);
    }

    #[test]
    fn long_names_and_keys_are_truncated_and_followed_by_their_length() {
        // The character at the limit has two bytes, of which only one would fit.
        let long = format!("{}é{}", "x".repeat(TEXT_BYTES_MAX - 1), "x".repeat(1 << 20));
        let mut subject =
            Subject::from(Keys::named(Action::Put, long.as_bytes(), &[0xff; TEXT_BYTES_MAX + 1]));
        subject.user = Some(long.as_str().into());
        subject.role = Some("x".repeat(TEXT_BYTES_MAX).into());
        let (cut, len) = (&long[..TEXT_BYTES_MAX - 1], long.len());
        let expected = format!(
            r#"{BEGINNING},"method":"KV/Put","key":"{cut}","key_bytes":{len},"range_end_hex":"{}","range_end_bytes":4097,"target_user":"{cut}","target_user_bytes":{len},"target_role":"{}"{END}"#,
            "ff".repeat(TEXT_BYTES_MAX),
            "x".repeat(TEXT_BYTES_MAX),
        );
        let record = record(subject);
        assert!(record.len_bytes() > 2 * len, "the size includes all texts");
        assert!(line(&record) == expected, "the line differs from the expected one");
    }

    #[test]
    fn transaction_lists_its_operations() {
        let mut operations = Operations::one(Action::Compare, b"a", b"");
        operations.add(Operation { action: Action::Range, is_else: true, key: b"b", range_end: b"\0" });
        let txn = Record {
            succeeded: Some(false),
            user: Some("alice".into()),
            certificate: Some(Certificate { common_name: "a".into(), serial: "1f".into() }.into()),
            ..record(Keys::Txn(operations).into())
        };
        let expected = format!(
            r#"{BEGINNING},"user":"alice","cert_cn":"a","cert_serial":"1f","method":"KV/Put","operations":[{{"action":"compare","key":"a"}},{{"action":"range","else":true,"key":"b","range_end":"\u0000"}}],"succeeded":false{END}"#
        );
        assert_eq!(line(&txn), expected);
    }
}
