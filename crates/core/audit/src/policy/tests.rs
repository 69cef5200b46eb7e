//! Tests for the matching of rules and the errors for invalid files.
use std::time::{Duration, UNIX_EPOCH};

use proptest::prelude::*;

use super::*;
use crate::record::{Action, Certificate, Operations, Stage, Subject};

const METHODS: [&str; 6] =
    ["KV/Put", "KV/Range", "KV/Txn", "Watch/Watch", "Health/Check", "Lease/LeaseKeepAlive"];

fn record(method: &'static str, subject: Subject, user: Option<&str>) -> Record {
    Record {
        time: UNIX_EPOCH,
        duration: Duration::ZERO,
        method,
        peer: None,
        user: user.map(Into::into),
        certificate: None,
        stage: Stage::Completed,
        subject,
        revision: 0,
        succeeded: None,
        code: "OK",
    }
}

fn is_recorded(policy: &Policy, record: &Record) -> bool {
    policy.for_method(record.method).is_some_and(|rules| rules.level(record) == Level::Metadata)
}

fn parse(text: &str) -> Result<Policy, String> {
    Policy::parse(text, &METHODS)
}

#[test]
fn everything_except_health_checks_and_keep_alives_is_recorded_by_default() {
    let all = Policy::default();
    let recorded = METHODS.map(|method| is_recorded(&all, &record(method, Subject::default(), None)));
    assert_eq!(recorded, [true, true, true, true, false, false]);
    let keep_alives = parse("rules: [{level: metadata, methods: Lease/LeaseKeepAlive}]").unwrap();
    assert!(is_recorded(&keep_alives, &record("Lease/LeaseKeepAlive", Subject::default(), None)));
}

#[test]
fn first_matching_rule_applies() {
    let policy = parse(
        "
# Requests for secrets are recorded for all users.
rules:
  - level: metadata
    keys: [/secrets/]
  - level: none
    users: [api]
    methods: ['KV/*']
  - level: none
    keys: [/events/, /leases/]
",
    )
    .unwrap();
    let is_logged = |method, key: &str, end: &str, user| {
        let subject = Subject::from(Keys::named(Action::Range, key.as_bytes(), end.as_bytes()));
        is_recorded(&policy, &record(method, subject, user))
    };
    assert!(is_logged("KV/Range", "/secrets/a", "", Some("api")));
    assert!(!is_logged("KV/Range", "/pods/a", "", Some("api")));
    assert!(is_logged("Watch/Watch", "/pods/a", "", Some("api")));
    assert!(is_logged("KV/Range", "/pods/a", "", None));
    assert!(!is_logged("KV/Range", "/events/a", "", None));
    assert!(!is_logged("KV/Range", "/events/", "/events0", None));
    assert!(is_logged("KV/Range", "/events/", "/f", None), "the range is larger than the prefix");
    assert!(is_logged("KV/Range", "/", "0", Some("api")), "the range contains secrets");
    assert!(is_logged("KV/Range", "\0", "\0", Some("api")), "the range contains secrets");

    let mut txn = Operations::one(Action::Put, b"/events/a", b"");
    txn.add(Operation { action: Action::Put, is_else: true, key: b"/leases/a", range_end: b"" });
    assert!(!is_recorded(&policy, &record("KV/Txn", Keys::Txn(txn.clone()).into(), None)));
    txn.add(Operation { action: Action::Put, is_else: true, key: b"/a", range_end: b"" });
    assert!(is_recorded(&policy, &record("KV/Txn", Keys::Txn(txn).into(), None)), "one key matches no rule");
    let without_keys = record("KV/Txn", Keys::Txn(Operations::default()).into(), None);
    assert!(is_recorded(&policy, &without_keys), "no rule matches an empty transaction");

    let certificate = Certificate { common_name: "api".into(), serial: "1".into() };
    let by_certificate = Record { certificate: Some(certificate.into()), ..without_keys };
    assert!(!is_recorded(&policy, &by_certificate));
    let other_user = Record { user: Some("root".into()), ..by_certificate };
    assert!(is_recorded(&policy, &other_user), "a rule with level none compares the user");
    let metadata = parse("rules: [{level: metadata, users: api}, {level: none}]").unwrap();
    assert!(is_recorded(&metadata, &other_user), "a rule with level metadata compares user and certificate");
}

