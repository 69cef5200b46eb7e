//! Exit codes and error texts.

use std::error::Error;
use std::fmt;

/// Exit codes of etcd's tools.
pub mod code {
    /// Any failure without a code of its own.
    pub const GENERAL: i32 = 1;
    /// No connection to the cluster.
    pub const CONNECTION: i32 = 2;
    /// Malformed input of `txn` or `watch`.
    pub const BAD_INPUT: i32 = 3;
    /// A valid flag with an unsupported value.
    pub const BAD_FEATURE: i32 = 4;
    /// The command was interrupted.
    pub const INTERRUPTED: i32 = 5;
    /// Invalid arguments.
    pub const BAD_ARGS: i32 = 128;
}

/// The reason why a command fails.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    /// Exit code.
    pub code: i32,
    /// Printed after `Error: ` to stderr, unless the command has printed everything already.
    pub text: Option<String>,
}

impl Failure {
    /// Creates a failure with an exit code and a text.
    pub fn new(code: i32, text: impl fmt::Display) -> Failure {
        Failure { code, text: Some(text.to_string()) }
    }

    /// Creates a failure caused by invalid arguments.
    pub fn args(text: impl fmt::Display) -> Failure {
        Failure::new(code::BAD_ARGS, text)
    }

    /// Creates a failure whose text was already printed.
    pub fn silent(code: i32) -> Failure {
        Failure { code, text: None }
    }

    /// Returns the same failure with another exit code.
    #[must_use]
    pub fn with_code(self, code: i32) -> Failure {
        Failure { code, ..self }
    }

    /// Prints the text, if any, and ends the process.
    pub fn exit(self) -> ! {
        if let Some(text) = self.text {
            eprintln!("Error: {text}");
        }
        std::process::exit(self.code)
    }
}

impl<E: Error> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::new(code::GENERAL, error)
    }
}
