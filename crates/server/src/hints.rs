//! The cause and the next step for each common failure of a start. The errors themselves keep the texts of etcd.

use crate::log::{self, Level, Line, Value};

const URL: &str = "a URL is incomplete; give it with scheme, host and port, such as http://10.0.0.1:2379";
const PROXY: &str =
    "a proxy of etcd v2 has used the data directory; move its folder 'proxy' away, or correct --data-dir";

/// Parts of errors, each with its hint. The first that matches applies.
#[rustfmt::skip]
const HINTS: &[(&str, &str)] = &[
    ("address already in use", "another etcd or program listens there; stop it, or change the port in --listen-client-urls or --listen-peer-urls"),
    ("cannot assign requested address", "this machine does not have that address; in --listen-client-urls and --listen-peer-urls, use one of its own, or 0.0.0.0"),
    ("bind: permission denied", "this user may not listen there; use a port above 1023, or a socket in a directory of this user"),
    ("expected IP in URL for binding", "a member cannot listen on a name; use an IP address or 0.0.0.0 there, and the name in the flags that advertise it"),
    ("first path segment in URL", URL),
    ("URL scheme must be", URL),
    ("does not have the form \"host:port\"", URL),
    ("--advertise-client-urls is required", "the member must know how clients reach it; add --advertise-client-urls, such as http://10.0.0.1:2379"),
    ("couldn't find local name", "--initial-cluster has no entry for this member; set --name to its name in that list"),
    ("missing from --initial-advertise-peer-urls", "this member has other peer URLs than --initial-cluster gives for its --name; set --initial-advertise-peer-urls to exactly those"),
    ("failed to resolve", "a name in the peer URLs does not resolve to the right address; correct it, or its entry in DNS"),
    ("has duplicate url", "two members have the same peer URL; give each its own in --initial-cluster"),
    ("error validating peerURLs", "the cluster has other members than --initial-cluster; run 'etcdctl member add' for this one unless 'etcdctl member list' has it, and list exactly those members"),
    ("cannot fetch cluster info", "no other member of --initial-cluster answers at its peer URL; start them, or check the URLs and peer certificates"),
    ("has already been bootstrapped", "the cluster knows this member, but its data is missing; correct --data-dir, or if the data is lost, run 'etcdctl member replace' with its name"),
    ("incompatible with current running cluster", "the cluster has another version; set --emulated-version to the one that 'etcdctl endpoint status' shows"),
    ("failed to list data directory: Permission denied", "the data directory belongs to another user; run etcd as that user, or change the owner with chown -R"),
    ("failed to list data directory", "the data directory cannot be read; correct --data-dir"),
    ("both member and proxy directories", PROXY),
    ("v2 http proxy", PROXY),
    ("unrecognized level", "set --log-level to debug, info, warn, error, panic or fatal"),
    ("must be provided for client url", "an https URL needs a certificate; add --cert-file and --key-file, which 'etcdutl init' can create"),
    ("KeyFile and CertFile", "TLS needs a certificate and its key; give both, for peers in --peer-cert-file and --peer-key-file"),
    ("private key does not match", "the key belongs to another certificate; give the two files that were created together"),
    ("failed to find any PEM data", "the file is not a PEM certificate or key; give the right one, or convert it with openssl"),
    ("no such file or directory", "that file or its directory does not exist; correct the path, or mount it into the container"),
    ("permission denied", "the user of etcd may not use that file; change its owner or mode"),
    ("No space left on device", "the disk is full; enlarge it, or delete files of other programs, but none in member/wal"),
    ("CompactionRetention", "the retention is invalid; give --auto-compaction-retention a time such as 30m or 24h, or a number of revisions"),
    ("found data inconsistency with peers", "this member and another have different data; keep its files, and run 'etcdctl diagnostic' at the others"),
    ("failed to verify flags", "a setting is invalid; correct it as 'etcd --help' describes"),
];

/// Returns the hint for `error`, unless that has advice of its own, after a semicolon.
pub fn find(error: &str) -> Option<&'static str> {
    // Errors of the system come in Go's spelling and in Rust's.
    let error = error.to_lowercase();
    HINTS
        .iter()
        .find(|(part, _)| error.contains(&part.to_lowercase()) && !error.contains("; "))
        .map(|(_, hint)| *hint)
}

/// Writes the `last` line of a failed start. Its hint comes first, because scripts read the last line.
pub fn write_with_hint(last: &Line) {
    let error = match last.fields.iter().find(|(name, _)| name == "error") {
        Some((_, Value::Text(error))) => error.as_str(),
        _ => "",
    };
    // A semicolon in a message of etcd begins no advice.
    if let Some(hint) = find(&format!("{}: {error}", last.message.replace(';', ","))) {
        log::write(&Line { level: Level::Error, message: hint.into(), fields: Vec::new(), ..last.clone() });
    }
    log::write(last);
}
