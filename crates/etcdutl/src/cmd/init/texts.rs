//! The settings that `init` writes, and the next steps that it prints.
use std::collections::BTreeMap;
use std::path::Path;

use membership::List;

use super::clients::{self, Product};
use super::{ADMIN, Member, Plan, Step};

pub const CLIENT_PORT: u16 = 2379;
pub const PEER_PORT: u16 = 2380;
pub const MEMBERS_FILE: &str = "members";
pub const ROOT_PASSWORD_FILE: &str = "root.password";
const BOOTSTRAP_HOURS: u64 = 24;

const MEMBERS_FILE_LINES: &str = "# The leader adds, replaces and removes members to match this list.\n\
    members-file: /etc/etcd/members\n";
const RESCUE_FILE_LINES: &str = "# After the loss of a quorum, you approve the recovery with a code in this file.\n\
    rescue-file: /etc/etcd/rescue\n";

fn peer_entry(member: &Member) -> String {
    format!("{}={}", member.name, member.url(PEER_PORT))
}

pub fn members_file(plan: &Plan, permits_bootstrap: bool) -> String {
    // Without a time, the permission would never end.
    let until_s = if permits_bootstrap {
        chrono::Utc::now().timestamp().cast_unsigned() + BOOTSTRAP_HOURS * 3600
    } else {
        0
    };
    format!(
        "# The members of the cluster. Change them with `etcdutl init`, and give all machines the same list.\n\
         # Members without data may begin an empty cluster only before this time:\n{}\n{}\n",
        List::bootstrap_line(until_s),
        Vec::from_iter(plan.members.iter().map(peer_entry)).join("\n")
    )
}

/// Returns whether the members file `text` lists exactly the members of `plan`.
pub fn lists_members(text: &str, plan: &Plan) -> bool {
    let entries = |text: &str| List::parse(text.into()).map(|list| list.to_string());
    entries(text).is_ok_and(|listed| Ok(listed) == entries(&members_file(plan, false)))
}

/// Returns the settings with which a member finds the others.
fn membership_lines(plan: &Plan, member: &Member) -> String {
    let state = if member.joins { "initial-cluster-state: existing\n" } else { "" };
    if plan.has_members_file {
        return format!("{MEMBERS_FILE_LINES}{RESCUE_FILE_LINES}{state}");
    }
    // Members join one at a time, and each must list exactly those that the cluster has by then.
    let earlier = plan.members.iter().take_while(|other| !other.joins || member.joins && other != &member);
    let cluster = Vec::from_iter(earlier.chain(member.joins.then_some(member)).map(peer_entry)).join(",");
    format!(
        "# These count only while the member has no data. It starts a cluster only if all listed members are empty, and the backup\n\
         # has no history. Otherwise it joins a cluster that has added it, or logs what it waits for.\n\
         auto-bootstrap: true\ninitial-cluster: {cluster}\n{state}"
    )
}

pub fn config(plan: &Plan, member: &Member, has_root_password: bool) -> String {
    let (name, token) = (&member.name, &plan.token);
    let [client, peer] = [CLIENT_PORT, PEER_PORT].map(|port| member.url(port));
    let [mut listen_client, listen_peer] = [CLIENT_PORT, PEER_PORT].map(|port| member.listen_url(port));
    let mut metrics = "";
    if !member.is_on_loopback() {
        metrics = "# Metrics and probes without certificates. For other machines, listen on 0.0.0.0.\n\
                   listen-metrics-urls: http://127.0.0.1:2381\n";
        // Otherwise the member listens on all addresses.
        if listen_client == client {
            listen_client += ",https://127.0.0.1:2379";
        }
    }
    let membership = membership_lines(plan, member);
    let authentication = if has_root_password {
        "\n# A new cluster enables authentication before it serves clients.\nroot-password-file: /etc/etcd/root.password\n"
    } else {
        ""
    };
    format!(
        r#"# Settings of this member. The keys are the flags of `etcd --help`. Apply changes with `systemctl restart etcd`.
name: "{name}"
data-dir: /var/lib/etcd/{name}
listen-client-urls: {listen_client}
advertise-client-urls: {client}
listen-peer-urls: {listen_peer}
initial-advertise-peer-urls: {peer}
{metrics}
{membership}initial-cluster-token: {token}
{authentication}
client-transport-security:
  cert-file: /etc/etcd/server.pem
  key-file: /etc/etcd/server.key
  trusted-ca-file: /etc/etcd/ca.pem
  client-cert-auth: true
peer-transport-security:
  cert-file: /etc/etcd/peer.pem
  key-file: /etc/etcd/peer.key
  trusted-ca-file: /etc/etcd/peer-ca.pem
  client-cert-auth: true

# A damaged database is replaced by a copy from another member.
auto-repair: true
# Earlier values of keys are kept for an hour.
auto-compaction-mode: periodic
auto-compaction-retention: 1h
# No namespace of Kubernetes can fill the database.
prefix-quota: ["/registry/**/=25%"]
"#
    )
}

