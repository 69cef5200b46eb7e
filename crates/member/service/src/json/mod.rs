//! The JSON form of the API.
//!
//! Converts the requests of etcd's JSON gateway to protobuf, and the responses back, without I/O. The conversion
//! follows the descriptors of the `.proto` files, so no message has code of its own (docs/decisions/0032).
//!
//! | step | type |
//! |---|---|
//! | find the JSON objects in a request body | [`Splitter`] |
//! | convert one of them to a gRPC message | [`request()`] |
//! | convert gRPC messages to JSON while they arrive | [`Responses`] |

mod ignored;
mod request;
mod response;
mod scalar;
mod split;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MessageDescriptor};

pub use ignored::Ignored;
pub use request::{NESTING_MAX, Request, request};
pub use response::{Counter, Progress, Responses};
pub use split::Splitter;

/// Size of the header of a gRPC message: a flag for compression, and the length.
const FRAME_HEADER_BYTES: usize = 5;

/// Why a text or a message cannot be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The input is malformed. The text begins like that of Go etcd.
    #[error("{0}")]
    Invalid(String),
    /// A JSON object is longer than this limit in bytes.
    #[error("JSON request larger than max ({0} bytes); send less, or raise --max-request-bytes")]
    TooLong(usize),
    /// Messages are nested more than [`NESTING_MAX`] levels deep.
    #[error("proto: exceeded max recursion depth")]
    TooDeep,
}

/// Returns the descriptor of a message of the API.
fn descriptor(name: &str) -> MessageDescriptor {
    static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
        DescriptorPool::decode(proto::methods::DESCRIPTORS).expect("generated descriptors are valid")
    });
    POOL.get_message_by_name(name).expect("the table of methods names messages of the same files")
}

/// Returns the beginning of a text from a client, for an error message.
fn excerpt(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text.to_owned(),
    }
}

/// Returns the beginning of Go's error for a byte that is out of place.
fn invalid_character(byte: u8) -> String {
    let escaped = if byte == b'"' { "\"".to_owned() } else { byte.escape_ascii().to_string() };
    format!("invalid character '{escaped}'")
}
