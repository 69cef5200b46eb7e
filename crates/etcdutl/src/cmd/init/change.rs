//! Writes the certificates, settings and secrets of all members and clients.
use std::collections::BTreeMap;

use rand::{RngExt, rand_core::UnwrapErr, rngs::SysRng};

use super::clients::{self, Product};
use super::pki::{Authority, Subject, Validity};
use super::revocation::Revocation;
use super::settings::{self, Settings};
use super::texts::{self, MEMBERS_FILE, ROOT_PASSWORD_FILE};
use super::yaml_file::Key;
use super::{ADMIN, BACKUP_KEY, Folder, Mode, Plan, ROOT_PASSWORD, Result, issued, lists, read_config};

/// What a run changes.
pub(super) struct Change<'a> {
    pub mode: Mode,
    /// The members and clients that keep their keys.
    pub before: &'a Plan,
    pub plan: &'a Plan,
    pub validity: Validity,
    pub revocation: &'a Revocation,
    /// Whether the administrator may get a new key.
    pub is_admin_new: bool,
}

impl Change<'_> {
    /// Writes the files of all members and clients. Returns the keys in which each member differs from the settings.
    pub fn write(
        &self,
        folder: &mut Folder,
        settings: &Settings,
        [clients, peers]: [&Authority; 2],
    ) -> Result<BTreeMap<String, Vec<Key>>> {
        self.write_certificates(folder, [clients, peers])?;
        let own_keys = self.write_configs(folder, settings)?;
        self.write_secrets(folder)?;
        for authority in [clients, peers] {
            lists::write(folder, self.plan, authority, &self.revocation.certificates)?;
        }
        if self.plan.has_members_file {
            write_members_files(folder, self.plan, self.mode)?;
        }

        self.write_users(folder, clients)?;
        clients::write(folder, self.plan)?;
        issued::record(folder, self.plan)?;
        Ok(own_keys)
    }

    fn validity_for(&self, name: &str) -> Validity {
        let is_rekeyed = self.revocation.rekeyed.iter().any(|rekeyed| rekeyed == name);
        Validity { replaces_keys: self.validity.replaces_keys || is_rekeyed, ..self.validity }
    }

    fn write_certificates(&self, folder: &mut Folder, [clients, peers]: [&Authority; 2]) -> Result<()> {
        for member in &self.plan.members {
            let name = &member.name;
            let earlier = self.before.member(name);
            let renews = self.validity.renews || earlier != Some(member);
            let validity = Validity { renews, ..self.validity_for(name) };

            for (authority, role) in [(clients, "server"), (peers, "peer")] {
                let subject = (Subject::Name(&format!("{name}-{role}")), member.certified_addresses(role));
                authority.issue(folder, [name, role], subject, earlier.is_none(), validity)?;
            }
        }
        Ok(())
    }

    /// Returns the keys in which each member differs from the settings.
    fn write_configs(&self, folder: &mut Folder, settings: &Settings) -> Result<BTreeMap<String, Vec<Key>>> {
        let mut own_keys = BTreeMap::new();
        for member in &self.plan.members {
            let path = texts::config_file(member);
            let generated = settings::generate(folder, self.plan, member)?;
            let config = match read_config(folder, member)? {
                Some(config) => settings.update(config, &generated),
                None => settings.create(&generated),
            };
            let config = config.and_then(|config| self.complete_config(config, &generated));
            let config = config.map_err(|error| format!("{path}: {error}"))?;

            own_keys.insert(member.name.clone(), settings.own_keys(&config, &generated));
            folder.set(&path, config)?;
        }
        own_keys.retain(|_, keys| !keys.is_empty());
        Ok(own_keys)
    }

    /// Names the files that the configuration of a new member expects beside it, and that `init` does not write.
    pub fn missing_files(&self, folder: &Folder) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        for member in self.plan.members.iter().filter(|member| self.before.member(&member.name).is_none()) {
            let name = &member.name;
            for file in texts::required_files(&folder.require(&texts::config_file(member))?) {
                if folder.read_bytes(&format!("{name}/{file}"))?.is_none() {
                    warnings.push(format!(
                        "Warning: {name} also needs /etc/etcd/{file}; put that file into its folder."
                    ));
                }
            }
        }
        Ok(warnings)
    }

    /// Adds the keys that a configuration of an earlier run lacks.
    fn complete_config(&self, mut config: String, generated: &str) -> std::result::Result<String, String> {
        if let Some(url) = &self.plan.backup_url {
            config += &texts::missing_backup_lines(&config, url);
        }
        if !self.plan.has_members_file {
            config += texts::missing_growth_lines(&config, self.plan);
        } else if !self.before.has_members_file {
            config += &texts::conversion_lines(&config)?;
        }
        if self.revocation.certificates.is_empty() { Ok(config) } else { lists::enable(config, generated) }
    }

    /// Gives each member the root password and the key of the backup.
    fn write_secrets(&self, folder: &mut Folder) -> Result<()> {
        let new_key = || Ok(backup::Keys::format(UnwrapErr(SysRng).random()).1);
        let is_backup_new = self.before.backup_url.is_none();
        let backup_key = match self.plan.backup_url {
            Some(_) => Some(folder.key(BACKUP_KEY, is_backup_new, new_key)?),
            None => None,
        };
        if backup_key.as_ref().is_some_and(|key| backup::Keys::parse(key).is_err()) {
            return Err(format!("{BACKUP_KEY} is not a key; restore it from a member").into());
        }

        let root_password = folder.read(ROOT_PASSWORD)?;
        for member in &self.plan.members {
            let name = &member.name;
            if let Some(password) = &root_password
                && folder.require(&texts::config_file(member))?.contains(ROOT_PASSWORD_FILE)
            {
                folder.set(&format!("{name}/{ROOT_PASSWORD_FILE}"), password.clone())?;
            }
            if let Some(key) = &backup_key {
                folder.key(&format!("{name}/backup.key"), true, || Ok(key.clone()))?;
            }
        }
        Ok(())
    }

    /// Gives the administrator and each client their certificates and their `env`.
    fn write_users(&self, folder: &mut Folder, clients: &Authority) -> Result<()> {
        let admin = (Subject::Name(ADMIN), Vec::new());
        clients.issue(folder, ["admin", ADMIN], admin, self.is_admin_new, self.validity_for(ADMIN))?;
        folder.set("admin/env", texts::env(self.plan, &folder.path("admin"), ADMIN))?;

        for name in &self.plan.clients {
            let place = format!("clients/{name}");
            let is_new = !self.before.clients.contains(name);
            clients.issue(
                folder,
                [&place, name],
                (Subject::Name(name), Vec::new()),
                is_new,
                self.validity,
            )?;

            // The API server never uses the JSON gateway.
            let file = format!("{name}-http");
            let is_api_server = Product::of(name) == Some(Product::KubeApiserver);
            if !is_api_server || folder.read(&format!("{place}/{file}.pem"))?.is_some() {
                clients.issue(
                    folder,
                    [&place, &file],
                    (Subject::Unit(&file), Vec::new()),
                    true,
                    self.validity,
                )?;
            }
            folder.set(&format!("{place}/env"), texts::env(self.plan, &folder.path(&place), name))?;
        }
        Ok(())
    }
}

/// Gives all members the list. Only the first list permits a bootstrap, because a later one may name only empty machines.
fn write_members_files(folder: &mut Folder, plan: &Plan, mode: Mode) -> Result<()> {
    let creates_cluster = mode == Mode::Bootstrap;
    let list = texts::members_file(plan, creates_cluster);
    for member in plan.members.iter().chain(&plan.removed) {
        let path = format!("{}/{MEMBERS_FILE}", member.name);
        let is_current = folder.read(&path)?.is_some_and(|file| texts::lists_members(&file, plan));
        if creates_cluster || !is_current {
            folder.set(&path, list.clone())?;
        }
    }
    Ok(())
}
