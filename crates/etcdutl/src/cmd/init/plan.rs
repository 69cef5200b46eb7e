//! The members and clients of a directory, which `cluster.json` keeps between runs.
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::rotation::Step;
use super::{Result, clients};

/// Leaves room for a suffix in a common name of 64 characters.
const NAME_BYTES_MAX: usize = 57;

#[derive(Clone, Serialize, Deserialize)]
pub struct Plan {
    /// Makes the ids differ from those of other clusters at the same addresses.
    pub token: String,
    pub members: Vec<Member>,
    /// False in a directory of an earlier release, until `--convert`.
    #[serde(default)]
    pub has_members_file: bool,
    /// Removed members whose folders still exist. They get each new members file, because one of them may be the leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<Member>,
    pub clients: Vec<String>,
    /// For the clients that get a user: `root`, or the key prefixes that they may read and write.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub access: BTreeMap<String, Vec<String>>,
    pub backup_url: Option<String>,
    /// The last `--days`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub days: Option<i64>,
    /// The last step of an unfinished move to new CAs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotation: Option<Step>,
    /// The names that `--revoke` has given new keys, and whose earlier certificates are still valid.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revoking: Vec<String>,
    /// Whether `ca/issued` has all valid certificates. An earlier release and a lost directory have left no copies.
    #[serde(default)]
    pub knows_all_certificates: bool,
    /// The text of `settings.yml` as the last run has applied it. `None` in a directory of an earlier release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_settings: Option<String>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    pub address: String,
    other_addresses: Vec<String>,
    /// Whether it was added after the first run.
    pub joins: bool,
}

fn check_name(name: &str, taken: &[&str]) -> Result<()> {
    let is_plain = name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if !is_plain || name.len() > NAME_BYTES_MAX {
        return Err(format!(
            "invalid name {name:?}; use up to {NAME_BYTES_MAX} letters, digits, '-', '_' and '.'"
        )
        .into());
    }
    if taken.contains(&&*name.to_lowercase()) {
        return Err(format!("init uses the name {name} itself; choose another one").into());
    }
    Ok(())
}

fn parse_address(text: &str) -> Result<String> {
    let is_label =
        |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    match text.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) if !ip.is_unspecified() => Ok(ip.to_string()),
        Err(_) if text.split('.').all(is_label) && text.contains(char::is_alphabetic) => Ok(text.to_lowercase()),
        _ => Err(format!("invalid address {text:?}; give the IP address or host name of the machine, without scheme and port").into()),
    }
}

impl Member {
    pub fn parse(arg: &str) -> Result<Member> {
        let (name, addresses) = arg
            .split_once('=')
            .ok_or(format!("invalid member {arg:?}; write NAME=ADDRESS, or use --client for a client"))?;
        check_name(name, &["admin", "ca", "clients", super::ADMIN, super::PLAN_FILE, super::settings::FILE])?;
        let mut other_addresses = addresses.split(',').map(parse_address).collect::<Result<Vec<_>>>()?;
        Ok(Member { name: name.into(), address: other_addresses.remove(0), other_addresses, joins: false })
    }

    pub fn host_and_port(&self, port: u16) -> String {
        match self.address.parse() {
            Ok(ip) => SocketAddr::new(ip, port).to_string(),
            Err(_) => format!("{}:{port}", self.address),
        }
    }

    pub fn url(&self, port: u16) -> String {
        format!("https://{}", self.host_and_port(port))
    }

    /// Such members can share a machine, so none of them may take the ports of 127.0.0.1 in addition.
    pub fn is_on_loopback(&self) -> bool {
        self.address == "localhost" || self.address.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    pub fn listen_url(&self, port: u16) -> String {
        let is_one_ip = self.address.parse::<IpAddr>().is_ok() && self.other_addresses.is_empty();
        if is_one_ip || self.address == "localhost" {
            self.url(port)
        } else {
            format!("https://0.0.0.0:{port}")
        }
    }

    /// Returns the addresses in the certificate for the port of `role`.
    pub fn certified_addresses(&self, role: &str) -> Vec<String> {
        let mut addresses = [vec![self.address.clone()], self.other_addresses.clone()].concat();
        // Members on one machine all connect from 127.0.0.1, and the others serve clients there.
        let is_needed = self.address.starts_with("127.") || (role == "server" && !self.is_on_loopback());
        if is_needed && !addresses.iter().any(|address| address == "127.0.0.1") {
            addresses.push("127.0.0.1".into());
        }
        addresses
    }
}

impl Plan {
    pub fn new() -> Plan {
        Plan {
            token: format!("balsa-{:016x}", rand::random::<u64>()),
            members: Vec::new(),
            has_members_file: true,
            removed: Vec::new(),
            clients: Vec::new(),
            access: BTreeMap::new(),
            backup_url: None,
            days: None,
            rotation: None,
            revoking: Vec::new(),
            knows_all_certificates: true,
            applied_settings: None,
        }
    }

