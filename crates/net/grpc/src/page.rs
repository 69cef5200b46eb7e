//! Responses and queries of HTTP pages, as in Go's HTTP server.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use percent_encoding::percent_decode_str;

use super::response_body::Body;

/// Returns a response with a content type.
pub fn typed_response(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::from_bytes(body));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Returns a plain text response with the headers of Go's `http.Error`.
pub fn text_response(status: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = typed_response(status, "text/plain; charset=utf-8", body);
    response.headers_mut().insert("x-content-type-options", HeaderValue::from_static("nosniff"));
    response
}

/// Returns Go's response for unknown paths.
pub fn not_found() -> Response<Body> {
    text_response(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Returns Go's response for unsupported methods.
pub fn method_not_allowed(allow: &'static str) -> Response<Body> {
    let mut response = text_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allow));
    response
}

/// Decodes a path or a part of a query string. Returns `None` if it contains an invalid escape sequence.
pub fn unescape(part: &str) -> Option<String> {
    // The library keeps an invalid escape as it is, but Go refuses it.
    let begins_with_digits = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    let is_valid = part.split('%').skip(1).all(begins_with_digits);
    is_valid.then(|| percent_decode_str(&part.replace('+', " ")).decode_utf8_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_decoded_unless_one_is_invalid() {
        assert_eq!(unescape("a+b%2B%c3%a9%25").as_deref(), Some("a b+é%"));
        for part in ["%", "%2", "%2g", "%%20", "%+1", "%é"] {
            assert_eq!(unescape(part), None, "{part}");
        }
    }
}