#[test]
fn unknown_keys_and_permissions_are_never_omitted_because_of_a_prefix() {
    let only = parse("rules: [{level: metadata, keys: /a/}, {level: none}]").unwrap();
    let except = parse("rules: [{level: none, keys: /a/}]").unwrap();
    let one = |key: &[u8]| Operations::one(Action::Range, key, b"");
    let rows = [
        (Keys::Unknown, true, true),
        (Keys::None, false, true),
        (Keys::Implied(one(b"/a/1")), true, false),
        (Keys::Implied(one(b"/b/1")), false, true),
        (Keys::Permission(one(b"/a/1")), true, true),
        (Keys::Permission(one(b"/b/1")), false, true),
    ];
    for (keys, by_only, by_except) in rows {
        let record = record("KV/Range", keys.into(), None);
        assert_eq!(
            (is_recorded(&only, &record), is_recorded(&except, &record)),
            (by_only, by_except),
            "{record:?}"
        );
    }
    for method in ["Health/Check", "Lease/LeaseKeepAlive"] {
        assert!(only.for_method(method).is_none(), "{method} has no keys, and need not wait for the log");
    }
}

#[test]
fn logins_are_recorded_for_their_user_but_not_omitted() {
    let login = record("Auth/Authenticate", Subject { user: Some("api".into()), ..Keys::None.into() }, None);
    let only = parse("rules: [{level: metadata, users: api}, {level: none}]").unwrap();
    assert!(is_recorded(&only, &login));
    assert!(is_recorded(&parse("rules: [{level: none, users: api}]").unwrap(), &login));
    assert!(!is_recorded(&only, &Record { method: "Auth/UserGet", ..login }));
}

#[test]
fn rules_that_probably_match_nothing_cause_warnings() {
    let text = "
rules:
  - {level: none, methods: 'KV/*'}
  - {level: metadata, methods: KV/Put, keys: /a}
  - {level: metadata, methods: Lease/LeaseKeepAlive, keys: /a}
  - {level: metadata, keys: /ö}
  - {level: metadata, keys: /o\u{308}}
  - {level: none}
  - {level: metadata, users: api}
";
    let policy = parse(text).unwrap();
    let warnings = policy.warnings(&METHODS);
    let words: Vec<_> =
        warnings.iter().map(|(number, text)| (*number, text.split([' ', ':']).nth(1).unwrap())).collect();
    assert_eq!(words, [(2, "applies"), (3, "applies"), (5, "accents"), (7, "applies")]);
}

#[test]
fn byte_order_mark_and_line_ends_of_windows_are_accepted() {
    let policy = parse("\u{feff}rules:\r\n- level: none\r\n  keys: /a/\r\n").unwrap();
    assert_eq!(policy.rules[0].keys, [b"/a/"]);
}

#[test]
fn policy_takes_the_yaml_of_the_configuration_file() {
    let expected =
        parse("rules: [{level: none, keys: [/a/, /b/]}, {level: metadata, keys: [/a/, /b/]}]").unwrap();
    for text in [
        "rules:\n  - level: none\n    keys: [\n      \"/a/\",\n      \"/b/\"\n    ]\n  - {level: metadata, keys: [\n\t/a/,\n\t/b/]}",
        "rules:\n- {level: none, keys: &both [/a/, /b/]}\n- {level: metadata, keys: *both}\n",
        "rules:\n- &first {level: none, keys: [/a/, /b/]}\n- {<<: *first, level: metadata}\n",
        "---\nrules: [{level: none, keys: [/a/, /b/]}, {level: metadata, keys: [/a/, /b/]}]\n---\n",
    ] {
        assert_eq!(parse(text).expect(text).rules, expected.rules, "{text}");
    }
}

#[test]
fn names_that_look_like_numbers_or_booleans_keep_their_spelling() {
    let policy = parse("rules: [{level: none, users: [no, 007, 1e3, null]}]").unwrap();
    assert_eq!(policy.rules[0].users, ["no", "007", "1e3", "null"]);
}

#[test]
fn texts_that_are_probably_mistyped_cause_warnings() {
    let rows = [
        ("keys: [/a/*]", "keys are prefixes, not patterns"),
        ("keys: /a/, /b/", "write several texts as a list"),
        ("keys: [/a/ /b/]", "separate texts by commas"),
        ("keys: [/a/;/b/]", "separate texts by commas"),
        ("users: [alice，bob]", "separate texts by commas"),
        ("keys: [“/a/”]", "use straight quotes"),
        ("keys: [/a/,\u{a0}/b/]", "contains the invisible character U+00A0"),
        ("users: [alice\u{200b}]", "contains the invisible character U+200B"),
        ("users: [~]", "is empty in YAML"),
        ("keys: [!!binary L2Ev]", "its tag is ignored"),
    ];
    for (part, expected) in rows {
        let policy = parse(&format!("rules:\n- level: metadata\n  {part}\n")).unwrap();
        let [(1, warning)] = policy.warnings(&METHODS)[..] else { panic!("{part}: no warning") };
        assert!(warning.contains("in line 3") && warning.contains(expected), "{part}: {warning}");
    }
    let policy = parse("rules: [{level: none, keys: ['/a/*', '/a/, /b/'], users: [Jane Doe]}]").unwrap();
    assert_eq!(policy.rules[0].keys, [&b"/a/*"[..], b"/a/, /b/"]);
    assert_eq!(policy.rules[0].users, ["Jane Doe"]);
    assert_eq!(policy.warnings(&METHODS), []);
}

