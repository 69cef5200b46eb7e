//! What `revert` and `console` need to read earlier states.
use bulk::Backup;
use kubernetes::registry::Registry;
use offline::backup_defaults;

use crate::failure::Failure;
use crate::flag::{Flag, Flags, Kind, flag};

pub const BACKUP_URL: Flag =
    flag("backup-url", Kind::Text, "", "read earlier states from this continuous backup");
pub const BACKUP_KEY_FILE: Flag =
    flag("backup-key-file", Kind::Text, "", "file with the keys of an encrypted backup");
pub const BACKUP_CLOUD_METADATA: Flag = flag(
    "backup-cloud-metadata",
    Kind::Bool,
    "false",
    "permit asking the cloud's metadata service for credentials",
);
pub const KUBERNETES_PREFIX: Flag =
    flag("kubernetes-prefix", Kind::Text, "/registry", "--etcd-prefix of the Kubernetes API server");

/// Largest response unless `--max-recv-bytes` is set. A scan continues with smaller pages.
pub const RESPONSE_BYTES_MAX: usize = 256 << 20;

pub fn registry(flags: &Flags) -> Registry {
    Registry::new(flags.text(KUBERNETES_PREFIX.name))
}

/// Returns the backup that the flags name, and completes the flags for its access from the environment. `dependent` are
/// further flags that need a backup.
pub fn backup(flags: &mut Flags, dependent: &[&str]) -> Result<Option<Backup>, Failure> {
    if !flags.changed(BACKUP_URL.name) {
        let mut names = dependent.iter().chain([&BACKUP_KEY_FILE.name, &BACKUP_CLOUD_METADATA.name]);
        return match names.find(|name| flags.changed(name)) {
            Some(name) => Err(Failure::args(format!(
                "--{name} needs --backup-url; a cluster and a snapshot only have revisions"
            ))),
            None => Ok(None),
        };
    }
    if flags.changed("snapshot") {
        return Err(Failure::args("give only one of --snapshot and --backup-url"));
    }

    backup_defaults::fill(flags, BACKUP_KEY_FILE.name, backup_defaults::KEY_FILE)?;
    backup_defaults::fill(flags, BACKUP_CLOUD_METADATA.name, backup_defaults::CLOUD_METADATA)?;
    let access = vec![
        format!("--key-file={}", flags.text(BACKUP_KEY_FILE.name)),
        format!("--cloud-metadata={}", flags.is_on(BACKUP_CLOUD_METADATA.name)),
    ];
    Ok(Some(Backup { url: flags.text(BACKUP_URL.name).to_owned(), flags: access, shares_stderr: false }))
}
