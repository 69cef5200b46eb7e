//! Responses and queries of HTTP pages, as in Go's HTTP server.

use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};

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
    let mut out = Vec::with_capacity(part.len());
    let mut rest = part.as_bytes();
    while let Some((first, more)) = rest.split_first() {
        rest = more;
        out.push(match first {
            b'%' => {
                let (digits, more) = more.split_at_checked(2)?;
                rest = more;
                let digit = |at: usize| char::from(digits[at]).to_digit(16);
                u8::try_from(digit(0)? << 4 | digit(1)?).ok()?
            }
            b'+' => b' ',
            other => *other,
        });
    }
    Some(String::from_utf8_lossy(&out).into_owned())
}
