//! The command line of `torture`. `.ci/slow` runs a round.
use cluster::process;

#[test]
fn wrong_flags_are_refused_with_the_valid_values() {
    for (flag, advice) in [
        ("rounds --members=4", "1 or 3 or 5 members"),
        ("rounds --lived=old", "choose from young"),
        ("rounds --fs=fat", "ext4"),
        ("rounds --seconds=301", "use --minutes"),
        ("rounds 60", "only flags"),
        ("tour --faults=fire", "hung-wal"),
        ("tour --seconds=5", "unknown flag: --seconds"),
        ("sweep --other=missing", "name a server with --other"),
        ("careless --mistakes=fire", "unknown mistake"),
        ("careless --jobs=0", "at least 1"),
        ("upgrade", "\"from\" not set"),
        ("upgrade --from=missing", "name a server with --from"),
        ("products --product=fire", "choose from milvus"),
        ("products --members=5", "unknown flag: --members"),
        ("drill --incidents=fire", "unknown incident"),
        ("--minutes=60", "torture [command]"),
        ("fast", "--help"),
    ] {
        let output =
            process::output(process::command(env!("CARGO_BIN_EXE_torture")).args(flag.split(' ')), "")
                .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(advice), "{flag}: {error}");
    }
}
