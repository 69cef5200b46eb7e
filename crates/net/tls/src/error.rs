//! The errors of this crate.

use std::io;

use crate::{Alert, error_text};

/// An error of certificates, settings or handshakes, with the text of etcd.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    kind: ErrorKind,
    text: String,
    files: Option<Box<str>>,
    /// Whether the other side has closed the connection.
    is_eof: bool,
}

/// The errors that callers distinguish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names of the fields say enough")]
pub enum ErrorKind {
    /// A file cannot be read.
    File { path: String, kind: io::ErrorKind },
    /// A certificate or its key is not configured.
    IncompletePair,
    /// A file has no PEM block.
    NoPem,
    /// The key does not belong to the certificate.
    WrongKey,
    /// The cipher suites lack those that HTTP/2 requires.
    NoSuiteForHttp2,
    /// The certificate of the other side is invalid. `reason` is the text of Go's `x509`.
    Unverified { defect: Defect, reason: String },
    /// The other side has refused the session.
    Alert(Alert),
    /// The client has presented no certificate.
    NoCertificate,
    /// The certificate of the other side is malformed, revoked or not allowed.
    Disallowed,
    /// The other side does not use TLS.
    NotTls,
    /// The connection has ended or stalled before the handshake could fail for another reason.
    Abandoned,
    /// The system is at its limit of threads, so the files cannot be watched.
    LackOfThreads,
    #[default]
    Other,
}

/// Why a certificate is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Defect {
    /// No trusted CA has issued it.
    UnknownAuthority,
    /// It or its CA has expired, or is not yet valid.
    Expired,
    /// It names the host only in its common name.
    CommonNameOnly,
    /// The host is a name, and the certificate lists none.
    NoNames,
    /// The host is an IP address, and the certificate lists none.
    NoAddresses,
    /// It lists other hosts.
    OtherHost,
    /// Anything else.
    Other,
}

impl Error {
    pub(crate) fn new(text: impl Into<String>) -> Error {
        Error::of(ErrorKind::Other, text)
    }

    /// Creates an error of this kind.
    pub fn of(kind: ErrorKind, text: impl Into<String>) -> Error {
        Error { kind, text: text.into(), files: None, is_eof: false }
    }

    /// Returns the error for the thread that watches the files, if it cannot be started.
    pub(crate) fn of_watcher_thread(error: io::Error) -> Error {
        let kind = if nonblocking::blocking::is_lack_of_threads(&error) {
            ErrorKind::LackOfThreads
        } else {
            ErrorKind::Other
        };
        Error::of(kind, format!("cannot start a thread to watch the TLS files: {error}"))
    }

    /// Returns the error for a connection that the other side has closed.
    pub(crate) fn eof() -> Error {
        Error { is_eof: true, ..Error::of(ErrorKind::Abandoned, "EOF") }
    }

    pub(crate) fn is_eof(&self) -> bool {
        self.is_eof
    }

    pub(crate) fn in_files(self, files: String) -> Error {
        Error { files: Some(files.into()), ..self }
    }

    /// Names the files that the error is about, if Go's text does not.
    pub fn files(&self) -> Option<&str> {
        self.files.as_deref()
    }

    /// Returns what has gone wrong.
    pub fn kind(&self) -> &ErrorKind {
        &self.kind
    }
}

impl From<String> for Error {
    fn from(text: String) -> Error {
        Error::new(text)
    }
}

/// Converts the error of a socket or a TLS session.
impl From<&io::Error> for Error {
    fn from(error: &io::Error) -> Error {
        let kind = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::AlertReceived(alert)) => ErrorKind::Alert(*alert),
            Some(rustls::Error::InvalidCertificate(reason)) => {
                ErrorKind::Unverified { defect: Defect::Other, reason: format!("x509: {reason}") }
            }
            Some(rustls::Error::NoCertificatesPresented) => ErrorKind::NoCertificate,
            Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
                ErrorKind::NotTls
            }
            Some(_) => ErrorKind::Other,
            None if error.kind() == io::ErrorKind::UnexpectedEof => return Error::eof(),
            None => ErrorKind::Abandoned,
        };
        Error::of(kind, error_text(error))
    }
}
