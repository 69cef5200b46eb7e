//! Turns a [`Member`] into flags, variables or a configuration file, and into the command that starts it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::{Command, Stdio};

use crate::lived::{MEMORY_LIMIT_BYTES, SERVICE_USER, Trait};
use crate::reference::Version;
use crate::{Member, process, timers};

/// The name of the configuration file in [`Member::config_dir`].
pub(crate) const CONFIG_FILE: &str = "etcd.conf.yml";
/// Keys of the configuration file that have a list where the flag has commas.
const LISTS: [&str; 3] = ["cipher-suites", "log-outputs", "prefix-quota"];

/// Returns the settings for directories and addresses. `members` is the default of `--initial-cluster`.
pub(crate) fn location(member: &Member, members: &str) -> Vec<(&'static str, String)> {
    let mut listen_client_urls = member.client_url();
    if member.lived.has(Trait::Kubeadm) && !member.address.is_loopback() {
        listen_client_urls += &format!(",{}://127.0.0.1:{}", member.client_scheme, member.ports.client);
    }
    let mut settings = vec![
        ("name", member.name.clone()),
        ("data-dir", member.data_dir.display().to_string()),
        ("listen-client-urls", listen_client_urls),
        ("advertise-client-urls", member.client_url()),
        ("listen-peer-urls", format!("{}://{}:{}", member.peer_scheme, member.address, member.ports.peer)),
        ("initial-advertise-peer-urls", member.peer_url()),
    ];
    if !member.flags.iter().any(|flag| flag.starts_with("--discovery-")) {
        settings.push(("initial-cluster", member.initial_cluster.as_deref().unwrap_or(members).into()));
    }
    if member.joins {
        settings.push(("initial-cluster-state", "existing".into()));
    }
    if let Some(dir) = &member.wal_dir {
        settings.push(("wal-dir", dir.display().to_string()));
    }
    if member.metrics_port.is_some() {
        settings.push(("listen-metrics-urls", format!("http://{}", member.metrics_address())));
    }
    settings
}

pub(crate) fn restore_flags(member: &Member, initial_cluster: &str) -> Vec<String> {
    let is_known = |name| ["name", "data-dir", "wal-dir", "initial-advertise-peer-urls"].contains(&name);
    let own = location(member, "").into_iter().filter(|(name, _)| is_known(*name));
    own.chain([("initial-cluster", initial_cluster.into())]).map(to_flag).collect()
}

/// Returns the command that starts `member`. Writes its configuration file if it has one.
pub(crate) fn command(member: &Member, members: &str) -> Result<Command, String> {
    let mut words = member.wrapper.clone();
    if member.lived.has(Trait::Init) {
        let user = [format!("--reuid={SERVICE_USER}"), format!("--regid={SERVICE_USER}")];
        words.extend(["setpriv", &user[0], &user[1], "--clear-groups"].map(OsString::from));
    }
    words.push(member.program.clone().into());
    let mut command =
        if member.inherits_environment { Command::new(&words[0]) } else { process::command(&words[0]) };
    command.args(&words[1..]).stdin(Stdio::null());

    if member.lived.has(Trait::ManyCores) {
        command.env("GOMAXPROCS", "32");
    }
    if member.lived.has(Trait::MemoryLimit) {
        command.env("GOMEMLIMIT", MEMORY_LIMIT_BYTES.to_string());
    }
    command.envs(member.variables.clone());

    let flags = flags(member, members)?;
    if member.lived.has(Trait::Init) {
        let path = member.config_dir.join(CONFIG_FILE);
        let failed = |error| format!("{}: {error}", path.display());
        let from_init = std::fs::read_to_string(path.with_extension("init")).map_err(failed)?;
        // A member with a file ignores its variables.
        let flags = [flags, flags_in_variables(member)].concat();
        std::fs::write(&path, edit_config(&from_init, &by_name(&flags)?)).map_err(failed)?;
        command.arg("--config-file").arg(path);
    } else if member.lived.has(Trait::Variables) {
        for (name, value) in by_name(&flags)? {
            command.env(variable(name), value);
        }
    } else {
        command.args(flags);
    }
    Ok(command)
}

