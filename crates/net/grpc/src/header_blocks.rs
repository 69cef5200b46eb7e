//! HPACK-encoded header blocks of responses. The blocks that most calls need are encoded only once.

use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, StatusCode};
use http2::hpack::{put_literal, put_status};

use super::trailers::status_trailers;
use crate::status::Status;

/// The headers of a gRPC response with messages.
pub static RESPONSE_HEADERS: LazyLock<Bytes> =
    LazyLock::new(|| grpc_headers(StatusCode::OK, &HeaderMap::new()));
/// Like [`RESPONSE_HEADERS`], for messages that may be compressed with gzip.
pub static GZIP_RESPONSE_HEADERS: LazyLock<Bytes> = LazyLock::new(|| {
    let encoding = (http::HeaderName::from_static("grpc-encoding"), http::HeaderValue::from_static("gzip"));
    grpc_headers(StatusCode::OK, &HeaderMap::from_iter([encoding]))
});
/// The trailers of a successful call.
pub static OK_TRAILERS: LazyLock<Bytes> = LazyLock::new(|| trailers(&super::trailers::ok_trailers()));

/// Encodes trailers.
pub fn trailers(trailers: &HeaderMap) -> Bytes {
    let mut out = BytesMut::new();
    put(&mut out, trailers);
    out.freeze()
}

/// Encodes a Trailers-Only response: headers with a gRPC status, but no messages.
pub fn trailers_only(http: StatusCode, status: &Status) -> Bytes {
    grpc_headers(http, &status_trailers(status))
}

/// Encodes the headers of a response that is not gRPC.
pub fn http_headers(status: StatusCode, fields: &HeaderMap) -> Bytes {
    let mut out = BytesMut::new();
    put_status(&mut out, status.as_u16());
    put(&mut out, fields);
    out.freeze()
}

/// Encodes the headers of a gRPC response with further fields.
pub fn grpc_headers(http: StatusCode, fields: &HeaderMap) -> Bytes {
    let mut out = BytesMut::new();
    put_status(&mut out, http.as_u16());
    put_literal(&mut out, b"content-type", b"application/grpc");
    put(&mut out, fields);
    out.freeze()
}

fn put(out: &mut BytesMut, fields: &HeaderMap) {
    for (name, value) in fields {
        put_literal(out, name.as_str().as_bytes(), value.as_bytes());
    }
}
