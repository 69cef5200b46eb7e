//! Tests of `member` and `endpoint hashkv --explain` with members of Balsa and of Go etcd.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cluster::reference::{self, Reference};
use cluster::{Cluster, Setup, process};
use serde_json::{Value, json};
use tempfile::TempDir;

const ETCDCTL: &str = env!("CARGO_BIN_EXE_etcdctl");
const EXPLAIN: &str = "endpoint hashkv --explain";

fn balsa() -> PathBuf {
    reference::balsa(Path::new(ETCDCTL))
}

fn with_go(test: fn(&Path)) {
    let go = Reference::find(env!("CARGO_TARGET_TMPDIR"));
    test(&go.etcd);
}

/// Runs etcdctl with a state directory of its own.
struct Ctl {
    dir: TempDir,
    endpoints: String,
}

fn start(program: &Path, count: usize) -> (Ctl, Cluster) {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(program, count, dir.path());
    setup.flags.push("--bcrypt-cost=4".to_owned());
    let cluster = Cluster::start(setup).unwrap();
    (Ctl { dir, endpoints: cluster.endpoints() }, cluster)
}

impl Ctl {
    fn command(&self, line: &str) -> Command {
        let mut command = process::command(ETCDCTL);
        command.env("XDG_STATE_HOME", self.dir.path()).env("ETCDCTL_ENDPOINTS", &self.endpoints);
        command.args(["--command-timeout=60s", "--dial-timeout=60s"]).args(line.split(' '));
        command
    }

    /// Checks the exit code, and that stdout or stderr contains `part`. Returns stdout.
    #[track_caller]
    fn check(&self, line: &str, code: i32, part: &str) -> String {
        let output = process::output(&mut self.command(line), "").unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
        let has_part = stdout.contains(part) || stderr.contains(part);
        assert!(
            output.status.code() == Some(code) && has_part,
            "{line}: {}\n{stdout}{stderr}",
            output.status
        );
        stdout
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.check(line, 0, "")
    }

    fn id(&self, name: &str) -> String {
        let list = self.run("member list");
        list.lines().find(|line| line.contains(name)).unwrap().split(',').next().unwrap().to_owned()
    }

    /// Kills a command as soon as it has printed `part`.
    fn interrupt(&self, line: &str, part: &str) {
        let mut child = self.command(line).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
        let found =
            BufReader::new(child.stdout.take().unwrap()).lines().any(|line| line.unwrap().contains(part));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(found, "{line} does not print {part}");
    }

    fn differences(&self) -> Value {
        serde_json::from_str(&self.check(&format!("{EXPLAIN} -w json"), 1, "the members differ")).unwrap()
    }
}

fn replace_with_interruptions(program: &Path) {
    let (ctl, mut cluster) = start(program, 3);
    let old_id = ctl.id("m3");
    ctl.run(&format!("move-leader {}", ctl.id("m1")));
    for line in ["put a 1", "user add root:pw", "role add root", "user grant-role root root", "auth enable"] {
        ctl.run(line);
    }
    let replace = "--user=root:pw member replace m3";
    ctl.check(replace, 1, "stop it first");
    cluster.members[2].kill();
    std::fs::remove_dir_all(&cluster.members[2].data_dir).unwrap();
    ctl.check(
        &format!("{replace} --peer-urls={}", cluster.members[0].peer_url()),
        1,
        "same name or peer URL",
    );
    ctl.check(&format!("{replace} --state-dir={}", cluster.members[0].log.display()), 1, "set --state-dir");
    ctl.check("--user=root:pw member list", 0, &old_id);

    ctl.interrupt(replace, "removed");
    let settings = ctl.check(&format!("{replace} --no-wait"), 0, "ETCD_NAME=\"m3\"");
    ctl.interrupt(replace, "ETCD_INITIAL_CLUSTER_STATE");
    let initial = settings.lines().find_map(|line| line.strip_prefix("ETCD_INITIAL_CLUSTER=")).unwrap();
    cluster.members[2].initial_cluster = Some(initial.trim_matches('"').to_owned());
    cluster.members[2].joins = true;
    // The new member may ask either of the others for the members, so both must know the learner.
    ctl.run(&format!("--user=root:pw {EXPLAIN} --cluster"));
    cluster.spawn(2).unwrap();
    ctl.check(replace, 0, "replaced by the voting member");

    let members = ctl.run("--user=root:pw member list");
    assert!(members.matches(", false").count() == 3 && !members.contains(&old_id), "{members}");
    ctl.check(replace, 0, "replaced by the voting member");
    ctl.check(&replace.replace("m3", &old_id), 0, "replaced by the voting member");
    cluster.members[2].kill();
    ctl.check(replace, 1, "already replaced");
    assert_eq!(ctl.run("--user=root:pw member list"), members);
}

