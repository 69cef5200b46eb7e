//! The group of tests that need a foreign program or privileges.
//!
//! Such a test has the attribute `#[ignore = "external: what it needs"]`. An ordinary run shows it as ignored. CI asks
//! for it, and it then fails if something is missing. A test that lacks the attribute fails on every machine.

use crate::process;

/// Programs that every Linux system has.
const BASE_PROGRAMS: &[&str] = &["bash", "cp", "env", "find", "grep", "id", "mv", "sh", "sleep", "sync"];

/// Returns whether this run of tests includes the ignored ones. Nextest passes the flag only to those.
#[must_use]
pub fn is_selected() -> bool {
    std::env::args().any(|argument| argument == "--ignored" || argument == "--include-ignored")
}

/// States that the current test needs something that a newcomer may not have. Does nothing in other programs.
///
/// # Panics
/// The test is not in the group.
#[track_caller]
pub fn require(what: &str) {
    assert!(
        process::test_program().is_none() || is_selected(),
        "this test needs {what}; mark it with #[ignore = \"external: {what}\"]"
    );
}

/// Like [`require`], for a program in `PATH`. [`process::command`] calls this; a test calls it for those of a script.
///
/// # Panics
/// The test is not in the group, or the program is not installed.
#[track_caller]
pub fn require_program(name: &str) {
    if name.contains('/') || BASE_PROGRAMS.contains(&name) || process::test_program().is_none() {
        return;
    }
    require(name);
    assert!(process::is_installed(name), "install {name}; docs/testing.md names the packages");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "no-such-program")]
    fn test_that_lacks_a_program_fails() {
        drop(process::command("no-such-program"));
    }
}
