//! `etcdctl revert`. It is tested here, because it runs `etcdutl` to read a backup.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use cluster::{Cluster, process};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::fixture::{balsa, etcdctl, go_etcd, start};

const BACKUP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/backup-v1");

/// A shell with one member, whose limits are lower than the batches of a revert.
struct Shell {
    cluster: Cluster,
    dir: TempDir,
}

impl Shell {
    fn new(etcd: &Path) -> Shell {
        Shell::with(etcd, "--bcrypt-cost=4")
    }

    fn with(etcd: &Path, flags: &str) -> Shell {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("tmp")).unwrap();
        let flags = format!("--max-txn-ops=20 --max-request-bytes=300000 {flags}");
        let flags = Vec::from_iter(flags.split(' ').map(String::from));
        Shell { cluster: start(etcd, 1, dir.path(), &flags), dir }
    }

    fn command(&self, script: &str) -> Command {
        let mut command = process::command("bash");
        command
            .args(["-ec", &format!("etcdctl() {{ \"$CTL\" \"$@\"; }}; exec 2>&1; {script}")])
            .current_dir(&self.dir);
        command
            .env("CTL", etcdctl())
            .env("ETCDCTL_ENDPOINTS", self.cluster.endpoints())
            .env("BACKUP", BACKUP);
        command.envs([
            ("ETCDCTL_COMMAND_TIMEOUT", "60s"),
            ("ETCDCTL_DIAL_TIMEOUT", "60s"),
            ("TMPDIR", "tmp"),
        ]);
        command
    }

    /// Checks the exit code and parts of the output, and returns it.
    #[track_caller]
    fn check(&self, script: &str, code: i32, parts: &[&str]) -> String {
        let output = process::output(&mut self.command(script), "").unwrap();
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
        serde_json::from_str(&self.run(&format!("{script} -w json"))).unwrap()
    }

    fn revision(&self) -> Value {
        self.json("etcdctl get x")["header"]["revision"].clone()
    }

    fn contents(&self) -> String {
        Vec::from_iter(self.run("etcdctl get '' --prefix").lines()).join(" ")
    }

    /// Runs a script between the preview of a revert and its confirmation. Returns the rest of the output.
    fn confirm_after(&self, revert: &str, script: &str) -> String {
        let mut child = self.command(revert).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.ends_with("unchanged.")));
        self.run(script);
        child.stdin.take().unwrap().write_all(b"y\n").unwrap();
        let rest = Vec::from_iter(lines).join("\n");
        assert!(child.wait().unwrap().success(), "{rest}");
        rest
    }

    /// Stores an object whose UID is its kind. Its owner has the same name.
    fn put_object(&self, path: &str, kind: &str, owner: &str, mut object: Value) {
        let name = path.rsplit('/').next();
        (object["apiVersion"], object["kind"]) = (json!("v1"), json!(kind));
        let metadata = &mut object["metadata"];
        (metadata["name"], metadata["uid"]) = (json!(name), json!(metadata["uid"].as_str().unwrap_or(kind)));
        if !owner.is_empty() {
            metadata["ownerReferences"] =
                json!([{"kind": owner, "name": name, "uid": owner, "controller": true}]);
        }
        self.run(&format!("etcdctl put /registry/{path} '{object}'"));
    }

    fn written_at(&self, path: &str) -> i64 {
        self.json(&format!("etcdctl get /registry/{path}"))["kvs"][0]["mod_revision"].as_i64().expect(path)
    }
}

fn with_both(test: impl Fn(Shell)) {
    test(Shell::new(&balsa()));
    test(Shell::new(&go_etcd().etcd));
}

fn last_command(output: &str) -> String {
    output.lines().last().unwrap().replace("etcdctl revert", "etcdctl revert --yes")
}

