//! The servers that members run, and the settings that depend on them.
use std::path::{Path, PathBuf};

use cluster::Lived;
use cluster::lived::{self, Trait};
use cluster::reference::Version;

use crate::Result;
use crate::sandbox::DIR;

/// Returns the limit of Balsa's members in a round.
pub fn memory_limit_bytes(lived: &Lived) -> u64 {
    if lived.has(Trait::MemoryLimit) { lived::MEMORY_LIMIT_BYTES } else { 256 << 20 }
}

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
        match Version::of(&path)? {
            Version { minor: ..5, .. } => Err(format!("{} is older than etcd 3.5", path.display()).into()),
            Version { minor, is_balsa, .. } => Ok(Program { path, go_minor: (!is_balsa).then_some(minor) }),
        }
    }

    pub fn is_balsa(&self) -> bool {
        self.go_minor.is_none()
    }

    /// Returns the environment variables that configure this program in a cluster of `programs`.
    pub fn variables(&self, programs: &[Program], lived: &Lived) -> Vec<(String, String)> {
        let mut variables = Vec::new();
        let mut set = |name: &str, value: &str| variables.push((format!("ETCD_{name}"), value.to_owned()));
        // A member that is down for a few seconds needs a snapshot.
        let prefix = if self.go_minor == Some(5) { "EXPERIMENTAL_" } else { "" };
        set("SNAPSHOT_COUNT", "200");
        set(&format!("{prefix}SNAPSHOT_CATCHUP_ENTRIES"), "200");
        if self.is_balsa() {
            set("AUTO_REPAIR", "true");
            set("PREFIX_QUOTA", &format!("{}=2MB", crate::load::FLOOD));
            set("MEMORY_LIMIT_BYTES", &memory_limit_bytes(lived).to_string());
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

    const BALSA: Option<u32> = None;

    fn program(go_minor: Option<u32>) -> Program {
        Program { path: "etcd".into(), go_minor }
    }

    #[test]
    fn only_balsa_emulates_the_version_of_go_etcd() {
        let emulated = |versions: [Option<u32>; 2]| {
            let programs = versions.map(program);
            let mut variables = programs[0].variables(&programs, &Lived::default()).into_iter();
            variables.find(|(name, _)| name == "ETCD_EMULATED_VERSION").map(|(_, value)| value)
        };
        assert_eq!(emulated([BALSA, Some(5)]).as_deref(), Some("3.5"));
        assert_eq!(emulated([Some(5), BALSA]), None);
        assert_eq!(emulated([BALSA, BALSA]), None);
    }

    #[test]
    fn two_minor_versions_of_go_etcd_are_refused() {
        assert!(check_mix(&[BALSA, Some(5), Some(5)].map(program)).is_ok());
        assert!(check_mix(&[BALSA, Some(5), Some(6)].map(program)).is_err());
    }
}
