//! Checks that `cargo test --workspace` compiles no dependency of `cargo run` again.
use std::collections::BTreeSet;
use std::error::Error;
use std::path::Path;

pub fn check(root: &Path, found: &mut Vec<String>) -> Result<(), Box<dyn Error>> {
    // The lists in crates/dev/features are those of Linux.
    if !cfg!(target_os = "linux") {
        return Ok(());
    }

    let of_tests = builds(root, "--workspace")?;
    for (package, features) in builds(root, "--edges=no-dev")? {
        for (_, others) in of_tests.iter().filter(|(other, others)| *other == package && *others != features)
        {
            found.push(format!(
                "{package}: compiled with [{features}] and with [{others}]; add the difference to \
                 crates/dev/features/Cargo.toml"
            ));
        }
    }
    Ok(())
}

/// Returns each package with each list of features that cargo compiles it with.
fn builds(root: &Path, selection: &str) -> Result<BTreeSet<(String, String)>, Box<dyn Error>> {
    let tree =
        super::cargo(root, &["tree", "--color=never", "--prefix=none", "--format={p}|{f}", selection])?;
    let builds = tree.lines().filter_map(|line| line.trim_end_matches(" (*)").split_once('|'));
    Ok(builds.map(|(package, features)| (package.into(), features.into())).collect())
}
