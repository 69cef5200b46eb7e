//! The queue of log lines for one output. If the output blocks, such as a pipe that is not read or a disk that hangs,
//! lines are dropped and counted. The threads that log are never blocked.
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use super::sink::Sink;
use super::{Format, Level};
use logging::output::queue::WhenFull;

/// Limit on the total length of the lines that wait for one output.
const WAITING_BYTES_MAX: usize = 1 << 20;

type Lines = logging::output::queue::Queue<(Level, Arc<str>)>;

/// The lines that wait for one output. A separate thread writes them.
pub(super) struct Queue {
    lines: Arc<Lines>,
    dropped_total: Arc<AtomicU64>,
}

impl Queue {
    /// Starts the writer thread for `sink`.
    pub(super) fn start(sink: Sink, format: Format) -> io::Result<Queue> {
        let queue = Queue {
            lines: Arc::new(Lines::new(WAITING_BYTES_MAX, Duration::ZERO)),
            dropped_total: Arc::default(),
        };
        let lines = queue.lines.clone();
        let writer = Writer { sink, format, dropped: 0, dropped_total: queue.dropped_total.clone() };
        std::thread::Builder::new().name("log-writer".into()).spawn(move || writer.run(&lines))?;
        Ok(queue)
    }

    /// Queues a line. Drops it if the queue is full, except for lines that explain why the process ends.
    pub(super) fn push(&self, level: Level, line: Arc<str>) {
        let len = line.len();
        let when_full = if level < Level::Panic { WhenFull::Drop } else { WhenFull::Enqueue };
        if !self.lines.push((level, line), len, when_full) {
            self.dropped_total.fetch_add(1, Relaxed);
        }
    }

    /// Returns the number of lines that were dropped or could not be written.
    pub(super) fn dropped_lines(&self) -> u64 {
        self.dropped_total.load(Relaxed)
    }

    /// Waits until all lines are written or `deadline` has passed.
    pub(super) fn flush(&self, deadline: Instant) {
        self.lines.flush(deadline);
    }
}

struct Writer {
    sink: Sink,
    format: Format,
    /// Number of lines dropped since the last one that was written.
    dropped: u64,
    dropped_total: Arc<AtomicU64>,
}

impl Writer {
    fn run(mut self, queue: &Lines) {
        let mut lines = VecDeque::new();
        while let Some(dropped) = queue.take(&mut lines) {
            for (level, line) in lines.drain(..) {
                self.report_dropped();
                if let Err(error) = self.sink.write(level, &line) {
                    self.report_failure(&error);
                    self.dropped += 1;
                    self.dropped_total.fetch_add(1, Relaxed);
                }
            }
            self.dropped += dropped;
            self.report_dropped();
        }
    }

    /// Reports the first of a series of failures on standard error, because the output may never work again.
    fn report_failure(&self, error: &io::Error) {
        if self.dropped > 0 || self.sink.is_stderr() {
            return;
        }
        let line = super::line!(Error, logger: "",
            "failed to write to a log output; lines are dropped until it works again, check --log-outputs",
            "error" = golang::io_error(error));
        let _ = Sink::stderr().write(line.level, &line.render(self.format, std::time::SystemTime::now()));
    }

    /// Writes a line with the number of lines that are missing at this point of the log.
    fn report_dropped(&mut self) {
        if self.dropped == 0 {
            return;
        }
        let line = super::line!(Warn, logger: "",
            "dropped log lines because the log output was blocked or failed", "dropped-lines" = self.dropped);
        if self.sink.write(line.level, &line.render(self.format, std::time::SystemTime::now())).is_ok() {
            self.dropped = 0;
        }
    }
}

/// Limit on the time that [`super::flush`] waits for the outputs.
pub(super) const FLUSH_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::{BufRead, BufReader};
    use std::os::fd::OwnedFd;

    use super::*;

    fn line(n: usize) -> Arc<str> {
        format!("line {n} {}\n", "x".repeat(1000)).into()
    }

    #[test]
    fn blocked_output_does_not_block_logging_and_dropped_lines_are_reported() {
        let (reader, writer) = io::pipe().unwrap();
        let queue = Queue::start(Sink::file(File::from(OwnedFd::from(writer))), Format::Json).unwrap();
        const LINES: usize = 3000;
        // Nobody reads the pipe yet, so these calls would never return if they waited for the output.
        (0..LINES).for_each(|n| queue.push(Level::Info, line(n)));
        queue.push(Level::Fatal, "the end\n".into());
        queue.flush(Instant::now() + Duration::from_millis(100));

        let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
        let (mut kept, mut missing, mut next, mut saw_fatal) = (0, 0, 0, false);
        // Depending on when the writer has taken the first lines, there are one or two reports.
        while kept + missing < LINES || !saw_fatal {
            let text = lines.next().unwrap();
            if let Some(line) = text.strip_prefix("line ") {
                let number: usize = line.split(' ').next().unwrap().parse().unwrap();
                assert!(number >= next, "{number} before {next}");
                (kept, next) = (kept + 1, number + 1);
            } else if text == "the end" {
                saw_fatal = true;
            } else {
                let report: serde_json::Value = serde_json::from_str(&text).unwrap();
                missing += usize::try_from(report["dropped-lines"].as_u64().unwrap()).unwrap();
            }
        }
        assert_eq!(kept + missing, LINES);
        assert!(kept >= WAITING_BYTES_MAX / 1100 && missing > 0, "{kept}");
        queue.push(Level::Info, "again\n".into());
        assert_eq!(lines.next().unwrap(), "again");
    }

    #[test]
    fn lines_are_written_when_flush_returns() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let queue = Queue::start(Sink::file(File::create(&path).unwrap()), Format::Json).unwrap();
        for n in 0..200 {
            queue.push(Level::Info, line(n));
            queue.flush(Instant::now() + Duration::from_secs(60));
            assert_eq!(std::fs::read_to_string(&path).unwrap().lines().count(), n + 1);
        }
    }
}
