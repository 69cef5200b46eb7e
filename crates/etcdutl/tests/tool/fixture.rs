//! Programs, members and snapshots.

use std::path::{Path, PathBuf};

use cluster::reference::Reference;
use cluster::{Cluster, Setup, process};

/// The program to be tested.
pub fn etcdutl() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_etcdutl"))
}

/// Returns the Go etcd to compare with.
pub fn go_etcd() -> &'static Reference {
    Reference::find(env!("CARGO_TARGET_TMPDIR"))
}

/// Balsa's server.
pub fn balsa() -> PathBuf {
    cluster::reference::balsa(etcdutl())
}

/// Balsa's client.
pub fn etcdctl() -> PathBuf {
    cluster::reference::etcdctl(etcdutl())
}

/// Runs a program in `dir` and returns its output. Fails if the exit code is not 0.
pub fn run(program: &Path, args: &[&str], dir: &Path) -> String {
    let (out, err, code) = try_run(program, args, dir);
    assert_eq!(code, 0, "{} {args:?}\n{out}{err}", program.display());
    out
}

/// Runs a program in `dir` and returns stdout, stderr and the exit code.
pub fn try_run(program: &Path, args: &[&str], dir: &Path) -> (String, String, i32) {
    let mut command = process::command(program);
    let output = process::output(command.args(args).current_dir(dir), "").unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(&output.stdout), text(&output.stderr), output.status.code().unwrap_or(-1))
}

/// Starts a cluster of `count` members that run `program`.
pub fn start(program: &Path, count: usize, dir: &Path, flags: &[String]) -> Cluster {
    Cluster::start(Setup { flags: flags.to_vec(), ..Setup::new(program, count, dir) }).unwrap()
}

/// Runs etcdctl with the endpoints of the cluster.
pub fn ctl(cluster: &Cluster, args: &[&str]) -> String {
    let endpoints = cluster.endpoints();
    let args: Vec<&str> =
        ["--command-timeout=60s", "--endpoints", &endpoints].iter().chain(args).copied().collect();
    run(&etcdctl(), &args, Path::new("."))
}

/// Writes some history: changed, deleted and compacted keys, a lease, a user.
pub fn fill(cluster: &Cluster) {
    for n in 0..30 {
        ctl(cluster, &["put", &format!("key{}", n % 10), &format!("value{n}")]);
    }
    ctl(cluster, &["del", "key3"]);
    ctl(cluster, &["compact", "12"]);
    let lease = ctl(cluster, &["lease", "grant", "10000"]);
    ctl(cluster, &["put", "leased", "x", "--lease", lease.split(' ').nth(1).unwrap()]);
    ctl(cluster, &["user", "add", "alice:secret"]);
    ctl(cluster, &["del", "key4"]);
}

/// Saves a snapshot of the first member.
pub fn save(cluster: &Cluster, path: &Path) {
    let endpoint = cluster.members[0].endpoint();
    let args = ["--endpoints", &endpoint, "snapshot", "save", path.to_str().unwrap()];
    run(&etcdctl(), &args, Path::new("."));
}

/// Returns the hashes of all members at the current revision.
pub fn hashes(cluster: &Cluster) -> Vec<u64> {
    let json = ctl(cluster, &["endpoint", "hashkv", "-w", "json"]);
    let all: serde_json::Value = serde_json::from_str(&json).unwrap();
    all.as_array().unwrap().iter().map(|one| one["HashKV"]["hash"].as_u64().unwrap()).collect()
}
