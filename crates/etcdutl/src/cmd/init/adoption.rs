//! `--adopt`: rebuilds a lost directory from a copy of a member's `/etc/etcd`.
//!
//! The token and the key of the backup are kept. Members lack the keys of the CAs, so this begins a move to new ones.
use std::path::Path;

use super::rotation::{self, Step};
use super::texts::{self, MEMBERS_FILE, ROOT_PASSWORD_FILE, setting};
use super::{BACKUP_KEY, Folder, Plan, ROOT_PASSWORD, Result, lists};

/// `plan` already has the members that the operator has named. Returns the configuration of the member.
pub fn adopt(folder: &mut Folder, plan: &mut Plan, source: &Path) -> Result<String> {
    let source = Folder::new(source)?;
    let config = source.require("etcd.conf.yml")?;
    if let Some(token) = setting(&config, "initial-cluster-token") {
        plan.token = token.to_owned();
    }

    plan.has_members_file = setting(&config, "members-file").is_some();
    // The leader would remove a member that the operator has forgotten to name.
    if plan.has_members_file && !texts::lists_members(&source.require(MEMBERS_FILE)?, plan) {
        let path = source.path(MEMBERS_FILE);
        return Err(format!(
            "{} lists other members; name exactly those, with their addresses",
            path.display()
        )
        .into());
    }
    if let Some(password) = source.read(ROOT_PASSWORD_FILE)? {
        folder.set(ROOT_PASSWORD, password)?;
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
        if let Some(list) = source.read_bytes(lists::file(name))? {
            folder.set(&format!("ca/{}", lists::file(name)), list)?;
        }
    }
    plan.rotation = Some(Step::Issue);
    plan.knows_all_certificates = false;

    if let Some(member) = setting(&config, "name").and_then(|name| plan.member(name)) {
        folder.set(&texts::config_file(member), config.clone())?;
    }
    Ok(config)
}
