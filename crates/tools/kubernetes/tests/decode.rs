//! Stored values and their output. The messages are built from the field numbers of Kubernetes' `generated.proto`.

use kubernetes::{Decoded, decode};
use prost::encoding::{WireType, encode_key, encode_varint};
use serde_json::{Value, json};

fn int(number: u32, value: i64) -> Vec<u8> {
    let mut field = Vec::new();
    prost::encoding::int64::encode(number, &value, &mut field);
    field
}

fn bytes(number: u32, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut field);
    encode_varint(value.as_ref().len() as u64, &mut field);
    field.extend_from_slice(value.as_ref());
    field
}

fn message(number: u32, fields: &[Vec<u8>]) -> Vec<u8> {
    bytes(number, fields.concat())
}

fn stored(api_version: &str, kind: &str, fields: &[Vec<u8>]) -> Vec<u8> {
    [b"k8s\0".to_vec(), message(1, &[bytes(1, api_version), bytes(2, kind)]), message(2, fields)].concat()
}

fn content(api_version: &str, kind: &str, fields: &[Vec<u8>]) -> Value {
    decode(&stored(api_version, kind, fields)).content().expect("an object").clone()
}

fn yaml(value: &Value) -> String {
    decode(value.to_string().as_bytes()).to_string()
}

