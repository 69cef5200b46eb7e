//! The next steps that `init` prints.
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::SystemTime;

use super::clients::{self, Product};
use super::rotation::AUTHORITIES;
use super::texts::{BOOTSTRAP_HOURS, CONFIG_FILE, PEER_PORT, config_file, endpoints, shell_word};
use super::yaml_file::Key;
use super::{Member, Plan, Step, lists, settings};

const INSTALL: &str = "sudo install -o etcd -m 600";
const CLIENTS_THAT_KEEP_THE_CA: &str =
    "the clients that read ca.pem only at their start, such as kube-apiserver";
const INSTALL_AUTHORITIES: &str = "Give each client the ca.pem of its folder. On each member, run in a copy of its folder:\n  \
    sudo install -o etcd -m 600 ca.pem peer-ca.pem /etc/etcd/\n";
const INSTALL_CERTIFICATES: &str = "Give each client its new certificates and keys. On each member, run in a copy of its folder:\n  \
    sudo install -o etcd -m 600 server.pem server.key peer.pem peer.key /etc/etcd/\n";

fn next_step(dir: &Path, step: &str) -> String {
    format!(
        "When all members and clients use these files, run:\n  etcdutl init {} --new-ca={step}\n",
        shell_word(dir)
    )
}

/// `cross_signed_until` is the time until which clients work with the old CA file.
pub fn rotation(dir: &Path, step: Step, cross_signed_until: Option<SystemTime>) -> String {
    let date = cross_signed_until.map(|time| chrono::DateTime::<chrono::Utc>::from(time).date_naive());
    let after_leak = format!("If the key of the old CA has leaked, restart {CLIENTS_THAT_KEEP_THE_CA}");
    match step {
        Step::Trust => format!(
            "The CA files list the old and the new CAs.\n{INSTALL_AUTHORITIES}{after_leak}, after the last step.\n{}",
            next_step(dir, "issue")
        ),
        Step::Issue => {
            let old_clients = match date {
                Some(date) => {
                    format!("The old CA has cross-signed the new one, so the old ca.pem works until {date}.")
                }
                None => format!(
                    "The old CA cannot cross-sign the new one. First restart {CLIENTS_THAT_KEEP_THE_CA}."
                ),
            };
            format!(
                "All certificates are from the new CAs. {old_clients}\n{INSTALL_CERTIFICATES}\
                 An open connection keeps its certificate, so then restart the members one at a time, or the clients.\n\
                 kube-apiserver reloads its certificate. A client that does not needs a restart.\n{}",
                next_step(dir, "retire")
            )
        }
        Step::Retire => format!(
            "The CA files no longer list the old CAs.\n{INSTALL_AUTHORITIES}\
             A client that does not reload ca.pem trusts the old CA until its next restart{}.\n{after_leak}, now.\n",
            date.map_or(String::new(), |date| format!(", which it needs by {date}"))
        ),
    }
}

pub fn adoption(dir: &Path, plan: &Plan) -> String {
    let mut text = format!(
        "Rebuilt {} with new CAs. Its {} has the settings of that member, and the members keep their {CONFIG_FILE}.\n\
         If another member has settings of its own, put its {CONFIG_FILE} into its folder.\n\
         {INSTALL_AUTHORITIES}Without the key of the old CA, clients need the new file. Restart {CLIENTS_THAT_KEEP_THE_CA}.\n\
         Go on only when all have these files.\n{INSTALL_CERTIFICATES}{}",
        shell_word(dir),
        settings::FILE,
        next_step(dir, "retire")
    );
    if plan.backup_url.is_some() {
        let key = shell_word(dir.join(super::BACKUP_KEY));
        text += &format!("Keep a copy of {key}: without it, no backup can be restored.\n");
    }
    if !plan.access.is_empty() {
        let script = shell_word(dir.join(clients::SCRIPT));
        text += &format!(
            "The clients have new passwords. Put the old ones into their files 'password' and run init again. {script} checks them.\n"
        );
    }
    text
}

/// Returns the last step after `--remove`.
pub fn revocation_step(dir: &Path, removed: &[String]) -> String {
    format!(
        "A removed member's certificates stay valid. Last, when it has left, revoke them:\n  etcdutl init {} --revoke={}",
        shell_word(dir),
        removed.join(",")
    )
}

