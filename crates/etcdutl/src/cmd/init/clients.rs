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
        let is_named = |name: &str| {
            client.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
        };
        if is_named("kube-apiserver") {
            Some(Product::KubeApiserver)
        } else if is_named("patroni") {
            Some(Product::Patroni)
        } else {
            None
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
    if Product::of(name) == Some(Product::Patroni) && (!access.starts_with('/') || access.contains("//")) {
        let parts = String::from_iter(
            access.split('/').filter(|part| !part.is_empty()).map(|part| format!("{part}/")),
        );
        return Err(format!(
            "no key of Patroni begins with {access:?}, because it puts one slash before its namespace; write {name}:/{parts}"
        )
        .into());
    }
    Ok(())
}

/// Fails if a prefix would not limit a client, because another of its `accesses` includes it.
pub fn check_limit(name: &str, prefix: &str, accesses: &[String]) -> Result<()> {
    let includes =
        |other: &&String| *other != prefix && (*other == ROOT_ROLE || prefix.starts_with(other.as_str()));
    match accesses.iter().find(includes) {
        Some(wider) if prefix != ROOT_ROLE => Err(format!(
            "{name} also has the access {wider:?}, so {prefix:?} would not limit it. To take that away, run 'etcdctl user \
             delete {name}', and 'etcdctl role delete {name}' if that role exists. Then delete the client's folder, and add \
             --forget={name} to this command"
        )
        .into()),
        _ => Ok(()),
    }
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
                let path = format!("{place}/{}", product.settings_file());
                let namespace = namespace_lines(name, access, &folder.read(&path)?.unwrap_or_default());
                folder.set(&path, patroni(plan, name, password.trim_end(), &namespace))?;
            }
            folder.set(&path, password)?;
            script += &format!("\nadd_user_with_password {name} ../{path}\n");
        }
        script += &grants(name, access);
    }

    if plan.access.values().any(|access| is_limited(access)) {
        script += &format!("\nenable_authentication {}", plan.clients.join(" "));
    }
    folder.set(SCRIPT, script + "\netcdctl auth status\nexit $status\n")
}

pub fn is_limited(access: &[String]) -> bool {
    access.iter().all(|access| access != ROOT_ROLE)
}

const SCRIPT_START: &str = r#"#!/bin/sh
# Creates the users and roles of the clients. You can run it again. It revokes nothing, and changes no password.
# It fails unless each client with a prefix is limited. `etcdutl init` rewrites this file.
set -eu
cd "$(dirname "$0")"
. ./env

