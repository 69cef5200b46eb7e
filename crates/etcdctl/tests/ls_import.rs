//! `etcdctl ls`, `export` and `import`, against Balsa and Go etcd.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use cluster::reference::{Reference, balsa};
use cluster::{Cluster, Setup, process};
use serde_json::{Value, json};

const ETCDCTL: &str = env!("CARGO_BIN_EXE_etcdctl");

#[cfg(target_os = "linux")]
#[test]
fn endless_value_is_refused_before_it_fills_the_memory() {
    let script =
        r#"ulimit -d 400000; { printf '{"keys":[{"value":"'; tr '\0' v < /dev/zero; } | etcdctl import -"#;
    Shell::balsa().check(script, 3, &["line 1, column", "the entry is larger than 64 MiB"]);
}

/// A shell with one member, whose limits are lower than the batches of an import.
struct Shell {
    cluster: Cluster,
    dir: tempfile::TempDir,
}

impl Shell {
    fn start(etcd: &Path, flag: &str) -> Shell {
        let dir = tempfile::tempdir().unwrap();
        let flags = ["--max-txn-ops=100", "--max-request-bytes=300000", flag].map(String::from).to_vec();
        Shell { cluster: Cluster::start(Setup { flags, ..Setup::new(etcd, 1, dir.path()) }).unwrap(), dir }
    }

    fn balsa() -> Shell {
        Shell::start(&balsa(Path::new(ETCDCTL)), "--bcrypt-cost=4")
    }

    /// Checks the exit code and parts of the output, and returns the output.
    #[track_caller]
    fn check(&self, script: &str, code: i32, parts: &[&str]) -> String {
        let mut command = process::command("bash");
        command
            .args(["-ec", &format!("etcdctl() {{ \"$CTL\" \"$@\"; }}; exec 2>&1; {script}")])
            .current_dir(&self.dir)
            .env("ETCDCTL_ENDPOINTS", self.cluster.endpoints())
            .envs([("CTL", ETCDCTL), ("ETCDCTL_COMMAND_TIMEOUT", "60s"), ("ETCDCTL_DIAL_TIMEOUT", "60s")]);
        let output = process::output(&mut command, "").unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let is_right = output.status.code() == Some(code) && parts.iter().all(|part| text.contains(part));
        assert!(is_right, "{script}: {}\n{text}", output.status);
        text
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        self.check(script, 0, &[])
    }

    fn json(&self, script: &str) -> Value {
        self.run(&format!("{script} -w json")).parse().unwrap()
    }

    fn revision(&self) -> i64 {
        self.json("etcdctl get x")["header"]["revision"].as_i64().unwrap()
    }

    fn ls(&self, args: &str) -> String {
        Vec::from_iter(self.run(&format!("etcdctl ls {args}")).lines()).join(" ")
    }

    fn write_dump(&self, name: &str, keys: impl IntoIterator<Item = impl AsRef<[u8]>>, value: &str) {
        let value = BASE64_STANDARD.encode(value);
        let kvs = keys.into_iter().map(|key| json!({"key": BASE64_STANDARD.encode(key), "value": value}));
        std::fs::write(self.dir.path().join(name), json!({"kvs": Vec::from_iter(kvs)}).to_string()).unwrap();
    }
}

fn check_levels(sh: &Shell) {
    assert_eq!(sh.ls(""), "");
    sh.check("etcdctl ls /", 0, &["without a prefix"]);
    let keys = b"\0 \x1b[2J\n /r/a/1 /r/b /top app app/1 app/d/1 app/d/2 apple e/ \xff/\xff/1 \xff\xff";
    sh.write_dump("f", keys.split(|byte| *byte == b' '), "v");
    sh.run("etcdctl import f");
    for (args, expected) in [
        ("", r"\x00 \x1b[2J\x0a /r/ /top app app/ apple e/ \xff/ \xff\xff"),
        ("/", "/r/ /top"),
        ("/r", "/r/a/ /r/b"),
        ("app/ --consistency=s", "app/1 app/d/"),
        ("app", "app app/1 app/d/"),
        ("ap", "app app/ apple"),
        ("apple", "apple"),
        ("e --hex", r"\x65\x2f"),
        (r"'\xff'", r"\xff/\xff/"),
        (r"$'\xff\xff'", r"\xff\xff"),
        ("-r /", "/r/a/1 /r/b /top"),
        ("-r app", "app app/1 app/d/1 app/d/2"),
        ("--recursive ap", "app app/1 app/d/1 app/d/2 apple"),
        ("'app/*'", ""),
        ("missing", ""),
        ("--rev=1", ""),
    ] {
        assert_eq!(sh.ls(args), expected, "{args}");
    }
    let entries = json!([
        {"key": "L3Iv", "key_text": "/r/", "folder": true},
        {"key": "L3RvcA==", "key_text": "/top", "folder": false},
    ]);
    assert_eq!(sh.json("etcdctl ls /"), json!({"revision": 2, "entries": entries}));
    sh.check("etcdctl ls -w fields", 4, &["-w simple or -w json"]);
    sh.check("etcdctl compact 2; etcdctl ls --rev=1", 1, &["compacted", "a later --rev"]);
}

