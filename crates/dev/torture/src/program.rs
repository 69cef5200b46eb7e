//! The servers that members run, and the settings that depend on them.
use std::path::{Path, PathBuf};

use cluster::process;

use crate::Result;
use crate::sandbox::{self, DIR};

pub const MEMORY_LIMIT_BYTES: u64 = 256 << 20;

/// A build of Balsa or of Go etcd.
#[derive(Clone)]
pub struct Program {
    pub path: PathBuf,
    /// The minor version of Go etcd 3, or `None` for Balsa.
    pub go_minor: Option<u32>,
}

impl Program {
    pub fn identify(path: &Path) -> Result<Program> {
        let path = std::path::absolute(path)?;
        let version = sandbox::output(process::command(&path).arg("--version"), "")?;
        Program::from_version(&path, &version)
            .ok_or_else(|| format!("{} is neither Balsa nor Go etcd 3.5 or later", path.display()).into())
    }

    fn from_version(path: &Path, version: &str) -> Option<Program> {
        let minor = version.split_once("etcd Version: 3.")?.1.split('.').next()?.parse().ok()?;
        let go_minor = (!version.contains("Balsa Version")).then_some(minor);
        (minor >= 5).then(|| Program { path: path.to_owned(), go_minor })
    }

    pub fn is_balsa(&self) -> bool {
        self.go_minor.is_none()
    }

    /// Returns the environment variables that configure this program in a cluster of `programs`.
    pub fn variables(&self, programs: &[Program], has_short_log: bool) -> Vec<(String, String)> {
        let mut variables = Vec::new();
        let mut set = |name: &str, value: &str| variables.push((format!("ETCD_{name}"), value.to_owned()));
        if has_short_log {
            // A member that is down for a few seconds needs a snapshot.
            let prefix = if self.go_minor == Some(5) { "EXPERIMENTAL_" } else { "" };
            set("SNAPSHOT_COUNT", "200");
            set(&format!("{prefix}SNAPSHOT_CATCHUP_ENTRIES"), "200");
        }
        if self.is_balsa() {
            set("AUTO_REPAIR", "true");
            set("PREFIX_QUOTA", &format!("{}=2MB", crate::load::FLOOD));
            set("MEMORY_LIMIT_BYTES", &MEMORY_LIMIT_BYTES.to_string());
            set("BACKUP_URL", &format!("file://{DIR}/backup"));
            set("BACKUP_KEY_FILE", &format!("{DIR}/backup.key"));
            set("BACKUP_INTERVAL", "1s");
            set("BACKUP_BASE_INTERVAL", "1m");
            if let Some(minor) = programs.iter().find_map(|program| program.go_minor) {
                set("EMULATED_VERSION", &format!("3.{minor}"));
            }
        }
        variables
    }
}

/// Fails if switches between `programs` could raise the cluster version, because the older one would then not start.
pub fn check_mix(programs: &[Program]) -> Result {
    let minors = || programs.iter().filter_map(|program| program.go_minor);
    if minors().min() != minors().max() {
        return Err("all builds of Go etcd in a cluster must have the same minor version".into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BALSA: &str = "3.7.1\nBalsa Version: 0.1.0";

    fn program(version: &str) -> Program {
        Program::from_version(Path::new("etcd"), &format!("etcd Version: {version}\n")).unwrap()
    }

    #[test]
    fn only_balsa_emulates_the_version_of_go_etcd() {
        let emulated = |versions: [&str; 2]| {
            let programs = versions.map(program);
            let mut variables = programs[0].variables(&programs, true).into_iter();
            variables.find(|(name, _)| name == "ETCD_EMULATED_VERSION").map(|(_, value)| value)
        };
        assert_eq!(emulated([BALSA, "3.5.16"]).as_deref(), Some("3.5"));
        assert_eq!(emulated(["3.5.16", BALSA]), None);
        assert_eq!(emulated([BALSA, BALSA]), None);
    }

    #[test]
    fn two_minor_versions_of_go_etcd_are_refused() {
        assert!(check_mix(&[BALSA, "3.5.16", "3.5.36"].map(program)).is_ok());
        assert!(check_mix(&[BALSA, "3.5.16", "3.6.17"].map(program)).is_err());
    }
}