#[test]
#[ignore = "external: Go etcd"]
fn only_missing_keys_are_written_unless_flags_ask_for_more_and_the_undo_spares_later_writes() {
    with_both(|sh| {
        sh.run(
            "for k in a/1 a/2 a/3 b; do etcdctl put $k old; done; etcdctl put a/2 new; etcdctl put a/4 new",
        );
        sh.run("etcdctl del a/1; etcdctl del b");
        let revert = "etcdctl revert a/ --prefix --rev=5";
        sh.check(
            "etcdctl revert a/ --prefix",
            0,
            &["3 written", "1 deleted", "etcdctl revert a/ --prefix --rev=7"],
        );
        sh.check(
            &format!("{revert} --overwrite --dry-run --yes"),
            0,
            &["    -new\n    +old\n", "Nothing was written"],
        );
        sh.check(revert, 1, &["add --yes"]);
        sh.check(
            &format!("echo n | {revert}"),
            1,
            &["1 to create, 0 to change, 0 to delete, 2 skipped, 1 unchanged"],
        );
        assert_eq!(sh.revision(), 9);
        assert_eq!(sh.json(&format!("{revert} --yes"))["keys"][1]["reason"], "differs");
        assert_eq!(sh.contents(), "a/1 old a/2 new a/3 old a/4 new");
        let output = sh.run(&format!("{revert} --overwrite --delete --yes"));
        assert_eq!(sh.contents(), "a/1 old a/2 old a/3 old");
        sh.run(&format!("etcdctl del a/1; etcdctl put a/3 later; {}", last_command(&output)));
        assert_eq!(sh.contents(), "a/2 new a/3 later a/4 new");
        sh.run("etcdctl revert a/3 b --rev=5 --overwrite --yes");
        assert_eq!(sh.contents(), "a/2 new a/3 old a/4 new");
    });
}

#[test]
#[ignore = "external: Go etcd"]
fn changes_after_the_preview_win_and_a_compaction_does_no_harm() {
    with_both(|sh| {
        sh.run("etcdctl lease grant 999 | cut -d' ' -f2 > id; etcdctl put e old --lease=$(cat id)");
        sh.run("for k in a b c; do etcdctl put $k old; done; etcdctl del a z; etcdctl put c new; etcdctl put d new");
        let rest = sh.confirm_after(
            "etcdctl revert a --from-key --rev=5 --overwrite --delete",
            "for k in b c d; do etcdctl put $k later; done; etcdctl lease revoke $(cat id); etcdctl compact 10",
        );
        assert!(
            rest.contains("Skipped 3 keys (changed after") && rest.contains("1 key (the lease has ended"),
            "{rest}"
        );
        assert_eq!(sh.contents(), "a old b later c later d later");
        sh.check("etcdctl revert a --rev=5", 1, &["compacted", "revisions 10 to 12", "--backup-url"]);
    });
}

#[test]
#[ignore = "external: Go etcd"]
fn snapshot_brings_back_many_keys_and_large_values_within_the_limits_of_the_cluster() {
    with_both(|sh| {
        sh.run("for n in 1 2 3 4 5; do (echo; seq -f \"put k$n-%g v\" 20; echo; echo) | etcdctl txn; seq 40000 | etcdctl put l$n; done");
        let before = sh.contents();
        sh.run("etcdctl snapshot save s.db; etcdctl del '' --prefix; etcdctl revert k1 --prefix --snapshot=s.db -y");
        sh.check("etcdctl revert '' --prefix --snapshot=s.db -y", 0, &["Reverted 85 keys"]);
        assert!(sh.contents() == before);
        sh.check(
            "(head -c -4 s.db; printf four) > bad.db; etcdctl revert l1 --snapshot=bad.db",
            1,
            &["damaged"],
        );
    });
}

#[test]
fn keys_keep_a_live_lease_but_locks_stay_released() {
    let sh = Shell::new(&balsa());
    let id = sh.run("etcdctl lease grant 999 | cut -d' ' -f2 | sed 's/^0*//' | tr -d '\n'");
    sh.run(&format!("for k in service lock/{id}; do etcdctl put $k v --lease={id}; done; etcdctl del a z"));
    sh.check("etcdctl revert a z --rev=3 -y", 0, &["like a lock", "Reverted 1 key"]);
    sh.check(&format!("etcdctl lease revoke {id}; etcdctl revert a z --rev=3 -y"), 0, &["--without-leases"]);
    assert_eq!(sh.contents(), "");
    sh.run("etcdctl revert a z --rev=3 -y --without-leases");
    assert_eq!(sh.contents(), "service v");
    sh.run("etcdctl put service v --lease=$(etcdctl lease grant 999 | cut -d' ' -f2)");
    sh.check("etcdctl revert service --rev=7 --overwrite -y", 0, &["had no lease", "Reverted 1 key"]);
    sh.check("etcdctl revert a m --rev=3 -y --without-leases --locks", 0, &["Reverted 1 key"]);
}

