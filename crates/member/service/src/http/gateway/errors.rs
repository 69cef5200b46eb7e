//! The errors of the gateway, in the format of the emulated version. Clients choose their parser by that version.

use engine::grpc_status::{Code, Status};
use grpc::response_body::Body;
use http::{HeaderValue, Response, StatusCode, header};
use serde_json::Value;
use settings::EmulatedVersion;

use super::JSON;
use crate::http::typed_response;
use crate::member::Member;

/// A format of errors. It has changed with etcd 3.6.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ErrorFormat {
    V3_5,
    Current,
}

impl ErrorFormat {
    pub fn of(member: &Member) -> ErrorFormat {
        match member.config().emulated_version {
            EmulatedVersion::V3_5 => ErrorFormat::V3_5,
            EmulatedVersion::V3_6 | EmulatedVersion::V3_7 => ErrorFormat::Current,
        }
    }

    /// Returns the response for a stream that fails before its first message.
    pub fn stream_response(self, status: &Status) -> Response<Body> {
        typed_response(self.http_status(status.code), JSON, self.line(status))
    }

    /// Returns the response for a unary call that fails, or for a call that has not begun.
    pub fn response(self, status: &Status) -> Response<Body> {
        let code = self.http_status(status.code);
        let mut response = typed_response(code, JSON, self.object(status));
        if status.code == Code::Unauthenticated
            && let Ok(reason) = HeaderValue::from_bytes(status.message.as_bytes())
        {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, reason);
        }
        response
    }

    /// Returns the response for an unknown path or HTTP method.
    pub fn no_route(self, reason: StatusCode, code: Code) -> Response<Body> {
        let text = reason.canonical_reason().unwrap_or_default();
        match self {
            ErrorFormat::V3_5 => typed_response(reason, "text/plain; charset=utf-8", format!("{text}\n")),
            ErrorFormat::Current => self.response(&Status::from_static(code, text)),
        }
    }

    /// Returns the line with the error of a stream.
    pub fn line(self, status: &Status) -> String {
        let http_status = self.http_status(status.code);
        let error = match self {
            ErrorFormat::V3_5 => format!(
                r#"{{"grpc_code":{},"http_code":{},"message":{},"http_status":"{}"}}"#,
                status.code as u8,
                http_status.as_u16(),
                Value::from(status.message.as_ref()),
                http_status.canonical_reason().unwrap_or_default()
            ),
            ErrorFormat::Current => self.object(status),
        };
        format!("{{\"error\":{error}}}\n")
    }

    /// Returns the JSON of the error of a unary call.
    fn object(self, status: &Status) -> String {
        let code = status.code as u8;
        let message = Value::from(status.message.as_ref());
        match self {
            ErrorFormat::V3_5 => format!(r#"{{"error":{message},"code":{code},"message":{message}}}"#),
            ErrorFormat::Current => format!(r#"{{"code":{code},"message":{message}}}"#),
        }
    }

    fn http_status(self, code: Code) -> StatusCode {
        match code {
            Code::Ok => StatusCode::OK,
            Code::Canceled if self == ErrorFormat::V3_5 => StatusCode::REQUEST_TIMEOUT,
            // nginx's status for a client that has left.
            Code::Canceled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
            Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
            Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_the_fields_of_the_emulated_version() {
        let status = Status::from_static(Code::Unknown, "a");
        assert_eq!(ErrorFormat::Current.object(&status), r#"{"code":2,"message":"a"}"#);
        assert_eq!(ErrorFormat::V3_5.object(&status), r#"{"error":"a","code":2,"message":"a"}"#);
        assert_eq!(
            ErrorFormat::V3_5.line(&status).trim_end(),
            r#"{"error":{"grpc_code":2,"http_code":500,"message":"a","http_status":"Internal Server Error"}}"#
        );
    }
}
