//! The trailers with which a gRPC call ends.

use http::{HeaderMap, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::status::{Code, Status};

/// Returns the trailers of a successful call. gRPC for Go sends the empty `grpc-message` too, and eetcd waits for it.
pub fn ok_trailers() -> HeaderMap {
    status_trailers(&Status::from_static(Code::Ok, ""))
}

/// Returns the trailers of a call: `grpc-status` and `grpc-message`.
pub fn status_trailers(status: &Status) -> HeaderMap {
    let mut map = HeaderMap::with_capacity(2);
    map.insert("grpc-status", HeaderValue::from(status.code as u16));
    if let Ok(text) = HeaderValue::from_str(&percent_encode(&status.message)) {
        map.insert("grpc-message", text);
    }
    map
}

/// Encodes a `grpc-message`: printable ASCII characters except `%` are not escaped.
fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_messages_are_percent_encoded() {
        assert_eq!(percent_encode("a%b\n\u{e9}"), "a%25b%0A%C3%A9");
        assert_eq!(percent_encode("etcdserver: no leader"), "etcdserver: no leader");
    }
}