#[test]
#[ignore = "external: Go etcd"]
fn user_needs_only_the_chosen_keys_and_printed_commands_are_quoted_without_the_password() {
    with_both(|sh| {
        sh.run(
            r#"for k in a/1 b/1 $'-\e\'$(x)'; do etcdctl put -- "$k" $'\e'; done; etcdctl del '' --prefix"#,
        );
        let output = sh.run(r"etcdctl revert --rev=4 -y -- $'-\e\'$(x)'");
        assert!(!output.contains('\x1b'));
        sh.check(&last_command(&output), 0, &["1 to delete"]);
        sh.run("etcdctl user add root:r; etcdctl user add u:hunter2; etcdctl role add u; etcdctl user grant-role u u");
        sh.run("for p in 'readwrite a/' 'read b/'; do etcdctl role grant-permission u $p --prefix; done; etcdctl auth enable");
        let revert = "etcdctl revert --prefix --rev=4 -y --user=u:hunter2";
        sh.check(&format!("{revert} a/"), 0, &["Reverted 1 key", "--user=u\n"]);
        sh.check(&format!("{revert} b/"), 1, &["Reverted 0 keys", "permission denied", "another --user"]);
        sh.check(&format!("{revert} ''"), 1, &["permission denied"]);
    });
}

#[test]
fn backup_is_listed_and_read_without_leaving_files() {
    let sh = Shell::new(&balsa());
    let revert = r#"etcdctl revert a "--backup-url=file://$BACKUP/backup" "--backup-key-file=$BACKUP/key""#;
    let list = sh.check(&format!("{revert} --since=2001-01-01"), 0, &["1 deleted", "--rev=4 --timeline=1"]);
    sh.check(&last_command(&list), 0, &["Reverted 1 key"]);
    sh.check(&format!("{revert} --at-time=2001-01-01"), 1, &["does not cover", "use instead"]);
    sh.check(&format!("{revert} --rev=4 --backup-key-file="), 1, &["--backup-key-file"]);
    sh.check("etcdctl revert a --at-time=15m", 128, &["needs --backup-url"]);
    assert_eq!(sh.run("ls -A tmp"), "");
}

#[test]
fn backup_of_the_environment_is_used_only_for_a_time_or_a_compacted_revision() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    let flags = format!("--backup-url={url} --backup-key-file={BACKUP}/key --backup-interval=1s");
    let sh = Shell::with(&balsa(), &flags);
    let with = |url: &str, script: &str| {
        format!("export ETCDUTL_BACKUP_URL={url} ETCDUTL_BACKUP_KEY_FILE=$BACKUP/key; {script}")
    };
    let wait_for = |part: &str| {
        let found = format!("etcdctl revert a --since=1h | grep '{part}'");
        sh.run(&with(&url, &format!("for _ in $(seq 300); do {found} && exit; sleep 0.2; done; false")))
    };
    wait_for("This covers");
    sh.run("etcdctl put a 1; etcdctl snapshot save s.db; etcdctl del a; etcdctl put b 1");
    wait_for("1 deleted");

    sh.check(&with("wrong", "etcdctl revert a"), 0, &["whole history of the cluster"]);
    sh.check(&with("wrong", "etcdctl revert a --rev=2 --dry-run"), 0, &["revision 2 of the cluster"]);
    sh.run("etcdctl compact 4");
    sh.check(&with("wrong", "etcdctl revert a"), 0, &["--since=1h"]);
    sh.check(&with("wrong", "etcdctl revert a --rev=2 --snapshot=s.db --dry-run"), 0, &["of the snapshot"]);
    sh.check(&with(&url, "etcdctl revert a --at-time=1m --snapshot=s.db"), 128, &["needs --backup-url"]);
    sh.check(&with(&url, "etcdctl revert a --at-time=2001-01-01"), 1, &["does not cover"]);
    let foreign = with("file://$BACKUP/backup", "etcdctl revert a --rev=2 -y");
    sh.check(&foreign, 1, &["has nothing of the cluster"]);
    sh.check(&with(&url, "etcdctl revert a --rev=2 -y"), 0, &["revision 2 of the backup", "Reverted 1 key"]);
}

