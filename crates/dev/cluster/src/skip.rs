//! Reports tests that cannot run on this machine.

use std::fmt::Display;
use std::io::Write;

use crate::process;

/// Reports that the current test is skipped because a program is missing.
///
/// # Panics
/// The environment variable `CI` is set. In CI, all programs must be installed.
pub fn missing(program: impl Display) {
    assert!(std::env::var_os("CI").is_none(), "this test must not be skipped in CI: {program}");
    report(program);
}

/// Returns whether `program` is missing, and if so reports that the current test is skipped. `package` is the Debian
/// package that contains the program.
///
/// # Panics
/// As [`missing`].
#[must_use]
pub fn is_missing(program: &str, package: &str) -> bool {
    let is_missing = !process::is_installed(program);
    if is_missing {
        missing(format!("{program} is not installed (apt-get install {package})"));
    }
    is_missing
}

/// Reports that the current test is skipped because the system does not permit what it needs, such as mounting a file
/// system.
pub fn not_permitted(reason: impl Display) {
    report(reason);
}

fn report(reason: impl Display) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let line = format!("skipped {test}: {reason}\n");
    // `eprintln` would only be shown if the test fails.
    let _ = std::io::stderr().write_all(line.as_bytes());
    // Nextest hides even that, so `.ci/run` collects the lines in a file.
    if let Some(path) = std::env::var_os("BALSA_SKIPPED") {
        let file = std::fs::File::options().create(true).append(true).open(path);
        let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
    }
}
