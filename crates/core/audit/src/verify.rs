//! Verifies the hash chain of consecutive files.
use std::cmp::Ordering;
use std::io::{self, BufRead, Read};

use serde::Deserialize;

use crate::chain::{Chain, Hash, Line, TrailingBytes, torn};

/// Maximum length of a line. Escaping makes a line up to about six times as long as its request.
const LINE_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of consecutive incomplete lines. Each crash leaves one, so more of them have another cause.
const TORN_LINES_MAX: u64 = 8;

/// Result of a successful verification.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Number of complete lines.
    pub lines: u64,
    /// Hash of the line before the first file; zeros if the log begins with this file.
    pub previous: Hash,
    /// Number and hash of the last line. If the hash is stored elsewhere, it can later prove that no line was removed
    /// from the end.
    pub last: Chain,
    /// Number of incomplete lines that the member recorded with [`Event::Recovered`](crate::Event::Recovered).
    pub torn_lines: u64,
    /// Number of bytes after the last complete line. They are the beginning of a line that is still being written, or
    /// that was being written when the member was killed.
    pub unfinished_bytes: u64,
}

/// Error of a verification: the first line at which the chain is broken.
#[derive(Debug, thiserror::Error)]
#[error("{file}: line {line}: {problem}")]
pub struct VerifyError {
    /// Name of the file.
    pub file: String,
    /// Number of the line in the file, starting at 1.
    pub line: u64,
    /// The problem in this line.
    pub problem: Problem,
}

/// A problem with a line.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The file could not be read.
    #[error("cannot be read: {0}")]
    Read(#[from] io::Error),
    /// The line is malformed, and the next line does not record it as incomplete.
    #[error("is not a complete line of an audit log")]
    Malformed,
    /// The line is incomplete, but is not the beginning of the line that follows in the chain.
    #[error("was changed or added: it is incomplete, but an interrupted write does not leave such bytes")]
    NotCut,
    /// The files contain no complete line.
    #[error("is missing: there is no complete line")]
    Empty,
    /// The hash is wrong, although the number is correct.
    #[error("was changed")]
    Changed,
    /// The number is too high.
    #[error("{0} lines before it are missing")]
    Missing(u64),
    /// The number is too low.
    #[error("is a copy, or out of order: its number is {found}, not {expected}")]
    OutOfOrder {
        /// Number of the line.
        found: u64,
        /// Number that follows the previous line.
        expected: u64,
    },
    /// The first line is not an `opened` event.
    #[error("is not the first line of a file: lines before it were removed")]
    FirstLineMissing,
    /// The first line does not contain the hash of the last line of the previous file.
    #[error("does not continue the previous file: lines were removed at its end, or a file is missing")]
    NotContinued,
    /// No line has the required hash.
    #[error("the line with hash {0} is missing: lines at the end were removed or replaced")]
    AnchorMissing(Hash),
}

/// Fields of events that the verification needs.
#[derive(Deserialize)]
struct Fields {
    event: Option<String>,
    previous: Option<String>,
    torn_bytes: Option<u64>,
    torn_sha256: Option<String>,
}

/// Verifies files in the order in which they were written. Each file has a name, which is used in errors.
///
/// Lines that were changed, added, moved or removed break the chain, except lines that were removed from the end of the
/// last file. To detect this, pass the hash of a line that was stored elsewhere as `anchor`: it must exist in the
/// files.
///
/// # Errors
/// The first line at which the chain is broken.
pub fn verify<R: BufRead>(
    files: impl IntoIterator<Item = (String, R)>,
    anchor: Option<Hash>,
) -> Result<Report, VerifyError> {
    let mut verifier =
        Verifier { report: Report::default(), anchor, is_first_file: true, torn: Vec::new(), torn_at: 0 };
    let mut file = String::new();
    let mut line = 0;
    for (name, text) in files {
        file = name;
        verifier.file(text, &mut line).map_err(|problem| VerifyError {
            file: file.clone(),
            line,
            problem,
        })?;
    }

    let problem = match verifier.anchor {
        Some(hash) => Problem::AnchorMissing(hash),
        None if verifier.report.lines == 0 => Problem::Empty,
        None => return Ok(verifier.report),
    };
    Err(VerifyError { file, line, problem })
}