fn check_large_folder(sh: &Shell) {
    let keys = Vec::from_iter((0..2100).map(|n| format!("big/flat/{n:0200}")));
    sh.write_dump("f", &keys, "v");
    sh.check("etcdctl import f; etcdctl put big/flat0 v", 0, &["Imported 2100 keys"]);
    assert_eq!(sh.ls("big"), "big/flat/ big/flat0");
    assert!(sh.ls("-r big") == keys.join(" ") + " big/flat0");
    assert_eq!(sh.ls("big/flat | head -n 1"), keys[0]);
    assert_eq!(sh.json("etcdctl ls big/flat")["entries"].as_array().unwrap().len(), keys.len());
    // The first page is larger than the pipe, so the keys are deleted before the second one is read.
    let rest = sh.ls("big/flat | { read -r first; etcdctl del big/ --prefix > deleted; cat; }");
    assert!(rest == keys[1..].join(" "));
}

/// `exporter` is the etcdctl that writes the file.
fn check_round_trip(sh: &Shell, exporter: &Path) {
    let lease = sh.run("etcdctl lease grant 3600").split(' ').nth(1).unwrap().to_owned();
    sh.run(r"for k in a b c $'\xff'; do etcdctl put i/$k $'secret\xfe'; done; etcdctl put i/empty ''");
    let contents = sh.run("etcdctl get i/ --prefix --hex");
    sh.run(&format!("etcdctl put i/leased v --lease={lease}"));
    let get = format!("'{}' get i/ --prefix -w json", exporter.display());
    sh.run(&format!("{get} > f; {get} --hex > hex; {get} --keys-only > keys; {get} --limit=1 > part"));
    sh.run("etcdctl del i/ --prefix");

    let revision = sh.revision();
    let preview = sh.check("etcdctl import f --dry-run", 0, &["5 to create", r"i/\xff"]);
    assert!(!preview.contains("secret"));
    sh.check("{ cat f; head -c 150 f; } | etcdctl import -", 3, &["truncated"]);
    sh.check("gzip < f | etcdctl import", 3, &["gzip -dc"]);
    sh.check("etcdctl import keys", 3, &["--keys-only"]);
    sh.check("etcdctl import keys --allow-empty-values --dry-run", 0, &["to create"]);
    sh.check("cat part f | etcdctl import --dry-run", 0, &["without --limit"]);
    sh.check("etcdctl get missing -w json | etcdctl import", 0, &["has no keys"]);
    assert_eq!(sh.revision(), revision);

    sh.check("etcdctl import - < f", 0, &["Imported 5 keys", "lease in the file", "i/leased"]);
    assert_eq!(sh.run("etcdctl get i/ --prefix --hex"), contents);
    sh.check("etcdctl import hex --overwrite", 0, &["Imported 0 keys", "5 unchanged"]);
    assert_eq!(sh.revision(), revision + 1);

    sh.run(&format!("etcdctl del i/a; etcdctl put i/b new; etcdctl put i/c held --lease={lease}"));
    sh.check("etcdctl import f", 0, &["1 created, 0 overwritten", "--overwrite", "lease in the cluster"]);
    let report = sh.json("etcdctl import f --overwrite");
    assert_eq!(json!([report["change"], report["written"], report["skip"]]), json!([1, 1, 2]));
    sh.check("etcdctl get i/b i/d", 0, &["i/b\nsecret", "i/c\nheld"]);
}

