//! The same command lines for this etcdutl and the one of Go etcd, in equal directories.

use std::path::Path;

use cluster::process;

use super::fixture::{etcdutl, fill, go_etcd, save, start};

/// Shell command lines. `$U` is the tool. Those in [`NEW_LINES`] need etcd 3.6 or newer.
const LINES: &[&str] = &[
    // arguments and flags
    "$U",
    "$U nosuch",
    "$U vers -x",
    "$U version --nosuch",
    "$U -w",
    "$U snapshot status",
    "$U snapshot status a b",
    "$U snap stat",
    "$U snapshot status nosuch",
    "$U snapshot status s.db -w bogus",
    "$U snapshot status s.db -w protobuf",
    "$U snapshot restore --skip-hash-check=maybe s.db",
    "$U defrag",
    "$U help nosuch",
    "$U snap",
    "$U -w json snapshot",
    // restore
    "$U snapshot restore s.db --data-dir r1 && find r1 -type f | sort",
    "$U snapshot restore s.db --data-dir r1",
    "mkdir r2 && $U snapshot restore s.db --data-dir r2 && find r2 -type f | sort",
    "$U snapshot restore s.db --data-dir r3 --wal-dir w3 && find r3 w3 -type f | sort",
    "$U snapshot restore s.db --data-dir r5 --wal-dir w5/ 2>/dev/null && find r5 w5* | sort",
    "$U snapshot restore s.db --data-dir r4 --wal-dir w3",
    "$U snapshot restore s.db --data-dir r4 --wal-dir r4/wal && find r4 -type f | sort",
    "$U snapshot restore s.db --data-dir r5 --name n1",
    "$U snapshot restore s.db --data-dir r5 --initial-cluster default=http://a",
    "$U snapshot restore s.db --data-dir r5 --initial-cluster default=ftp://a:1",
    "$U snapshot restore s.db --data-dir r5 --initial-advertise-peer-urls http://127.0.0.9:1",
    "$U snapshot restore s.db --data-dir r5 --initial-cluster default=http://localhost:2380,b=http://localhost:2380",
    "$U snapshot restore s.db --data-dir r6 --initial-cluster default=http://localhost:2380,b=http://127.0.0.1:1",
    "$U snapshot restore nosuch --data-dir r5; ls r5",
    "$U snapshot restore plain.db --data-dir r7",
    "$U snapshot restore plain.db --data-dir r8 --skip-hash-check",
    "$U snapshot restore changed.db --data-dir r9",
    "$U snapshot restore changed.db --data-dir r10 --skip-hash-check",
    "$U snapshot restore s.db --data-dir r13 --initial-cluster-token token",
    "$U snapshot restore s.db --data-dir r14 --initial-cluster ''",
    "$U snapshot restore s.db --data-dir r14 --initial-cluster default",
    "$U snapshot restore s.db --data-dir r14 --initial-advertise-peer-urls ''",
    "$U snapshot restore s.db --data-dir r14 --nosuch",
    "$U snapshot restore s.db --data-dir s.db",
    "$U snapshot restore s.db --data-dir r14 --wal-dir s.db",
    "mkdir r16 && touch r16/x && $U snapshot restore s.db --data-dir r16",
    // defrag
    "$U defrag --data-dir r1",
];
const NEW_LINES: &[&str] = &[
    "$U version",
    "$U version x",
    "$U versio -w json",
    "$U --timeout x version",
    "$U verzion",
    "$U haskkv",
    "$U h",
    "$U snapshot save x",
    "$U __complete snapshot re 2>/dev/null | cut -f1",
    "$U __completeNoDesc hash 2>/dev/null",
    "$U snapshot restore",
    "$U snapshot status --timeout",
    "$U defrag --data-dir ''",
    "$U snapshot restore s.db --name n1 --initial-cluster n1=http://localhost:2380 && find n1.etcd -type f | sort",
    "$U snapshot restore s.db --data-dir r14 --initial-memory-map-size x",
    "$U snapshot restore s.db --data-dir r15 -w json --initial-memory-map-size 0",
    "$U snapshot restore s.db && find default.etcd -type f | sort",
    "$U snapshot status s.db",
    "$U snapshot status s.db -w json",
    "$U snapshot status s.db -w fields",
    "$U snapshot status s.db -w table",
    "$U snapshot status plain.db",
    "$U sn st s.db",
    "$U hashkv",
    "$U hashkv a b",
    "$U hashkv nosuch",
    "$U hashkv plain.db",
    "$U hashkv plain.db -w json",
    "$U hashkv plain.db -w fields",
    "$U hashkv plain.db -w table",
    "$U hashkv plain.db -w protobuf",
    "$U hashkv plain.db --rev 20",
    "$U hashkv plain.db --rev 5",
    "$U hashkv plain.db --rev 5000",
    "$U hashkv plain.db --rev x",
    "$U hashkv plain.db --rev -1",
    "$U hashkv plain.db -w bogus",
    "$U snapshot restore s.db --bump-revision 5",
    "$U snapshot restore s.db --mark-compacted",
    "$U snapshot restore s.db --data-dir r11 --bump-revision 1000 --mark-compacted && $U hashkv r11/member/snap/db",
    "$U snapshot restore s.db --data-dir r12 --bump-revision -1 --mark-compacted",
    "$U snapshot restore s.db --data-dir r12 --bump-revision 10 --mark-compacted=false",
    "$U snapshot restore s.db --data-dir r17 --bump-revision 1000000000 --mark-compacted",
    "$U snapshot status r17/member/snap/db",
    "$U defrag --data-dir nosuch",
    "$U completion",
    "$U completion csh",
    "$U completion bash zsh",
    "$U migrate",
    "$U migrate --data-dir r1",
    "$U migrate --data-dir r1 --target-version 3",
    "$U migrate --data-dir r1 --target-version 3.x",
    "$U migrate --data-dir r1 --target-version 3.4",
    "$U migrate --data-dir nosuch --target-version 3.6",
    "$U migrate --data-dir r1 --target-version 3.7",
    "$U migrate --data-dir r1 --target-version 3.5",
    "$U migrate --data-dir r1 --target-version 3.5",
    "$U migrate --data-dir r1 --target-version 3.7",
    "$U migrate --data-dir r1 --target-version 3.8",
    "$U migrate --data-dir r1 --target-version 3.8 --force",
    "$U migrate --data-dir r1 --target-version v3.6",
    "$U migrate --data-dir r1 --target-version 3.6.1",
    "$U migrate --data-dir r1 --target-version ''",
    "$U migrate --data-dir '' --target-version 3.6",
    "$U migrate --target-version 3.6",
];

