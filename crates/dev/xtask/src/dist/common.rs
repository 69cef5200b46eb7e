//! Writes the files of a release that are common to all architectures.
use std::fs;
use std::path::Path;
use std::process::Command;

use super::tools::{run, write};
use super::{Result, VERSION};

/// Copies the changelog. Its section for this version becomes the release notes.
pub fn write_changelog(source: &Path, dist: &Path) -> Result<()> {
    let changelog =
        fs::read_to_string(source.join("CHANGELOG.md")).map_err(|error| format!("CHANGELOG.md: {error}"))?;
    let has_section = changelog.lines().any(|line| line.split_whitespace().take(2).eq(["##", VERSION]));
    if !has_section {
        return Err(format!("add a section \"## {VERSION}\" to CHANGELOG.md").into());
    }
    write(dist.join("CHANGELOG.md"), changelog)
}

/// Packages the Helm chart as `balsa-VERSION.tgz`. Its default image is the one in the OCI archive.
pub fn write_chart(source: &Path, dist: &Path) -> Result<()> {
    run(Command::new("helm")
        .args(["package", "deploy/helm/balsa", "--version", VERSION, "--app-version", VERSION])
        .arg("--destination")
        .arg(dist)
        .current_dir(source))
}