/// Returns all settings as flags. A later one overrides an earlier one of the same name.
fn flags(member: &Member, members: &str) -> Result<Vec<String>, String> {
    // On a busy machine, a password hash of the default cost can outlast the timeout of a login.
    let mut flags = vec![String::from("--bcrypt-cost=4")];
    if member.is_calm {
        let is_balsa = Version::of(&member.program)?.is_balsa;
        flags.extend(timers::calm_flags(is_balsa).iter().map(ToString::to_string));
    }
    if member.lived.has(Trait::Kubeadm) {
        let of_version = match Version::of(&member.program)?.minor {
            ..=5 => {
                ["--experimental-initial-corrupt-check", "--experimental-watch-progress-notify-interval=5s"]
            }
            _ => ["--feature-gates=InitialCorruptCheck=true", "--watch-progress-notify-interval=5s"],
        };
        flags.extend(of_version.into_iter().chain(["--snapshot-count=10000"]).map(String::from));
    }
    if member.lived.has(Trait::MemoryLimit) && Version::of(&member.program)?.is_balsa {
        flags.push(format!("--memory-limit-bytes={MEMORY_LIMIT_BYTES}"));
    }

    // A server refuses a flag that is also a variable.
    let variables = flags_in_variables(member);
    let variables = by_name(&variables)?;
    flags.retain(|flag| !flag[2..].split('=').next().is_some_and(|name| variables.contains_key(name)));

    let location = location(member, members).into_iter().map(to_flag);
    Ok(location.chain(flags).chain(member.flags.iter().chain(&member.tls_flags).cloned()).collect())
}

/// Returns the flags for which the variables of a member stand.
fn flags_in_variables(member: &Member) -> Vec<String> {
    let flag = |(name, value): &(String, String)| {
        Some(format!("--{}={value}", name.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-")))
    };
    member.variables.iter().filter_map(flag).collect()
}

/// Returns the name of the variable for a flag.
pub(crate) fn variable(flag: &str) -> String {
    format!("ETCD_{}", flag.to_uppercase().replace('-', "_"))
}

fn to_flag((name, value): (&str, String)) -> String {
    format!("--{name}={value}")
}

/// Returns the last value of each flag.
fn by_name(flags: &[String]) -> Result<BTreeMap<&str, &str>, String> {
    let mut settings = BTreeMap::new();
    for flag in flags {
        let setting = flag.strip_prefix("--").ok_or_else(|| format!("write {flag:?} as --name=value"))?;
        settings.extend([setting.split_once('=').unwrap_or((setting, "true"))]);
    }
    Ok(settings)
}

/// Sets keys at the top level of a configuration file, and keeps its other lines.
fn edit_config(text: &str, settings: &BTreeMap<&str, &str>) -> String {
    let is_replaced = |line: &str| line.split_once(':').is_some_and(|(key, _)| settings.contains_key(key));
    let mut lines = Vec::from_iter(text.lines().filter(|line| !is_replaced(line)).map(str::to_owned));
    for (&key, &value) in settings {
        let value = match value {
            _ if LISTS.contains(&key) => serde_json::Value::from_iter(value.split(',')).to_string(),
            _ if value.parse::<i64>().is_ok() || value.parse::<bool>().is_ok() => value.to_owned(),
            _ => serde_json::Value::from(value).to_string(),
        };
        lines.push(format!("{key}: {value}"));
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::Ports;

    #[test]
    fn flags_become_keys_of_the_right_type_and_the_last_one_counts() {
        let flags = ["--max-wals=9", "--max-wals=1", "--auto-repair", "--prefix-quota=a=1,b=2", "--name=m"];
        let flags = flags.map(String::from);
        let edited = edit_config("name: old\ntls:\n  name: kept\n", &by_name(&flags).unwrap());
        let expected = "tls:\n  name: kept\nauto-repair: true\nmax-wals: 1\nname: \"m\"\nprefix-quota: [\"a=1\",\"b=2\"]\n";
        assert_eq!(edited, expected);
    }

    #[test]
    fn a_member_with_variables_gets_no_flag() {
        let mut member = Member::new(Path::new("./etcd"), Path::new("data"), Ports { client: 1, peer: 2 });
        member.lived = "variables".parse().unwrap();
        let command = member.command().unwrap();
        assert_eq!(command.get_args().last().unwrap(), "./etcd");
        let urls = command.get_envs().find(|(name, _)| *name == "ETCD_LISTEN_PEER_URLS");
        assert_eq!(urls.unwrap().1.unwrap(), "http://127.0.0.1:2");
    }
}
