//! Requests are split and converted by the rules of Go's gateway. `server/tests/gateway` compares them with Go etcd.

use prost::Message;
use proto::etcdserverpb as pb;
use proto::methods::Method;

use crate::json::{self, Error, NESTING_MAX, Splitter};

fn convert<M: Message + Default>(method: Method, text: &str) -> Result<M, String> {
    let frame = json::request(method, text.as_bytes()).map_err(|error| error.to_string())?.frame;
    assert_eq!(frame[..5], [&[0], &u32::try_from(frame.len() - 5).unwrap().to_be_bytes()[..]].concat());
    Ok(M::decode(&frame[5..]).unwrap())
}

fn put(text: &str) -> Result<pb::PutRequest, String> {
    convert(Method::KvPut, text)
}

#[test]
fn integers_may_have_any_exact_spelling() {
    let lease = |value: &str| put(&format!(r#"{{"lease":{value}}}"#)).map(|put| put.lease).ok();
    let accepted = [
        ("5", 5),
        (r#""5""#, 5),
        ("1e1", 10),
        (r#""1E+1""#, 10),
        ("1.50e1", 15),
        ("1200e-2", 12),
        ("0.001e3", 1),
        ("-0", 0),
        ("0.0e99999999999", 0),
        ("9223372036854775807", i64::MAX),
        (r#""-9223372036854775808""#, i64::MIN),
    ];
    for (value, expected) in accepted {
        assert_eq!(lease(value), Some(expected), "{value}");
    }
    let refused = r#""" | " 5" | "5 " | "+1" | "01" | "0x10" | "1." | "\"5\"" | 1.5 | 1e-1 | 1e30 | 9223372036854775808 | true | [1]"#;
    for value in refused.split(" | ") {
        assert_eq!(lease(value), None, "{value}");
    }
    let id =
        |value| convert::<pb::MemberRemoveRequest>(Method::ClusterMemberRemove, value).map(|r| r.id).ok();
    assert_eq!((id(r#"{"ID":18446744073709551615}"#), id(r#"{"ID":-1}"#)), (Some(u64::MAX), None));
}

#[test]
fn bytes_may_use_either_alphabet_with_or_without_padding() {
    let key = |value: &str| put(&format!(r#"{{"key":"{value}"}}"#)).map(|put| put.key.to_vec()).ok();
    for (value, expected) in [
        ("Zg==", &b"f"[..]),
        ("Zg", b"f"),
        ("Zh==", b"f"),
        ("+/8=", b"\xfb\xff"),
        ("-_8", b"\xfb\xff"),
        (r"Zm9v\n", b"foo"),
    ] {
        assert_eq!(key(value).as_deref(), Some(expected), "{value}");
    }
    for value in ["Zg=", r"Zg==\n", "+_8=", "Zm 9v", "Z"] {
        assert_eq!(key(value), None, "{value}");
    }
}

#[test]
fn errors_name_the_place_and_the_value() {
    let cases = [
        ("{\n \"lease\": \"0x10\"}", r#"proto: (line 2:11): invalid value for int64 field lease: "0x10""#),
        (r#"{"prev_kv":null,"prevKv":true}"#, r#"proto: (line 1:17): duplicate field "prevKv""#),
        (r#"{"prevKv":"true"}"#, r#"proto: (line 1:11): invalid value for bool field prevKv: "true""#),
        ("{'key':1}", r"invalid character '\'': key must be a string at line 1 column 2"),
    ];
    for (text, expected) in cases {
        assert_eq!(put(text).unwrap_err(), expected);
    }
    let txn = |text| convert::<pb::TxnRequest>(Method::KvTxn, text).unwrap_err();
    assert_eq!(txn(r#"{"success":5}"#), "proto: syntax error (line 1:12): unexpected token 5");
    assert!(txn(r#"{"success":[null]}"#).starts_with("proto: syntax error"));
    let twice = txn(r#"{"compare":[{"version":0,"value":null,"mod_revision":1}]}"#);
    assert!(twice.ends_with(r#""mod_revision", oneof etcdserverpb.Compare.target_union is already set"#));
}

#[test]
fn zero_keeps_the_choice_of_a_oneof_and_its_place_in_a_list() {
    let txn: pb::TxnRequest = convert(Method::KvTxn, r#"{"compare":[{"createRevision":"0"}]}"#).unwrap();
    assert_eq!(txn.compare[0].target_union, Some(pb::compare::TargetUnion::CreateRevision(0)));
    let watch: pb::WatchRequest =
        convert(Method::Watch, r#"{"create_request":{"filters":["NOPUT","x",1]}}"#).unwrap();
    let expected = pb::WatchCreateRequest { filters: vec![0, 1], ..Default::default() };
    assert_eq!(watch.request_union, Some(pb::watch_request::RequestUnion::CreateRequest(expected)));
}

#[test]
fn unknown_names_are_reported_in_printable_text_of_limited_length() {
    let ignored = |text: &str| json::request(Method::KvRange, text.as_bytes()).unwrap().ignored.to_string();
    assert_eq!(ignored(r#"{"key":"YQ==","sortOrder":"DESCEND"}"#), "");
    assert_eq!(
        ignored(r#"{"RangeEnd":[{}],"sort_order":"descend","ü\r\n":1,"RangeEnd":2}"#),
        r#"field "RangeEnd" (did you mean "range_end"?), sort_order "descend" (did you mean "DESCEND"?), field "\u{fc}\r\n""#
    );
    let many: Vec<_> = (0..1000).map(|nth| format!(r#""{nth}{}":1"#, "x".repeat(1000))).collect();
    let report = ignored(&format!("{{{}}}", many.join(",")));
    assert!(report.len() < 600 && report.ends_with(", and more"), "{report}");
}

#[test]
fn nesting_is_limited_and_fits_the_stack_of_a_thread() {
    let nested =
        |levels| format!("{}{{}}{}", r#"{"success":[{"request_txn":"#.repeat(levels), "}]}".repeat(levels));
    assert!(json::request(Method::KvTxn, nested(NESTING_MAX / 2).as_bytes()).is_ok());
    assert_eq!(json::request(Method::KvTxn, nested(3000).as_bytes()).unwrap_err(), Error::TooDeep);
    let unknown = |levels| format!(r#"{{"x":{}{}}}"#, "[".repeat(levels), "]".repeat(levels));
    assert!(put(&unknown(9999)).is_ok() && split(unknown(9999).as_bytes(), usize::MAX).is_ok());
    let error = split(unknown(10_000).as_bytes(), usize::MAX).unwrap_err();
    assert_eq!(error.to_string(), "invalid character '[' exceeded max depth");
}

/// Returns the objects of a body that arrives in chunks of `chunk_bytes`.
fn split(body: &[u8], chunk_bytes: usize) -> Result<Vec<String>, Error> {
    let (mut splitter, mut objects) = (Splitter::new(100_000), Vec::new());
    for chunk in body.chunks(chunk_bytes) {
        splitter.push(chunk);
        while let Some(object) = splitter.next_object()? {
            objects.push(String::from_utf8(object.to_vec()).unwrap());
        }
    }
    splitter.finish().map(|()| objects)
}

#[test]
fn objects_are_found_however_the_body_is_cut() {
    let objects = [r#"{"a":"}\"{\\","b":[{}]}"#, "{}", r#"{ "\\\"": 1 }"#];
    let body = format!(" {}{}\r\n{}\n", objects[0], objects[1], objects[2]);
    for chunk_bytes in 1..=body.len() {
        assert_eq!(split(body.as_bytes(), chunk_bytes).unwrap(), objects);
    }
}

#[test]
fn body_that_is_no_object_or_too_long_is_refused() {
    let error = |body: &[u8]| split(body, 4096).unwrap_err().to_string();
    assert_eq!(error(br#"{"key":"\"#), "unexpected EOF");
    assert_eq!(error(b"null\n"), "proto: syntax error (line 1:1): unexpected token null");
    assert_eq!(error(b"\x1f\x8b"), r"invalid character '\x1f' looking for beginning of value");
    assert_eq!(split(&[br#"{"key":""#, &[b'a'; 200_000][..]].concat(), 4096), Err(Error::TooLong(100_000)));
}