fn deployment() -> Vec<u8> {
    let managed = message(17, &[message(7, &[bytes(1, r#"{"f:spec":{".":{}}}"#)])]);
    let metadata = message(1, &[bytes(1, "web"), bytes(2, ""), message(8, &[int(1, 86_400)]), managed]);
    let config_map = message(19, &[message(1, &[bytes(1, "settings")]), int(4, 0)]);
    let volume = message(1, &[bytes(1, "config"), message(2, &[config_map])]);
    let resources = message(8, &[message(1, &[bytes(1, "cpu"), message(2, &[bytes(1, "100m")])])]);
    let probe = |number, port: &[Vec<u8>]| message(number, &[message(1, &[message(3, &[message(1, port)])])]);
    let liveness = probe(10, &[int(1, 0), int(2, 80), bytes(3, "")]);
    let readiness = probe(11, &[int(1, 1), int(2, 0), bytes(3, "http")]);
    let container = message(2, &[bytes(1, "nginx"), resources, liveness, readiness, int(16, 0)]);
    let template = message(3, &[message(1, &[message(8, &[])]), message(2, &[volume, container])]);
    stored("apps/v1", "Deployment", &[metadata, message(2, &[int(1, 0), template, int(5, 0)])])
}

#[test]
fn deployment_is_shown_as_by_kubectl() {
    let expected = r#"apiVersion: apps/v1
kind: Deployment
metadata:
  creationTimestamp: "1970-01-02T00:00:00Z"
  managedFields:
  - fieldsV1:
      f:spec:
        .: {}
  name: web
spec:
  replicas: 0
  template:
    metadata: {}
    spec:
      containers:
      - livenessProbe:
          tcpSocket:
            port: 80
        name: nginx
        readinessProbe:
          tcpSocket:
            port: http
        resources:
          limits:
            cpu: 100m
      volumes:
      - configMap:
          name: settings
          optional: false
        name: config
"#;
    assert_eq!(decode(&deployment()).to_string(), expected);
}

#[test]
fn micro_times_are_text_unless_they_are_out_of_range() {
    let times = [message(3, &[int(1, i64::MAX)]), message(4, &[int(1, -1), int(2, 5000)])];
    assert_eq!(
        content("coordination.k8s.io/v1", "Lease", &[message(2, &times)])["spec"],
        json!({"acquireTime": {"seconds": i64::MAX}, "renewTime": "1969-12-31T23:59:59.000005Z"})
    );
}

#[test]
fn raw_extensions_are_json_or_base64() {
    for (raw, expected) in [(r#"{"a":null}"#, json!({"a": null})), ("abc", json!({"raw": "YWJj"}))] {
        let revision = content("apps/v1", "ControllerRevision", &[message(2, &[bytes(1, raw)])]);
        assert_eq!(revision["data"], expected);
    }
}

#[test]
fn bytes_are_base64_and_invalid_text_is_replaced() {
    let entry = [bytes(1, "k"), bytes(2, b"a\xff")];
    let map = content("v1", "ConfigMap", &[message(2, &entry), message(3, &entry)]);
    assert_eq!(map["data"]["k"], "a\u{fffd}");
    assert_eq!(map["binaryData"]["k"], "Yf8=");
}

#[test]
fn secrets_are_recognized_in_protobuf_and_json() {
    let is_secret = |value: &[u8]| matches!(decode(value), Decoded::Object(object) if object.is_secret());
    assert!(is_secret(&stored("v1", "Secret", &[])));
    assert!(is_secret(br#"{"apiVersion":"v1","kind":"Secret"}"#));
    assert!(!is_secret(br#"{"apiVersion":"example.com/v1","kind":"Secret"}"#));
    assert!(!is_secret(&deployment()));
}

#[test]
fn unknown_fields_are_shown_by_number() {
    assert_eq!(
        content("v1", "Pod", &[int(90, -1), bytes(91, "new"), bytes(91, "\0")])["unknownFields"],
        json!([{"number": 90, "varint": -1}, {"number": 91, "text": "new"}, {"number": 91, "base64": "AA=="}])
    );
}

#[test]
fn unknown_kinds_keep_their_metadata() {
    let start = "# unknown kind or version; fields are shown by number\napiVersion: v9\nkind: Pod\n";
    for (field, rest) in [
        (message(1, &[bytes(1, "a")]), "metadata:\n  name: a\n"),
        (int(1, 7), "unknownFields:\n- number: 1\n  varint: 7\n"),
    ] {
        assert_eq!(decode(&stored("v9", "Pod", &[field])).to_string(), format!("{start}{rest}"));
    }
}

#[test]
fn other_values_are_shown_as_what_they_are() {
    let rows: &[(&[u8], &str)] = &[
        (b"k8s:enc:kms:v2:a\x1b:\xff:", r#"# encrypted by the API server: provider "kms:v2", key "a\x1b""#),
        (b"k8s:enc:aescbc:v1", "# damaged Kubernetes value: malformed encryption prefix"),
        (b"k8s\0", "# damaged Kubernetes value: the kind or the object is missing"),
        (b"\xd9\xd9\xf7\xa1\0\0", "# CBOR, not decoded"),
        (b"[[1,null],[],{}]", "- - 1\n  - null\n- []\n- {}"),
        (b"[1e-7,1e21,1.5e21]", "- 1.0e-7\n- 1.0e+21\n- 1.5e+21"),
        (b"1.50", "1.50"),
        (b"two\n\tlines", "two\n\tlines"),
        (b"\x1b[2J\xff", r#""\x1b[2J\xff""#),
        (b"", ""),
    ];
    for (value, expected) in rows {
        assert_eq!(decode(value).to_string(), format!("{expected}\n"));
    }
}

#[test]
fn strings_are_quoted_if_yaml_would_change_them() {
    for text in ["10.0.0.1", "1Gi", "--v=2", "nginx:1.27", "a#b", "0b1c-22", "größe", "नमस्ते"]
    {
        assert_eq!(yaml(&json!({text: text})), format!("{text}: {text}\n"));
    }
    let types = ["", "~", "No", "<<", "1", "-1e3", ".5", "1_000", "0x1F", "1:30", "-.inf", "2001-02-03"];
    let syntax = ["-", "- a", "---", "*", "{a}", " a", "a ", "a:", "a: b", "a #b", "'a'"];
    for text in types.into_iter().chain(syntax) {
        assert_eq!(yaml(&json!({text: text})), format!("\"{text}\": \"{text}\"\n"));
    }
    assert_eq!(yaml(&json!(["\x1b\u{9b}\u{202e}"])), "- \"\\x1b\\u009b\\u202e\"\n");
    let long = "k".repeat(1025);
    assert_eq!(yaml(&json!([{long.as_str(): 1}])), format!("- ? {long}\n  : 1\n"));
}

#[test]
fn lines_form_a_block_if_it_preserves_them() {
    for (text, expected) in [
        ("a\n\n b\n", "|\n  a\n\n   b"),
        ("a\nb", "|-\n  a\n  b"),
        (" a\nb", r#"" a\nb""#),
        ("a\n\n", r#""a\n\n""#),
        ("a\r\nb", r#""a\r\nb""#),
    ] {
        assert_eq!(yaml(&json!({"k": text})), format!("k: {expected}\n"));
    }
}

#[test]
fn damaged_object_names_its_kind() {
    assert!(decode(&stored("v1", "Pod", &[int(2, 1)])).to_string().ends_with("(kind \"Pod\")\n"));
}

#[test]
fn deep_nesting_is_rejected() {
    let property = |inner: Vec<u8>, _| message(29, &[bytes(1, "a"), bytes(2, inner)]);
    let schema =
        stored("apiextensions.k8s.io/v1", "JSONSchemaProps", &[(0..2000).fold(Vec::new(), property)]);
    let groups = stored("v1", "Pod", &[vec![0x7b; 100_000]]);
    for value in [schema, groups] {
        assert!(matches!(decode(&value), Decoded::Damaged(reason) if reason.contains("recursion")));
    }
    assert_eq!(decode(&b"\xd9\xd9\xf7".repeat(100_000)), Decoded::TooComplex);
    assert!(matches!(decode("[".repeat(100_000).as_bytes()), Decoded::Plain(_)));
}

#[test]
fn damage_causes_no_panic_and_no_control_characters() {
    let intact = deployment();
    for at in 4..intact.len() {
        assert!(matches!(decode(&intact[..at]), Decoded::Damaged(_)), "truncated at {at}");
        for bit in 0..8 {
            let mut value = intact.clone();
            value[at] ^= 1 << bit;
            let text = decode(&value).to_string();
            assert!(text.chars().all(|c| !c.is_control() || matches!(c, '\n' | '\t')), "{text:?}");
        }
    }
}

#[test]
fn numbers_are_exact() {
    for number in
        ["0.21291890726713458", "9007199254740993", "-9223372036854775808", "2.2250738585072014e-308"]
    {
        assert_eq!(decode(format!("[{number}]").as_bytes()).to_string(), format!("- {number}\n"));
    }
}

#[test]
fn cbor_and_enveloped_json_are_objects() {
    let cbor = b"\xd9\xd9\xf7\xa4\x44kind\x46Secret\x4aapiVersion\x42v1\x41b\xd6\x42a\xff\x41n\x84\x20\xf9\xbe\x00\xf5\xf6";
    let expected = json!({"kind": "Secret", "apiVersion": "v1", "b": "Yf8=", "n": [-1, -1.5, true, null]});
    for value in [cbor.to_vec(), stored("v1", "Secret", &[expected.to_string().into()])] {
        assert!(
            matches!(decode(&value), Decoded::Object(object) if object.is_secret() && object.content == expected)
        );
    }
    assert!((3..cbor.len()).all(|at| matches!(decode(&cbor[..at]), Decoded::Damaged(_))));
    assert!(matches!(decode(b"\xd9\xd9\xf7\x9b\x7f\0\0\0\0\0\0\0"), Decoded::Damaged(_)));
}

#[test]
fn only_masses_of_tiny_fields_are_not_expanded() {
    let maps = format!("[{}0]", r#"{"":0},"#.repeat(100_000));
    for value in [
        stored("v1", "Pod", &[int(15, 0).repeat(100_000)]),
        stored("apps/v1", "ControllerRevision", &[message(2, &[bytes(1, &maps)])]),
        [b"\xd9\xd9\xf7\x99\xff\xff".to_vec(), b"\xa1\x40\0".repeat(0xffff)].concat(),
        maps.into(),
    ] {
        assert!(matches!(decode(&value), Decoded::TooComplex));
    }
    let address = message(1, &[bytes(1, "10.0.100.1"), message(2, &[bytes(3, "p".repeat(60))])]);
    let endpoints = content("v1", "Endpoints", &[bytes(2, address.repeat(10_000))]);
    assert_eq!(endpoints["subsets"][0]["addresses"][9999]["ip"], "10.0.100.1");
}

#[test]
fn schema_has_new_and_dropped_versions() {
    for version in ["storagemigration.k8s.io/v1beta1", "storagemigration.k8s.io/v1alpha1"] {
        assert!(matches!(decode(&stored(version, "StorageVersionMigration", &[])), Decoded::Object(_)));
    }
}
