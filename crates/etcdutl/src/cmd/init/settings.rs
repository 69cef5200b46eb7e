//! `settings.yml`: the settings of all members.
//!
//! A change of that file is merged into each member's `etcd.conf.yml`. A key that the operator has edited there stays.
use super::yaml_file::{Key, YamlFile};
use super::{Folder, Member, Plan, Result, texts};

pub const FILE: &str = "settings.yml";

pub const DEFAULTS: &str = r#"# Settings of all members. The keys are the flags of `etcd --help`.
# After a change, run `etcdutl init` with this folder. It writes them into each member's etcd.conf.yml.

# The database may use 2 GiB, unless you set more:
#quota-backend-bytes: 8589934592

# Whether a damaged database is replaced by a copy from another member.
auto-repair: true

# For how long earlier values of keys are kept.
auto-compaction-mode: periodic
auto-compaction-retention: 1h

# The share of the database that each namespace of Kubernetes may fill.
prefix-quota: ["/registry/**/=25%"]
"#;

/// Keys whose values differ between any two members.
const IDENTITY: [&str; 3] = ["name", "advertise-client-urls", "initial-advertise-peer-urls"];

/// Keys that may describe one machine. They are shared only if several members have the same value.
const OF_A_MACHINE: [&str; 5] =
    ["data-dir", "wal-dir", "listen-metrics-urls", "listen-client-http-urls", "avoid-leadership"];

/// Returns whether a key concerns one member or one start, even if all members have the same value.
fn is_local(key: &Key) -> bool {
    const LOCAL: [&str; 5] =
        ["listen-client-urls", "listen-peer-urls", "auto-bootstrap", "force-new-cluster", "update-peer-urls"];
    let name = key.name.as_str();
    IDENTITY.contains(&name) || LOCAL.contains(&name) || name.starts_with("initial-cluster")
}

pub struct Settings {
    current: YamlFile,
    /// The file as the previous run has applied it.
    applied: YamlFile,
}

impl Settings {
    /// Reads the file, or creates it from what the `existing` configurations of members have in common.
    pub fn open(folder: &mut Folder, plan: &mut Plan, existing: &[String]) -> Result<Settings> {
        let path = folder.path(FILE);
        let invalid = |error: String| format!("{}, {error}", path.display());
        let decode = |bytes| {
            golang::yaml::decode(bytes).map_err(|error| format!("line {}: {}", error.line, error.reason))
        };
        let written = folder.read_bytes(FILE)?.map(decode).transpose().map_err(invalid)?;

        let applied_text = match &plan.applied_settings {
            Some(applied) => applied.clone(),
            None => common_settings(folder, plan, existing)?,
        };
        let applied = YamlFile::parse(&applied_text).unwrap_or_default();

        let text = match &written {
            None => applied_text,
            // In a directory of an earlier release, the operator has begun the file with only a change.
            Some(text) if plan.applied_settings.is_none() && !existing.is_empty() => {
                with_missing_keys(text, &applied).map_err(invalid)?
            }
            Some(text) => text.clone(),
        };
        let current = YamlFile::parse(&text).map_err(invalid)?;
        if let Some(key) = current.keys().into_iter().find(|key| IDENTITY.contains(&&*key.name)) {
            return Err(
                invalid(format!("{key}: each member has its own value; remove it from this file")).into()
            );
        }

        if written.as_ref() != Some(&text) {
            folder.set(FILE, text.clone())?;
        }
        plan.applied_settings = Some(text);
        Ok(Settings { current, applied })
    }

    pub fn warnings(&self) -> Vec<String> {
        let repeated = self.current.repeated.iter();
        repeated
            .map(|key| format!("Warning: {FILE} has {key} more than once, and only the last counts."))
            .collect()
    }

    /// Returns the configuration of a new member. `generated` is its configuration without the settings.
    pub fn create(&self, generated: &str) -> std::result::Result<String, String> {
        let mut config = YamlFile::parse(generated)?;
        for key in self.current.keys() {
            config.copy(key, &self.current)?;
        }
        Ok(config.text())
    }

