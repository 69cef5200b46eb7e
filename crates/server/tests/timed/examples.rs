//! The programs of docs/develop in Go, Python and Rust, side by side on one cluster that loses its leaders.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use cluster::{Process, WAIT_MAX, eventually, guide, process, reference, timers};
use harness::cluster::Cluster;
use harness::{balsa, etcdctl, or_fail};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const TARGET_TMPDIR: &str = env!("CARGO_TARGET_TMPDIR");

const LANGUAGES: [&str; 3] = ["go", "python", "rust"];
/// The arguments of the programs, in the order of [`LANGUAGES`].
const CANDIDATES: [&str; 3] = ["alice", "bob", "carol"];
const ADDRESSES: [&str; 3] = ["web-1:8080", "web-2:8080", "web-3:8080"];

/// Builds the Go programs, unless they are up to date. Returns their folder.
fn build_go() -> PathBuf {
    let folder = Path::new(TARGET_TMPDIR).with_file_name("go-examples");
    let mut go = process::command("go");
    go.args(["build", "-C", &format!("{ROOT}/examples/go"), "-buildvcs=false", "-o"]);
    go.arg(format!("{}/", folder.display())).arg("./...").env("CGO_ENABLED", "0");
    // Go keeps its modules and its cache in the home directory.
    or_fail(process::run(go.envs(std::env::var_os("HOME").map(|home| ("HOME", home)))));
    folder
}

/// Installs the requirements of the Python programs, and returns their folder.
fn install_python() -> PathBuf {
    let requirements =
        fs::read_to_string(format!("{ROOT}/examples/python/requirements.txt")).expect("a file");
    let packages = Vec::from_iter(requirements.lines());
    or_fail(reference::python_packages(TARGET_TMPDIR, &packages.join("_").replace("==", "-"), &packages))
}

/// Returns the path of a Rust program. Cargo has built it, unless the run has selected only some targets.
fn rust_program(name: &str) -> PathBuf {
    let program = Path::new(TARGET_TMPDIR).with_file_name("debug").join("examples").join(name);
    if !program.exists() {
        let built = Command::new(env!("CARGO")).args(["build", "--example", name]).current_dir(ROOT).status();
        assert!(built.is_ok_and(|status| status.success()), "cannot build the example {name}");
    }
    program
}

/// A running program, with its standard output in a file.
struct Program {
    process: Process,
    output: PathBuf,
}

impl Program {
    fn start(command: &mut Command, name: &str, cluster: &Cluster) -> Program {
        let output = cluster.dir.path().join(format!("{name}.out"));
        let log = output.with_extension("err");
        command.env("ETCDCTL_ENDPOINTS", cluster.endpoints().join(","));
        command.stdout(File::create(&output).expect("a file")).stderr(File::create(&log).expect("a file"));
        let mut process = or_fail(Process::spawn(command));
        process.log = Some(log);
        Program { process, output }
    }

    /// Returns the complete lines that have been printed.
    fn lines(&self) -> Vec<String> {
        let text = fs::read_to_string(&self.output).expect("the output");
        let complete = text.rsplit_once('\n').map_or("", |(complete, _)| complete);
        complete.lines().map(str::to_owned).collect()
    }

    fn count(&self, start: &str) -> usize {
        self.lines().iter().filter(|line| line.starts_with(start)).count()
    }

    /// Returns the rest of the last line that begins with `start`.
    fn last(&self, start: &str) -> Option<String> {
        self.lines().iter().rev().find_map(|line| Some(line.strip_prefix(start)?.to_owned()))
    }

    /// Waits for a condition. Fails if the program ends.
    #[track_caller]
    fn wait(&mut self, what: &str, condition: impl Fn(&Program) -> bool) {
        eventually(what, || {
            assert_eq!(self.process.exit_status(), None, "{} has ended", self.output.display());
            condition(self)
        });
    }
}

impl Drop for Program {
    #[allow(clippy::print_stderr, reason = "the files of a failed test are deleted with the directory")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let lines = self.lines().join("\n");
            eprintln!("{}:\n{lines}\n{}\n", self.output.display(), self.process.log_tail());
        }
    }
}

/// The twelve programs, and their cluster.
struct Examples {
    configs: [Program; 3],
    locks: [Program; 3],
    candidates: [Program; 3],
    registries: [Program; 3],
    /// `etcdctl elect --listen`
    listener: Program,
    cluster: Cluster,
}

impl Examples {
    fn start() -> Examples {
        let go_folder = build_go();
        let python_packages = install_python();
        let cluster = Cluster::start_balsa(3, &[]);

        let start = |name: &str, arguments: Option<[&str; 3]>| {
            let mut python = process::command("python3");
            python.args(["-u", "-B", &format!("{ROOT}/examples/python/{name}.py")]);
            python.env("PYTHONPATH", &python_packages);
            let mut commands =
                [process::command(go_folder.join(name)), python, process::command(rust_program(name))];
            std::array::from_fn(|at| {
                let command = commands[at].args(arguments.map(|arguments| arguments[at]));
                Program::start(command, &format!("{name}-{}", LANGUAGES[at]), &cluster)
            })
        };
        let mut listen = process::command(etcdctl());
        listen.args(["elect", "--listen", "elections/scheduler"]);
        Examples {
            configs: start("config", None),
            locks: start("lock", None),
            candidates: start("election", Some(CANDIDATES)),
            registries: start("registry", Some(ADDRESSES)),
            listener: Program::start(&mut listen, "listener", &cluster),
            cluster,
        }
    }