/// Returns stdout, stderr and exit code without what may differ: times, source locations, usage texts, and the
/// details in parentheses of an error.
fn normalized_output(line: &str, tool: &Path, dir: &Path, is_new: bool) -> String {
    let mut command = process::command("sh");
    let output = process::output(command.args(["-c", line]).env("U", tool).current_dir(dir), "").unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stdout = stdout.split("Usage:").next().unwrap_or_default();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let (before, after) = stderr.split_once("Usage:").unwrap_or((&stderr, ""));
    let last = after.lines().last().filter(|line| line.starts_with("Error:"));
    let mut result = cluster::reference::with_recorded_version(stdout);
    for line in before.lines().chain(last) {
        let columns: Vec<&str> = line.split('\t').collect();
        let normalized = match columns[..] {
            // Details that only Go's etcdutl logs.
            [_, _, "bbolt", ..] | [_, _, _, "resolved URL Host", _] => continue,
            // Only Balsa's etcdutl has these hints.
            [hint] if hint.starts_with("Hint: ") => continue,
            [hint] if hint.starts_with("The log beside this file may have later writes.") => continue,
            // Older versions log other fields.
            [_, level, _, message, ..] if !is_new => format!("{level} {message}"),
            [_, level, _, message, fields] => format!("{level} {message} {}", without_times(fields)),
            [_, level, _, message] => format!("{level} {message}"),
            _ => line.split(" (").next().unwrap_or_default().to_owned(),
        };
        result += &format!("stderr: {normalized}\n");
    }
    result + &format!("exit: {}\n", output.status.code().unwrap_or(-1))
}

/// Removes durations, and the sizes of a file after its defragmentation, which depend on the method.
fn without_times(fields: &str) -> String {
    let varying = ["\"took\"", "\"current-db-size"];
    let fields = fields.split(", \"").map(|field| format!("\"{}", field.trim_start_matches(['{', '"'])));
    fields.filter(|field| !varying.iter().any(|name| field.starts_with(name))).collect::<Vec<_>>().join(", ")
}

#[test]
#[ignore = "external: Go etcd"]
fn output_and_exit_codes_match_go_etcdutl() {
    let go = go_etcd();
    let is_new = go.version() != "3.5";
    let scratch = tempfile::tempdir().unwrap();
    let (ours, theirs) = (scratch.path().join("a"), scratch.path().join("b"));
    std::fs::create_dir_all(&ours).unwrap();
    std::fs::create_dir_all(&theirs).unwrap();
    let mut cluster = start(&go.etcd, 1, &scratch.path().join("cluster"), &[]);
    fill(&cluster);
    save(&cluster, &ours.join("s.db"));
    cluster.members[0].stop().unwrap();
    std::fs::copy(cluster.members[0].data_dir.join("member/snap/db"), ours.join("plain.db")).unwrap();
    let mut changed = std::fs::read(ours.join("s.db")).unwrap();
    let last = changed.len() - 1;
    changed[last] ^= 1;
    std::fs::write(ours.join("changed.db"), changed).unwrap();
    for name in ["s.db", "plain.db", "changed.db"] {
        std::fs::copy(ours.join(name), theirs.join(name)).unwrap();
    }
    let mut differences = String::new();
    let new_lines = NEW_LINES.iter().filter(|_| is_new);
    for line in LINES.iter().chain(new_lines) {
        // The last value of a flag counts.
        let as_go = line.replace("snapshot restore ", "snapshot restore --bump-revision=0 ");
        let (our, their) = (
            normalized_output(&as_go, etcdutl(), &ours, is_new),
            normalized_output(line, &go.etcdutl, &theirs, is_new),
        );
        if our != their {
            differences += &format!("$ {line}\n--- ours\n{our}--- Go's\n{their}\n");
        }
    }
    assert!(differences.is_empty(), "{differences}");
}
