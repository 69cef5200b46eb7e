//! Removes from responses what `object_store` would quote or fail on, and classifies the resulting errors.

use std::borrow::Cow;

use bytes::Bytes;
use http::response::Parts;
use http::{HeaderValue, StatusCode};
use object_store::Error;
use object_store::path::Path;
use serde_json::{Map, Value};

use super::environment::is_name;

/// Returns the code in an error response. The rest of the body can quote credentials.
///
/// Fails for a redirect or a wrong region, because `object_store` would not report the right one.
pub fn error_code(head: &Parts, body: &[u8]) -> Result<Bytes, String> {
    let text = String::from_utf8_lossy(body);
    let header = |name| head.headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let oauth: Value = serde_json::from_slice(body).unwrap_or_default();
    let xml_code = element(&text, "Code");
    let code = xml_code.as_deref().or(header("x-ms-error-code")).or(oauth["error"].as_str());
    let code = code.filter(|code| is_name(code) && code.len() <= 64).unwrap_or_default();

    let is_redirect = head.status.is_redirection() && head.status != StatusCode::NOT_MODIFIED;
    let region = element(&text, "Region");
    match header("x-amz-bucket-region").or(region.as_deref()).filter(|region| is_name(region)) {
        Some(region) if is_redirect || code == "AuthorizationHeaderMalformed" => {
            Err(format!("{code}: the bucket is in another region; set AWS_REGION={region}"))
        }
        _ if is_redirect => Err(format!("{} {code}: redirects are not followed", head.status)),
        _ => Ok(code.to_owned().into()),
    }
}

pub fn is_bucket_missing(error: &Error) -> bool {
    has_code(
        error,
        &[
            "NoSuchBucket",
            "ContainerNotFound",
            "ContainerBeingDeleted",
            "ContainerDisabled",
            "ResourceNotFound",
        ],
    )
}

pub fn is_archived(error: &Error) -> bool {
    has_code(error, &["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"])
}

/// Returns whether the server may have refused a header that it does not know.
pub fn is_unsupported(error: &Error) -> bool {
    let text = error.to_string();
    [StatusCode::BAD_REQUEST, StatusCode::NOT_IMPLEMENTED]
        .iter()
        .any(|status| text.contains(&status.to_string()))
}

/// `object_store` exposes the result of [`error_code`] only at the end of its message.
fn has_code(error: &Error, codes: &[&str]) -> bool {
    error.to_string().rsplit_once(": ").is_some_and(|(_, code)| codes.contains(&code))
}

/// Removes folder markers and invalid paths from a listing, in which each object is an `entry` with a child `key`.
///
/// `object_store` reports `a/` as `a`, and fails the whole listing because of a name such as `a//b`.
pub fn clean_listing(body: &[u8], entry: &str, key: &str) -> Bytes {
    let is_object = |name: Cow<'_, str>| {
        !name.ends_with("_$folder$") && Path::parse(&name).is_ok_and(|path| path.as_ref() == name)
    };
    let text = String::from_utf8_lossy(body);
    let start = format!("<{entry}>");
    let end = format!("</{entry}>");
    let kept = text.split_inclusive(&end).map(|part| match part.split_once(&start) {
        Some((before, entry)) if !element(entry, key).is_none_or(is_object) => before,
        _ => part,
    });
    String::from_iter(kept).into()
}

/// Refuses temporary credentials that are invalid in a header, or whose expiry overflows the clock.
pub fn check_credentials(body: &[u8]) -> Result<(), String> {
    let is_header = |text: &str| HeaderValue::from_str(text).is_ok();
    let is_valid = match serde_json::from_slice::<Map<String, Value>>(body) {
        Ok(fields) => fields.iter().all(|(name, value)| {
            let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
            let overflows = name.starts_with("expires_") && number > Some(u32::MAX.into());
            !overflows && value.as_str().is_none_or(is_header)
        }),
        Err(_) => {
            let text = String::from_utf8_lossy(body);
            ["AccessKeyId", "SessionToken"]
                .iter()
                .filter_map(|name| element(&text, name))
                .all(|value| is_header(&value))
        }
    };
    if is_valid { Ok(()) } else { Err("the server has issued malformed credentials".into()) }
}

/// Returns the text of the first XML element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<Cow<'a, str>> {
    let (text, _) = xml.split_once(&format!("<{name}>"))?.1.split_once('<')?;
    quick_xml::escape::unescape(text).ok()
}
