//! The command line of `torture`. `.ci/slow` runs a round.
use cluster::process;

#[test]
fn wrong_flags_are_refused_with_the_valid_values() {
    for (flag, advice) in [
        ("--members=4", "1, 3 or 5"),
        ("--lived=old", "choose from young"),
        ("--fs=fat", "ext4"),
        ("--faults=fire", "hung-wal"),
        ("--cell=fire", "unknown cell"),
        ("--jobs=4", "--sweep"),
        ("--mistakes=wipe", "--careless"),
        ("--careless=1 --mistakes=fire", "unknown mistake"),
        ("--upgrade=missing", "name a server with --upgrade"),
        ("--upgrade=missing --tour", "does not apply"),
        ("--events=rollout", "needs --products"),
        ("--products --product=fire", "choose from milvus"),
        ("--products --members=5", "does not apply"),
        ("--fast", "--help"),
    ] {
        let output =
            process::output(process::command(env!("CARGO_BIN_EXE_torture")).args(flag.split(' ')), "")
                .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(advice), "{flag}: {error}");
    }
}
