//! `--client=NAME:ACCESS`: the script that creates users and roles, and the settings of known products.
use super::texts::{CLIENT_PORT, endpoints, shell_word};
use super::{Folder, Plan, Result};

/// The access of a client that has the role `root`. Any other access is a key prefix.
pub const ROOT_ROLE: &str = "root";
pub const SCRIPT: &str = "admin/users.sh";

#[derive(Clone, Copy, PartialEq)]
pub enum Product {
    KubeApiserver,
    Patroni,
}

impl Product {
    /// Recognizes a product by the name of its client, which may have a suffix as in `patroni-shop`.
    pub fn of(client: &str) -> Option<Product> {
        let is =
            |name| client.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'));
        if is("kube-apiserver") {
            Some(Product::KubeApiserver)
        } else {
            is("patroni").then_some(Product::Patroni)
        }
    }

    /// Returns the directory on the client's machine in which its settings expect the certificates.
    pub fn dir(self) -> &'static str {
        match self {
            Product::KubeApiserver => "/etc/kubernetes/pki/etcd-client",
            Product::Patroni => "/etc/patroni/etcd",
        }
    }

    pub fn settings_file(self) -> &'static str {
        match self {
            Product::KubeApiserver => "flags",
            Product::Patroni => "patroni.yml",
        }
    }
}

pub fn check_access(name: &str, access: &str) -> Result<()> {
    if access == ROOT_ROLE {
        return Ok(());
    }
    if !access.contains('/') || access.contains(char::is_control) {
        return Err(format!(
            "invalid access {access:?} for {name}; write {name}:root, or a key prefix with a slash, as in {name}:/{name}/"
        )
        .into());
    }
    if Product::of(name) == Some(Product::KubeApiserver) {
        return Err(format!("the API server needs the role root to compact; write {name}:root").into());
    }
    Ok(())
}

pub fn new_password() -> String {
    data_encoding::HEXLOWER.encode(&rand::random::<[u8; 20]>()) + "\n"
}

/// Writes the passwords, the settings and the script for the clients that have an access.
pub fn write(folder: &mut Folder, plan: &Plan) -> Result<()> {
    // A script that is left from an earlier run would create forgotten users again.
    if plan.access.is_empty() && folder.read(SCRIPT)?.is_none() {
        return Ok(());
    }
    let mut script = SCRIPT_START.to_owned();
    for (name, access) in &plan.access {
        let place = format!("clients/{name}");
        let product = Product::of(name);
        if product == Some(Product::KubeApiserver) {
            script += &format!("\nadd_user {name}\n");
            folder.set(&format!("{place}/{}", Product::KubeApiserver.settings_file()), flags(plan, name))?;
        } else {
            let path = format!("{place}/password");
            let password = folder.read(&path)?.unwrap_or_else(new_password);
            if let Some(product) = product {
                let settings = patroni(plan, name, password.trim_end(), access);
                folder.set(&format!("{place}/{}", product.settings_file()), settings)?;
            }
            folder.set(&path, password)?;
            script += &format!("\nadd_user_with_password {name} ../{path}\n");
        }
        script += &grants(name, access);
    }
    folder.set(SCRIPT, script + "\netcdctl auth status\nexit $status\n")
}

const SCRIPT_START: &str = r#"#!/bin/sh
# Creates the users and roles of the clients. You can run it again. It revokes nothing, changes no password, and does not
# enable authentication. `etcdutl init` rewrites this file.
set -eu
cd "$(dirname "$0")"
. ./env

exists() { etcdctl "$1" get "$2" > /dev/null 2>&1; }
add_role() { exists role "$1" || etcdctl role add "$1"; }
add_user() { exists user "$1" || etcdctl user add "$1" --no-password; }
add_user_with_password() { # NAME FILE
  if ! exists user "$1"; then
    etcdctl user add "$1" --interactive=false < "$2"
  elif ! etcdctl auth status | grep -q 'Status: true'; then
    echo "The user $1 exists. Authentication is off, so its password was not compared with that in $(realpath "$2")." >&2
  elif ! ETCDCTL_USER=$1 ETCDCTL_PASSWORD=$(cat "$2") etcdctl user get "$1" > /dev/null 2>&1; then
    echo "The user $1 cannot log in with $(realpath "$2"). Put its password there, and run 'etcdutl init' again." >&2
    echo "If it has none, or may lose its sessions, run 'etcdctl user delete $1' and this script." >&2
    status=1
  fi
}
status=0

add_user root
etcdctl user grant-role root root
"#;

fn grants(name: &str, access: &[String]) -> String {
    let mut lines = String::new();
    let prefixes = Vec::from_iter(access.iter().filter(|access| *access != ROOT_ROLE));
    if prefixes.len() < access.len() {
        lines += &format!("etcdctl user grant-role {name} root\n");
    }
    if !prefixes.is_empty() {
        lines += &format!("add_role {name}\n");
        for prefix in prefixes {
            lines += &format!(
                "etcdctl role grant-permission --prefix -- {name} readwrite {}\n",
                shell_word(prefix)
            );
        }
        lines += &format!("etcdctl user grant-role {name} {name}\n");
    }
    lines
}

/// The file has no comment, so that `$(cat flags)` works.
fn flags(plan: &Plan, name: &str) -> String {
    let dir = Product::KubeApiserver.dir();
    format!(
        "--etcd-servers={}\n--etcd-cafile={dir}/ca.pem\n--etcd-certfile={dir}/{name}.pem\n--etcd-keyfile={dir}/{name}.key\n",
        endpoints(&plan.members)
    )
}

fn patroni(plan: &Plan, name: &str, password: &str, access: &[String]) -> String {
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let dir = Product::Patroni.dir();
    let hosts = plan.members.iter().map(|member| quoted(&member.host_and_port(CLIENT_PORT)));
    let hosts = Vec::from_iter(hosts).join(", ");
    let user = quoted(name);
    let password = quoted(password);
    let namespace = match access.iter().find(|access| *access != ROOT_ROLE) {
        Some(prefix) => format!(
            "# Patroni's keys begin with NAMESPACE/SCOPE/, and this user may use those below {prefix}.\nnamespace: {}\n",
            quoted(namespace_of(prefix))
        ),
        None => String::new(),
    };
    format!(
        r"# Merge these settings into those of Patroni.
{namespace}etcd3:
  protocol: https
  hosts: [{hosts}]
  cacert: {dir}/ca.pem
  # Patroni uses the JSON gateway, which takes a password, and refuses a certificate with a common name.
  cert: {dir}/{name}-http.pem
  key: {dir}/{name}-http.key
  username: {user}
  password: {password}
"
    )
}

/// A prefix below Patroni's default namespace names one scope. Any other prefix is the namespace.
fn namespace_of(prefix: &str) -> &str {
    const DEFAULT: &str = "/service/";
    if prefix.starts_with(DEFAULT) { DEFAULT } else { prefix }
}
