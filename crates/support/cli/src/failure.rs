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
#[derive(Debug)]
pub struct Failure {
    /// Exit code.
    pub code: i32,
    /// Printed after `Error: ` to stderr, unless the command has printed everything already.
    pub text: Option<String>,
    /// The next step, if the text is etcd's and lacks one.
    pub hint: Option<&'static str>,
    /// The error that the text describes. A tool may choose a hint by its variant.
    pub source: Option<Box<dyn Error + Send + Sync>>,
}

impl PartialEq for Failure {
    fn eq(&self, other: &Failure) -> bool {
        self.code == other.code && self.text == other.text
    }
}

impl Failure {
    /// Creates a failure with an exit code and a text.
    pub fn new(code: i32, text: impl fmt::Display) -> Failure {
        Failure { text: Some(text.to_string()), ..Failure::silent(code) }
    }

    /// Creates a failure caused by invalid arguments.
    pub fn args(text: impl fmt::Display) -> Failure {
        Failure::new(code::BAD_ARGS, text)
    }

    /// Creates a failure whose text was already printed.
    pub fn silent(code: i32) -> Failure {
        Failure { code, text: None, hint: None, source: None }
    }

    /// Returns the same failure with a next step.
    #[must_use]
    pub fn with_hint(self, hint: &'static str) -> Failure {
        Failure { hint: Some(hint), ..self }
    }

    /// Returns the same failure with the error that its text quotes.
    #[must_use]
    pub fn with_source(self, error: impl Error + Send + Sync + 'static) -> Failure {
        Failure { source: Some(Box::new(error)), ..self }
    }

    /// Returns the first error of type `E` among the causes.
    pub fn cause<E: Error + 'static>(&self) -> Option<&E> {
        let first: &(dyn Error + 'static) = self.source.as_deref()?;
        std::iter::successors(Some(first), |&error| error.source()).find_map(|error| error.downcast_ref())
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

impl<E: Error + Send + Sync + 'static> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::new(code::GENERAL, &error).with_source(error)
    }
}
