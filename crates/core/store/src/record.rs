//! Decoding of simple values in the buckets, and errors for corrupt records.

use std::fmt::Display;

use backend::Bucket;

use crate::Error;

pub(crate) fn damaged(bucket: Bucket, key: &[u8], what: impl Display) -> Error {
    Error::Damaged {
        bucket: bucket.name(),
        what: format!("key {:?}: {what}", key.escape_ascii().to_string()),
    }
}

pub(crate) fn decode_u64(bucket: Bucket, key: &[u8], value: &[u8]) -> Result<u64, Error> {
    let bytes = value.try_into().map_err(|_| damaged(bucket, key, "not 8 bytes"))?;
    Ok(u64::from_be_bytes(bytes))
}

pub(crate) fn decode_name(bucket: Bucket, key: &[u8]) -> Result<String, Error> {
    String::from_utf8(key.to_vec()).map_err(|_| damaged(bucket, key, "name is not UTF-8"))
}

pub(crate) fn parse_hex_id(text: &str) -> Option<u64> {
    // `from_str_radix` accepts a leading `+`, Go does not.
    if text.starts_with('+') { None } else { u64::from_str_radix(text, 16).ok() }
}
