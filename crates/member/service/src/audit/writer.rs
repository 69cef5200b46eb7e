//! The thread that writes the audit log: encodes records as lines with a hash chain, and rotates the file.
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use ::audit::chain::{Chain, FileEnd, TrailingBytes, parse_file_end};
use ::audit::{Event, Writer as LineWriter};
use logging::output::rotate::{Access, RotatingFile, Settings};
use logging::{self as log, Rotation};
use rustix::fs::{FlockOperation, flock};
use settings::{Audit, AuditMode};

use super::Output;

/// Size at which buffered lines are written.
const BUFFER_BYTES: usize = 256 << 10;
/// Pause before a failed write is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Length of the part at the end of a file that is first searched for the last complete line.
const TAIL_BYTES: u64 = 64 << 10;
/// Factor by which the searched part grows if it has no complete line.
const TAIL_GROWTH: u64 = 16;

/// The open file and the end of its hash chain.
pub(super) struct LogFile {
    file: RotatingFile,
    chain: Chain,
    /// Whether a newline must be written first, because the last line has none.
    needs_newline: bool,
    /// Events to write before the first record.
    events: Vec<Event>,
}

impl LogFile {
    /// Opens the file and finds the end of its hash chain. Locks the file, because two writers would break the chain.
    pub fn open(config: &Audit) -> io::Result<LogFile> {
        let path = Path::new(&config.path);
        let limits = Rotation {
            max_size_mb: config.max_size_mb,
            max_age_days: config.max_age_days,
            max_backups: config.max_backups,
        };
        let settings = Settings { limits, compress: false, local_time: false };

        if path.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo()) {
            log::info!("waiting until the pipe of the audit log has a reader", "path" = &config.path);
        }
        let file = RotatingFile::open(path, "audit log", &settings, Access::Private, log::report_file_error)?;
        lock(file.file())?;
        if file.backups().is_none() {
            log::warning!(
                "the audit log is a pipe, a device or a file descriptor, and is never rotated; --audit-log-maxsize, \
                 --audit-log-maxage and --audit-log-maxbackups have no effect",
                "path" = &config.path
            );
        }

        let mut log = LogFile::resume(file, config)?;
        // The chain may continue from a rotated file, which therefore must not be removed earlier.
        log.file.start_cleaner()?;
        Ok(log)
    }

    /// Finds the end of the hash chain, and what must be written to continue it.
    fn resume(file: RotatingFile, config: &Audit) -> io::Result<LogFile> {
        let metadata = file.file().metadata()?;
        let (tail, found) = match metadata.is_file() {
            true => last_line(Path::new(&config.path))?,
            false => (Vec::new(), None),
        };
        let mut log = LogFile { file, chain: Chain::default(), needs_newline: false, events: Vec::new() };

        let Some(FileEnd { chain, rest }) = found else {
            log.chain = end_of_backups(&log.file).unwrap_or_default();
            if !tail.is_empty() {
                if !log.chain.is_next_line_cut(&tail) {
                    return Err(io::Error::other(
                        "the file is no audit log; move it away, or name another one",
                    ));
                }
                // The only line is incomplete. The first line of a file never holds a record, so it can be discarded
                // and written again.
                log.file.file().set_len(0)?;
            }
            log.events.push(Event::Opened { previous: log.chain.hash });
            return Ok(log);
        };

        log.chain = chain;
        match rest {
            TrailingBytes::None => {}
            TrailingBytes::NewlineMissing => log.needs_newline = true,
            TrailingBytes::Torn { len, hash, has_newline } => {
                log.needs_newline = !has_newline;
                log.events.push(Event::Recovered { len, hash });
                log::warning!(
                    "the last line of the audit log is incomplete; continuing after it",
                    "path" = &config.path,
                    "bytes" = len
                );
            }
        }
        Ok(log)
    }
}

fn lock(file: &File) -> io::Result<()> {
    match flock(file, FlockOperation::NonBlockingLockExclusive) {
        Err(rustix::io::Errno::WOULDBLOCK) => Err(io::Error::other(
            "another process writes to the file; give each member an audit log of its own",
        )),
        // Some file systems do not support locks.
        _ => Ok(()),
    }
}

/// Finds the last complete line of a file, however long it is. Also returns the bytes that were searched, which are the
/// whole file if it has no complete line.
fn last_line(path: &Path) -> io::Result<(Vec<u8>, Option<FileEnd>)> {
    let file = File::open(path)?;
    let len = file.metadata()?.len();
    let mut tail_len = TAIL_BYTES.min(len);
    loop {
        let mut tail = vec![0; usize::try_from(tail_len).unwrap_or(usize::MAX)];
        file.read_exact_at(&mut tail, len - tail_len)?;
        let found = parse_file_end(&tail);
        if found.is_some() || tail_len == len {
            return Ok((tail, found));
        }
        tail_len = (tail_len * TAIL_GROWTH).min(len);
    }
}

