//! Checks the dependencies between the crates of the workspace. Those of tests are not restricted.
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// The crates from top to bottom (ARCHITECTURE.md). A crate may only use those of lower layers. A name that ends with a
/// slash stands for all crates of that folder, which may also use each other.
const LAYERS: &[&[&str]] = &[
    &["dev/"],
    &["server", "balsa", "etcdctl", "etcdutl", "benchmark"],
    &["supervisor", "tools/"],
    &["start"],
    &["service", "upkeep"],
    &["engine"],
    &["settings", "proxy"],
    &["client", "objects"],
    &["grpc"],
    &["logging"],
    &["tls"],
    &["cli", "http2", "nonblocking"],
    // The simulator runs the layers from here on.
    &["backup", "lifecycle"],
    &["membership"],
    &["replica"],
    &["store"],
    &["mvcc", "wal"],
    &["audit", "backend", "link", "node", "usage"],
    &["disk", "golang", "proto", "raft"],
];

/// Crates, what they must not use even through other crates, and the reason.
const FORBIDDEN: &[(&[&str], &[&str], &str)] = &[
    (&["server", "balsa"], &["tools/"], "the server contains no tools"),
    (&["tools/", "etcdctl", "etcdutl", "benchmark"], &["member/"], "the tools contain no server"),
    (&["offline", "etcdctl"], &["objects"], "etcdctl contains no clients of object stores"),
    (&["start"], &["service"], "only the supervisor attaches the request handlers"),
    (&["client", "nonblocking", "http2"], &["core/"], "a client contains no storage"),
    (&["link", "node", "usage"], &["disk"], "these crates do no I/O"),
    (&["sim"], &["member/", "net/"], "the simulator has no sockets"),
    (&["history"], &["core/"], "the checker shares no code with what it checks"),
];

/// The direct dependencies of each crate. Crates are named by their folders below `crates`, such as `core/raft`.
type Graph<'a> = BTreeMap<&'a str, Vec<&'a str>>;

pub fn check(metadata: &Value, found: &mut Vec<String>) {
    let root = format!("{}/crates/", metadata["workspace_root"].as_str().unwrap_or_default());
    let mut graph = Graph::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let manifest = package["manifest_path"].as_str().unwrap_or_default();
        let Some(krate) = manifest.trim_end_matches("/Cargo.toml").strip_prefix(&root) else { continue };
        let dependencies = package["dependencies"].as_array().into_iter().flatten();
        let used = dependencies
            .filter(|dependency| dependency["kind"] != "dev")
            .filter_map(|dependency| dependency["path"].as_str()?.strip_prefix(&root));
        graph.insert(krate, used.collect());
    }

    if graph.is_empty() {
        found.push(format!("cargo lists no crates in {root}"));
    }
    check_order(&graph, found);
    check_forbidden(&graph, found);
}

fn check_order(graph: &Graph<'_>, found: &mut Vec<String>) {
    for (krate, dependencies) in graph {
        let Some(own) = position(krate) else {
            found.push(format!("{krate}: missing in LAYERS in xtask/src/tidy/layers.rs"));
            continue;
        };
        for used in dependencies {
            if position(used).is_some_and(|other| other != own && other.0 <= own.0) {
                found.push(format!("{krate}: must not use {used}, which is not in a lower layer"));
            }
        }
    }
}

fn check_forbidden(graph: &Graph<'_>, found: &mut Vec<String>) {
    for (users, forbidden, reason) in FORBIDDEN {
        for krate in graph.keys().filter(|krate| find(users, krate).is_some()) {
            for used in reachable(graph, krate).iter().filter(|used| find(forbidden, used).is_some()) {
                found.push(format!("{krate}: must not use {used}, even indirectly: {reason}"));
            }
        }
    }
}

/// Returns the index of a crate's layer, and of its name or folder within that layer.
fn position(krate: &str) -> Option<(usize, usize)> {
    LAYERS.iter().enumerate().find_map(|(layer, names)| Some((layer, find(names, krate)?)))
}

/// Returns the index of a crate's name or folder in `names`.
fn find(names: &[&str], krate: &str) -> Option<usize> {
    names.iter().position(|name| krate.split_inclusive('/').any(|part| part == *name))
}

/// Returns the direct and indirect dependencies of a crate.
fn reachable<'a>(graph: &Graph<'a>, krate: &'a str) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut pending = vec![krate];
    while let Some(next) = pending.pop() {
        pending.extend(graph.get(next).into_iter().flatten().filter(|used| reached.insert(**used)));
    }
    reached
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the findings if each of these crates uses the next one.
    fn findings(chain: &[&str], kind: Option<&str>) -> Vec<String> {
        let package = |pair: &[&str]| {
            json!({
                "manifest_path": format!("/w/crates/{}/Cargo.toml", pair[0]),
                "dependencies": [{ "path": format!("/w/crates/{}", pair[1]), "kind": kind }],
            })
        };
        let packages = Vec::from_iter(chain.windows(2).map(package));
        let mut found = Vec::new();
        check(&json!({ "workspace_root": "/w", "packages": packages }), &mut found);
        found
    }

    #[test]
    fn dependencies_against_the_rules_are_reported_except_in_tests() {
        for chain in [
            &["core/lifecycle", "net/nonblocking"][..],
            &["core/backup", "member/settings"],
            &["member/service", "member/upkeep"],
            &["benchmark", "dev/cluster"],
            &["server", "tools/restore"],
            &["tools/offline", "tools/restore", "net/objects"],
        ] {
            assert_eq!(findings(chain, None).len(), 1, "{chain:?}");
            assert_eq!(findings(chain, Some("dev")), [""; 0], "{chain:?}");
        }
    }

    #[test]
    fn crate_may_use_lower_layers_and_its_own_folder() {
        assert_eq!(findings(&["etcdctl", "tools/console", "tools/bulk", "core/store"], None), [""; 0]);
    }

    #[test]
    fn crate_without_a_layer_is_reported() {
        assert!(findings(&["core/new", "core/raft"], None)[0].contains("missing in LAYERS"));
    }
}
