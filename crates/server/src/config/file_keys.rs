//! The keys of the configuration file, and suggestions for keys that are misspelt or misplaced.
//!
//! The full name of a key has dots between its levels, such as `socket-options.reuse-port`.
use super::flags::{Field, Flag, Group, Status, flag};
use super::flags_list::{self, FLAGS};
use super::flags_old::OLD_FLAGS;

/// Keys that have no flag.
static FILE_ONLY: [Flag; 4] = [
    // In etcd, revocation lists can be set in a file only with these keys, which come from the field names of a Go
    // struct.
    flag("", Group::Security, Field::Text(|d| &mut d.config.client_tls.crl_file), Status::Supported, "")
        .file_key("ClientTLSInfo.CRLFile"),
    flag("", Group::Security, Field::Text(|d| &mut d.config.peer_tls.crl_file), Status::Supported, "")
        .file_key("PeerTLSInfo.CRLFile"),
    flag("", Group::Security, Field::List(|d| &mut d.config.client_tls.allowed_cn), Status::Supported, "")
        .file_key("client-transport-security.allowed-cn"),
    flag(
        "",
        Group::Security,
        Field::Bool(|d| &mut d.config.client_tls.skip_client_san_verification),
        Status::Supported,
        "",
    )
    .file_key("client-transport-security.skip-client-san-verification"),
];

/// Keys of etcd that have no flag and are not implemented.
const UNIMPLEMENTED: [&str; 4] = [
    "discovery-config.client.max-request-bytes",
    "discovery-config.client.max-recv-bytes",
    "discovery-config.client.secure.server-name",
    "discovery-config.client.auth.token",
];

/// The section with the TLS settings for peers. Its keys have the same names as those for clients.
pub(super) const PEER_SECTION: &str = "peer-transport-security";

/// Says where the key of a flag belongs.
pub(super) fn place(flag: &Flag) -> String {
    match split(flag.key) {
        ("", name) => format!("write it once, as {name} without indentation"),
        (section, name) => format!("write it once, as {name} indented below {section}"),
    }
}

/// The meaning of a key.
pub(super) enum Key {
    /// Sets this flag.
    Setting(&'static Flag),
    /// Contains other keys. The text is its full name.
    Section(&'static str),
    /// Turns on something that does not exist, for this reason.
    WithoutEffect(&'static str),
    /// Only tunes a removed feature. The sample file of etcd has such keys.
    Obsolete,
}

/// Returns the flags that have a key, those that take precedence first.
fn flags() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().chain(&FILE_ONLY).chain(OLD_FLAGS).filter(|flag| !flag.key.is_empty())
}

/// Returns a value that is greater for a flag that overrides another one with the same field.
pub(super) fn precedence(flag: &Flag) -> impl Ord + use<> {
    std::cmp::Reverse(flags().position(|other| other.key == flag.key))
}

/// Returns the full names of all sections, with repetitions.
fn sections() -> impl Iterator<Item = &'static str> {
    flags().flat_map(|flag| flag.key.match_indices('.').map(|(at, _)| &flag.key[..at]))
}

/// Splits a full name into the section and the last level.
fn split(key: &str) -> (&str, &str) {
    key.rsplit_once('.').unwrap_or(("", key))
}

/// Returns the full name of a key for log lines.
pub(super) fn join(section: &str, name: &str) -> String {
    let name = without_value(name);
    if section.is_empty() { name.into() } else { format!("{section}.{name}") }
}

/// Removes a value that has become part of the key, as in `{password:secret}`.
fn without_value(name: &str) -> &str {
    name.split([':', '=']).next().unwrap_or_default()
}

/// Finds the key `name` in a section, ignoring case.
pub(super) fn find(section: &str, name: &str) -> Option<Key> {
    let matches = |key: &str| {
        let (parent, last) = split(key);
        parent == section && last.eq_ignore_ascii_case(name)
    };
    if let Some(flag) = flags().find(|flag| matches(flag.key)) {
        return Some(match flag.status {
            Status::Removed(_) if flag.name.contains("proxy-") || flag.name == "discovery-proxy" => {
                Key::Obsolete
            }
            Status::Removed(advice) => Key::WithoutEffect(advice),
            _ => Key::Setting(flag),
        });
    }

    if matches("discovery-fallback") {
        return Some(Key::Obsolete);
    }
    if UNIMPLEMENTED.into_iter().any(matches) {
        return Some(Key::WithoutEffect("not implemented"));
    }
    sections().find(|key| matches(key)).map(Key::Section)
}

/// Returns advice for the unknown key `name` in a section, if it resembles a key or a flag.
pub(super) fn hint(section: &str, name: &str) -> Option<String> {
    let name = without_value(name);
    if flags_list::find(name).is_some_and(|flag| flag.key.is_empty() && flag.status != Status::Ignored) {
        return Some(format!("--{name} is a flag that cannot be set in the configuration file"));
    }

    let meant = closest(section, name)?;
    Some(match split(meant) {
        ("", _) if section.is_empty() => format!("did you mean {meant}?"),
        ("", _) => format!("did you mean {meant} at the top level, without indentation?"),
        (section, last) => format!("did you mean {last} inside {section} ({meant})?"),
    })
}

/// Returns what the ignored key `name` in a section was meant to be.
pub(super) fn meant(section: &str, name: &str) -> Option<Key> {
    let (section, name) = split(closest(section, without_value(name))?);
    find(section, name)
}

/// Returns the full name of the key that is most similar to `name`. A key is also known by the name of its flag.
fn closest(section: &str, name: &str) -> Option<&'static str> {
    let written = letters(name);
    // Names of environment variables have this prefix.
    let written = written.strip_prefix("etcd").unwrap_or(&written);
    let current = flags().filter(|flag| !matches!(flag.status, Status::Removed(_)));
    let keys = current.map(|flag| (flag.key, flag.name)).chain(sections().map(|key| (key, "")));

    // The distance decides. Among equals, a key of the same section wins, and then the earlier form of spelling.
    let ranked = keys.flat_map(|(key, flag)| {
        let (parent, last) = split(key);
        let spellings =
            [flag, key, last].into_iter().enumerate().filter(|(_, spelling)| !spelling.is_empty());
        spellings.filter_map(move |(form, spelling)| {
            let rank = (distance(written, &letters(spelling))?, parent != section, form);
            Some((rank, key))
        })
    });
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, key)| key)
}

/// Returns the letters and digits of a name in lower case, so that `data_dir` and `dataDir` equal `data-dir`.
pub(super) fn letters(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

/// Returns the edit distance if the names are similar: they differ by a few typing errors, or one has more words.
fn distance(written: &str, known: &str) -> Option<usize> {
    const TYPOS_MAX: usize = 3;
    // Shorter names, such as `client` among the known ones, are part of too many others.
    const WRITTEN_PART_MIN: usize = 6;
    const KNOWN_PART_MIN: usize = 10;

    let lacks_words = written.len() >= WRITTEN_PART_MIN && known.contains(written);
    let has_other_words = lacks_words || (known.len() >= KNOWN_PART_MIN && written.contains(known));
    let difference = written.len().abs_diff(known.len());
    if has_other_words || difference > TYPOS_MAX {
        return has_other_words.then_some(difference);
    }

    Some(strsim::osa_distance(written, known)).filter(|typos| *typos <= TYPOS_MAX.min(known.len() / 4))
}