    pub fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }

    /// The folder must be gone, because a successor of the same name would inherit its keys and settings.
    pub fn forget(&mut self, name: &str, dir: &Path) -> Result<()> {
        let folder = if self.members.iter().chain(&self.removed).any(|member| member.name == name) {
            self.members.retain(|member| member.name != name);
            dir.join(name)
        } else {
            let position = self.clients.iter().position(|client| client == name);
            self.clients
                .remove(position.ok_or(format!("there is no member or client {name:?}; correct --forget"))?);
            self.access.remove(name);
            dir.join("clients").join(name)
        };

        if folder.exists() {
            return Err(
                format!("{} still exists; remove it, and run the command again", folder.display()).into()
            );
        }
        Ok(())
    }

    pub fn remove(&mut self, name: &str) -> Result<()> {
        if !self.has_members_file {
            return Err(format!(
                "--remove needs a members file, which --convert sets up. Without one, run 'etcdctl member remove {name}', \
                 delete the member's folder, and use --forget={name}"
            )
            .into());
        }
        if let Some(position) = self.members.iter().position(|member| member.name == name) {
            self.removed.push(self.members.remove(position));
        } else if !self.removed.iter().any(|member| member.name == name) {
            return Err(format!(
                "this directory has no member {name:?}; correct its path or --remove, or use --forget for a client"
            )
            .into());
        }
        Ok(())
    }

    pub fn add_members(&mut self, members: Vec<Member>, joins: bool) -> Result<()> {
        for new in members {
            self.removed.retain(|old| (&old.name, &old.address) != (&new.name, &new.address));
            if let Some(Member { name, address, .. }) =
                self.removed.iter().find(|old| old.name == new.name || old.address == new.address)
            {
                return Err(format!(
                    "the removed member {name}={address} still has a folder; choose another name and address. Or first run \
                     --remove={name} alone, install the files, and wait until {name} has left 'etcdctl status'. Only then stop \
                     it, and delete its folder"
                )
                .into());
            }

            match self.members.iter_mut().find(|old| old.name == new.name || old.address == new.address) {
                Some(old) if (&old.name, &old.address) == (&new.name, &new.address) => {
                    old.other_addresses.extend(new.other_addresses);
                    old.other_addresses.sort();
                    old.other_addresses.dedup();
                }
                Some(Member { name, address, .. }) => {
                    return Err(format!("there is already a member {name}={address}; choose another name and address, or replace it with --remove={name}. If the cluster has never run, begin again in a new directory").into());
                }
                None => self.members.push(Member { joins, ..new }),
            }
        }

        if self.members.is_empty() {
            return Err("name the members, as in m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3".into());
        }
        Ok(())
    }

    /// Adds clients that are written as `NAME` or `NAME:ACCESS`. A client keeps the access of earlier runs.
    pub fn add_clients(&mut self, clients: &[String]) -> Result<()> {
        let clients = clients.iter().map(|client| match client.split_once(':') {
            Some((name, access)) => (name, Some(access)),
            None => (client.as_str(), None),
        });

        for (name, access) in clients.clone() {
            check_name(name, &["ca", super::ADMIN])?;
            if !self.clients.iter().any(|known| known == name) {
                self.clients.push(name.to_owned());
            }
            if let Some(access) = access {
                clients::check_access(name, access)?;
                let known = self.access.entry(name.to_owned()).or_default();
                if !known.iter().any(|known| known == access) {
                    known.push(access.to_owned());
                }
            }
        }

        for (name, access) in clients {
            if let Some(access) = access {
                clients::check_limit(name, access, &self.access[name])?;
            }
        }

        for member in &self.members {
            let name = format!("{}-server", member.name);
            if self.access.contains_key(&name) {
                return Err(format!(
                    "the certificate of {} has the name {name}, and would get that client's access; choose another name",
                    member.name
                )
                .into());
            }
        }
        Ok(())
    }

    pub fn set_backup_url(&mut self, backup_url: &str) -> Result<()> {
        if backup_url.is_empty() {
            return Ok(());
        }

        // Only the members may have the credentials that a full check needs.
        let is_known = ["file:///", "s3://", "gs://", "az://"].iter().any(|start| {
            backup_url.strip_prefix(start).is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'))
        });
        if !is_known {
            return Err(
                "invalid --backup-url; give file:///PATH, s3://BUCKET, gs://BUCKET or az://CONTAINER".into(),
            );
        }

        let stored_url = self.backup_url.get_or_insert_with(|| backup_url.into());
        if stored_url != backup_url {
            return Err(
                "the backup has another URL; to move it, change cluster.json and each etcd.conf.yml".into()
            );
        }
        Ok(())
    }
}
