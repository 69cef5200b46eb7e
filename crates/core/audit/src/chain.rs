//! The hash chain that links each line of the log to the previous one.
//!
//! A line has the form `{"seq":N,…,"hash":"H"}`. `H` is the SHA-256 hash of the text before `,"hash":`, followed by the
//! 32 bytes of the previous line's hash. For the first line of a log, these are zeros.
use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use serde::de::IgnoredAny;

/// Beginning of each line.
const HEAD: &[u8] = b"{\"seq\":";
/// Precedes the hash.
const HASH_FIELD: &[u8] = b",\"hash\":\"";
/// End of each line, before the newline.
const TAIL: &[u8] = b"\"}";
/// Number of hexadecimal digits of a hash.
const HEX_LEN: usize = 64;

/// A SHA-256 hash.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Hash([u8; 32]);

impl Hash {
    /// Returns the hash of `bytes`.
    pub fn digest(bytes: &[u8]) -> Hash {
        let mut hash = Hash::default();
        hash.0.copy_from_slice(digest(&SHA256, bytes).as_ref());
        hash
    }

    /// Parses 64 lower-case hexadecimal digits.
    pub fn parse(text: &[u8]) -> Option<Hash> {
        HEXLOWER.decode(text).ok()?.try_into().ok().map(Hash)
    }

    fn to_hex(self) -> [u8; HEX_LEN] {
        let mut text = [0; HEX_LEN];
        HEXLOWER.encode_mut(&self.0, &mut text);
        text
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.to_hex()))
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// State of the hash chain: number and hash of the last line. The default is the state before the first line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chain {
    /// Number of the last line. The first line of a log has number 1, and numbers continue in the next file.
    pub seq: u64,
    /// Hash of the last line.
    pub hash: Hash,
}

impl Chain {
    /// Appends a line to `out`. `fields` writes the fields between number and hash, each as `,"name":value`.
    pub fn append(&mut self, out: &mut Vec<u8>, fields: impl FnOnce(&mut Vec<u8>)) {
        let start = out.len();
        self.seq += 1;
        out.extend_from_slice(HEAD);
        crate::line::number(out, self.seq);
        fields(out);

        let end = out.len();
        out.extend_from_slice(&self.hash.0);
        self.hash = Hash::digest(&out[start..]);
        out.truncate(end);
        out.extend_from_slice(HASH_FIELD);
        out.extend_from_slice(&self.hash.to_hex());
        out.extend_from_slice(TAIL);
        out.push(b'\n');
    }

    /// Returns whether `line` has the next number and the correct hash.
    pub(crate) fn is_followed_by(&self, line: &Line<'_>) -> bool {
        Some(line.chain.seq) == self.seq.checked_add(1) && line.chain.hash == self.next_hash(line.text)
    }

    fn next_hash(&self, text: &[u8]) -> Hash {
        Hash::digest(&[text, &self.hash.0].concat())
    }

    /// Returns whether `bytes` are what an interrupted write can leave of the next line: its beginning, up to the whole
    /// line without the newline. After a crash of the machine, zeros may follow.
    ///
    /// The digits of the hash, as far as they exist, must be correct. Without them the bytes cannot be checked, but no
    /// reader of JSON can mistake them for a record.
    pub fn is_next_line_cut(&self, bytes: &[u8]) -> bool {
        let written = &bytes[..bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)];
        // Quotes within texts are escaped, so these bytes can only be the field.
        let hash_at = written.windows(HASH_FIELD.len()).position(|window| window == HASH_FIELD);
        let (text, end) = written.split_at(hash_at.unwrap_or(written.len()));
        let is_open_object = || {
            // The parser takes a sign without digits for an error, not for the end of its input.
            let text = text.strip_suffix(b"-").unwrap_or(text);
            serde_json::from_slice::<IgnoredAny>(text).is_err_and(|error| error.is_eof())
        };

        !bytes.is_empty()
            && (text.starts_with(HEAD) || HEAD.starts_with(written))
            && !text.iter().any(|byte| *byte < b' ')
            && is_open_object()
            && [HASH_FIELD, &self.next_hash(text).to_hex(), TAIL].concat().starts_with(end)
    }
}

/// A well-formed line, whose hash may be wrong.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Line<'a> {
    /// The text before the field `hash`.
    pub text: &'a [u8],
    /// Number and hash that the line contains.
    pub chain: Chain,
}