/// Returns the end of the hash chain in the newest rotated file.
fn end_of_backups(file: &RotatingFile) -> Option<Chain> {
    let newest = file.backups()?.list().ok()?.into_iter().next()?;
    let (_, end) = last_line(&newest.path).ok()?;
    Some(end?.chain)
}

/// Writes the number and hash of the last line to the member's log. If lines at the end of the file are removed
/// while the member is stopped, the values at the stop and at the next start differ.
fn log_end(message: &'static str, chain: Chain) {
    log::info!(message, "last-seq" = chain.seq, "last-hash" = chain.hash.to_string());
}

/// State of the writer thread.
pub(super) struct Writer {
    file: RotatingFile,
    lines: LineWriter,
    /// Lines that are not written yet.
    buffer: Vec<u8>,
    has_failed: bool,
}

impl Writer {
    pub(super) fn new(log: LogFile, member: u64) -> Writer {
        let LogFile { file, chain, needs_newline, events } = log;
        log_end("opened the audit log", chain);

        let mut writer =
            Writer { file, lines: LineWriter::new(member, chain), buffer: Vec::new(), has_failed: false };
        if needs_newline {
            writer.buffer.push(b'\n');
        }
        for event in &events {
            writer.event(event);
        }
        writer.event(&Event::Started);
        writer
    }

    /// Writes records until the queue is closed and empty.
    pub(super) fn run(mut self, output: &Output) {
        let mut records = VecDeque::new();
        self.write(output);

        while let Some(dropped) = output.records.take(&mut records) {
            output.has_space.notify_waiters();
            for record in records.drain(..) {
                self.make_space(output);
                self.lines.record(&record, &mut self.buffer);
            }
            if dropped > 0 {
                self.event(&match output.mode {
                    AuditMode::Blocking => Event::Refused(dropped),
                    AuditMode::BestEffort => Event::Dropped(dropped),
                });
            }
            self.write(output);
        }

        self.event(&Event::Stopped);
        self.write(output);
        // Best effort: without the sync, a crash of the machine could lose the last lines.
        let _ = self.file.file().sync_data();
        if !self.has_failed {
            log_end("closed the audit log", self.lines.chain());
        }
    }

    fn event(&mut self, event: &Event) {
        self.lines.event(event, SystemTime::now(), &mut self.buffer);
    }

    /// Writes the buffer if it has reached [`BUFFER_BYTES`] or the file is full. Rotates a full file.
    fn make_space(&mut self, output: &Output) {
        let is_full = self.file.is_full(self.buffer.len());
        if !is_full && self.buffer.len() < BUFFER_BYTES {
            return;
        }
        self.write(output);
        if is_full {
            self.rotate();
        }
    }

    fn rotate(&mut self) {
        let Some(rotated) = self.file.rotate(SystemTime::now()) else { return };
        // No other process can have locked the new file.
        let _ = lock(self.file.file());
        // Best effort: a rotated file should be complete even after a crash of the machine.
        let _ = rotated.sync_data();

        let previous = self.lines.chain().hash;
        log::info!("rotated the audit log", "last-hash" = previous.to_string());
        self.event(&Event::Opened { previous });
    }

    /// Writes the buffer. Repeats failed writes until they succeed, so that no line stays incomplete. Gives up only
    /// when the member stops.
    fn write(&mut self, output: &Output) {
        let mut written = 0;
        let start = Instant::now();

        while written < self.buffer.len() {
            let error = match self.file.file().write(&self.buffer[written..]) {
                Ok(0) => io::Error::from(ErrorKind::WriteZero),
                Ok(len) => {
                    written += len;
                    continue;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => error,
            };

            if !self.has_failed {
                self.has_failed = true;
                output.stats.metrics.balsa_audit_write_failures_total.inc();
                let consequence = match output.mode {
                    AuditMode::Blocking => "requests will wait",
                    AuditMode::BestEffort => "records will be dropped",
                };
                log::error!(
                    format!("failed to write the audit log; {consequence} until it can be written"),
                    "error" = error.to_string()
                );
            }

            if output.records.is_closed() {
                log::error!("stopped before all records were written to the audit log");
                break;
            }
            std::thread::sleep(RETRY_PAUSE);
        }

        if self.has_failed && written == self.buffer.len() {
            self.has_failed = false;
            log::info!("the audit log can be written again", "took" = start.elapsed());
        }
        self.file.count(written);
        self.buffer.clear();
    }
}
