//! Levels and formats of log lines.

/// Log levels, the lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Level {
    /// For developers.
    Debug,
    /// Normal operation.
    Info,
    /// An operator should check this.
    Warn,
    /// An operation failed.
    Error,
    /// A bug. Zap panics at this level during development.
    Dpanic,
    /// A thread panics.
    Panic,
    /// The process exits.
    Fatal,
}

impl Level {
    /// Returns the name in log lines and in `--log-level`.
    pub fn name(self) -> &'static str {
        match self {
            Level::Debug => "debug",
            Level::Info => "info",
            Level::Warn => "warn",
            Level::Error => "error",
            Level::Dpanic => "dpanic",
            Level::Panic => "panic",
            Level::Fatal => "fatal",
        }
    }

    /// Parses a name, ignoring case. As in zap, an empty name means `info`, and `warning` means `warn`.
    pub fn parse(name: &str) -> Option<Level> {
        let all =
            [Level::Debug, Level::Info, Level::Warn, Level::Error, Level::Dpanic, Level::Panic, Level::Fatal];
        match name.to_lowercase().as_str() {
            "" => Some(Level::Info),
            "warning" => Some(Level::Warn),
            name => all.into_iter().find(|level| name == level.name()),
        }
    }
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// One JSON object per line.
    Json,
    /// Columns separated by tabs, for people.
    Console,
}