/// What an ordinary run has done.
pub struct Run<'a> {
    pub dir: &'a Path,
    pub changed: &'a [String],
    /// The plan of the previous run.
    pub stored: &'a Plan,
    /// The same without the members and clients that this run drops.
    pub before: &'a Plan,
    pub plan: &'a Plan,
    /// The keys in which each member differs from `settings.yml`.
    pub own_keys: &'a BTreeMap<String, Vec<Key>>,
    /// What to read before the files are installed.
    pub warnings: Vec<String>,
    /// What to do at the end.
    pub last_steps: Vec<String>,
}

fn names(members: &[&Member]) -> String {
    Vec::from_iter(members.iter().map(|member| member.name.as_str())).join(", ")
}

impl Run<'_> {
    /// Returns the written files and the next steps.
    pub fn report(&self) -> String {
        let mut folders: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (folder, file) in self.changed.iter().filter_map(|name| name.rsplit_once('/')) {
            folders.entry(folder).or_default().push(file);
        }
        folders.remove(super::issued::DIR);
        let mut written = Vec::from_iter(
            folders.iter().map(|(folder, files)| format!("Wrote {}: {}", self.path(folder), files.join(" "))),
        );
        if written.is_empty() && self.stored.clients == self.plan.clients && !self.has_written_settings() {
            written.push("Nothing has changed. No certificate is due; --renew renews them anyway.".into());
        }

        let paragraphs = [
            written,
            self.settings(),
            self.warnings.clone(),
            self.installation(&folders),
            self.membership(),
            self.clients(&folders),
            self.precautions(),
            self.last_steps.clone(),
        ];
        let paragraphs =
            paragraphs.iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n") + "\n");
        Vec::from_iter(paragraphs).join("\n")
    }

    /// Returns how to install the configurations that a step of `--new-ca` has changed.
    pub fn changed_settings(&self) -> String {
        let has_changed = |member: &&Member| self.changed.contains(&config_file(member));
        let members = self.plan.members.iter().filter(has_changed);
        let folders = BTreeMap::from_iter(members.map(|member| (member.name.as_str(), vec![CONFIG_FILE])));
        let lines = [self.settings(), self.installation(&folders)].concat();
        if lines.is_empty() { String::new() } else { lines.join("\n") + "\n\n" }
    }

    fn has_written_settings(&self) -> bool {
        self.changed.iter().any(|name| name == settings::FILE)
    }

    fn settings(&self) -> Vec<String> {
        let path = self.path(settings::FILE);
        let mut lines = Vec::new();
        if self.has_written_settings() {
            lines.push(format!(
                "{path} has the settings of all members. To change them, edit it, and run init again."
            ));
        }
        if self.has_written_settings() && self.plan.applied_settings.as_deref() == Some(settings::DEFAULTS) {
            lines.push(
                "It has these limits:\n  \
                 the database may use 2 GiB, unless you set quota-backend-bytes\n  \
                 each Kubernetes namespace may use 25 % of that (prefix-quota)\n  \
                 earlier values of keys are kept for 1 hour (auto-compaction-retention)"
                    .into(),
            );
        }

        for (name, keys) in self.own_keys {
            let keys = Vec::from_iter(keys.iter().map(Key::to_string)).join(", ");
            lines.push(format!("{} keeps its own {keys}.", self.path(&format!("{name}/{CONFIG_FILE}"))));
        }
        if !self.own_keys.is_empty() {
            lines.push(format!(
                "New members get only the values in {path}. A member follows that file again once both have the same value."
            ));
        }
        lines
    }

    fn path(&self, name: &str) -> String {
        shell_word(self.dir.join(name))
    }

    fn is_first(&self) -> bool {
        self.stored.members.is_empty()
    }

    fn new_members(&self) -> Vec<&Member> {
        self.plan.members.iter().filter(|member| self.before.member(&member.name).is_none()).collect()
    }

    /// Returns the instructions that name the files for each machine.
    fn installation(&self, folders: &BTreeMap<&str, Vec<&str>>) -> Vec<String> {
        let mut lines = Vec::new();
        let mut has_changed_settings = false;
        let new = self.new_members();

        for member in self.plan.members.iter().chain(&self.plan.removed) {
            let Member { name, address, .. } = member;
            let Some(files) = folders.get(name.as_str()) else { continue };
            let condition = if self.plan.removed.contains(member) { ", if it still runs" } else { "" };
            lines.push(format!("On {address}{condition}, with a copy of {}:", self.path(name)));
            if new.contains(&member) {
                lines.push(format!("  {INSTALL} {name}/* /etc/etcd/ && rm -r {name}"));
                // Without a members file, the member starts after it has been added.
                if self.plan.has_members_file || !member.joins {
                    lines.push("  sudo systemctl enable --now --no-block etcd".into());
                }
            } else {
                has_changed_settings |= files.contains(&CONFIG_FILE);
                lines.extend(self.update_commands(name, files));
            }
        }

        if has_changed_settings {
            lines.push(
                "diff shows what changes on the machine, and the old file stays as etcd.conf.yml~. If it shows an edit that you\n\
                 need, make that in this folder, and run init again. init does not check the settings, so run this on a machine,\n\
                 and read its warnings: sudo -u etcd etcd --config-file=/etc/etcd/etcd.conf.yml --check-config\n\
                 The new settings need a rolling restart: restart one member at a time, each after\n\
                 'etcdctl member ok-to-stop NAME' has succeeded. With fewer than three members, skip that check."
                    .into(),
            );
        } else if !lines.is_empty() && !self.is_first() {
            lines.push("The running members need no restart.".into());
        }
        lines
    }

    /// Returns the commands that install the changed `files` of a member.
    fn update_commands(&self, name: &str, files: &[&str]) -> Vec<String> {
        let mut commands = Vec::new();
        let mut others = BTreeSet::from_iter(files.iter().map(|file| format!("{name}/{file}")));
        let config = format!("{name}/{CONFIG_FILE}");
        if others.remove(&config) {
            commands.push(format!(
                "  sudo diff /etc/etcd/{CONFIG_FILE} {config} || {INSTALL} -b {config} /etc/etcd/"
            ));
            // A member that lacks a list which its configuration names would refuse all connections.
            let lists = AUTHORITIES.map(|authority| format!("{name}/{}", lists::file(authority)));
            others.extend(lists.into_iter().filter(|list| self.dir.join(list).exists()));
        }

        commands.push(if others.is_empty() {
            format!("  rm -r {name}")
        } else {
            format!("  {INSTALL} {} /etc/etcd/ && rm -r {name}", Vec::from_iter(others).join(" "))
        });
        commands
    }

    fn membership(&self) -> Vec<String> {
        let check = format!("  . {} && etcdctl status", self.path("admin/env"));
        if self.is_first() {
            return vec![
                format!(
                    "Start all members within {BOOTSTRAP_HOURS} hours, while the list permits a bootstrap. Then check the cluster here:"
                ),
                check,
            ];
        }
        if !self.plan.has_members_file {
            return self.membership_by_hand();
        }
        // A conversion has found that the cluster has exactly these members.
        if !self.stored.has_members_file {
            return Vec::new();
        }

        let missing_from = |plan: &Plan, member: &&Member| plan.member(&member.name).is_none();
        let added =
            Vec::from_iter(self.plan.members.iter().filter(|member| missing_from(self.stored, member)));
        let removed =
            Vec::from_iter(self.stored.members.iter().filter(|member| missing_from(self.plan, member)));
        let mut lines = Vec::new();
        if !added.is_empty() {
            lines.push(format!("The leader adds {}.", names(&added)));
        }
        if !removed.is_empty() {
            lines.push(format!(
                "The leader removes {} after 30 seconds, once all listed members are voters. Only then stop a removed member,\n\
                 and delete its folder in {}.",
                names(&removed),
                shell_word(self.dir)
            ));
        }
        if removed.len() == self.stored.members.len() {
            lines.push(format!(
                "No member stays. Before you install these files, give all clients both the old and the new endpoints:\n  {},{}",
                endpoints(&self.stored.members),
                endpoints(&self.plan.members)
            ));
        }
        if !lines.is_empty() {
            lines.push("This list permits no bootstrap. If the cluster has never run, begin again in a new directory.".into());
            lines.push(format!("To follow the change, run here:\n{check}"));
        }
        lines
    }

    fn membership_by_hand(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let new = self.new_members();
        for member in new.iter().filter(|member| member.joins) {
            let Member { name, address, .. } = member;
            if lines.is_empty() {
                lines.push(format!(
                    "This cluster has no members file, which --convert sets up. So add one member at a time, and repeat a command\n\
                     that fails because a member is not ready:\n  . {}",
                    self.path("admin/env")
                ));
            }
            lines.push(format!(
                "  etcdctl member add {name} --learner --peer-urls='{}'\n  \
                 # On {address}: sudo systemctl enable --now --no-block etcd\n  etcdctl member promote {name}",
                member.url(PEER_PORT)
            ));
        }

        if let [Member { name, .. }] = &self.before.members[..]
            && !new.is_empty()
        {
            lines.push(format!(
                "From now on {name} needs 'initial-cluster-state: existing', so that it cannot begin anew after the loss of its disk.\n\
                 If {name} has never run, name all members in one run with a new directory instead."
            ));
        }
        lines
    }

    fn clients(&self, folders: &BTreeMap<&str, Vec<&str>>) -> Vec<String> {
        let mut lines = Vec::new();
        if self.plan.access.iter().any(|(name, access)| self.before.access.get(name) != Some(access)) {
            let script = self.path(clients::SCRIPT);
            lines.push(if self.is_first() {
                format!("Authentication is on from the first start. Once the cluster runs, create the users:\n  {script}")
            } else {
                format!(
                    "Create the users. If a client has a prefix, this turns authentication on, or says why it cannot:\n  {script}"
                )
            });
        }
        for (name, access) in &self.plan.access {
            if access.len() > 1 && !clients::is_limited(access) {
                lines.push(format!("Warning: {name} has the role root, so its prefix does not limit it."));
            }
        }
        for name in self.stored.access.keys().filter(|name| !self.plan.access.contains_key(*name)) {
            lines.push(format!(
                "The user {name} keeps its access until you run 'etcdctl user delete {name}'. Delete its role too, if it has one."
            ));
        }

        for name in &self.plan.clients {
            let place = format!("clients/{name}");
            let Some(files) = folders.get(place.as_str()) else { continue };
            let folder = self.path(&place);
            let has_access = self.plan.access.contains_key(name);
            match Product::of(name).filter(|_| has_access) {
                Some(product) => {
                    lines.push(format!(
                        "Copy the files of {folder} to {} on each machine of {name}.",
                        product.dir()
                    ));
                    let settings = product.settings_file();
                    if !self.before.access.contains_key(name) {
                        lines.push(format!("  Start it with the settings in '{settings}'."));
                    } else if files.contains(&settings) {
                        lines.push(format!(
                            "  It needs the new settings in '{settings}' before the last member that it knows is removed."
                        ));
                    }
                }
                None if files == &["env"] => {
                    lines.push(format!("Give {name} the new settings in {folder}/env."))
                }
                None => lines.push(format!("Give {name} the files of {folder}.")),
            }
            if !has_access && !self.plan.access.is_empty() && !self.before.clients.contains(name) {
                lines.push(format!(
                    "  It has no user. For one, add --client={name}:/PREFIX/ or --client={name}:root."
                ));
            }
        }
        lines
    }

    fn precautions(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.is_first() {
            lines.push(format!(
                "Keep {} safe, and off the members: it can issue certificates.",
                shell_word(self.dir)
            ));
        }

        for name in self.plan.revoking.iter().filter(|name| self.stored.revoking.contains(name)) {
            lines.push(format!(
                "The earlier certificates of {name} are still valid; end them with --revoke={name}."
            ));
        }

        if self.before.backup_url != self.plan.backup_url {
            let share = self.plan.backup_url.as_ref().and_then(|url| url.strip_prefix("file://"));
            if share.is_some_and(|share| !share.starts_with("/mnt/")) {
                lines.push("The backup is not below /mnt, so add its parent to ReadWritePaths= with 'systemctl edit etcd'.".into());
            }
            if self.is_first() {
                lines.push("The new backup key opens no existing backup. For a cluster that has run, use --new-ca or --adopt instead.".into());
            }
            lines.push(format!(
                "Keep a copy of {}: without it, no backup can be restored.",
                self.path(super::BACKUP_KEY)
            ));
        }
        lines
    }
}
