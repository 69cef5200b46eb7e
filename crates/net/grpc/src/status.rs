//! The status with which a call ends.

use std::borrow::Cow;

macro_rules! codes {
    ($($code:ident = $number:literal $name:literal $canonical_name:literal;)*) => {
        /// gRPC status codes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(u8)]
        #[allow(missing_docs)]
        pub enum Code { $($code = $number),* }

        impl Code {
            /// All codes, by number.
            pub const ALL: [Code; 17] = [$(Code::$code),*];

            /// Returns the name that Go prints, as in `rpc error: code = PermissionDenied desc = …`.
            pub fn name(self) -> &'static str {
                match self { $(Code::$code => $name),* }
            }

            /// Returns the name in the specification of gRPC.
            pub fn canonical_name(self) -> &'static str {
                match self { $(Code::$code => $canonical_name),* }
            }
        }
    };
}

codes! {
    Ok = 0 "OK" "OK";
    Canceled = 1 "Canceled" "CANCELLED";
    Unknown = 2 "Unknown" "UNKNOWN";
    InvalidArgument = 3 "InvalidArgument" "INVALID_ARGUMENT";
    DeadlineExceeded = 4 "DeadlineExceeded" "DEADLINE_EXCEEDED";
    NotFound = 5 "NotFound" "NOT_FOUND";
    AlreadyExists = 6 "AlreadyExists" "ALREADY_EXISTS";
    PermissionDenied = 7 "PermissionDenied" "PERMISSION_DENIED";
    ResourceExhausted = 8 "ResourceExhausted" "RESOURCE_EXHAUSTED";
    FailedPrecondition = 9 "FailedPrecondition" "FAILED_PRECONDITION";
    Aborted = 10 "Aborted" "ABORTED";
    OutOfRange = 11 "OutOfRange" "OUT_OF_RANGE";
    Unimplemented = 12 "Unimplemented" "UNIMPLEMENTED";
    Internal = 13 "Internal" "INTERNAL";
    Unavailable = 14 "Unavailable" "UNAVAILABLE";
    DataLoss = 15 "DataLoss" "DATA_LOSS";
    Unauthenticated = 16 "Unauthenticated" "UNAUTHENTICATED";
}

impl Code {
    /// Returns the code with this number, or Unknown if there is none.
    pub fn from_number(number: i32) -> Code {
        Code::ALL.into_iter().find(|code| *code as i32 == number).unwrap_or(Code::Unknown)
    }
}

/// The deadline of the call has passed.
pub const DEADLINE: Status = Status::from_static(Code::DeadlineExceeded, "context deadline exceeded");
/// The client has canceled the call.
pub const CANCELED: Status = Status::from_static(Code::Canceled, "context canceled");

/// Marks the status of a call that had no effect, and that its client should send elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Referral {
    /// Another server is known to serve it.
    OthersServe,
    /// A new connection may lead to another server.
    Reconnect,
    /// The client should keep its connection, because it may get no other.
    KeepConnection,
    /// The server stops. A stream learns that from the end of its connection, unless other calls keep that open.
    Stop,
}

/// The status of a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// gRPC code.
    pub code: Code,
    /// Text for `grpc-message`, not yet percent-encoded.
    pub message: Cow<'static, str>,
    /// Set if the client should try another server.
    pub referral: Option<Referral>,
}

impl Status {
    /// Creates a status with a static text.
    pub const fn from_static(code: Code, message: &'static str) -> Status {
        Status { code, message: Cow::Borrowed(message), referral: None }
    }

    /// Creates the status of a call that the client should send elsewhere.
    pub const fn referring(referral: Referral, message: &'static str) -> Status {
        Status { code: Code::Unavailable, message: Cow::Borrowed(message), referral: Some(referral) }
    }

    /// Creates a status with a formatted text.
    pub fn new(code: Code, message: impl Into<String>) -> Status {
        Status { code, message: Cow::Owned(message.into()), referral: None }
    }

    /// Creates a status for an error that etcd does not map: code Unknown, and the text of the error.
    pub fn unknown(message: impl Into<String>) -> Status {
        Status::new(Code::Unknown, message)
    }

    /// Formats the status like an RPC error in Go, for example for the cancel reason of a watch.
    pub fn as_rpc_error(&self) -> String {
        format!("rpc error: code = {} desc = {}", self.code.name(), self.message)
    }
}

impl std::fmt::Display for Status {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}