const LIMITS: &str = "The new etcd.conf.yml has these limits. Give all members the same values:\n  \
    the database may use 2 GiB, unless you add quota-backend-bytes\n  \
    each Kubernetes namespace may use 25 % of that (prefix-quota)\n  \
    earlier values of keys are kept for 1 hour (auto-compaction-retention)";

/// Returns the value of a top-level key that is on one line, as `init` writes it.
pub fn setting<'a>(config: &'a str, key: &str) -> Option<&'a str> {
    let rest = config.lines().rev().find_map(|line| line.strip_prefix(key)?.strip_prefix(':'))?;
    let value = rest.split(" #").next()?.trim().trim_matches(['"', '\'']);
    (!value.is_empty()).then_some(value)
}

/// Returns what the settings of an earlier release lack for a members file.
pub fn conversion_lines(config: &str) -> Result<String, &'static str> {
    let mut lines = String::new();
    if !has_key(config, "members-file") {
        lines += "\n# With a members file, initial-cluster is ignored.\n";
        lines += MEMBERS_FILE_LINES;
    } else if setting(config, "members-file").is_none_or(|path| !path.ends_with("/members")) {
        return Err("it names another members-file; change that to /etc/etcd/members");
    }
    if !has_key(config, "rescue-file") {
        lines += if lines.is_empty() { "\n" } else { "" };
        lines += RESCUE_FILE_LINES;
    }
    Ok(lines)
}

fn has_key(config: &str, key: &str) -> bool {
    config
        .lines()
        .any(|line| line.split(':').next().is_some_and(|name| name.trim_matches([' ', '"', '\'']) == key))
}

/// A member that has begun alone lists nobody to ask, so its settings must say when the cluster has grown.
pub fn missing_growth_lines(config: &str, plan: &Plan) -> &'static str {
    let founders = plan.members.iter().filter(|member| !member.joins).count();
    let has_grown = founders == 1 && plan.members.len() > 1;
    if has_grown && has_key(config, "auto-bootstrap") && !has_key(config, "initial-cluster-state") {
        "\n# The cluster has grown, so this member must not found it again after the loss of its disk.\n\
         initial-cluster-state: existing\n"
    } else {
        ""
    }
}

pub fn missing_backup_lines(config: &str, url: &str) -> String {
    let lines = [("backup-url", url), ("backup-key-file", "/etc/etcd/backup.key")]
        .into_iter()
        .filter(|(key, _)| !has_key(config, key));
    lines.map(|(key, value)| format!("\n{key}: {}\n", serde_json::Value::from(value))).collect()
}