#[test]
fn ranges_are_compared_with_prefixes() {
    // Key, range end, whether any key has the prefix "b", whether all have it.
    let rows: [(&[u8], &[u8], bool, bool); 12] = [
        (b"b", b"", true, true),
        (b"a", b"", false, false),
        (b"b", b"c", true, true),
        (b"b1", b"b2", true, true),
        (b"b", b"c\0", true, false),
        (b"a", b"b", false, false),
        (b"a", b"b\0", true, false),
        (b"a", b"z", true, false),
        (b"c", b"d", false, false),
        (b"a", b"\0", true, false),
        (b"b", b"\0", true, false),
        (b"c", b"\0", false, false),
    ];
    for (key, end, any, all) in rows {
        assert_eq!((overlaps(b"b", key, end), covers(b"b", key, end)), (any, all), "{key:?} {end:?}");
    }
    assert!(covers(b"", b"a", b"\0") && covers(b"\xff", b"\xff", b"\0"));
}

#[test]
fn json_is_accepted() {
    let policy = parse(r#"{"rules": [{"level": "none", "keys": ["/a"]}]}"#).unwrap();
    assert!(!is_recorded(
        &policy,
        &record("KV/Put", Subject::from(Keys::named(Action::Put, b"/a", b"")), None)
    ));
}

#[test]
fn errors_contain_the_line_and_the_correct_syntax() {
    let rows = [
        ("", "there are no rules; begin the file with `rules:`"),
        ("rule: []", "line 1: \"rule\" is not expected here; begin the file with `rules:`"),
        ("rules: 5", "line 1: `rules` is a list; begin each rule with `- level:`"),
        ("rules:\n- none", "line 2: a rule begins with `- level: metadata` or `- level: none`"),
        ("rules:\n- level: all", "rule 1, line 2: level \"all\" is unknown; write `metadata` or `none`"),
        (
            "rules:\n- keys: [a]\n",
            "rule 1, line 2: the level is missing; add `level: metadata` or `level: none`",
        ),
        ("rules:\n- level: none\n- level: none\n  key: a", "rule 2, line 4: \"key\" is unknown; a rule has"),
        (
            "rules:\n- level: none\n  users: []",
            "rule 1, line 3: `users` is a list of texts, such as `users: [alice]`",
        ),
        ("rules:\n- level: none\n  users:", "rule 1, line 3: `users` is a list of texts"),
        ("rules:\n- level: none\n  level: none", "rule 1, line 3: `level` is given twice"),
        (
            "rules:\n- level: none\n  methods: put",
            "line 3: method \"put\" is unknown; write it as in the log, such as `KV/Put`",
        ),
        ("rules:\n- level: none\n  methods: ['Kv/*']", "method \"Kv/*\" is unknown"),
        ("rules: [", "line "),
        ("rules: []\n---\nrules: []", "line 3: text follows the first YAML document"),
        ("rules:\n- level:\u{a0}none", "Note that line 2 contains the invisible character U+00A0"),
        ("// Secrets\n{\"rules\": []}", "Note that line 1 is a comment, which must begin with `#`"),
        ("```yaml\nrules: []\n```", "Note that line 1 is a code fence"),
    ];
    for (text, expected) in rows {
        let error = parse(text).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

proptest! {
    #[test]
    fn damaged_and_random_texts_do_not_panic(
        text in ".{0,80}",
        places in prop::collection::vec((0.0..1.0, any::<char>()), 1..5),
    ) {
        const VALID: &str = "rules:\n- level: none\n  keys: [/a/, \"b\"]\n  users: api\n- {level: metadata, methods: ['KV/*']}\n";
        let mut damaged: Vec<char> = VALID.chars().collect();
        for (place, new) in places {
            let place = (place * damaged.len() as f64) as usize;
            damaged[place] = new;
        }
        for text in [text, damaged.into_iter().collect()] {
            match parse(&text) {
                Ok(policy) => drop(METHODS.map(|method| policy.for_method(method))),
                Err(reason) => prop_assert!(!reason.is_empty()),
            }
        }
    }
}
