//! Derives the metadata of a gRPC call from the headers of an HTTP request.

use std::time::Duration;

use engine::grpc_status::{Code, Status};
use grpc::frame;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use tokio::time::Instant;

const TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");
/// Longer timeouts are shortened to this one, which fits into the eight digits of a `grpc-timeout`.
const TIMEOUT_MAX: Duration = Duration::from_secs(99_999_999);

/// Returns whether the method is POST. As in Go, a form may name another method in a header.
pub fn is_post(head: &Parts) -> bool {
    let is_form = || {
        head.headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/x-www-form-urlencoded")
    };
    let other = head.headers.get("x-http-method-override").filter(|other| !other.is_empty() && is_form());
    head.method == Method::POST && other.is_none_or(|other| other.as_bytes().eq_ignore_ascii_case(b"POST"))
}

/// Returns the timeout of the header `Grpc-Timeout`. Unlike in gRPC, it may have any number of digits, and 0 means none.
pub fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(text) = headers.get(TIMEOUT).map(HeaderValue::as_bytes).filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let timeout = frame::parse_amount_and_unit(text).map_err(|_| {
        Status::new(Code::InvalidArgument, format!("invalid grpc-timeout: {}", String::from_utf8_lossy(text)))
    })?;
    Ok(Some(timeout.min(TIMEOUT_MAX)).filter(|timeout| !timeout.is_zero()))
}

/// Returns the headers of the gRPC call: `Authorization`, and `x` for each `Grpc-Metadata-X`.
pub fn of(headers: &HeaderMap, deadline: Option<Instant>) -> HeaderMap {
    let mut fields = HeaderMap::new();
    for (name, value) in headers {
        let name = match name.as_str().strip_prefix("grpc-metadata-") {
            // Names with this prefix are reserved for the protocol.
            Some(name) if name.starts_with("grpc-") => None,
            Some(name) => HeaderName::try_from(name).ok(),
            None => (name == header::AUTHORIZATION).then_some(header::AUTHORIZATION),
        };
        if let Some(name) = name {
            // The map only refuses tens of thousands of names.
            let _ = fields.try_append(name, value.clone());
        }
    }
    let _ = fields.try_insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));

    // A `grpc-timeout` has at most eight digits, so only a short time fits in microseconds.
    let left = deadline.map(|at| at.saturating_duration_since(Instant::now()));
    let left = left.map(|left| match left.as_millis() {
        0..100_000 => format!("{}u", left.as_micros()),
        _ => format!("{}S", left.as_secs()),
    });
    if let Some(Ok(left)) = left.map(HeaderValue::try_from) {
        let _ = fields.try_insert(TIMEOUT, left);
    }
    fields
}
