//! `--adopt`: rebuilds a lost directory from a copy of a member's `/etc/etcd`.
//!
//! The token and the key of the backup are kept. Members lack the keys of the CAs, so this begins a move to new ones.
use std::path::Path;

use super::rotation::{self, Step};
use super::{BACKUP_KEY, Folder, Plan, Result};

pub fn adopt(folder: &mut Folder, plan: &mut Plan, source: &Path) -> Result<()> {
    let source = Folder::new(source)?;
    let config = source.require("etcd.conf.yml")?;
    if let Some(token) = setting(&config, "initial-cluster-token") {
        plan.token = token.to_owned();
    }

    plan.backup_url = setting(&config, "backup-url").map(String::from);
    let key_file =
        setting(&config, "backup-key-file").and_then(|path| path.rsplit('/').next()).unwrap_or("backup.key");
    // The URL may be set elsewhere, and a later --backup-url must not create a second key.
    if plan.backup_url.is_some() || source.read(key_file)?.is_some() {
        folder.set(BACKUP_KEY, source.require(key_file)?)?;
    }

    for name in rotation::AUTHORITIES {
        folder.set(&rotation::old_file(name), source.require(&format!("{name}.pem"))?)?;
    }
    plan.rotation = Some(Step::Issue);
    Ok(())
}

/// Returns the value of a top-level key that is on one line, as `init` writes it.
fn setting<'a>(config: &'a str, key: &str) -> Option<&'a str> {
    let rest = config.lines().rev().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'))?;
    let value = rest.split(" #").next()?.trim().trim_matches(['"', '\'']);
    (!value.is_empty()).then_some(value)
}