exists() { etcdctl "$1" get "$2" > /dev/null 2>&1; }
is_authentication_on() { etcdctl auth status | grep -q 'Status: true'; }
add_role() { exists role "$1" || etcdctl role add "$1"; }
add_user() { exists user "$1" || etcdctl user add "$1" --no-password; }
add_user_with_password() { # NAME FILE
  if ! exists user "$1"; then
    etcdctl user add "$1" --interactive=false < "$2"
  elif ! is_authentication_on; then
    echo "The user $1 exists. Authentication is off, so its password was not compared with that in $(realpath "$2")." >&2
  elif ! ETCDCTL_USER=$1 ETCDCTL_PASSWORD=$(cat "$2") etcdctl user get "$1" > /dev/null 2>&1; then
    echo "The user $1 cannot log in with $(realpath "$2"). Put its password there, and run 'etcdutl init' again." >&2
    echo "If it has none, or may lose its sessions, run 'etcdctl user delete $1' and this script." >&2
    status=1
  fi
}
check_limit() { # NAME NUMBER-OF-PREFIXES
  roles=$(etcdctl user get "$1" | sed -n 's/^Roles: *//p')
  permissions=$(etcdctl role get "$1" --write-out=fields | grep -c '^"PermType"' || true)
  if [ "$roles" != "$1" ]; then
    echo "The user $1 has the roles $roles, so its prefixes do not limit it. Use 'etcdctl user revoke-role'." >&2
    status=1
  elif [ "$permissions" != "$2" ]; then
    echo "The role $1 has other permissions than its prefixes. Run 'etcdctl role delete $1' and this script." >&2
    status=1
  fi
}
# Prints whom authentication may lock out: the clients without a user, and others that are connected.
list_the_rest() { # CLIENT...
  for name in "$@"; do exists user "$name" || echo "  $name has no user"; done
  connections=$(etcdctl clients) || echo "  the connected clients cannot be listed"
  printf '%s\n' "$connections" | grep -E 'is not shown: |cannot be listed: |has [0-9]+ more connections' | sed 's/^/  /'
  printf '%s\n' "$connections" | sed '1d; /^$/,$d' | while read -r user host _; do
    case " root $* " in
      *" $user "*) ;;
      *) if [ "$user" = - ]; then
           printf '  a client without a user name is connected from %s\n' "$host"
           continue
         fi
         printf '  %s at %s is connected, and is no client of this folder\n' "$user" "$host" ;;
    esac
  done
}
enable_authentication() { # CLIENT...
  if is_authentication_on; then return; fi
  rest=$(list_the_rest "$@")
  if [ -z "$rest" ]; then
    etcdctl auth enable
  else
    printf '%s\n' "Authentication is off, so no prefix limits a client. Turning it on could lock these out:" "$rest" \
      "Give them users with 'etcdutl init --client=NAME:ACCESS', and run this script again." \
      "If they have users or need no keys, run 'etcdctl auth enable' yourself." >&2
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
    if is_limited(access) {
        lines += &format!("check_limit {name} {}\n", access.len());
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

fn patroni(plan: &Plan, name: &str, password: &str, namespace: &str) -> String {
    let dir = Product::Patroni.dir();
    let hosts = plan.members.iter().map(|member| quoted(&member.host_and_port(CLIENT_PORT)));
    let hosts = Vec::from_iter(hosts).join(", ");
    let user = quoted(name);
    let password = quoted(password);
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

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Keeps the namespace of the `earlier` settings, because Patroni would lose its keys with another.
fn namespace_lines(name: &str, access: &[String], earlier: &str) -> String {
    let Some(prefix) = access.iter().find(|access| *access != ROOT_ROLE) else { return String::new() };
    let line = earlier.lines().find(|line| line.starts_with("namespace: ")).map(String::from);
    format!(
        "# Patroni's keys begin with NAMESPACE/SCOPE/, and this user may use those below {prefix}.\n{}\n",
        line.unwrap_or_else(|| format!("namespace: {}", quoted(namespace_of(name, prefix))))
    )
}

/// Returns `prefix` without Patroni's scope. A prefix is taken to include a scope if it lies below Patroni's default
/// namespace, or if it ends with the scope in the client's name, `patroni-SCOPE`.
fn namespace_of<'a>(name: &str, prefix: &'a str) -> &'a str {
    const DEFAULT: &str = "/service/";
    if prefix.starts_with(DEFAULT) {
        return DEFAULT;
    }
    let scope = name.strip_prefix("patroni-");
    let namespace = scope.and_then(|scope| prefix.trim_end_matches('/').strip_suffix(scope));
    namespace.filter(|namespace| namespace.ends_with('/') && *namespace != "/").unwrap_or(prefix)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_of_patroni_has_no_scope() {
        for (name, prefix, expected) in [
            ("patroni", "/service/shop/", "/service/"),
            ("patroni", "/pg/", "/pg/"),
            ("patroni", "/db/pg/", "/db/pg/"),
            ("patroni-shop", "/db/pg/", "/db/pg/"),
            ("patroni-shop", "/pg/shop/", "/pg/"),
            ("patroni-shop", "/db/pg/shop", "/db/pg/"),
        ] {
            assert_eq!(namespace_of(name, prefix), expected, "{name}:{prefix}");
        }
    }
}
