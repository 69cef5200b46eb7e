//! The settings that `init` writes, and the next steps that it prints.
use std::path::Path;

use super::{Member, Plan, Step};

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;

pub fn config(plan: &Plan, member: &Member) -> String {
    let (name, token) = (&member.name, &plan.token);
    // Members join one at a time, and each must list exactly those that the cluster has by then.
    let earlier = plan.members.iter().take_while(|other| !other.joins || member.joins && other != &member);
    let cluster = earlier
        .chain(member.joins.then_some(member))
        .map(|other| format!("{}={}", other.name, other.url(PEER_PORT)));
    let (cluster, state) = (
        Vec::from_iter(cluster).join(","),
        if member.joins { "initial-cluster-state: existing\n" } else { "" },
    );
    let [client, peer] = [CLIENT_PORT, PEER_PORT].map(|port| member.url(port));
    let [listen_client, listen_peer] = [CLIENT_PORT, PEER_PORT].map(|port| member.listen_url(port));
    format!(
        r#"# Settings of this member. The keys are the flags of `etcd --help`. Apply changes with `systemctl restart etcd`.
name: "{name}"
data-dir: /var/lib/etcd/{name}
listen-client-urls: {listen_client}
advertise-client-urls: {client}
listen-peer-urls: {listen_peer}
initial-advertise-peer-urls: {peer}

# These count only while the member has no data. It starts a cluster only if all listed members are empty, and the backup
# has no history. Otherwise it joins a cluster that has added it, or logs what it waits for.
auto-bootstrap: true
initial-cluster: {cluster}
{state}initial-cluster-token: {token}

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

fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    if is_plain { text.into() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

pub fn env(plan: &Plan, dir: &Path, user: &str) -> String {
    let endpoints = Vec::from_iter(plan.members.iter().map(|member| member.url(CLIENT_PORT))).join(",");
    let [ca, cert, key] =
        ["ca.pem", &format!("{user}.pem"), &format!("{user}.key")].map(|file| shell_word(&dir.join(file)));
    format!(
        "# Load this file into your shell with `.` or `source`. If you move the folder, change the paths.\n\
         export ETCDCTL_ENDPOINTS='{endpoints}'\nexport ETCDCTL_CACERT={ca}\nexport ETCDCTL_CERT={cert}\nexport ETCDCTL_KEY={key}\n"
    )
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

pub fn rotation_report(dir: &Path, step: Step) -> String {
    match step {
        Step::Trust => format!(
            "The CA files list the old and the new CAs.\n{INSTALL_AUTHORITIES}{}",
            next_step(dir, "issue")
        ),
        Step::Issue => format!(
            "All certificates are from the new CAs.\n{INSTALL_CERTIFICATES}{}",
            next_step(dir, "retire")
        ),
        Step::Retire => format!("The CA files no longer list the old CAs.\n{INSTALL_AUTHORITIES}"),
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
        let key = shell_word(&dir.join(super::BACKUP_KEY));
        text += &format!("Keep a copy of {key}: without it, no backup can be restored.\n");
    }
    text
}

pub fn report(dir: &Path, changed: &[String], before: &Plan, plan: &Plan) -> String {
    if changed.is_empty() {
        return "Nothing has changed. No certificate is due; --renew renews them anyway.\n".into();
    }
    let path = |name: &str| shell_word(&dir.join(name));
    let files = Vec::from_iter(
        changed.iter().filter_map(|name| name.rsplit_once('/')).filter(|file| file.0 != super::pki::REPLACED),
    );
    let mut lines = Vec::from_iter(files.chunk_by(|a, b| a.0 == b.0).map(|files| {
        format!("Wrote {}: {}", path(files[0].0), Vec::from_iter(files.iter().map(|file| file.1)).join(" "))
    }));
    let hosts =
        Vec::from_iter(plan.members.iter().filter(|member| files.iter().any(|file| file.0 == member.name)));
    let (known, new): (Vec<&Member>, Vec<&Member>) =
        hosts.iter().partition(|member| before.member(&member.name).is_some());
    for member in new.iter().filter(|member| member.joins) {
        let (name, url) = (&member.name, member.url(PEER_PORT));
        lines.push(format!(
            "\nBefore you start {name}, add it to the running cluster. Afterwards run 'etcdctl member promote' with its id.\n  \
             etcdctl member add {name} --learner --peer-urls='{url}'"
        ));
    }
    if let [Member { name, .. }] = &before.members[..]
        && !new.is_empty()
    {
        lines.push(format!(
            "\nFrom now on {name} needs 'initial-cluster-state: existing', so that it cannot begin anew after the loss of its disk.\n\
             If {name} has never run, name all members in one run with a new directory instead."
        ));
    }
    if let Some(Member { name, .. }) = new.first() {
        lines.push(format!(
            "\nCopy the folder of each new member to its machine, and run there, as for {name}:\n  \
             sudo install -o etcd -m 600 {name}/* /etc/etcd/ && rm -r {name}\n  sudo systemctl enable --now --no-block etcd\n\
             Then, here:\n  . {} && etcdctl endpoint health",
            path("admin/env")
        ));
    }
    if !known.is_empty() {
        lines.push(
            "\nOn the running members, put the written files in place with 'sudo install -o etcd -m 600 FILE /etc/etcd/'.\n\
             Certificates need no restart. Merge a changed etcd.conf.yml with your edits there, and restart one member at a time.".into(),
        );
    }
    if before.members.is_empty() {
        lines.push(format!(
            "\nKeep {} safe, and off the members: it can issue certificates.",
            shell_word(dir)
        ));
    }
    if before.backup_url != plan.backup_url {
        let share = plan.backup_url.as_ref().and_then(|url| url.strip_prefix("file://"));
        if share.is_some_and(|share| !share.starts_with("/mnt/")) {
            lines.push("The backup is not below /mnt, so add its parent to ReadWritePaths= with 'systemctl edit etcd'.".into());
        }
        if before.members.is_empty() {
            lines.push("The new backup key opens no existing backup. For a cluster that has run, use --new-ca or --adopt instead.".into());
        }
        lines.push(format!(
            "Keep a copy of {}: without it, no backup can be restored.",
            path(super::BACKUP_KEY)
        ));
    }
    lines.join("\n") + "\n"
}