const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions/apps.example.com";
const SHOP: &str = "etcdctl revert --kubernetes-namespace=shop";

/// Stores the namespace `shop` in revisions 2 to 11.
fn shop() -> Shell {
    let sh = Shell::new(&balsa());
    for (path, kind, owner) in [
        ("namespaces/shop", "Namespace", ""),
        (DEFINITION, "Definition", ""),
        ("example.com/apps/shop/web", "App", ""),
        ("deployments/shop/web", "Deployment", ""),
        ("replicasets/shop/web", "ReplicaSet", "Deployment"),
        ("pods/shop/web", "Pod", "ReplicaSet"),
        ("configmaps/shop2/shop", "ConfigMap", ""),
        ("example.com/shop/global", "Shop", ""),
    ] {
        sh.put_object(path, kind, owner, json!({}));
    }
    sh.put_object("secrets/shop/web", "Secret", "App", json!({"data": {"password": "hunter2"}}));
    sh.put_object("services/specs/shop/web", "Service", "", json!({"spec": {"clusterIP": "10.0.0.9"}}));
    sh
}

#[test]
fn namespace_comes_back_with_its_objects_in_an_order_that_controllers_accept() {
    let sh = shop();
    for name in ["pods/shop/2", "pods/shop/3", "secrets/shop/2"] {
        sh.put_object(name, "Other", "Deployment", json!({}));
    }
    sh.put_object(
        DEFINITION,
        "CustomResourceDefinition",
        "",
        json!({"metadata": {"deletionTimestamp": "2026-03-01T16:00:00Z"}}),
    );
    sh.check(&format!("etcdctl del / --prefix; {SHOP} --rev=15 -y"), 0, &["Reverted 11 keys"]);
    let [deployment, set, pod] =
        ["deployments", "replicasets", "pods"].map(|name| sh.written_at(&format!("{name}/shop/web")));
    let order = [sh.written_at(DEFINITION), deployment, pod, sh.written_at("namespaces/shop")];
    assert!(deployment == set && order.is_sorted_by(|left, right| left < right), "{order:?}");
}

#[test]
fn objects_of_one_resource_get_different_revisions() {
    let sh = shop();
    for (name, owner) in [("a", ""), ("b", ""), ("c", "Deployment"), ("d", "Deployment"), ("e", "Deployment")]
    {
        sh.put_object(&format!("pods/shop/{name}"), "Pod", owner, json!({"status": {}}));
    }
    let undo = last_command(&sh.run("etcdctl del / --prefix; etcdctl revert / --prefix --rev=16 -y"));
    let revisions =
        BTreeSet::from(["a", "b", "c", "d", "e"].map(|name| sh.written_at(&format!("pods/shop/{name}"))));
    assert_eq!(revisions.len(), 5);
    sh.put_object("pods/shop/a", "Pod", "", json!({"status": {"phase": "Running"}}));
    let before = sh.revision().as_i64().unwrap();
    sh.run(&undo);
    assert_eq!((sh.contents(), sh.revision()), (String::new(), json!(before + 15)));
}

#[test]
fn undo_spares_what_others_write_during_the_run() {
    let sh = shop();
    let output = sh.run(
"etcdctl del / --prefix; (until [[ -e done || $n = 40 ]]; do etcdctl put /other/$((++n)) v; sleep .5; done > puts) & \
         etcdctl revert / --prefix --rev=11 -y || true; touch done; wait",
);
    sh.check(&last_command(&output), 0, &["0 to change, 10 to delete"]);
}