    /// Runs etcdctl until it succeeds, and returns its output.
    fn ctl(&self, arguments: &[&str]) -> String {
        let mut output = None;
        eventually(&format!("etcdctl {arguments:?} succeeds"), || {
            output = Some(self.cluster.ctl_of(&[0, 1, 2], arguments)).filter(|output| output.code == Some(0));
            output.is_some()
        });
        String::from_utf8(output.expect("a success").out).expect("text")
    }

    /// Returns the oldest key with a prefix, and its value.
    fn oldest(&self, prefix: &str) -> Option<(String, String)> {
        let output =
            self.ctl(&["get", "--prefix", prefix, "--sort-by=CREATE", "--order=ASCEND", "--limit=1"]);
        let (key, value) = output.split_once('\n')?;
        Some((key.to_owned(), value.trim_end().to_owned()))
    }

    /// Tries to revoke the lease of a key, which may have ended already.
    fn revoke_lease_of(&self, key: &str) {
        let json: serde_json::Value =
            serde_json::from_str(&self.ctl(&["get", key, "-w=json"])).expect("JSON");
        if let Some(lease) = json["kvs"][0]["lease"].as_i64() {
            self.cluster.ctl_of(&[0, 1, 2], &["lease", "revoke", &format!("{lease:x}")]);
        }
    }

    fn signal_all(&self, name: &str) {
        for program in [&self.configs, &self.locks, &self.candidates, &self.registries].into_iter().flatten()
        {
            program.process.signal(name);
        }
    }

    fn wait_for_configuration(&mut self, expected: &str) {
        for program in &mut self.configs {
            program.wait(expected, |program| program.last("configuration: ").as_deref() == Some(expected));
        }
    }

    fn wait_for_instances(&mut self, expected: &str) {
        for program in &mut self.registries {
            program.wait(expected, |program| program.last("instances: ").as_deref() == Some(expected));
        }
    }

    /// Returns whether the candidate `name` knows that it leads, and all observers know it too.
    fn all_follow(&self, name: &str) -> bool {
        let knows = |program: &Program| program.last("the leader is ").as_deref() == Some(name);
        let leads = |program: &Program| program.count("started to lead") > program.count("stopped leading");
        self.listener.lines().last().is_some_and(|last| last == name)
            && self
                .candidates
                .iter()
                .zip(CANDIDATES)
                .all(|(program, own_name)| knows(program) && leads(program) == (own_name == name))
    }

    /// Checks that each program reacts to new changes. `step` differs in each call.
    fn check_progress(&mut self, step: &str) {
        let writes = self.locks.each_ref().map(|program| program.count("wrote "));

        self.ctl(&["put", "config/step", step]);
        self.wait_for_configuration(&format!("config/step={step}"));

        self.ctl(&["put", "services/web/web-4", step]);
        self.wait_for_instances(&format!("{} {step}", ADDRESSES.join(" ")));

        // A new leader shows that the observers and the waiting candidates still get events.
        let deposed = self.oldest("elections/scheduler/").map(|(key, _)| key);
        eventually("all follow a new leader", || {
            let Some((key, name)) = self.oldest("elections/scheduler/") else { return false };
            if Some(&key) == deposed.as_ref() {
                self.revoke_lease_of(&key);
                return false;
            }
            self.all_follow(&name)
        });

        for (program, before) in self.locks.iter_mut().zip(writes) {
            program.wait("another increment", |program| program.count("wrote ") > before);
        }
    }

    /// Makes the changes that the pages describe.
    fn check_first_changes(&mut self) {
        for program in &mut self.configs {
            program.wait("the empty configuration", |program| !program.lines().is_empty());
        }
        self.ctl(&["put", "config/color", "blue"]);
        self.wait_for_configuration("config/color=blue");
        self.ctl(&["put", "config/size", "3"]);
        self.wait_for_configuration("config/color=blue config/size=3");
        self.ctl(&["del", "config/color"]);
        self.wait_for_configuration("config/size=3");
        self.ctl(&["del", "config/size"]);
        self.wait_for_instances(&ADDRESSES.join(" "));
    }

    /// Lets the programs return to a cluster that has compacted the revisions at which their watches resume.
    fn check_compaction(&mut self) {
        self.signal_all("STOP");
        (0..3).for_each(|at| self.cluster.kill(at));
        or_fail(self.cluster.start_all());

        self.ctl(&["put", "config/step", "unseen"]);
        self.ctl(&["del", "config/step"]);
        self.ctl(&["put", "config/color", "red"]);
        eventually("the history is compacted", || {
            let put = self.ctl(&["put", "other", "", "-w=json"]);
            let json: serde_json::Value = serde_json::from_str(&put).expect("JSON");
            let revision = json["header"]["revision"].to_string();
            self.cluster.ctl_of(&[0, 1, 2], &["compaction", &revision]).code == Some(0)
        });

        self.signal_all("CONT");
        self.wait_for_configuration("config/color=red");
        self.ctl(&["del", "config/color"]);
        self.check_progress("compacted");
    }

