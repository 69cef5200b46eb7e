//! `cargo xtask tidy`: checks project rules that the compiler and clippy do not cover. Also run as a test.
mod features;
mod layers;
mod paths;
mod test_programs;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use paths::{CodePath, Module};
use proc_macro2::TokenStream;

/// Large dependencies that the server can get by accident, each with the remedy.
const NOT_IN_SERVER: &[(&str, &str)] = &[
    ("icu_provider", "run `cargo update idna_adapter --precise 1.1.0`"),
    ("clap", "keep it in the crate `terminal`"),
    ("indicatif", "keep it in the crate `terminal`"),
];

/// Modules of the crates in `crates/member`, in layers. A module may only use modules of its own layer and of those
/// below. The features of `upkeep` have no order, but must not form a cycle either.
const MEMBER_LAYERS: &[&[&str]] = &[
    &["start_and_stop"],
    &["http"],
    &["rpc"],
    &["task"],
    &["handle", "health_details", "lifecycle_log", "listeners", "member", "opened_member", "standby"],
    &["peer"],
    &["audit", "leases", "thread", "trace", "traffic"],
    &["copy", "future_watches", "admission", "quotas", "repetitions", "tokens", "copy_slots", "waiters"],
    &["resources", "write"],
    &["published_state"],
    &["feature", "stats"],
    &["end_reason", "host", "json", "request_limits", "metrics", "grpc_status", "emulated_version"],
];

/// Crates that only tests use. The rules for tests apply to them.
const TEST_SUPPORT: &[&str] = &["fixtures", "harness"];

/// Crates in which `async` is allowed.
const ASYNC: &[&str] = &[
    "torture",
    "server",
    "balsa",
    "supervisor",
    "engine",
    "start",
    "service",
    "upkeep",
    "proxy",
    "grpc",
    "client",
    "nonblocking",
    "tls",
    "etcdctl",
    "etcdutl",
    "objects",
    "diagnosis",
    "console",
    "bulk",
];

/// Crates with the I/O of members and proxies, which must survive a lack of threads and resolve names in one way.
const SERVING: &[&str] = &[
    "server",
    "supervisor",
    "engine",
    "start",
    "service",
    "upkeep",
    "proxy",
    "grpc",
    "client",
    "nonblocking",
    "tls",
    "objects",
    "logging",
];

/// Crates that may read the clock.
const CLOCKS: &[&str] = &[
    "torture",
    "console",
    "server",
    "supervisor",
    "engine",
    "start",
    "service",
    "upkeep",
    "proxy",
    "grpc",
    "logging",
    "client",
    "nonblocking",
    "tls",
    "etcdctl",
    "etcdutl",
    "offline",
    "objects",
    "diagnosis",
    "benchmark",
    "bench",
    "cluster",
    "sim",
    "xtask",
];

/// Crates that may use `std::fs` directly.
const FILES: &[&str] = &[
    "cli",
    "torture",
    "disk",
    "server",
    "engine",
    "start",
    "upkeep",
    "service",
    "proxy",
    "grpc",
    "logging",
    "client",
    "nonblocking",
    "tls",
    "etcdctl",
    "etcdutl",
    "offline",
    "restore",
    "objects",
    "benchmark",
    "bench",
    "cluster",
    "xtask",
];

/// Crates that may end the process or change how it reacts to signals and panics. The others run within other programs.
const PROGRAMS: &[&str] = &[
    "server",
    "cli",
    "terminal",
    "etcdctl",
    "etcdutl",
    "offline",
    "benchmark",
    "bench",
    "cluster",
    "sim",
    "xtask",
];

/// Crates that the simulator runs in one thread.
const SINGLE_THREADED: &[&str] = &["raft", "link", "node", "replica", "backup", "pitr", "lifecycle"];

/// The files in which `unsafe` is allowed: memory mappings, their users and their signal, the linkage, and the faults and
/// clocks of `torture`.
const UNSAFE: &[&str] = &[
    "crates/core/disk/src/map.rs",
    "crates/core/disk/tests/both_disks.rs",
    "crates/core/disk/tests/faults.rs",
    "crates/core/backend/src/bolt/db.rs",
    "crates/server/src/bus_error.rs",
    "crates/net/nonblocking/src/linkage.rs",
    "crates/dev/torture/src/seccomp.rs",
    "crates/dev/torture/src/shaper.rs",
    "crates/dev/torture/src/year/clock.rs",
    "crates/dev/clock/src/lib.rs",
];

/// Maximum number of lines of a source file.
const LINES_MAX: usize = 1000;