#[test]
fn interrupted_replacement_continues_and_is_not_repeated() {
    replace_with_interruptions(&balsa());
}

#[test]
#[ignore = "external: Go etcd"]
fn interrupted_replacement_continues_and_is_not_repeated_with_go_etcd() {
    with_go(replace_with_interruptions);
}

#[test]
fn nothing_is_removed_at_the_limit_of_learners_or_without_a_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(&balsa(), 3, dir.path());
    setup.flags.push("--strict-reconfig-check=false".to_owned());
    let mut cluster = Cluster::start(setup).unwrap();
    let ctl = Ctl { dir, endpoints: cluster.endpoints() };
    ctl.run(&format!("member add m4 --learner --peer-urls=http://127.0.0.1:{}", cluster::free_port()));
    cluster.members[2].kill();
    ctl.check("member replace m3", 1, "limit of learners (1)");
    cluster.members[1].kill();
    ctl.check("member replace m3 --command-timeout=2s", 1, "Run the same command again");
    ctl.check("member list --consistency=s", 0, "m3");
}

fn explain_flipped_bit(program: &Path) {
    let (ctl, mut cluster) = start(program, 3);
    ctl.run(&format!("move-leader {}", ctl.id("m1")));
    for n in 0..15 {
        ctl.run(&format!("put k{n} {}", "x".repeat(500)));
    }
    ctl.run("put z\x1b[2J secret-0");
    std::thread::scope(|scope| {
        // The small limit makes pages too large.
        let explain =
            scope.spawn(|| ctl.check(&format!("{EXPLAIN} --max-recv-bytes=1500"), 0, "no key differs"));
        while !explain.is_finished() {
            ctl.run("put load 1");
        }
    });

    cluster.members[2].stop().unwrap();
    ctl.check(EXPLAIN, 1, "the comparison is incomplete");
    let path = cluster.members[2].data_dir.join("member/snap/db");
    let mut db = std::fs::read(&path).unwrap();
    while let Some(at) = db.windows(8).position(|bytes| bytes == b"secret-0") {
        db[at + 7] ^= 1;
    }
    backend::bolt::reseal(&mut db);
    std::fs::write(path, db).unwrap();
    cluster.restart(2).unwrap();
    let text = ctl.check(&format!("{EXPLAIN} --cluster"), 1, r#""z\x1b[2J" differs in value"#);
    assert!(!text.contains("secret") && !text.contains('\x1b'), "{text}");
    ctl.run(&format!("{EXPLAIN} --rev=16"));

    ctl.run("del z --prefix");
    let report = ctl.differences();
    let (first, common) = (&report["Comparisons"][0], &report["Comparisons"][1]);
    assert_eq!(first["Revision"], 17, "{report}");
    assert_eq!(first["Keys"][0]["Groups"][1]["Endpoints"], json!([cluster.members[2].endpoint()]));
    assert_eq!(common["Keys"], json!([]), "only the history differs");

    ctl.run(&format!("compaction --physical {}", common["Revision"]));
    ctl.check(EXPLAIN, 0, "no key differs");
}

#[test]
fn flipped_bit_is_found_in_the_keys_and_in_the_history() {
    explain_flipped_bit(&balsa());
}

#[test]
#[ignore = "external: Go etcd"]
fn flipped_bit_is_found_in_the_keys_and_in_the_history_of_go_etcd() {
    with_go(explain_flipped_bit);
}

#[test]
fn write_that_made_revisions_drift_is_named() {
    // Two clusters stand for members that have applied an entry differently.
    let ((left, _left), (right, _right)) = (start(&balsa(), 1), start(&balsa(), 1));
    let both = Ctl {
        dir: tempfile::tempdir().unwrap(),
        endpoints: format!("{},{}", left.endpoints, right.endpoints),
    };
    left.check(EXPLAIN, 1, "needs two voting members");
    left.run("put lost 1");
    both.check(EXPLAIN, 1, "of each member:\n  \"lost\" differs in presence");
    for n in 0..12 {
        left.run(&format!("put k{n} 1"));
        right.run(&format!("put k{n} 1"));
    }
    both.check(EXPLAIN, 1, "\"lost\" differs in presence");
    let report = both.differences();
    assert_eq!(report["Drifted"], true);
    assert_eq!(report["Comparisons"][0]["Revision"], 2);
    assert_eq!(report["Comparisons"][1]["More"], true);
    left.run("compaction 14");
    assert_eq!(both.differences()["Comparisons"][0]["Scope"], "latest");
}

fn stop_members_by_name(program: &Path) {
    let (ctl, mut cluster) = start(program, 3);
    let peer_url = format!("http://127.0.0.1:{}", cluster::free_port());
    // The members must have been connected for five seconds.
    let add = format!("member add m4 --learner --peer-urls={peer_url}");
    let is_added = || process::run(&mut ctl.command(&add)).is_ok();
    cluster.members[0].wait_until("the learner", cluster::WAIT_MAX, is_added).unwrap();
    let learner = ctl.id("unstarted");
    ctl.check("member remove ", 128, "a member has no name until its first start");
    ctl.check("member ok-to-stop m4", 128, "no member has the name or ID");

    ctl.check("move-leader m2", 0, &format!("to {}", ctl.id("m2").trim()));
    for name in ["m1", "m2", &ctl.id("m3"), &learner] {
        ctl.check(&format!("member ok-to-stop {name} --command-timeout=20s"), 0, "is OK to stop");
    }

    cluster.members[0].kill();
    ctl.check("member ok-to-stop m1 --command-timeout=20s", 0, "Voters that remain: 2. Quorum: 2.");
    ctl.check(&format!("member ok-to-stop {learner} --command-timeout=20s"), 0, "m1: no status");
    let refusal = ctl.check("member ok-to-stop m3 -w json", 1, "m3 is not OK to stop");
    let refusal: Value = serde_json::from_str(&refusal).unwrap();
    assert_eq!((&refusal["ok"], &refusal["quorum"]), (&json!(false), &json!(2)));
    let save = format!("snapshot save {}/db", ctl.dir.path().display());
    ctl.check(&save, 0, &format!(r#""endpoint":"{}""#, cluster.members[1].endpoint()));

    cluster.members[2].kill();
    ctl.check("member ok-to-stop m1 --command-timeout=2s", 1, "no leader with a quorum");
    ctl.check(&format!("{save} --command-timeout=2s"), 5, "no endpoint has a healthy member");
    cluster.members[1].kill();
    ctl.check("member ok-to-stop m1", 1, "nothing was checked");
}

#[test]
fn member_is_ok_to_stop_only_while_the_others_are_a_quorum() {
    stop_members_by_name(&balsa());
}

#[test]
#[ignore = "external: Go etcd"]
fn member_is_ok_to_stop_only_while_the_others_are_a_quorum_with_go_etcd() {
    with_go(stop_members_by_name);
}

#[test]
fn members_are_changed_by_name() {
    let (ctl, cluster) = start(&balsa(), 3);
    let (id, url) = (ctl.id("m3"), cluster.members[2].peer_url());
    ctl.run("move-leader m1");
    ctl.check(&format!("member update m3 --peer-urls={url}"), 0, &format!("{id} updated"));
    ctl.check("member promote m3", 1, "can only promote a learner");
    let ctl = Ctl { endpoints: cluster.members[0].endpoint(), ..ctl };
    let deadline = std::time::Instant::now() + cluster::WAIT_MAX;
    while process::run(&mut ctl.command("member remove m3")).is_err() {
        assert!(std::time::Instant::now() < deadline, "m3 is not removed");
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    assert!(!ctl.run("member list").contains(&id));
    ctl.check("member ok-to-stop m2", 1, "fewer than three voters");
}
