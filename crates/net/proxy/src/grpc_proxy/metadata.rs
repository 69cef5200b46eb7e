//! The metadata that is passed on to members.

use std::time::Instant;

use grpc::status::{Code, Status};
use http::{HeaderMap, HeaderValue};

/// Limit on the forwarded values of a call. Members may close a connection because of long headers, and all clients
/// share that connection.
pub const BYTES_MAX: usize = 16 << 10;

/// The fields that decide what a member does for a stream. The first [`SECRET_FIELDS`] of them are secret.
const DECIDING: [&str; 3] = ["token", "authorization", "hasleader"];
const SECRET_FIELDS: usize = 2;
/// The fields for the metrics and traces of a member.
const INFORMING: [&str; 3] = ["client-api-version", "traceparent", "tracestate"];

/// Returns copies of the fields that members read.
pub fn forwarded(fields: &HeaderMap) -> Result<HeaderMap, Status> {
    let mut forwarded = HeaderMap::new();
    let mut bytes = 0;
    for name in DECIDING.into_iter().chain(INFORMING) {
        let Some(value) = fields.get(name) else { continue };
        bytes += value.len();
        if bytes > BYTES_MAX {
            return Err(Status::from_static(Code::ResourceExhausted, "grpc-proxy: metadata is too large"));
        }

        let Ok(mut value) = HeaderValue::from_bytes(value.as_bytes()) else { continue };
        // Secrets stay out of the compression table, which the calls of all clients share.
        value.set_sensitive(DECIDING[..SECRET_FIELDS].contains(&name));
        forwarded.insert(name, value);
    }
    Ok(forwarded)
}

/// What a member knows about the client of a stream. Only streams with equal credentials may share watches.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Credentials {
    values: [Option<HeaderValue>; 3],
    /// Sets the credentials of one stream apart from equal ones.
    owner: Option<Instant>,
}

impl Credentials {
    pub fn of(metadata: &HeaderMap) -> Credentials {
        Credentials { values: DECIDING.map(|name| metadata.get(name).cloned()), owner: None }
    }

    pub fn has_token(&self) -> bool {
        self.values[..SECRET_FIELDS].iter().any(Option::is_some)
    }

    /// Returns these credentials for a stream that must not join an earlier one.
    pub fn unshared(self) -> Credentials {
        Credentials { owner: Some(Instant::now()), ..self }
    }

    pub fn metadata(&self) -> HeaderMap {
        let mut metadata = HeaderMap::new();
        for (name, value) in DECIDING.into_iter().zip(&self.values) {
            if let Some(value) = value {
                metadata.insert(name, value.clone());
            }
        }
        metadata
    }

    pub fn len_bytes(&self) -> usize {
        self.values.iter().flatten().map(HeaderValue::len).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn only_known_fields_of_limited_size_are_forwarded() {
        let known = [("token", "t"), ("authorization", "a"), ("hasleader", "true")];
        let all = fields(&[&known[..], &[("grpc-encoding", "gzip"), ("cookie", "c")]].concat());
        assert_eq!(forwarded(&all), Ok(fields(&known)));
        assert!(forwarded(&fields(&[("token", &"t".repeat(BYTES_MAX + 1))])).is_err());
    }

    #[test]
    fn credentials_differ_in_each_deciding_field_and_in_no_other() {
        let of = |pairs: &[(&'static str, &str)]| Credentials::of(&fields(pairs));
        for name in DECIDING {
            assert!(of(&[(name, "a")]) != of(&[(name, "b")]) && of(&[(name, "")]) != of(&[]), "{name}");
        }
        assert!(of(&[("traceparent", "a")]) == of(&[]));
    }
}