    /// Applies the changes since the previous run to the keys of `config` that still have the value of that run.
    pub fn update(&self, config: String, generated: &str) -> std::result::Result<String, String> {
        let keys = [self.applied.keys(), self.current.keys()].concat();
        let changed =
            Vec::from_iter(keys.into_iter().filter(|key| self.applied.get(key) != self.current.get(key)));
        if changed.is_empty() {
            return Ok(config);
        }

        let generated = YamlFile::parse(generated)?;
        let mut config = YamlFile::parse(&config)?;
        for key in changed {
            let own = config.get(key);
            let applied = self.applied.get(key);
            let is_unedited = own == applied || (applied.is_none() && own == generated.get(key));
            if is_unedited {
                config.copy(key, if self.current.get(key).is_some() { &self.current } else { &generated })?;
            }
        }
        Ok(config.text())
    }

    /// Returns the keys of `config` that a new member would not get.
    pub fn own_keys(&self, config: &str, generated: &str) -> Vec<Key> {
        let (Ok(config), Ok(generated)) = (YamlFile::parse(config), YamlFile::parse(generated)) else {
            return Vec::new();
        };
        let overridden =
            self.current.keys().into_iter().filter(|key| config.get(key) != self.current.get(key));
        let added = config.keys().into_iter().filter(|key| {
            self.current.get(key).is_none() && !is_local(key) && config.get(key) != generated.get(key)
        });
        overridden.chain(added).cloned().collect()
    }
}

fn with_missing_keys(text: &str, source: &YamlFile) -> std::result::Result<String, String> {
    let mut file = YamlFile::parse(text)?;
    for key in source.keys() {
        if file.get(key).is_none() {
            file.copy(key, source)?;
        }
    }
    Ok(file.text())
}

/// Returns the defaults, changed wherever all `existing` configurations agree on another value.
fn common_settings(folder: &Folder, plan: &Plan, existing: &[String]) -> Result<String> {
    let configs = Vec::from_iter(existing.iter().filter_map(|config| YamlFile::parse(config).ok()));
    let (Some(first), Some(member)) = (configs.first(), plan.members.first()) else {
        return Ok(DEFAULTS.into());
    };
    let generated = YamlFile::parse(&generate(folder, plan, member)?)?;
    let defaults = YamlFile::parse(DEFAULTS)?;

    let mut settings = defaults.clone();
    for key in [defaults.keys(), first.keys()].concat() {
        let is_common = configs.iter().all(|config| config.get(key) == first.get(key));
        let is_generated = first.get(key).is_some() && first.get(key) == generated.get(key);
        let is_of_one_machine = configs.len() == 1 && OF_A_MACHINE.contains(&&*key.name);
        if is_common && !is_generated && !is_local(key) && !is_of_one_machine {
            // A key that cannot be copied stays in the members' files, and the output names it.
            let _ = settings.copy(key, first);
        }
    }
    Ok(settings.text())
}

/// Returns the configuration of a member without the settings.
pub fn generate(folder: &Folder, plan: &Plan, member: &Member) -> Result<String> {
    let has_root_password = folder.read(super::ROOT_PASSWORD)?.is_some();
    let config = texts::config(plan, member, has_root_password);
    let backup = plan.backup_url.as_ref().map(|url| texts::missing_backup_lines(&config, url));
    Ok(config + &backup.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(applied: &str, current: &str) -> Settings {
        Settings { applied: YamlFile::parse(applied).unwrap(), current: YamlFile::parse(current).unwrap() }
    }

    #[test]
    fn member_follows_a_change_unless_it_has_its_own_value() {
        const GENERATED: &str = "g: 0\n";
        for (applied, current, config, expected, own) in [
            ("a: 1", "a: 2", "a: 1\n", "a: 2\n", ""),
            ("a: 1", "a: 2", "a: 9\n", "a: 9\n", "a"),
            ("a: 1", "a: 2", "g: 0\n", "g: 0\n", "a"),
            ("a: 1", "", "g: 0\na: 1\n", "g: 0\n", ""),
            ("a: 1", "", "a: 9\n", "a: 9\n", "a"),
            ("", "a: 2", "a: 9\n", "a: 9\n", "a"),
            ("", "g: 2", "g: 0\n", "g: 2\n", ""),
            ("g: 2", "", "g: 2\n", "g: 0\n", ""),
            ("", "", "name: m\nb: 1\n", "name: m\nb: 1\n", "b"),
        ] {
            let settings = settings(applied, current);
            let updated = settings.update(config.into(), GENERATED).unwrap();
            let own_keys =
                String::from_iter(settings.own_keys(&updated, GENERATED).iter().map(Key::to_string));
            assert_eq!((&*updated, &*own_keys), (expected, own), "{applied:?} to {current:?} in {config:?}");
        }
    }
}