/// Licences allowed for dependencies (`deny.toml` has the same list).
const LICENCES: &[&str] = &[
    "Apache-2.0",
    "MIT",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "Unicode-3.0",
    "Zlib",
    "CC0-1.0",
    "MIT-0",
    "CDLA-Permissive-2.0",
    "0BSD",
    "BSL-1.0",
    "Unlicense",
];

/// Checks the source tree. The error lists all findings, one per line.
pub fn run() -> Result<(), Box<dyn std::error::Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").canonicalize()?;
    let metadata = serde_json::from_str(&cargo(&root, &["metadata", "--format-version=1"])?)?;
    let mut found = Vec::new();
    layers::check(&metadata, &mut found);
    licences(&metadata, &mut found);
    server_dependencies(&root, &mut found)?;
    features::check(&root, &mut found)?;
    test_programs::check(&metadata, &mut found)?;
    let mut files = Vec::new();
    sources(&root.join("crates"), &mut files)?;
    let mut member: BTreeMap<String, BTreeMap<_, _>> = BTreeMap::new();
    for file in files {
        let text = std::fs::read_to_string(&file)?;
        let name = file.strip_prefix(&root)?.display().to_string();
        let code = source(&name, &text, &mut found);
        test_programs::check_module(&root, &name, &text, &mut found);
        if let Some((krate, path)) =
            name.strip_prefix("crates/member/").and_then(|rest| rest.split_once("/src/"))
        {
            member.entry(krate.into()).or_default().insert(paths::module_of(path), code);
        }
    }
    for krate in ["engine", "service", "upkeep"] {
        member_modules(krate, &member[krate], &mut found);
    }
    if found.is_empty() {
        return Ok(());
    }
    Err(format!("{} findings\n{}", found.len(), found.join("\n")).into())
}

/// Returns the output of a cargo command.
fn cargo(root: &Path, arguments: &[&str]) -> Result<String, Box<dyn std::error::Error>> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = Command::new(cargo).args(arguments).current_dir(root).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    Ok(String::from_utf8(output.stdout)?)
}

/// Checks that the server compiles none of [`NOT_IN_SERVER`].
fn server_dependencies(root: &Path, found: &mut Vec<String>) -> Result<(), Box<dyn std::error::Error>> {
    let tree = cargo(root, &["tree", "--package=balsa-server", "--edges=no-dev", "--prefix=none"])?;
    for (name, remedy) in NOT_IN_SERVER {
        if tree.lines().any(|line| line.split(' ').next() == Some(name)) {
            found.push(format!("the server compiles {name}, but does not run it; {remedy}"));
        }
    }
    Ok(())
}

/// Checks the dependencies between the modules of a crate of the member: they must follow the order of the layers, and
/// sibling modules must not form a cycle.
fn member_modules(krate: &str, files: &BTreeMap<Module, Vec<CodePath>>, found: &mut Vec<String>) {
    let layer = |module: &str| MEMBER_LAYERS.iter().position(|layer| layer.contains(&module));
    let mut uses = paths::sibling_uses(files);
    uses.retain(|(module, used)| {
        let ([module], [used]) = (&module[..], &used[..]) else { return true };
        let finding = match (layer(module), layer(used)) {
            _ if krate == "upkeep" => return true,
            (Some(own), Some(other)) if own <= other => return true,
            (Some(_), Some(_)) => format!("module {module} must not use {used}, which is in a higher layer"),
            _ => format!("{module} or {used} is missing in MEMBER_LAYERS"),
        };
        found.push(format!("crates/member/{krate}: {finding}"));
        false
    });
    paths::retain_cycles(&mut uses);
    for (module, used) in uses {
        let (module, used) = (module.join("::"), used.join("::"));
        found.push(format!("crates/member/{krate}: {module} uses {used} in a cycle; move what they share"));
    }
}

fn licences(metadata: &serde_json::Value, found: &mut Vec<String>) {
    let mut bad = BTreeSet::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let licence = package["license"].as_str().unwrap_or("");
        if !licence_allowed(licence) {
            bad.insert(format!("{} {}: licence {licence:?}", package["name"], package["version"]));
        }
    }
    found.extend(bad);
}

/// Evaluates an SPDX expression without nested parentheses: every AND part needs one allowed OR part.
fn licence_allowed(expression: &str) -> bool {
    let flat = expression.replace(['(', ')'], " ").replace('/', " OR ");
    flat.split(" AND ").all(|part| {
        part.split(" OR ").any(|one| LICENCES.contains(&one.split(" WITH ").next().unwrap_or("").trim()))
    })
}