    /// Takes the lock from each program while it is paused, and checks that no two holders have written the same count.
    fn check_fencing(&self) {
        for program in &self.locks {
            eventually("a write is refused", || {
                let is_working = program.lines().last().is_some_and(|line| line.starts_with("locked"));
                if is_working {
                    program.process.signal("STOP");
                    if let Some((key, _)) = self.oldest("locks/counter/") {
                        self.ctl(&["del", &key]);
                    }
                    program.process.signal("CONT");
                }
                program.count("lost the lock") > 0
            });
        }

        let mut writes = Vec::new();
        for program in &self.locks {
            for pair in program.lines().windows(2) {
                let number = |line: &str, start| line.strip_prefix(start)?.parse::<u64>().ok();
                writes.extend(number(&pair[1], "wrote ").zip(number(&pair[0], "locked with fencing token ")));
            }
        }
        writes.sort_unstable();
        let both_rise = writes.is_sorted_by(|earlier, later| earlier.0 < later.0 && earlier.1 < later.1);
        assert!(writes.len() >= 3 && both_rise, "counts and fencing tokens: {writes:?}");
    }

    /// Revokes leases until each candidate has led and has stopped, and each instance has registered again.
    fn check_lost_leases(&mut self) {
        for address in ADDRESSES {
            let key = format!("services/web/{address}");
            let before = self.ctl(&["get", &key, "-w=fields"]);
            let lease = before.lines().find(|line| line.starts_with("\"Lease\"")).unwrap_or("no lease");
            eventually("the instance has lost its lease", || {
                self.revoke_lease_of(&key);
                !self.ctl(&["get", &key, "-w=fields"]).contains(lease)
            });
        }

        eventually("each candidate has led in the eyes of all, and has stopped", || {
            if let Some((key, _)) =
                self.oldest("elections/scheduler/").filter(|(_, name)| self.all_follow(name))
            {
                self.revoke_lease_of(&key);
            }
            let has_seen_all = |program: &Program| {
                CANDIDATES.iter().all(|name| program.count(&format!("the leader is {name}")) > 0)
            };
            self.candidates
                .iter()
                .all(|program| has_seen_all(program) && program.count("stopped leading") > 0)
        });
        self.check_progress("revoked");
    }

    /// Checks that the programs of all languages have printed each line of the output that their page shows.
    fn check_pages(&self) {
        for (page, programs) in [
            ("configuration", &self.configs),
            ("lock", &self.locks),
            ("election", &self.candidates),
            ("registry", &self.registries),
        ] {
            let text = fs::read_to_string(format!("{ROOT}/docs/develop/{page}.md")).expect("a page");
            let output = text.split("```").find_map(|block| block.strip_prefix("text\n")).expect("an output");
            for shown in output.lines() {
                let prints = |program: &Program| {
                    program.lines().iter().any(|line| guide::matches_pattern(line, shown))
                };
                assert!(programs.iter().all(prints), "not all programs of {page}.md print {shown:?}");
            }
        }
    }
}

#[test]
#[ignore = "external: go, python3"]
fn examples_continue_after_lost_leaders_a_compaction_and_lost_leases() {
    let _alone = timers::alone();
    let mut examples = Examples::start();
    examples.check_first_changes();

    // Each member dies as the leader, so each program also loses the member that it is connected to.
    for at in 0..3 {
        examples.cluster.move_leader(at);
        examples.cluster.kill(at);
        examples.check_progress(&format!("without-member-{at}"));
        examples.cluster.restart(at);
    }

    examples.check_compaction();
    examples.check_lost_leases();
    examples.check_fencing();
    examples.check_pages();
}

#[test]
#[ignore = "external: go, user namespaces"]
fn examples_connect_with_the_variables_of_init() {
    let _alone = timers::alone();
    let seconds = WAIT_MAX.as_secs();
    let script = format!(
        "etcdutl init cluster m1=127.0.0.1 --client=app
        etcd --listen-client-urls=https://127.0.0.1:2379 --advertise-client-urls=https://127.0.0.1:2379 \
          --cert-file=cluster/m1/server.pem --key-file=cluster/m1/server.key \
          --trusted-ca-file=cluster/ca/ca.pem --client-cert-auth 2> etcd.log &
        . cluster/clients/app/env
        etcdctl --dial-timeout={seconds}s --command-timeout={seconds}s put config/color blue
        for program in go-config rust-config; do
          grep -m1 config/color=blue <(timeout {seconds} $program)
        done"
    );
    let tools = [
        ("etcd", &*balsa()),
        ("etcdctl", etcdctl()),
        ("etcdutl", &reference::etcdutl(etcdctl())),
        ("go-config", &build_go().join("config")),
        ("rust-config", &rust_program("config")),
    ];

    let dir = tempfile::tempdir().expect("a directory");
    let output = guide::run(&script, &tools, dir.path());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}