struct Verifier {
    report: Report,
    /// Hash that must still be found.
    anchor: Option<Hash>,
    is_first_file: bool,
    /// Bytes of the incomplete lines since the last complete one, including newlines.
    torn: Vec<u8>,
    /// Number of the first of these lines.
    torn_at: u64,
}

impl Verifier {
    /// Verifies one file. `number` is set to the number of the current line, also in case of an error.
    fn file(&mut self, mut text: impl BufRead, number: &mut u64) -> Result<(), Problem> {
        let mut bytes = Vec::new();
        *number = 1;
        if self.report.unfinished_bytes > 0 {
            return Err(Problem::NotContinued);
        }

        loop {
            bytes.clear();
            (&mut text).take(LINE_BYTES_MAX).read_until(b'\n', &mut bytes)?;
            let Some(line) = bytes.strip_suffix(b"\n") else { break };
            if let Some(line) = Line::parse(line) {
                self.line(&line, number)?;
            } else {
                if self.torn.is_empty() {
                    self.torn_at = *number;
                }
                // A member does not continue after an incomplete first line; it writes the line again.
                if *number == 1 || !self.report.last.is_next_line_cut(line) {
                    return Err(Problem::Malformed);
                }
                self.torn.extend_from_slice(&bytes);
                if *number - self.torn_at >= TORN_LINES_MAX {
                    break;
                }
            }
            *number += 1;
        }

        if !self.torn.is_empty() || bytes.len() as u64 == LINE_BYTES_MAX {
            if !self.torn.is_empty() {
                *number = self.torn_at;
            }
            return Err(Problem::Malformed);
        }
        if !bytes.is_empty() && !self.report.last.is_next_line_cut(&bytes) {
            return Err(Problem::NotCut);
        }

        self.report.unfinished_bytes = bytes.len() as u64;
        self.is_first_file = false;
        Ok(())
    }

    fn line(&mut self, line: &Line<'_>, number: &mut u64) -> Result<(), Problem> {
        if *number == 1 {
            self.first_line(line)?;
        }

        let last = self.report.last;
        if !self.torn.is_empty() {
            if !last.is_followed_by(line) || !is_recovery_of(line, &self.torn) {
                *number = self.torn_at;
                return Err(Problem::Malformed);
            }
            self.torn.clear();
            self.report.torn_lines += 1;
        }

        if !last.is_followed_by(line) {
            let found = line.chain.seq;
            let expected = last.seq.saturating_add(1);
            return Err(match found.cmp(&expected) {
                Ordering::Less => Problem::OutOfOrder { found, expected },
                Ordering::Equal => Problem::Changed,
                Ordering::Greater => Problem::Missing(found - expected),
            });
        }

        self.report.last = line.chain;
        self.report.lines += 1;
        self.anchor = self.anchor.filter(|anchor| *anchor != line.chain.hash);
        Ok(())
    }

    /// Checks that the first line of a file contains the last hash of the previous file.
    fn first_line(&mut self, line: &Line<'_>) -> Result<(), Problem> {
        let fields = Fields::of(line).filter(|fields| fields.event.as_deref() == Some("opened"));
        let previous = fields.and_then(|fields| Hash::parse(fields.previous?.as_bytes()));
        let previous = previous.ok_or(Problem::FirstLineMissing)?;
        if self.is_first_file {
            self.report.previous = previous;
            self.report.last = Chain { seq: line.chain.seq.saturating_sub(1), hash: previous };
        } else if previous != self.report.last.hash {
            return Err(Problem::NotContinued);
        }
        Ok(())
    }
}

impl Fields {
    fn of(line: &Line<'_>) -> Option<Fields> {
        serde_json::from_slice(&[line.text, b"}"].concat()).ok()
    }
}

/// Returns whether the line is a `recovered` event for exactly these bytes.
fn is_recovery_of(line: &Line<'_>, torn_bytes: &[u8]) -> bool {
    let Some(fields) = Fields::of(line).filter(|fields| fields.event.as_deref() == Some("recovered")) else {
        return false;
    };
    let hash = fields.torn_sha256.and_then(|hash| Hash::parse(hash.as_bytes()));
    match (torn(torn_bytes), fields.torn_bytes, hash) {
        (TrailingBytes::Torn { len, hash, .. }, Some(recorded_len), Some(recorded_hash)) => {
            len == recorded_len && hash == recorded_hash
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests;