impl<'a> Line<'a> {
    /// Parses a line without its newline. Returns `None` if it is incomplete.
    pub fn parse(line: &'a [u8]) -> Option<Line<'a>> {
        let (text, hash) = line.strip_suffix(TAIL)?.split_last_chunk::<HEX_LEN>()?;
        let text = text.strip_suffix(HASH_FIELD)?;
        let hash = Hash::parse(hash)?;
        let digits = text.strip_prefix(HEAD)?.split(|c| !c.is_ascii_digit()).next()?;
        let seq = std::str::from_utf8(digits).ok()?.parse().ok()?;
        Some(Line { text, chain: Chain { seq, hash } })
    }
}

/// End of an existing file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileEnd {
    /// State of the hash chain after the last complete line.
    pub chain: Chain,
    /// Bytes after that line.
    pub rest: TrailingBytes,
}

/// Bytes after the last complete line. There are some if the process was killed while it wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrailingBytes {
    /// No bytes.
    None,
    /// Only the newline of the last line is missing.
    NewlineMissing,
    /// An incomplete line.
    Torn {
        /// Length in bytes, without a final newline.
        len: u64,
        /// Hash of these bytes.
        hash: Hash,
        /// The bytes are followed by a newline.
        has_newline: bool,
    },
}

/// Finds the last complete line in `tail`, the last bytes of a file. Returns `None` if there is no complete line.
pub fn parse_file_end(tail: &[u8]) -> Option<FileEnd> {
    let mut end = tail.len();
    loop {
        let start = tail[..end].iter().rposition(|c| *c == b'\n').map_or(0, |at| at + 1);
        if let Some(line) = Line::parse(&tail[start..end]) {
            let rest = match tail.get(end + 1..) {
                None => TrailingBytes::NewlineMissing,
                Some([]) => TrailingBytes::None,
                Some(rest) => torn(rest),
            };
            return Some(FileEnd { chain: line.chain, rest });
        }
        end = start.checked_sub(1)?;
    }
}

/// Describes the bytes of an incomplete line.
pub fn torn(bytes: &[u8]) -> TrailingBytes {
    let text = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    TrailingBytes::Torn {
        len: text.len() as u64,
        hash: Hash::digest(text),
        has_newline: text.len() < bytes.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(count: usize) -> (Vec<u8>, Chain) {
        let (mut out, mut chain) = (Vec::new(), Chain::default());
        (0..count).for_each(|_| chain.append(&mut out, |out| out.extend_from_slice(b",\"a\":1")));
        (out, chain)
    }

    #[test]
    fn hash_covers_the_line_and_the_previous_hash() {
        let (out, chain) = lines(1);
        let hash = Hash::digest(&[&br#"{"seq":1,"a":1"#[..], &[0; 32]].concat());
        assert_eq!(String::from_utf8(out).unwrap(), format!("{{\"seq\":1,\"a\":1,\"hash\":\"{hash}\"}}\n"));
        assert_eq!(chain, Chain { seq: 1, hash });
        assert_eq!(Hash::parse(hash.to_string().as_bytes()), Some(hash));
        assert_eq!(Hash::parse(hash.to_string().to_uppercase().as_bytes()), None);
    }

    #[test]
    fn end_is_found_in_files_truncated_at_any_byte() {
        let (all, _) = lines(3);
        let (two, before) = lines(2);
        for cut in two.len()..all.len() - 1 {
            let rest = match &all[two.len()..cut] {
                [] => TrailingBytes::None,
                part => TrailingBytes::Torn {
                    len: part.len() as u64,
                    hash: Hash::digest(part),
                    has_newline: false,
                },
            };
            assert_eq!(parse_file_end(&all[..cut]), Some(FileEnd { chain: before, rest }), "{cut}");
        }
        let (_, last) = lines(3);
        let at_end = |rest| Some(FileEnd { chain: last, rest });
        assert_eq!(parse_file_end(&all[..all.len() - 1]), at_end(TrailingBytes::NewlineMissing));
        assert_eq!(parse_file_end(&all), at_end(TrailingBytes::None));
        // The process was killed a second time, before it had recorded the first torn line.
        let twice = [&all[..], b"{\"se\n{\"seq\":4"].concat();
        assert_eq!(parse_file_end(&twice), at_end(torn(b"{\"se\n{\"seq\":4")));
        for without_line in [&b""[..], b"\n", b"{\"seq\":", b"one\ntwo\n"] {
            assert_eq!(parse_file_end(without_line), None);
        }
    }
}
