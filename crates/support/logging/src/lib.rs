//! Log lines with the texts and fields of etcd, and the files of logs. This crate is internal to Balsa.
//!
//! ```
//! let urls = vec!["http://127.0.0.1:2379"];
//! logging::info!("configuring client listeners", "listen-client-urls" = urls);
//! ```
//!
//! Field names are etcd's; they are quoted because they contain dashes. Never log passwords, tokens or values of keys.
//! Passwords in URLs and PINs in `pkcs11:` URIs are removed from every line.
//!
//! Lines become events of `tracing` with the target `balsa`, unless the program sets its own [`Destination`].
mod level;
mod line;
mod macros;
mod options;
pub mod output;
mod redact;

use std::sync::OnceLock;

pub use level::{Format, Level};
pub use line::{Line, Value};
pub use options::{Options, parse_rotation, rotation};
pub use output::rotate::Rotation;
pub use redact::{REMOVED, without_passwords};
pub use {
    log_debug as debug, log_error as error, log_info as info, log_line as line, log_warning as warning,
};

/// Where the lines of all members of a process go.
pub trait Destination: Sync {
    /// Whether lines of this level are written.
    fn enabled(&self, level: Level) -> bool;

    /// Writes a line.
    fn write(&self, line: &Line);

    /// Returns the number of lines that could not be written.
    fn dropped_lines(&self) -> u64 {
        0
    }
}

static DESTINATION: OnceLock<&'static dyn Destination> = OnceLock::new();

/// Replaces `tracing` as the destination. Only the first call has an effect.
pub fn set_destination(destination: &'static dyn Destination) {
    DESTINATION.get_or_init(|| destination);
}

/// Returns the destination of this process.
pub fn destination() -> &'static dyn Destination {
    DESTINATION.get().copied().unwrap_or(&Tracing)
}

/// Whether lines of this level are written.
pub fn enabled(level: Level) -> bool {
    destination().enabled(level)
}

/// Writes a line, unless its level is disabled.
pub fn write(line: &Line) {
    destination().write(line);
}

/// Logs a failure to rotate, compress or remove a file of a log.
pub fn report_file_error(message: String, path: &std::path::Path, error: &std::io::Error) {
    let path = path.display().to_string();
    let error = error.to_string();
    write(&line!(Error, logger: "", message, "path" = path, "error" = error));
}

/// Passes lines to the subscriber of the host program.
struct Tracing;

/// Calls a macro of `tracing`, which needs its level as a constant.
macro_rules! with_level {
    ($level:expr, $macro:ident $(, $($rest:tt)*)?) => {
        match $level {
            Level::Debug => tracing::$macro!(target: "balsa", tracing::Level::DEBUG $(, $($rest)*)?),
            Level::Info => tracing::$macro!(target: "balsa", tracing::Level::INFO $(, $($rest)*)?),
            Level::Warn => tracing::$macro!(target: "balsa", tracing::Level::WARN $(, $($rest)*)?),
            _ => tracing::$macro!(target: "balsa", tracing::Level::ERROR $(, $($rest)*)?),
        }
    };
}

impl Destination for Tracing {
    fn enabled(&self, level: Level) -> bool {
        with_level!(level, event_enabled)
    }

    fn write(&self, line: &Line) {
        // The names of an event's fields are fixed when it is compiled, so etcd's fields are one JSON object.
        let fields = (!line.fields.is_empty()).then(|| tracing::field::display(line.fields_as_json()));
        with_level!(line.level, event, fields, "{}", without_passwords(&line.message));
    }
}