fn check_export(sh: &Shell) {
    let lease = sh.run("etcdctl lease grant 3600").split(' ').nth(1).unwrap().to_owned();
    sh.run(r"etcdctl put x/text $'größe\n'; etcdctl put x/$'\xff' $'\xfe'; etcdctl put x/empty ''");
    sh.run(&format!("etcdctl put x/leased v --lease={lease}"));
    sh.check("etcdctl export x/ > x.json", 0, &["Exported 3 keys", "Left out 1 key with a lease"]);
    let expected = r#"{"format": 1, "keys": [
  {"key": "x/empty", "value": ""},
  {"key": "x/text", "value": "größe\n"},
  {"key_base64": "eC//", "value_base64": "/g=="}
]}
"#;
    assert_eq!(sh.run("cat x.json"), expected);

    let revision = sh.revision();
    sh.check(
        "sed '3s/,$//' x.json | etcdctl import --replace-prefix x/ y/",
        3,
        &["line 4, column 3", "expected `,`"],
    );
    sh.check("etcdctl import x.json --replace-prefix z/ y/", 3, &["line 2", "does not begin with z/"]);
    sh.check("etcdctl import --replace-prefix x/ - < x.json", 128, &["two prefixes"]);
    sh.check("etcdctl import --replace-prefix x/ --dry-run x.json", 128, &["two prefixes"]);
    sh.check("etcdctl import --replace-prefix=x/ y x.json --dry-run", 0, &["x/x becomes yx", "ytext"]);
    sh.check("etcdctl export missing", 0, &["\"keys\": [\n]}", "No key begins"]);
    assert_eq!(sh.revision(), revision);

    sh.check("etcdctl export x/ | etcdctl import --replace-prefix x/ y/", 0, &["Imported 3 keys"]);
    sh.run("etcdctl del x/ --prefix; etcdctl export y/ | etcdctl import - --replace-prefix y/ x/");
    sh.run("etcdctl export x/ | cmp - x.json");
    sh.check("sed s/größe/new/ x.json | etcdctl import --overwrite", 0, &["1 overwritten, 2 unchanged"]);
    sh.run(&format!("etcdctl export x/ --rev={revision} | cmp - x.json"));
}

fn check_large_export(sh: &Shell) {
    sh.write_dump("f", (0..600).map(|n| format!("many/{n:03}")), &"v".repeat(2000));
    sh.run("etcdctl import f; etcdctl export many/ > whole");
    // The first pages are larger than the pipe, so the command in the middle runs before the last one is read.
    let paused = |command: &str| {
        format!("etcdctl export many/ | {{ read -r head; {command} > out; echo \"$head\"; cat; }} > copy")
    };
    sh.run(&format!("{}; cmp whole copy", paused("etcdctl del many/599")));

    let compact = format!("etcdctl put a b > out; etcdctl compact {}", sh.revision() + 1);
    sh.check(&format!("set -o pipefail; {}", paused(&compact)), 1, &["compacted", "incomplete"]);
    sh.check("etcdctl import copy", 3, &["truncated"]);
}

fn check_batches(sh: &Shell) {
    sh.write_dump("large", (0..12).map(|n| format!("l/{n}")), &"v".repeat(100_000));
    sh.write_dump("huge", ["l/5-huge"], &"v".repeat(400_000));
    sh.check("cat large huge | etcdctl import", 1, &["Imported 12 keys", "l/5-huge", "--max-request-bytes"]);

    let revision = sh.revision();
    sh.write_dump("pods", ["/registry/pods/shop/a", "/registry/pods/shop/b"], "v");
    sh.check("etcdctl import pods", 0, &["etcdctl revert"]);
    assert_eq!(sh.revision(), revision + 2, "each object needs its own resourceVersion");
}

fn check_permissions(sh: &Shell) {
    sh.run("etcdctl user add root:r; etcdctl user add u:pw; etcdctl role add u; etcdctl user grant-role u u");
    sh.run("for p in 'readwrite p/' 'read q/' 'readwrite r/'; do etcdctl role grant-permission u $p --prefix; done");
    sh.run("etcdctl auth enable");
    sh.write_dump("own", ["p/1", "r/1"], "v");
    sh.write_dump("readable", ["q/1"], "v");
    sh.write_dump("foreign", ["p/2", "s/1"], "v");

    sh.check("etcdctl import own --user=u:pw", 0, &["Imported 2 keys"]);
    sh.check("etcdctl import readable --user=u:pw", 1, &["0 of 1 key", "key q/1", "another --user"]);
    sh.check("etcdctl import readable --user=u:pw --dry-run", 1, &["1 to create", "key q/1"]);
    sh.check("etcdctl import readable --user=root:r --dry-run", 0, &["1 to create"]);
    sh.check("etcdctl import own --user=u:pw --dry-run --replace-prefix '' p/", 0, &["2 to create"]);
    sh.check(
        "echo pw | etcdctl export p/ --user=u > mine; etcdctl import mine --user=u:pw",
        0,
        &["1 unchanged"],
    );
    assert!(sh.run("cat mine").starts_with('{'));
    sh.check("etcdctl import foreign --user=u:pw", 1, &["key s/1", "Nothing was written"]);
    sh.check("etcdctl import - --user=u < own", 128, &["ETCDCTL_PASSWORD"]);
    assert_eq!(sh.ls("p --user=u:pw"), "p/1");
    assert_eq!(sh.ls("q --user=u:pw"), "");
    sh.check("etcdctl ls --user=u:pw", 1, &["give a prefix"]);
}