#[test]
fn objects_that_would_not_stay_or_do_harm_are_explained() {
    let sh = shop();
    sh.put_object("secrets/shop/web", "Secret", "", json!({}));
    assert!(
        !sh.check(&format!("{SHOP} --rev=11 --overwrite --dry-run"), 0, &["1 to change"]).contains("hunter2")
    );
    sh.put_object(
        "namespaces/shop",
        "Namespace",
        "",
        json!({"metadata": {"deletionTimestamp": "2026-03-01T16:00:00Z"}}),
    );
    sh.check(&format!("etcdctl del /registry/pods/ --prefix; {SHOP} --rev=11 -y"), 1, &["still deleting"]);
    sh.check(&format!("etcdctl del / --prefix; {SHOP}"), 0, &["=shop --rev=12\n"]);
    sh.check(&format!("{SHOP} --rev=13 -y"), 1, &["deletionTimestamp"]);
    sh.check(
        "etcdctl revert /registry/pods/ --prefix --rev=11 --dry-run",
        0,
        &["its owner is missing", "namespaces/shop is needed"],
    );
    sh.put_object("services/specs/other/web", "Service", "", json!({"spec": {"clusterIP": "10.0.0.9"}}));
    sh.check(&format!("{SHOP} --rev=11 --dry-run"), 0, &["another Service has its cluster IP"]);

    let yaml = sh.run(&format!("{SHOP} --rev=11 -w yaml 2> notes"));
    let kinds = Vec::from_iter(yaml.lines().filter_map(|line| line.strip_prefix("kind: ")));
    assert_eq!(kinds, ["Definition", "Namespace", "App", "Secret", "Deployment", "Service"]);
    assert!(yaml.contains("hunter2") && !yaml.contains("uid") && !yaml.contains("10.0.0.9"), "{yaml}");
    assert_eq!(sh.revision(), 16);

    sh.put_object("namespaces/default", "Namespace", "", json!({}));
    sh.run(r"etcdctl put /registry/pods/a/a text; printf 'k8s\0x' | etcdctl put /registry/pods/a/b; etcdctl del /registry/p --prefix");
    sh.check("etcdctl revert /registry/p --prefix --rev=19 -y", 0, &["Skip 2 keys (no readable object"]);
}

/// Returns the reason or else the action for each key.
fn decisions(sh: &Shell, arguments: &str) -> Vec<String> {
    let plan = sh.json(&format!("etcdctl revert --dry-run {arguments}"));
    let describe = |row: &Value| {
        let key = row["key_text"].as_str().unwrap().splitn(3, '/').last().unwrap().to_owned();
        key + " " + row["reason"].as_str().or(row["action"].as_str()).unwrap()
    };
    Vec::from_iter(BTreeSet::from_iter(plan["keys"].as_array().unwrap().iter().map(describe)))
}

