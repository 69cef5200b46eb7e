//! Runs the shell commands in documents, so that tests can check them.

use std::path::Path;
use std::process::Output;

use crate::{external, process, timers};

/// Returns the blocks of shell commands in a Markdown document.
pub fn blocks(document: &str) -> impl Iterator<Item = &str> {
    steps(document).map(|(commands, _)| commands)
}

/// Returns the introduction of a Markdown document, followed by its second-level section `title`.
///
/// # Panics
/// The document has no such section.
#[must_use]
pub fn exercise(document: &str, title: &str) -> String {
    let mut sections = document.split("\n## ");
    let introduction = sections.next().unwrap_or_default();
    let section = sections.find(|section| section.lines().next() == Some(title));
    format!("{introduction}\n## {}", section.unwrap_or_else(|| panic!("no section {title:?}")))
}

/// Returns the blocks of shell commands, each with the `text` block that directly follows it, if there is one.
fn steps(document: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    document.split("```sh\n").skip(1).filter_map(|rest| {
        let (commands, rest) = rest.split_once("```\n")?;
        let output = rest.strip_prefix("```text\n").and_then(|output| output.split("```").next());
        Some((commands, output))
    })
}

/// Runs all commands of a document with [`run`]. A `text` block after a block of commands contains their standard
/// output, in which `…` replaces one or more characters.
///
/// # Panics
/// A command fails, or the output of a block differs.
pub fn check(document: &str, tools: &[(&str, &Path)], dir: &Path) {
    // Separates the output of the blocks.
    let script: String = blocks(document).map(|commands| format!("{commands}printf '\\0'\n")).collect();
    assert!(!script.is_empty(), "the document has no commands");
    let output = run(&script, tools, dir);
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{out}\n{err}");
    for ((commands, expected), printed) in steps(document).zip(out.split_inclusive('\0')) {
        let Some(expected) = expected else { continue };
        assert!(
            matches_pattern(printed.trim_end_matches('\0'), expected),
            "{commands}prints\n{printed}\ninstead of\n{expected}"
        );
    }
}

/// Returns whether `text` equals `pattern`, in which `…` replaces one or more characters.
#[must_use]
pub fn matches_pattern(text: &str, pattern: &str) -> bool {
    // The NUL, which occurs nowhere else, anchors the last piece at the end of the text.
    let (text, pattern) = (format!("{text}\0"), format!("{pattern}\0"));
    let mut pieces = pattern.split('…');
    let Some(mut rest) = pieces.next().and_then(|first| text.strip_prefix(first)) else { return false };
    pieces.all(|piece| {
        let suffixes = rest.char_indices().skip(1).map(|(at, _)| &rest[at..]);
        let found = suffixes.filter_map(|suffix| suffix.strip_prefix(piece)).next();
        rest = found.unwrap_or_default();
        found.is_some()
    })
}

/// Runs a script in `dir` with `bash -e`. `tools` are the programs on its path, with their names. The script has its
/// own loopback network, so all ports are free, and it may mount file systems and create networks. Everything that it
/// starts ends with it.
///
/// # Panics
/// The tools cannot be linked, `ip` or `unshare` is missing, or the system does not allow user namespaces.
#[must_use]
pub fn run(script: &str, tools: &[(&str, &Path)], dir: &Path) -> Output {
    external::require_program("ip");
    let links = dir.join("tools");
    std::fs::create_dir(&links).expect("a new directory");
    for (name, tool) in tools {
        let tool = std::path::absolute(tool).expect("the path of a tool");
        std::os::unix::fs::symlink(tool, links.join(name)).expect("a link to a tool");
    }
    let path = format!("{}:{}", links.display(), std::env::var("PATH").unwrap_or_default());
    let starts_a_cluster =
        ["initial-cluster", "members-file", "kubectl"].iter().any(|word| script.contains(word));
    let isolated = |script: &str| {
        let mut command = process::command("unshare");
        command.args([
            "--map-root-user",
            "--net",
            "--mount",
            "--pid",
            "--fork",
            "--kill-child",
            "bash",
            "-ec",
        ]);
        command.arg(format!("ip link set lo up; {script}")).env("PATH", &path).current_dir(dir);
        command.envs(timers::variables().filter(|_| starts_a_cluster));
        process::output(&mut command, "").expect("unshare")
    };
    let probe = isolated("true");
    assert!(probe.status.success(), "no user namespaces: {}", String::from_utf8_lossy(&probe.stderr));
    isolated(script)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ellipsis_replaces_one_or_more_characters() {
        assert!(matches_pattern("OK\nOK\nm1 leads\n", "OK\n…\nm… leads\n"));
        assert!(matches_pattern("took 1 ms", "took …"));
        assert!(!matches_pattern("m leads", "m… leads"), "no character");
        assert!(!matches_pattern("m1 leads\nOK", "m… leads"), "more output");
        assert!(!matches_pattern("m1 follows", "m… leads"), "other output");
        assert!(!matches_pattern("OK", ""), "unexpected output");
    }
}
