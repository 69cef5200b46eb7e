//! The texts of the files that `init` writes.
use std::collections::BTreeSet;
use std::path::Path;

use membership::List;

use super::{ADMIN, Member, Plan};

pub const CLIENT_PORT: u16 = 2379;
pub const PEER_PORT: u16 = 2380;
pub const MEMBERS_FILE: &str = "members";
pub const ROOT_PASSWORD_FILE: &str = "root.password";
pub const CONFIG_FILE: &str = "etcd.conf.yml";
pub const BOOTSTRAP_HOURS: u64 = 24;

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
    let earlier = plan.members.iter().take_while(|other| !other.joins || (member.joins && other != &member));
    let cluster = Vec::from_iter(earlier.chain(member.joins.then_some(member)).map(peer_entry)).join(",");
    format!(
        "# These count only while the member has no data. It starts a cluster only if all listed members are empty, and the backup\n\
         # has no history. Otherwise it joins a cluster that has added it, or logs what it waits for.\n\
         auto-bootstrap: true\ninitial-cluster: {cluster}\n{state}"
    )
}

pub fn config_file(member: &Member) -> String {
    format!("{}/{CONFIG_FILE}", member.name)
}

pub fn config(plan: &Plan, member: &Member, has_root_password: bool) -> String {
    let name = &member.name;
    let token = &plan.token;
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
# Make them in the folder of `etcdutl init`: in settings.yml for all members, or in this file for one.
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
  crl-file: /etc/etcd/revoked-clients.crl
peer-transport-security:
  cert-file: /etc/etcd/peer.pem
  key-file: /etc/etcd/peer.key
  trusted-ca-file: /etc/etcd/peer-ca.pem
  client-cert-auth: true
  crl-file: /etc/etcd/revoked-peers.crl
"#
    )
}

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
        if lines.is_empty() {
            lines += "\n";
        }
        lines += RESCUE_FILE_LINES;
    }
    Ok(lines)
}

/// Returns the names of the files in `/etc/etcd` that `config` needs. The rescue file need not exist.
pub fn required_files(config: &str) -> BTreeSet<String> {
    let settings = config.lines().filter(|line| !line.trim_start().starts_with('#'));
    let paths = settings.flat_map(|line| line.split("/etc/etcd/").skip(1));
    let names = paths.filter_map(|path| path.split([' ', ',', '"', '\'', ']', '&']).next());
    names.filter(|name| !name.is_empty() && *name != "rescue").map(String::from).collect()
}

fn has_key(config: &str, key: &str) -> bool {
    config
        .lines()
        .any(|line| line.split(':').next().is_some_and(|name| name.trim_matches([' ', '"', '\'']) == key))
}

/// Returns the lines that keep the only first member from bootstrapping again after the cluster has grown. Its
/// `initial-cluster` lists no other member that it could ask.
pub fn missing_growth_lines(config: &str, plan: &Plan) -> &'static str {
    let first_members = plan.members.iter().filter(|member| !member.joins).count();
    let has_grown = first_members == 1 && plan.members.len() > 1;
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
