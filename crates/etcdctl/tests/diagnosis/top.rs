//! Tests of `top`. Counts expire after some seconds, so the tests repeat their requests on a slow machine.
use std::path::Path;
use std::process::Stdio;

use base64::prelude::*;
use cluster::http::Request;
use cluster::reference::{Reference, balsa};
use cluster::{Cluster, Process, Setup, eventually, free_port, process};
use serde_json::{Value, json};

use super::{archive, ctl, etcdctl, execute};

fn start(dir: &Path, members: usize, flags: &[String]) -> Cluster {
    let mut setup = Setup::new(&balsa(etcdctl()), members, &dir.join("cluster"));
    setup.flags = [flags, &["--bcrypt-cost=4".to_owned()]].concat();
    Cluster::start(setup).unwrap()
}

fn top(endpoint: &str, flags: &str) -> Value {
    serde_json::from_str(&ctl(endpoint, &format!("top -w json{flags}"))).unwrap()
}

fn counts<'a>(rows: &'a Value, name: &str) -> &'a Value {
    rows.as_array().unwrap().iter().find(|row| row["name"] == name).map_or(&Value::Null, |row| &row["counts"])
}

/// Puts a key through the HTTP gateway.
fn put(port: u16, key: &str, value_bytes: usize) {
    let body = format!(
        r#"{{"key":"{}","value":"{}"}}"#,
        BASE64_STANDARD.encode(key),
        "AAAA".repeat(value_bytes / 3)
    );
    let response = Request::new("POST", "/v3/kv/put").send(port, body.as_bytes()).unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
}

fn enable_auth(endpoint: &str) {
    for line in ["user add root:pw", "user grant-role root root", "user add ann:pw", "auth enable"] {
        ctl(endpoint, line);
    }
}

#[track_caller]
fn assert_fails(endpoint: &str, line: &str, expected: &str) {
    let output = execute(endpoint, line);
    let is_explained = String::from_utf8_lossy(&output.stderr).contains(expected);
    assert!(is_explained && !output.status.success() && output.stdout.is_empty(), "{line}: {output:?}");
}

#[test]
fn grpc_and_http_of_all_members_are_counted_exactly() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path(), 2, &[]);
    let (endpoint, other) = (cluster.members[0].endpoint(), &cluster.members[1]);
    let mut watch = process::command(etcdctl());
    watch.args(["watch", "--prefix", "--rev=1", "/t/", "--endpoints", &endpoint]);
    let _watch = Process::spawn(watch.stdout(Stdio::null())).unwrap();
    let mut round = 0;
    eventually("exact counts", || {
        round += 1;
        let prefix = format!("/t/{round}/");
        ctl(&endpoint, &format!("put {prefix}a 1"));
        put(other.ports.client, &format!("{prefix}b"), 3);
        ctl(&other.endpoint(), &format!("get --prefix {prefix}"));
        ctl(&endpoint, &format!("del --prefix {prefix}"));
        assert_fails(&endpoint, &format!("put {prefix}a 1 --lease=1"), "lease not found");
        let top = top(&endpoint, " --limit=0");
        let counts = counts(&top["prefixes"], &prefix);
        json!(["requests", "timed", "errors", "keys", "events"].map(|name| &counts[name]))
            == json!([5, 5, 1, 6, 4])
            && top["clients"][0]["address"] == "127.0.0.1"
    });
}

#[test]
fn heavy_prefix_is_named_among_unique_ones_but_not_in_the_archive() {
    const HEAVY: &str = "/private\x1b\u{9b}\u{202e}/";
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path(), 1, &["--unsafe-no-fsync".to_owned()]);
    let (endpoint, port) = (cluster.endpoints(), cluster.members[0].ports.client);
    (0..600).for_each(|number| put(port, &format!("/{number}/k"), 0));
    eventually("the heavy prefix in top", || {
        put(port, HEAVY, 900_000);
        let (text, json) = (ctl(&endpoint, "top"), ctl(&endpoint, "top -w json --limit=0 --sort-by=bytes"));
        assert!(![&*text, &json].concat().contains(['\x1b', '\u{9b}', '\u{202e}']));
        let top: Value = serde_json::from_str(&json).unwrap();
        assert!(top["prefixes"].as_array().unwrap().len() <= 256);
        top["prefixes"][0]["name"] == HEAVY && text.contains("MAX\n/private\\u001b\\u009b\\u202e/ ")
    });
    eventually("another order", || {
        (0..30).for_each(|_| put(port, "/often/k", 0));
        top(&endpoint, " --sort-by=requests")["prefixes"][0]["name"] == "/often/"
    });
    eventually("the heavy prefix in diagnostic", || {
        (0..2).for_each(|_| put(port, HEAVY, 900_000));
        let (printed, _, files) = archive(dir.path(), &endpoint, " --skip-hash");
        assert!(files.values().all(|text| !text.contains("/private\\")));
        printed.contains("NOTE: The prefix \"/private\\")
            && files["summary.txt"].contains("The prefix \"(hidden 1)\"")
    });
}