pub fn shell_word(word: impl AsRef<Path>) -> String {
    let text = word.as_ref().to_string_lossy();
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:".contains(c));
    if is_plain { text.into() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

pub fn endpoints(members: &[Member]) -> String {
    Vec::from_iter(members.iter().map(|member| member.url(CLIENT_PORT))).join(",")
}

pub fn env(plan: &Plan, dir: &Path, user: &str) -> String {
    let endpoints = endpoints(&plan.members);
    let [ca, cert, key, backup_key] =
        ["ca.pem", &format!("{user}.pem"), &format!("{user}.key"), "backup.key"]
            .map(|file| shell_word(dir.join(file)));
    let mut text = format!(
        "# Load this file into your shell with `.` or `source`. If you move the folder, change the paths.\n\
         export ETCDCTL_ENDPOINTS='{endpoints}'\nexport ETCDCTL_CACERT={ca}\nexport ETCDCTL_CERT={cert}\nexport ETCDCTL_KEY={key}\n"
    );
    if let Some(url) = plan.backup_url.as_ref().filter(|_| user == ADMIN) {
        text += &format!(
            "export ETCDUTL_BACKUP_URL={}\nexport ETCDUTL_BACKUP_KEY_FILE={backup_key}\n",
            shell_word(url)
        );
    } else {
        // The shell may have loaded the file of another cluster before.
        text += "unset ETCDUTL_BACKUP_URL ETCDUTL_BACKUP_KEY_FILE\n";
    }
    text
}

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

pub fn rotation_report(dir: &Path, step: Step, plan: &Plan) -> String {
    let has_api_server = plan.clients.iter().any(|name| Product::of(name) == Some(Product::KubeApiserver));
    let api_server = if has_api_server { ", such as kube-apiserver" } else { "" };
    match step {
        Step::Trust => format!(
            "The CA files list the old and the new CAs.\n{INSTALL_AUTHORITIES}\
             Restart the clients that read ca.pem only at their start{api_server}.\n{}",
            next_step(dir, "issue")
        ),
        Step::Issue => format!(
            "All certificates are from the new CAs.\n{INSTALL_CERTIFICATES}\
             Restart the clients that keep their connections open{api_server}.\n{}",
            next_step(dir, "retire")
        ),
        Step::Retire => format!(
            "The CA files no longer list the old CAs.\n{INSTALL_AUTHORITIES}\
             A client that does not reload ca.pem trusts the old CA until its next restart.\n"
        ),
    }
}

pub fn adoption_report(dir: &Path, plan: &Plan) -> String {
    let mut text = format!(
        "Rebuilt {} with new CAs. The members keep their etcd.conf.yml; copy yours over the generated ones.\n\
         {INSTALL_AUTHORITIES}Go on only when all have these files.\n{INSTALL_CERTIFICATES}{}",
        shell_word(dir),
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

/// What an ordinary run has done.
pub struct Run<'a> {
    pub dir: &'a Path,
    pub changed: &'a [String],
    /// The plan of the previous run.
    pub stored: &'a Plan,
    /// The same without the members and clients that this run drops.
    pub before: &'a Plan,
    pub plan: &'a Plan,
}

fn names(members: &[&Member]) -> String {
    Vec::from_iter(members.iter().map(|member| member.name.as_str())).join(", ")
}

impl Run<'_> {
    /// Returns the written files and the next steps.
    pub fn report(&self) -> String {
        if self.changed.is_empty() {
            return "Nothing has changed. No certificate is due; --renew renews them anyway.\n".into();
        }
        let mut folders: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (folder, file) in self.changed.iter().filter_map(|name| name.rsplit_once('/')) {
            folders.entry(folder).or_default().push(file);
        }
        folders.remove(super::pki::REPLACED);
        let written =
            folders.iter().map(|(folder, files)| format!("Wrote {}: {}", self.path(folder), files.join(" ")));

        let limits = (!self.new_members().is_empty()).then(|| LIMITS.to_owned());
        let paragraphs = [
            written.collect(),
            Vec::from_iter(limits),
            self.installation(&folders),
            self.membership(),
            self.clients(&folders),
            self.precautions(),
        ];
        let paragraphs =
            paragraphs.iter().filter(|lines| !lines.is_empty()).map(|lines| lines.join("\n") + "\n");
        Vec::from_iter(paragraphs).join("\n")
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

    /// Says which files go to which machine.
    fn installation(&self, folders: &BTreeMap<&str, Vec<&str>>) -> Vec<String> {
        const INSTALL: &str = "sudo install -o etcd -m 600";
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
                has_changed_settings |= files.contains(&"etcd.conf.yml");
                let files = Vec::from_iter(files.iter().map(|file| format!("{name}/{file}"))).join(" ");
                lines.push(format!("  {INSTALL} {files} /etc/etcd/ && rm -r {name}"));
            }
        }
        if has_changed_settings {
            lines.push(
                "First merge etcd.conf.yml with your edits on the machine. Then restart one member at a time, each after\n\
                 'etcdctl member ok-to-stop NAME' has succeeded. With fewer than three members, skip that check."
                    .into(),
            );
        } else if !lines.is_empty() && !self.is_first() {
            lines.push("The running members need no restart.".into());
        }
        lines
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
            lines.push(format!(
                "The leader adds {}. First copy your own settings into the new etcd.conf.yml.",
                names(&added)
            ));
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
                    "Create the users. If authentication is off, run 'etcdctl auth enable' once every client has a user.\n  {script}"
                )
            });
        }
        for name in self.stored.access.keys().filter(|name| !self.plan.access.contains_key(*name)) {
            lines.push(format!(
                "The user {name} keeps its access until you run 'etcdctl user delete {name}'."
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
