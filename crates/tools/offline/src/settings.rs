//! Lets a tool work like the member that it serves: with the settings of its file, and with its owner.

use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::{fs, io};

use cli::failure::Failure;
use cli::flag::{Flag, flag};
use cli::{Flags, Kind};
use golang::yaml::{self, Node};

/// The flag that [`complete`] reads.
pub const CONFIG_FILE: Flag =
    flag("config-file", Kind::Text, "", "configuration file of the member, for the flags that are not given");

/// Keys of the file that have the name of their flag in a restore.
pub const IDENTITY: [&str; 4] =
    ["name", "initial-cluster", "initial-cluster-token", "initial-advertise-peer-urls"];

/// The settings at the top level of `--config-file`. Empty without that flag.
#[derive(Default)]
pub struct MemberSettings {
    pairs: Vec<(String, String)>,
    /// Whether [`complete`] has taken the members from `initial-cluster`, which is outdated once they have changed.
    pub has_initial_members: bool,
}

impl MemberSettings {
    /// Reads the file.
    pub fn read(flags: &Flags) -> Result<MemberSettings, Failure> {
        let path = flags.text("config-file");
        if path.is_empty() {
            return Ok(MemberSettings::default());
        }

        let invalid = |what: String| {
            Failure::args(format!(
                "{path}: {what}; name the --config-file of the member, as a user who may read it"
            ))
        };
        let bytes = fs::read(path).map_err(|error| invalid(error.to_string()))?;
        let document = yaml::decode(bytes).and_then(|text| yaml::parse(&text));
        let Node::Map(entries) =
            document.map_err(|error| invalid(format!("line {}: {}", error.line, error.reason)))?.root
        else {
            return Err(invalid(
                "it has no settings; each needs a plain space after its colon, not a no-break space".into(),
            ));
        };

        let pairs =
            entries.into_iter().filter_map(|entry| Some((entry.key.to_lowercase(), text_of(entry.value)?)));
        let settings = MemberSettings { pairs: pairs.collect(), has_initial_members: false };
        if settings.get("data-dir").is_none() && settings.get("name").is_none() {
            return Err(invalid("it has neither data-dir nor name".into()));
        }
        Ok(settings)
    }

    /// Returns the value of a key. As in the server, the last one counts.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.pairs
            .iter()
            .rfind(|(known, _)| known == key)
            .map(|(_, value)| value.as_str())
            .filter(|value| !value.is_empty())
    }

    /// Returns the data directory of the member.
    pub fn data_dir(&self) -> Option<String> {
        self.get("data-dir").map(str::to_owned).or_else(|| Some(format!("{}.etcd", self.get("name")?)))
    }

    /// Gives the flags for the backup their values, as [`MemberSettings::fill`] does.
    pub fn fill_backup(&self, flags: &mut Flags) -> Result<(), Failure> {
        self.fill(flags, "backup-url", "backup-url")?;
        // A duration without a unit is in nanoseconds.
        match self.get("backup-interval").filter(|text| text.parse::<u64>().is_ok()) {
            Some(count) => set_default(flags, "backup-interval", &format!("{count}ns"))?,
            None => self.fill(flags, "backup-interval", "backup-interval")?,
        }
        self.fill(flags, "key-file", "backup-key-file")?;
        self.fill(flags, "cloud-metadata", "backup-cloud-metadata")
    }

    /// Gives the flag `name` the value of `key`, unless it is set or unknown.
    pub fn fill(&self, flags: &mut Flags, name: &str, key: &str) -> Result<(), Failure> {
        self.get(key).map_or(Ok(()), |value| set_default(flags, name, value))
    }
}

fn set_default(flags: &mut Flags, name: &str, value: &str) -> Result<(), Failure> {
    let Some(flag) = flags.by_name(name).filter(|_| !flags.changed(name)) else { return Ok(()) };
    flags.set(flag, value).map_err(|error| Failure::args(format!("{name} in --config-file: {error}")))
}

fn text_of(node: Node) -> Option<String> {
    match node {
        Node::Text(text) => Some(text),
        Node::Bool(value) => Some(value.to_string()),
        Node::Int(value) => Some(value.to_string()),
        Node::Float(value) => Some(value.to_string()),
        Node::List(items) => Some(Vec::from_iter(items.into_iter().filter_map(text_of)).join(",")),
        Node::Null | Node::Map(_) => None,
    }
}

/// Returns the list in a members file, in the syntax of `--initial-cluster`.
fn read_members_file(path: &str) -> Result<String, Failure> {
    let list = fs::read(path).map_err(|error| error.to_string()).and_then(membership::List::parse);
    let advice =
        "correct the members-file that --config-file names, or give the members with --initial-cluster";
    Ok(list.map_err(|error| Failure::args(format!("{path}: {error}; {advice}")))?.to_string())
}

/// Returns the flags with all values that `--config-file` has for them.
pub fn complete(flags: &Flags) -> Result<(Flags, MemberSettings), Failure> {
    let mut settings = MemberSettings::read(flags)?;
    let mut flags = flags.clone();
    let needs_members = flags.by_name("initial-cluster").is_some() && !flags.changed("initial-cluster");
    if needs_members && flags.changed("config-file") {
        // As in the server, a members file replaces `initial-cluster`.
        match settings.get("members-file") {
            Some(path) => set_default(&mut flags, "initial-cluster", &read_members_file(path)?)?,
            None => settings.has_initial_members = true,
        }
    }

    for key in IDENTITY.into_iter().chain(["data-dir", "wal-dir"]) {
        settings.fill(&mut flags, key, key)?;
    }
    settings.fill_backup(&mut flags)?;

    // A file without a list describes a cluster of one.
    if let Some(list) = flags.by_name("initial-cluster")
        && flags.changed("config-file")
        && !flags.changed(list.name)
    {
        let urls = flags.text("initial-advertise-peer-urls").split(',');
        let alone = Vec::from_iter(urls.map(|url| format!("{}={url}", flags.text("name")))).join(",");
        flags.set(list, &alone).map_err(Failure::args)?;
    }
    Ok((flags, settings))
}

/// Gives new files the owner of `old`, so that the member can open what root has written.
pub fn inherit_owner(path: &Path, old: &fs::Metadata) -> io::Result<()> {
    match change_owner(path, old) {
        // Root in a container may lack the capability.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let user = old.uid();
            let group = old.gid();
            eprintln!(
                "Warning: root owns the new files. Unless the member runs as root, run: chown -R {user}:{group} {path:?}"
            );
            Ok(())
        }
        changed => changed,
    }
}

fn change_owner(path: &Path, old: &fs::Metadata) -> io::Result<()> {
    if old.uid() == 0 || !rustix::process::geteuid().is_root() || path.ends_with("lost+found") {
        return Ok(());
    }
    let own = fs::symlink_metadata(path)?;
    if own.is_dir() {
        for entry in fs::read_dir(path)? {
            match change_owner(&entry?.path(), old) {
                // A supervised member that tries to start has temporary files.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                changed => changed?,
            }
        }
    }
    if own.uid() == 0 { lchown(path, Some(old.uid()), Some(old.gid())) } else { Ok(()) }
}