#[test]
fn only_root_sees_the_users() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = start(dir.path(), 1, &[]);
    let endpoint = cluster.endpoints();
    enable_auth(&endpoint);
    for line in ["top", "top --user=ann:pw", "top --user=ann:pw -w json"] {
        assert_fails(&endpoint, line, "with the role root");
    }
    eventually("the errors of the user", || {
        assert_fails(&endpoint, "get a --user=ann:pw", "permission denied");
        counts(&top(&endpoint, " --user=root:pw")["clients"], "ann")["errors"].as_u64() > Some(0)
    });
}

#[test]
#[ignore = "external: openssl"]
fn certificate_names_a_client() {
    let dir = tempfile::tempdir().unwrap();
    let new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let signed = "-CA ca -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
    for line in [
        format!("{new} -subj /CN=ca -keyout ca.key -out ca"),
        format!("{new} -subj /CN=api -keyout key -out crt {signed}"),
    ] {
        let output =
            process::output(process::command("openssl").args(line.split(' ')).current_dir(&dir), "").unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let path = dir.path().display();
    let mut member =
        cluster::Member::new(&balsa(etcdctl()), &dir.path().join("data"), cluster::Ports::free());
    member.client_scheme = "https";
    let files = [("cert", "crt"), ("key", "key"), ("trusted-ca", "ca")];
    member.flags = files.map(|(flag, file)| format!("--{flag}-file={path}/{file}")).into();
    member.flags.push("--client-cert-auth".into());
    member.spawn().unwrap();
    let url = member.client_url();
    let flags = format!("--cacert={path}/ca --cert={path}/crt --key={path}/key");
    eventually("the name of the certificate", || {
        execute(&url, &format!("put a 1 {flags}")).status.success()
            && ctl(&url, &format!("top {flags}")).contains("\napi@127.0.0.1 ")
    });
}

#[test]
#[ignore = "external: Go etcd"]
fn go_etcd_is_watched() {
    let go = Reference::find(env!("CARGO_TARGET_TMPDIR"));
    let dir = tempfile::tempdir().unwrap();
    let (_server, port) =
        cluster::start_single(&go.etcd, &dir.path().join("go"), &["--bcrypt-cost=4"]).unwrap();
    let endpoint = format!("127.0.0.1:{port}");
    eventually("writes and methods", || {
        let top = std::thread::scope(|scope| {
            let top = scope.spawn(|| top(&endpoint, " --interval=500ms"));
            while !top.is_finished() {
                put(port, "/go/k", 96);
            }
            top.join().unwrap()
        });
        assert!(
            top["members"][0]["source"] == "watch" && top["notes"].to_string().contains("Go etcd"),
            "{top}"
        );
        let writes = counts(&top["writes"], "/go/");
        writes["keys"].as_u64().is_some_and(|keys| writes["received_bytes"] == keys * 101)
            && !counts(&top["methods"], "KV/Put").is_null()
    });
    enable_auth(&endpoint);
    eventually("a denied watch", || {
        String::from_utf8_lossy(&execute(&endpoint, "top --user=ann:pw --interval=500ms").stderr)
            .contains("with the role root")
    });
}

#[test]
fn wrong_flags_and_endpoints_are_explained() {
    let endpoint = format!("127.0.0.1:{}", free_port());
    for (line, expected) in [
        ("top --sort-by=x", "--sort-by must be weight,"),
        ("top --limit=-1", "--limit must not"),
        ("top -w fields", "-w json"),
        ("top", "connection refused"),
    ] {
        assert_fails(&endpoint, line, expected);
    }
}
