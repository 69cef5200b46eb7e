//! Errors of the operating system, with the operation that has failed.
#![allow(missing_docs, reason = "the formats show the fields")]

use std::io;
use std::net::SocketAddr;

use crate::io_error;

/// A failed operation on a file or socket, which is displayed like Go's `os.PathError` and `net.OpError`.
#[derive(Debug, thiserror::Error)]
pub enum OpError {
    /// For example `open FILE: no such file or directory`.
    #[error("{operation} {path}: {}", io_error(source))]
    File { operation: String, path: String, source: io::Error },
    /// A port cannot be bound.
    #[error("listen tcp {address}: bind: {}", io_error(source))]
    BindTcp { address: SocketAddr, source: io::Error },
    /// A Unix socket cannot be bound.
    #[error("listen unix {path}: bind: {}", io_error(source))]
    BindUnix { path: String, source: io::Error },
}

impl OpError {
    /// Returns a function that makes an [`OpError::File`] of an error.
    pub fn file(operation: &str, path: &str) -> impl Fn(io::Error) -> OpError {
        move |source| OpError::File { operation: operation.into(), path: path.into(), source }
    }
}
