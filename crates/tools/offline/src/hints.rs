//! Adds next steps to errors that must keep the texts of etcd's tools.

use std::io::{self, IsTerminal as _};
use std::sync::Arc;

use cli::Failure;

/// Returns the hint of a failure, or else that of the error of a file which has caused it.
#[must_use]
pub fn find(failure: &Failure) -> Option<&'static str> {
    let of_restore = failure.cause().and_then(|error| match error {
        restore::Error::NotEmpty(_) => {
            Some("a restore overwrites nothing; name a new directory, or stop the member and move this one away")
        }
        restore::Error::Members(replica::bootstrap::Error::UnknownName(_)) => Some(
            "list this member in --initial-cluster, as NAME=PEER-URL, and give that URL in --initial-advertise-peer-urls",
        ),
        _ => None,
    });
    let of_database = failure.cause().and_then(|error| match error {
        backend::Error::Locked(_) => Some(
            "stop the member, or wait for the other tool that uses the file; a running member is served by etcdctl",
        ),
        backend::Error::NotBolt(_) => {
            Some("give a file from 'etcdctl snapshot save'; if it is compressed, unpack it first")
        }
        _ if failure.cause::<Arc<io::Error>>()?.kind() == io::ErrorKind::IsADirectory => {
            Some("give a file; the database of a data directory is member/snap/db")
        }
        _ => None,
    });
    failure.hint.or(of_restore).or(of_database)
}

/// Returns a hint as it is printed.
#[must_use]
pub fn line(hint: &str) -> String {
    format!("Hint: {hint}")
}

/// Prints `lines` with the error, and returns what is left to print. On a terminal they follow the error. Elsewhere
/// they come first, because scripts expect the error in the last line.
#[must_use]
pub fn add(mut failure: Failure, lines: &[String]) -> Failure {
    if std::io::stderr().is_terminal()
        && let Some(text) = failure.text.take()
    {
        eprintln!("Error: {text}");
    }
    for line in lines {
        eprintln!("{line}");
    }
    failure
}

/// Prints Balsa's version on a terminal. Scripts get only the version of etcd, on stdout.
pub fn name_product() {
    if std::io::stderr().is_terminal() {
        eprintln!("Balsa version: {}", env!("CARGO_PKG_VERSION"));
    }
}
