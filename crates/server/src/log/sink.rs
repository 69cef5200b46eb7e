//! Log outputs: standard streams, files, the systemd journal.
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::SystemTime;

use cli::stdio::Blocking;

use super::{Level, Options};
use golang::OpError;
use logging::output::rotate::{Access, RotatingFile};
use supervisor::StartError;

/// An open output.
pub(super) struct Sink {
    output: Output,
    /// Whether the last line was written only in part.
    is_torn: bool,
}

enum Output {
    Stderr,
    Stdout,
    File(File),
    Rotating(RotatingFile),
    Journal(UnixDatagram),
}

const JOURNAL: &str = "/run/systemd/journal/socket";

/// Opens all outputs. If `/dev/null` is among them, returns none, as in etcd.
pub(super) fn open(options: &Options) -> Result<Vec<Sink>, StartError> {
    if options.outputs.iter().any(|o| o == "/dev/null") {
        return Ok(Vec::new());
    }
    let mut names = options.outputs.clone();
    names.sort();
    names.dedup();
    names.iter().map(|name| open_one(name, options)).collect()
}

fn open_one(name: &str, options: &Options) -> Result<Sink, StartError> {
    Ok(Sink::new(match name {
        "default" | "stderr" => Output::Stderr,
        "stdout" => Output::Stdout,
        "systemd/journal" => Output::Journal(journal().map_err(|error| {
            let reason = golang::io_error(&error);
            format!("can't find journal (dial unixgram {JOURNAL}: connect: {reason})")
        })?),
        path if options.rotate => {
            let (settings, _) = logging::parse_rotation(&options.rotation_json)?;
            let open = || {
                let report = logging::report_file_error;
                let mut file =
                    RotatingFile::open(Path::new(path), "log", &settings, Access::Inherited, report)?;
                file.start_cleaner().map(|()| file)
            };
            Output::Rotating(open().map_err(|e| sink_error(path, e))?)
        }
        path => Output::File(
            OpenOptions::new().append(true).create(true).open(path).map_err(|e| sink_error(path, e))?,
        ),
    }))
}

fn journal() -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(JOURNAL)?;
    Ok(socket)
}

fn sink_error(path: &str, error: io::Error) -> OpError {
    OpError::file(&format!("open sink {}: open", golang::quote(path)), path)(error)
}

impl Sink {
    fn new(output: Output) -> Sink {
        Sink { output, is_torn: false }
    }

    /// Returns standard error, which is used before the outputs are open.
    pub(super) fn stderr() -> Sink {
        Sink::new(Output::Stderr)
    }

    pub(super) fn is_stderr(&self) -> bool {
        matches!(self.output, Output::Stderr)
    }

    #[cfg(test)]
    pub(super) fn file(file: File) -> Sink {
        Sink::new(Output::File(file))
    }

    /// Writes a line. Blocks while the output blocks.
    pub(super) fn write(&mut self, level: Level, line: &str) -> io::Result<()> {
        // The locks of std's handles are not taken, because a blocked write would then block every thread that prints.
        match &mut self.output {
            Output::Stderr => write_line(std::io::stderr(), line, &mut self.is_torn),
            Output::Stdout => write_line(std::io::stdout(), line, &mut self.is_torn),
            Output::File(file) => write_line(file, line, &mut self.is_torn),
            Output::Rotating(file) => {
                write_line(file.file_for_write(line.len(), SystemTime::now()), line, &mut self.is_torn)
            }
            Output::Journal(socket) => socket.send(journal_entry(level, line).as_bytes()).map(|_| ()),
        }
    }
}

/// Writes a whole line. If the previous line was written only in part, writes a newline first.
fn write_line(output: impl AsFd, line: &str, is_torn: &mut bool) -> io::Result<()> {
    for part in [if *is_torn { "\n" } else { "" }, line] {
        let mut rest = part.as_bytes();
        while !rest.is_empty() {
            let written = Blocking(&output).write(rest)?;
            rest = &rest[written..];
            *is_torn = true;
        }
    }
    *is_torn = false;
    Ok(())
}

/// Encodes an entry in the native protocol of the journal. Newlines within the message become spaces, because a
/// `KEY=value` field cannot contain them.
fn journal_entry(level: Level, line: &str) -> String {
    let priority = match level {
        Level::Debug => 7,
        Level::Info => 6,
        Level::Warn => 4,
        Level::Error => 3,
        Level::Dpanic | Level::Panic | Level::Fatal => 2,
    };
    let message = line.trim_end_matches('\n').replace('\n', " ");
    format!("PRIORITY={priority}\nPACKAGE=etcd\nSYSLOG_IDENTIFIER=etcd\nMESSAGE={message}\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_appended_to_every_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        std::fs::write(&path, "before\n").unwrap();
        let outputs = vec![path.display().to_string(), path.display().to_string()];
        let mut sinks = open(&Options { outputs, ..Options::default() }).unwrap();
        assert_eq!(sinks.len(), 1, "duplicate outputs are opened once");
        sinks[0].write(Level::Info, "line\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "before\nline\n");
    }

    #[test]
    fn null_device_disables_all_outputs() {
        let outputs = vec!["stderr".into(), "/dev/null".into()];
        assert!(open(&Options { outputs, ..Options::default() }).unwrap().is_empty());
    }

    #[test]
    fn error_names_the_output_that_cannot_be_opened() {
        let outputs = vec!["/nowhere/at/all".into()];
        let error = open(&Options { outputs, ..Options::default() }).err().unwrap().to_string();
        assert_eq!(error, "open sink \"/nowhere/at/all\": open /nowhere/at/all: no such file or directory");
    }

    #[test]
    fn line_after_an_incomplete_one_starts_on_a_new_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        std::fs::write(&path, "{\"level\":").unwrap();
        let mut sink = Sink::file(OpenOptions::new().append(true).open(&path).unwrap());
        sink.is_torn = true;
        sink.write(Level::Info, "line\n").unwrap();
        sink.write(Level::Info, "line\n").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "{\"level\":\nline\nline\n");
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        assert!(Sink::file(full).write(Level::Info, "line\n").is_err());
    }

    #[test]
    fn journal_entry_has_the_priority_of_the_level() {
        assert!(journal_entry(Level::Warn, "x\n").starts_with("PRIORITY=4\n"));
    }
}
