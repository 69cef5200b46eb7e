//! Google Cloud Storage: a mock of its XML API (<https://cloud.google.com/storage/docs/xml-api/reference-methods>).

use std::collections::BTreeMap;

use backup::Objects;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use serde_json::json;
use tempfile::tempdir;

use crate::mock::{Mock, Request, Response, entry, error, ok};
use crate::{assert_fails, check_contract, check_missing_bucket, open, run, write};

fn respond(objects: &mut BTreeMap<String, String>, request: &Request) -> Response {
    let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
    let path = percent_decode_str(path).decode_utf8_lossy();
    let Some(name) = path.strip_prefix("/my-bucket") else { return error(404, "NoSuchBucket") };
    let Some(name) = name.strip_prefix('/') else { return list(objects, query) };
    match (request.method.as_str(), objects.get(name)) {
        ("PUT" | "DELETE", _) if request.header("content-length").is_empty() => {
            error(411, "MissingContentLength")
        }
        ("PUT", Some(_)) if request.header("x-goog-if-generation-match") == "0" => {
            error(412, "PreconditionFailed")
        }
        ("PUT", _) => {
            objects.insert(name.into(), request.body.clone());
            ok("")
        }
        (_, None) => error(404, "NoSuchKey"),
        ("DELETE", _) => {
            objects.remove(name);
            (204, String::new())
        }
        (_, Some(object)) => ok(object),
    }
}

/// Returns a page with at most one object.
fn list(objects: &BTreeMap<String, String>, query: &str) -> Response {
    let query = BTreeMap::from_iter(url::form_urlencoded::parse(query.as_bytes()).into_owned());
    let after = query.get("continuation-token").or(query.get("start-after"));
    let next = objects.iter().find(|(name, _)| name.starts_with(&query["prefix"]) && Some(*name) > after);
    let page = next.map(|(name, object)| {
        format!("<NextContinuationToken>{name}</NextContinuationToken>{}", entry(name, object))
    });
    ok(&format!("<ListBucketResult>{}</ListBucketResult>", page.unwrap_or_default()))
}

#[test]
fn emulator_holds_objects() {
    let objects = Mutex::default();
    let mock = Mock::start(move |request| respond(&mut objects.lock(), request));
    let variables = [("STORAGE_EMULATOR_HOST", mock.url.trim_start_matches("http://"))];
    check_contract(&mock.open("gs://my-bucket/a prefix/", &variables).unwrap());
    check_missing_bucket(&mock.open("gs://other", &variables).unwrap(), "NoSuchBucket");
}

#[test]
#[ignore = "external: openssl"]
fn service_account_signs_its_token() {
    let (dir, mock) = (tempdir().unwrap(), Mock::start(|_| ok("")));
    let key = run(&dir, "openssl genpkey -algorithm RSA");
    let key = json!({"type": "service_account", "private_key": key, "private_key_id": "1", "client_email": "a@b.test"});
    let file = write(&dir, "application_default_credentials.json", format!("\u{feff}{key}"));
    for variable in [
        ("GOOGLE_APPLICATION_CREDENTIALS", file.as_str()),
        ("GOOGLE_SERVICE_ACCOUNT_KEY", &key.to_string()),
        ("CLOUDSDK_CONFIG", dir.path().to_str().unwrap()),
    ] {
        mock.open("gs://b", &[variable, ("GOOGLE_BASE_URL", "http://gcs.test")])
            .unwrap()
            .get("name")
            .unwrap();
        assert!(mock.take()[0].header("authorization").starts_with("Bearer eyJ"));
    }
}

#[test]
fn credentials_are_checked_without_being_quoted() {
    let (dir, variable) = (tempdir().unwrap(), "GOOGLE_APPLICATION_CREDENTIALS");
    let with_file = |text| open("gs://b", &[(variable, &write(&dir, "key", text))]);
    with_file(r#"{"type": "authorized_user", "client_id": "a", "client_secret": "b", "refresh_token": "c"}"#)
        .unwrap();
    for (text, expected) in [
        (r#"{"type": "external_account"}"#, "type external_account are not supported"),
        (r#""hunter22""#, "private_key is missing"),
        (r#"{"private_key": "hunter22", "private_key_id": "", "client_email": ""}"#, "invalid credentials"),
        (
            r#"{"private_key": "-----BEGIN PRIVATE KEY----- hunter22\n", "private_key_id": "", "client_email": ""}"#,
            "invalid credentials for Google Cloud Storage; use",
        ),
    ] {
        assert_fails(with_file(text), expected);
    }
    assert_fails(open("gs://b", &[(variable, r#"{"private_key": "hunter22"}"#)]), variable);
    assert_fails(open("gs://b", &[]), "no credentials");
}