#[test]
fn ls_lists_one_level() {
    check_levels(&Shell::balsa());
}

#[test]
fn ls_reads_a_large_folder_at_one_revision() {
    check_large_folder(&Shell::balsa());
}

#[test]
fn ls_skips_most_keys_of_its_folders() {
    let sh = Shell::balsa();
    let sent_bytes = || {
        let metrics = cluster::http_get(sh.cluster.members[0].ports.client, "/metrics").unwrap();
        let value =
            metrics.lines().find_map(|line| line.strip_prefix("etcd_network_client_grpc_sent_bytes_total "));
        value.unwrap().parse::<f64>().unwrap()
    };
    sh.write_dump("f", (0..10_000).map(|n| format!("{:02}/{n:097}", n / 500)), "v");
    sh.run("etcdctl import f");

    let before = sent_bytes();
    assert_eq!(sh.run("etcdctl ls").lines().count(), 20);
    let listed_bytes = sent_bytes() - before;
    assert!(listed_bytes < 500_000.0, "{listed_bytes} bytes for 1 MB of keys");
}

#[test]
fn import_restores_an_export_and_can_be_repeated() {
    check_round_trip(&Shell::balsa(), Path::new(ETCDCTL));
}

#[test]
fn export_can_be_edited_and_copied_to_another_prefix() {
    check_export(&Shell::balsa());
}

#[test]
fn export_has_one_revision_or_is_invalid() {
    check_large_export(&Shell::balsa());
}

#[test]
#[ignore = "external: script"]
fn ls_explains_on_a_terminal_that_it_has_no_wildcards() {
    cluster::external::require_program("script");
    let script = r#"script -qec "'$CTL' ls 'a/*'" /dev/null"#;
    Shell::balsa().check(script, 0, &["no wildcard", "`etcdctl ls a/`"]);
}

#[test]
fn import_reads_keys_one_by_one_if_transactions_are_small() {
    let sh = Shell::start(&balsa(Path::new(ETCDCTL)), "--max-txn-ops=4");
    sh.write_dump("f", (0..10).map(|n| format!("k{n}")), "v");
    sh.check("etcdctl put k5 v; etcdctl import f", 0, &["9 created", "1 unchanged"]);
}

#[test]
fn import_adapts_its_transactions() {
    check_batches(&Shell::balsa());
}

#[test]
fn user_needs_only_the_keys_that_are_listed_or_imported() {
    check_permissions(&Shell::balsa());
}

#[test]
#[ignore = "slow: waits for free space"]
fn import_does_not_fill_the_database() {
    let sh = Shell::start(&balsa(Path::new(ETCDCTL)), "--quota-backend-bytes=2000000");
    sh.write_dump("f", (0..30).map(|n| format!("k{n}")), &"v".repeat(100_000));
    sh.check("etcdctl import f --dry-run", 1, &["30 to create", "database space exceeded"]);
    assert!(!sh.check("etcdctl import f", 1, &["database space exceeded"]).contains("again"));
    assert_eq!(sh.ls(""), "");
}

#[test]
#[ignore = "slow: waits for free space"]
fn import_stops_before_partly_empty_pages_fill_the_database() {
    let sh = Shell::start(&balsa(Path::new(ETCDCTL)), "--quota-backend-bytes=4000000");
    sh.write_dump("f", (0..860).map(|n| format!("k{n:04}")), &"v".repeat(4100));
    sh.check("etcdctl import f --dry-run", 0, &["may need more space"]);
    sh.check("etcdctl import f", 1, &["writing stopped after", "of 860 keys"]);
    assert_eq!(sh.run("etcdctl put other v; etcdctl alarm list"), "OK\n");
}

#[test]
fn import_of_large_values_can_use_most_of_the_quota() {
    let sh = Shell::start(&balsa(Path::new(ETCDCTL)), "--quota-backend-bytes=3000000");
    sh.write_dump("f", (0..10).map(|n| format!("k{n}")), &"v".repeat(250_000));
    sh.check("etcdctl import f", 0, &["Imported 10 keys"]);
}

#[test]
#[ignore = "external: Go etcd"]
fn ls_and_import_work_with_go_etcd() {
    let go = Reference::find(env!("CARGO_TARGET_TMPDIR"));
    let sh = Shell::start(&go.etcd, "--bcrypt-cost=4");
    check_levels(&sh);
    check_large_folder(&sh);
    check_round_trip(&sh, &go.etcdctl);
    check_export(&sh);
    check_large_export(&sh);
    check_batches(&sh);
    check_permissions(&sh);
}