#[test]
fn no_revert_erases_a_volume() {
    let sh = Shell::new(&balsa());
    let bind = |name: &str| {
        let claim = json!({"metadata": {"uid": name}, "spec": {"volumeName": name}});
        sh.put_object("persistentvolumeclaims/shop/db", "PersistentVolumeClaim", "", claim);
        let spec = json!({"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"namespace": "shop", "name": "db", "uid": name}});
        sh.put_object(&format!("persistentvolumes/{name}"), "PersistentVolume", "", json!({"spec": spec}));
    };
    let claim = "/registry/persistentvolumeclaims/shop/db";
    bind("first");
    sh.run("etcdctl del / --prefix");
    assert_eq!(
        decisions(&sh, "/registry/persistentvolumes/first --rev=3"),
        ["persistentvolumes/first reclaimed"]
    );
    assert_eq!(
        decisions(&sh, &format!("{claim} --rev=3")),
        ["persistentvolumeclaims/shop/db create", "persistentvolumes/first create"]
    );
    let raced =
        sh.confirm_after(&format!("etcdctl revert {claim} --rev=3"), &format!("etcdctl put {claim} other"));
    assert!(raced.contains("Reverted 0 keys"), "{raced}");
    bind("second");
    for flags in ["--rev=3 --overwrite", "--rev=4 --delete"] {
        assert_eq!(
            decisions(&sh, &format!("{claim} {flags}")),
            ["persistentvolumeclaims/shop/db erases_volume"]
        );
    }
    assert_eq!(
        decisions(&sh, "/ --prefix --rev=3 --overwrite --delete"),
        [
            "persistentvolumeclaims/shop/db replaced",
            "persistentvolumes/first reclaimed",
            "persistentvolumes/second erases_volume"
        ]
    );
}

#[test]
fn hazards_are_found_below_any_prefix_and_need_to_be_asked_for() {
    let sh = Shell::new(&balsa());
    sh.run(r#"etcdctl put /k/namespaces/default k8s:enc:a:v1:new:x; etcdctl put /k/jobs/a/j '{"apiVersion":"batch/v1","kind":"Job"}'"#);
    sh.run("for k in old new; do etcdctl put /k/secrets/a/$k k8s:enc:a:v1:$k:x; done; etcdctl del /k/j --prefix; etcdctl del /k/s --prefix");
    sh.run("etcdctl put /k/secrets/b/c k8s:enc:a:v1:new:x");
    assert_eq!(
        decisions(&sh, "/k/ --prefix --rev=5"),
        ["jobs/a/j runs_again", "secrets/a/new create", "secrets/a/old old_encoding", "secrets/b/c new"]
    );
    assert_eq!(decisions(&sh, "/k/jobs/a/j --rev=5"), ["jobs/a/j create"]);
    assert_eq!(decisions(&sh, "/k/secrets/a/old --rev=5"), ["secrets/a/old old_encoding"]);
    assert_eq!(decisions(&sh, "/k/secrets/a/old --rev=5 --old-encodings"), ["secrets/a/old create"]);
}

#[test]
fn definition_brings_its_objects_and_takes_them_along_in_the_undo() {
    let sh = shop();
    sh.run(&format!("etcdctl del /registry/example.com/apps/ --prefix; etcdctl del /registry/{DEFINITION}"));
    let output =
        sh.check(&format!("etcdctl revert /registry/{DEFINITION} --rev=11 -y"), 0, &["Reverted 2 keys"]);
    sh.check(&last_command(&output), 0, &["2 to delete"]);
}

#[test]
fn list_proposes_the_edit_and_not_the_status_after_it() {
    let sh = shop();
    let managers = json!([{"manager": "helm", "fieldsV1": {"f:spec": {"f:image": {}}}}, {"manager": "other", "fieldsV1": {"f:x": {}}}]);
    for (image, status) in [("good", 1), ("bad", 1), ("bad", 2)] {
        let object =
            json!({"metadata": {"managedFields": managers}, "spec": {"image": image}, "status": status});
        sh.put_object("deployments/shop/api", "Deployment", "", object);
    }
    assert_eq!(decisions(&sh, "/ --prefix --rev=13 --overwrite"), ["deployments/shop/api only_status"]);
    sh.run(&last_command(&sh.check(SHOP, 0, &["spec.image by helm"])));
    assert!(sh.contents().contains("good"));
}

#[test]
fn state_of_another_cluster_is_not_taken_in_silence() {
    let (source, target) = (shop(), Shell::new(&balsa()));
    source.put_object("namespaces/kube-system", "Namespace", "", json!({}));
    source.run("etcdctl snapshot save s.db");
    let revert = format!("{SHOP} --dry-run --snapshot={}/s.db", source.dir.path().display());
    assert!(!source.check(&revert, 0, &["s.db. Target: cluster "]).contains("Warning"));
    target.check(&revert, 0, &["Warning: this state is from another cluster"]);
    target.put_object("namespaces/kube-system", "Namespace", "", json!({"metadata": {"uid": "other"}}));
    target.check(&revert, 1, &["--other-cluster"]);
}

#[test]
fn advice_at_a_quota_brings_all_keys_back() {
    let sh = Shell::with(&balsa(), "--prefix-quota=a/=1MB");
    sh.run("for n in 1 2 3; do seq 40000 | etcdctl put a/$n; done");
    let before = sh.contents();
    let output =
        sh.check("etcdctl del a/ --prefix; etcdctl revert a/ --prefix --rev=4 -y", 1, &["quota exceeded"]);
    sh.run(&last_command(&output));
    assert!(sh.contents() == before);
}

#[test]
fn advice_for_a_full_database_makes_room_and_keeps_the_history() {
    let sh = Shell::with(&balsa(), "--quota-backend-bytes=9000000");
    sh.run("etcdctl put hot first; while seq 40000 | etcdctl put hot; do :; done; etcdctl snapshot save commit.db");
    let report = sh.run("etcdctl diagnostic || true");
    assert!(report.contains("\"hot\""), "{report}");
    sh.run(report.split('`').find(|part| part.contains("snapshot save")).unwrap());
    sh.run("until etcdctl put a b; do sleep .2; done; etcdctl revert hot --snapshot=$(ls history-*) --rev=2 --overwrite -y");
    assert_eq!(sh.contents(), "a b hot first");
}

#[test]
fn revert_does_not_fill_the_database() {
    let sh = Shell::with(&balsa(), "--quota-backend-bytes=9000000");
    sh.run("for n in $(seq 25); do seq 40000 | etcdctl put a/$n; done; etcdctl snapshot save commit.db");
    let before = sh.contents();
    let output =
        sh.check("etcdctl del a/ --prefix; etcdctl revert a/ --prefix --rev=26 -y", 1, &["none was written"]);
    assert_eq!(sh.run("etcdctl alarm list"), "");
    sh.run(&last_command(&output));
    assert!(sh.contents() == before);
}

#[test]
fn preview_warns_if_the_revert_may_cause_an_early_compaction() {
    const WARNING: &str = "compacts early";
    for minimum in ["5m", "off"] {
        let flags = format!("--quota-backend-bytes=9000000 --auto-compaction-minimum={minimum}");
        let sh = Shell::with(&balsa(), &flags);
        sh.run("for n in $(seq 18); do seq 40000 | etcdctl put a/$n; done; etcdctl del a/ --prefix");
        sh.run("etcdctl snapshot save commit.db");
        assert!(!sh.run("etcdctl revert a/1 --prefix --rev=19 --dry-run").contains(WARNING));

        let preview = sh.run("etcdctl revert a/ --prefix --rev=19 --dry-run");
        assert_eq!(preview.contains(WARNING), minimum != "off", "{preview}");
        if let Some((_, command)) = preview.lines().find_map(|line| line.split_once("Save it first: ")) {
            sh.run(&format!("{command}; etcdctl revert a/18 --snapshot=history-20.db --rev=19 -y"));
        }
    }
}

#[test]
fn claims_are_safe_from_smaller_sets_and_from_the_owners_of_their_owners() {
    let sh = Shell::new(&balsa());
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "spec": {"replicas": 1, "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}});
    sh.run(&format!("etcdctl put /registry/statefulsets/shop/db '{set}'"));
    sh.put_object("configmaps/shop/top", "ConfigMap", "", json!({"metadata": {"uid": "old"}}));
    sh.run("etcdctl del / --prefix");
    let owned = |kind: &str, name: &str| json!({"metadata": {"ownerReferences": [{"kind": kind, "name": name, "uid": kind}]}, "spec": {"volumeName": "v"}});
    sh.put_object("configmaps/shop/top", "ConfigMap", "", json!({}));
    sh.put_object("secrets/shop/middle", "Secret", "", owned("ConfigMap", "top"));
    sh.put_object(
        "persistentvolumeclaims/shop/data-db-1",
        "PersistentVolumeClaim",
        "",
        owned("Secret", "middle"),
    );
    sh.put_object(
        "persistentvolumes/v",
        "PersistentVolume",
        "",
        json!({"spec": {"persistentVolumeReclaimPolicy": "Delete"}}),
    );
    for key in ["statefulsets/shop/db", "configmaps/shop/top"] {
        assert_eq!(
            decisions(&sh, &format!("/registry/{key} --rev=3 --overwrite")),
            [format!("{key} erases_volume")]
        );
    }
}