fn sources(dir: &Path, files: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            if !["gen", "target", "node_modules"].iter().any(|name| path.ends_with(name)) {
                sources(&path, files)?;
            }
        } else if path.extension().is_some_and(|e| e == "rs") {
            files.push(path);
        }
    }
    files.sort();
    Ok(())
}

/// Checks one file. `name` is its path relative to the root. Returns the paths in its code.
fn source(name: &str, text: &str, found: &mut Vec<String>) -> Vec<CodePath> {
    let is_above_sources = |dir: &&str| !["src", "tests", "examples", "build.rs"].contains(dir);
    let krate = name.split('/').take(3).take_while(is_above_sources).last().unwrap_or("");
    if !text.starts_with("//!") {
        found.push(format!("{name}: missing `//!` comment on the first line"));
    }
    let lines = text.lines().count();
    if lines > LINES_MAX {
        found.push(format!("{name}: {lines} lines, at most {LINES_MAX} are allowed; split the file"));
    }
    let Ok(tokens) = text.parse::<TokenStream>() else {
        found.push(format!("{name}: no Rust code"));
        return Vec::new();
    };
    let code = paths::paths(tokens);
    let mut report = |path: &CodePath, what: &str| found.push(format!("{name}:{}: {what}", path.line));
    let is_test_file = name.contains("/tests/") || TEST_SUPPORT.contains(&krate);
    for path in &code {
        let has = |name: &str| path.names.iter().any(|n| n == name);
        let is_test = is_test_file || path.is_test;
        if !is_test && !ASYNC.contains(&krate) && has("async") {
            report(path, &format!("async is only allowed in {}", ASYNC.join(", ")));
        }
        if !is_test && !CLOCKS.contains(&krate) && (has("Instant") || has("SystemTime")) && has("now") {
            report(path, "this crate must not read the clock");
        }
        if !is_test && SINGLE_THREADED.contains(&krate) && has("thread") {
            report(path, "the simulated crates must not use threads");
        }
        if !is_test && !FILES.contains(&krate) && path.names.starts_with(&["std".into(), "fs".into()]) {
            report(path, "only the crate disk may access the file system");
        }
        let ends_process = has("process") && (has("exit") || has("abort"));
        let installs_handler = has("set_hook") || has("signal_hook") && !has("raise") && !has("consts");
        if !is_test && !PROGRAMS.contains(&krate) && (ends_process || installs_handler) {
            report(path, "only a program may end the process or install handlers");
        }
        if !is_test && SERVING.contains(&krate) {
            if has("spawn_blocking")
                || has("tokio") && has("fs")
                || has("std") && has("thread") && has("spawn")
            {
                report(
                    path,
                    "this panics if no thread can be started; use nonblocking::blocking or thread::Builder",
                );
            }
            if krate != "nonblocking" && (has("ToSocketAddrs") || has("lookup_host")) {
                report(path, "names must be resolved with nonblocking::net");
            }
        }
        if !UNSAFE.contains(&name) && has("unsafe") {
            report(path, &format!("unsafe is only allowed in {}", UNSAFE.join(", ")));
        }
        // Building or downloading a program needs the user's home directory.
        let is_build_tool = |line: &str| line.contains("env!(\"CARGO\")") || line.contains("\"python3\"");
        let is_command_new = path.names.ends_with(&["Command".into(), "new".into()]);
        if is_test_file && is_command_new && !text.lines().nth(path.line - 1).is_some_and(is_build_tool) {
            report(path, "tests must start programs with cluster::process");
        }
    }
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_tree_is_tidy() {
        run().unwrap_or_else(|e| panic!("{e}"));
    }

    fn findings(name: &str, text: &str) -> Vec<String> {
        let mut found = Vec::new();
        let _code = source(name, text, &mut found);
        found
    }

    #[test]
    fn file_without_module_comment_is_reported() {
        assert_eq!(findings("crates/core/raft/src/x.rs", "fn a() {}\n").len(), 1);
    }

    #[test]
    fn async_in_a_sync_crate_is_reported() {
        assert_eq!(findings("crates/core/raft/src/x.rs", "//! x\nasync fn a() {}\n").len(), 1);
        assert_eq!(findings("crates/core/raft/src/x.rs", "//! x\n// async\n").len(), 0);
        assert_eq!(findings("crates/server/src/x.rs", "//! x\nasync fn a() {}\n").len(), 0);
    }

    #[test]
    fn clock_outside_of_the_server_is_reported() {
        let text =
            "//! x\nfn a() { std::time::Instant::now(); }\n#[cfg(test)]\nfn b() { SystemTime::now(); }\n";
        assert_eq!(
            findings("crates/core/store/src/x.rs", text),
            ["crates/core/store/src/x.rs:2: this crate must not read the clock"]
        );
        assert_eq!(findings("crates/server/src/x.rs", text).len(), 0);
    }

    #[test]
    fn exit_in_a_library_is_reported() {
        let text = "//! x\nfn a() { std::process::exit(1) }\n";
        assert_eq!(findings("crates/member/supervisor/src/x.rs", text).len(), 1);
        assert_eq!(findings("crates/server/src/x.rs", text).len(), 0);
    }

    #[test]
    fn thread_in_a_simulated_crate_is_reported() {
        let text = "//! x\n// The raft thread.\nfn a() { std::thread::park(); }\n";
        assert_eq!(findings("crates/core/replica/src/x.rs", text).len(), 1);
        assert_eq!(findings("crates/core/store/src/x.rs", text).len(), 0);
    }

    /// Returns the findings in the modules of a member with these files.
    fn findings_in_member(files: &[(&str, &str)]) -> String {
        let mut found = Vec::new();
        let code = |text: &str| paths::paths(text.parse().unwrap());
        let files = files.iter().map(|(file, text)| (paths::module_of(file), code(text)));
        member_modules("engine", &files.collect(), &mut found);
        found.join("\n")
    }

    #[test]
    fn use_of_a_higher_layer_in_member_is_reported() {
        let root = ("lib.rs", "mod http; mod grpc_status; mod new; mod peer; mod rpc; mod start_and_stop;");
        let (http, status, rpc, life) =
            (("http.rs", ""), ("grpc_status.rs", ""), ("rpc.rs", ""), ("start_and_stop.rs", ""));
        let used_by = |file, text| findings_in_member(&[root, http, status, rpc, life, (file, text)]);
        let nested = "#[cfg(test)] mod tests; use crate::{grpc_status::{self, A}, rpc::{B, C}, http};";
        let found = used_by("peer/mod.rs", nested);
        assert!(
            found.contains("peer must not use rpc") && found.contains("peer must not use http"),
            "{found}"
        );
        assert_eq!(found.lines().count(), 2, "{found}");
        assert_eq!(
            used_by(
                "peer.rs",
                "#[cfg(test)] mod tests { use crate::start_and_stop; } fn a() { crate::grpc_status::b() }"
            ),
            ""
        );
        assert!(
            used_by("peer.rs", "fn a() { super::start_and_stop::b() }")
                .contains("peer must not use start_and_stop")
        );
        assert!(used_by("new.rs", "use crate::grpc_status;").contains("missing in MEMBER_LAYERS"));
    }

    #[test]
    fn cycle_of_modules_in_member_is_reported() {
        let root = ("lib.rs", "mod peer;");
        let parent = ("peer/mod.rs", "mod a; mod b; #[cfg(test)] mod c; pub struct D; fn e() { a::f(); }");
        let found = |b, c| {
            findings_in_member(&[
                root,
                parent,
                ("peer/a.rs", "use super::{D, b};"),
                ("peer/b.rs", b),
                ("peer/c.rs", c),
            ])
        };
        assert_eq!(found("use super::D;", "use super::a;"), "");
        assert_eq!(found("fn b() { super::a::c(); }", "").lines().count(), 2);
        assert_eq!(found("use crate::peer::c;", "use super::a;"), "", "c only contains tests");
    }

    #[test]
    fn direct_file_access_is_reported() {
        let text = "//! x\n#[cfg(test)]\nmod tests;\nuse std::{fs, io};\n";
        assert_eq!(findings("crates/core/wal/src/x.rs", text).len(), 1);
    }

    #[test]
    fn test_that_starts_a_program_directly_is_reported() {
        let text = "//! x\nfn a() { Command::new(\"etcd\"); }\n";
        assert_eq!(findings("crates/core/wal/tests/x.rs", text).len(), 1);
        assert_eq!(findings("crates/dev/bench/src/x.rs", text).len(), 0);
    }

    #[test]
    fn long_file_is_reported() {
        let text = format!("//! x\n{}", "\n".repeat(LINES_MAX));
        assert_eq!(findings("crates/core/raft/src/x.rs", &text).len(), 1);
    }

    #[test]
    fn licence_expressions_are_evaluated() {
        assert!(licence_allowed("MIT OR Apache-2.0"));
        assert!(licence_allowed("MIT/Apache-2.0"));
        assert!(licence_allowed("(MIT OR Apache-2.0) AND Unicode-3.0"));
        assert!(licence_allowed("Apache-2.0 WITH LLVM-exception"));
        assert!(!licence_allowed("GPL-3.0"));
        assert!(!licence_allowed("MIT AND GPL-3.0"));
        assert!(!licence_allowed(""));
    }
}
