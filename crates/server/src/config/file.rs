//! Reads the configuration file. It accepts the values that etcd accepts, but its errors name the line and the expected
//! form, and it warns about everything that it ignores.
use std::collections::HashMap;
use std::fmt::Display;

use super::assign::{assign, origins, set, set_emulated_version};
use super::check::{self, Problem};
use super::file_keys::{self, Key, PEER_SECTION};
use super::flags::{Draft, Field, Flag, Status};
use super::mistakes::Written;
use super::protections::Ignored;
use super::source::Parsed;
use crate::log::{self, Line};
use golang::yaml::{self, Entry, Node};

/// The contents of a configuration file.
#[derive(Default)]
pub(super) struct File {
    path: String,
    /// The keys that have a value. Old names come first, so that the new name takes precedence if both are given.
    settings: Vec<Setting>,
    warnings: Vec<Line>,
    ignored: Vec<Ignored>,
    /// Errors of the structure, with their line numbers.
    errors: Vec<(usize, String)>,
}

struct Setting {
    flag: &'static Flag,
    line: usize,
    value: Node,
}

impl File {
    /// Parses the contents of the file at `path`. [`File::apply`] reports the errors.
    pub fn parse(path: &str, bytes: Vec<u8>) -> File {
        let mut file = File { path: path.into(), ..File::default() };
        let decoded = yaml::decode(bytes).inspect(|text| file.warn_no_break_space(text));
        let (document, text) = match decoded.and_then(|text| Ok((yaml::parse(&text)?, text))) {
            Ok(parsed) => parsed,
            Err(error) => {
                file.errors.push((error.line, error.reason));
                return file;
            }
        };

        match document.root {
            Node::Null => {}
            Node::Map(entries) => file.read_section("", &entries),
            _ => {
                let text =
                    "the file must have lines of the form `key: value`, such as `data-dir: /var/lib/etcd`";
                file.errors.push((document.line, text.into()));
            }
        }

        file.refuse_swallowed_password(&text);
        if file.settings.is_empty() && file.warnings.is_empty() && file.errors.is_empty() {
            file.warn_line("the configuration file has no keys", 1, "all settings have their defaults");
        }
        if let Some(line) = document.rest_line {
            let hint = "only the first YAML document is read; it ends at `---` or at a key that is indented less than \
                        the first one";
            file.warn_line("ignored the rest of the configuration file", line, hint);
            file.ignore_rest(&text, line);
        }

        file.settings.sort_by_key(|setting| file_keys::precedence(setting.flag));
        file
    }

    /// Records the settings in the documents from `line` on.
    fn ignore_rest(&mut self, text: &str, line: usize) {
        let rest = Vec::from_iter(
            (1..).zip(text.lines()).map(|(number, text)| if number < line { "" } else { text }),
        );
        let Ok(document) = yaml::parse(&rest.join("\n")) else { return };
        if let Node::Map(entries) = &document.root {
            for entry in entries {
                self.ignore("", entry);
            }
        }
        if let Some(next) = document.rest_line.filter(|next| *next > line) {
            self.ignore_rest(text, next);
        }
    }

    /// Records the settings that an ignored entry of a section was meant to be.
    fn ignore(&mut self, section: &str, entry: &Entry) {
        match (file_keys::meant(section, &entry.key), &entry.value) {
            (meant, Node::Map(entries)) => {
                let section = match meant {
                    _ if entry.key.to_lowercase().contains("peer") => PEER_SECTION,
                    Some(Key::Section(name)) => name,
                    _ => section,
                };
                for entry in entries {
                    self.ignore(section, entry);
                }
            }
            (Some(Key::Setting(flag)), value) => {
                let mut asked = Draft::default();
                let has_type = put(&mut asked, flag, value).is_ok();
                // A second mistake must not hide the first.
                let is_off = matches!(value, Node::Null | Node::Bool(false))
                    || matches!(value, Node::Text(text) if ["", "false", "no", "off", "0"].contains(&&*text.to_lowercase()));
                if !has_type && !is_off {
                    let _ = assign(&mut asked, flag, "true");
                }

                let is_certain = has_type && file_keys::letters(&entry.key) == file_keys::letters(flag.name);
                let source =
                    format!("{} in line {} of {}", file_keys::join("", &entry.key), entry.line, self.path);
                self.ignored.push(Ignored { source, remedy: file_keys::place(flag), asked, is_certain });
            }
            _ => {}
        }
    }

    /// Warns about a character that text copied from a web page often has, and that looks like a space.
    fn warn_no_break_space(&mut self, text: &str) {
        if let Some(at) =
            text.lines().position(|line| line.split('#').take(1).any(|code| code.contains('\u{a0}')))
        {
            let hint = "YAML does not treat U+00A0 as a space; replace it in all lines";
            self.warn_line("the configuration file contains a no-break space", at + 1, hint);
        }
    }

    fn warn_line(&mut self, message: &'static str, line: usize, hint: &str) {
        self.warnings
            .push(log::line!(Warn, logger: "", message, "path" = &self.path, "line" = line, "hint" = hint));
    }

    /// Reads the entries of a section, or those of the top level if `section` is empty.
    fn read_section(&mut self, section: &str, entries: &[Entry]) {
        // As in etcd, the last of equal keys is used. Case is ignored, but a key in lower case is preferred.
        let mut used: HashMap<String, &Entry> = HashMap::new();
        for entry in entries {
            let lower = entry.key.to_ascii_lowercase();
            if entry.key == lower || used.get(&lower).is_none_or(|other| other.key != lower) {
                used.insert(lower, entry);
            }
        }

        let mut previous_section = None;
        for entry in entries {
            let winner = used[&entry.key.to_ascii_lowercase()];
            match file_keys::find(section, &entry.key) {
                None => {
                    self.warn_unknown(section, entry);
                    self.ignore(section, entry);
                    // The key may have lost its indentation.
                    if let Some(previous) = previous_section.filter(|_| !matches!(entry.value, Node::Map(_)))
                    {
                        self.ignore(previous, entry);
                    }
                }
                Some(_) if !std::ptr::eq(entry, winner) => {
                    let hint = format!("line {} has the same key; keep only one", winner.line);
                    self.warn("ignored a duplicate key of the configuration file", section, entry, hint);
                    self.ignore(section, entry);
                }
                Some(key) => {
                    previous_section = if let Key::Section(name) = key { Some(name) } else { None };
                    self.read_entry(section, entry, key);
                }
            }
        }
    }

    /// Refuses a root password that YAML has taken for a tag, an anchor or a comment. The cluster would stay open.
    fn refuse_swallowed_password(&mut self, text: &str) {
        let is_password = |setting: &Setting| {
            setting.flag.name == "root-password" && setting.value != Node::Text(String::new())
        };
        let has_swallowed_value = |line: &str| {
            let value = line.strip_prefix("root-password:").unwrap_or_default().trim();
            value.starts_with(['!', '&', '#']) && !value.starts_with("# ")
        };
        if let Some(at) = text.lines().position(has_swallowed_value)
            && !self.settings.iter().any(is_password)
        {
            let error =
                "root-password begins with !, & or #, so YAML reads no value; put the password in quotes";
            self.errors.push((at + 1, error.into()));
        }
    }

    fn read_entry(&mut self, section: &str, entry: &Entry, key: Key) {
        let Entry { line, value, .. } = entry;
        match (key, value) {
            (Key::Section(name), Node::Map(entries)) => self.read_section(name, entries),
            // Etcd refuses only this section if it is empty.
            (Key::Section(name), value) if *value != Node::Null || name == PEER_SECTION => {
                let text = format!("{name} must be followed by indented lines of the form `key: value`");
                self.errors.push((*line, text));
            }
            (Key::Section(_), _) | (_, Node::Null) => {}
            (Key::Setting(flag), value) => {
                self.settings.push(Setting { flag, line: *line, value: value.clone() })
            }
            (Key::WithoutEffect(reason), value) => {
                let is_off = *value == Node::Bool(false)
                    || matches!(value, Node::Text(t) if t.is_empty() || t == "off");
                if !is_off {
                    self.warn("a key of the configuration file has no effect", section, entry, reason.into());
                }
            }
            (Key::Obsolete, _) => {}
        }
    }

    fn warn_unknown(&mut self, section: &str, entry: &Entry) {
        let hint = file_keys::hint(section, &entry.key);
        let has_hint = hint.is_some();
        let hint = hint.unwrap_or_else(|| "docs/flags.md lists all keys".into());
        self.warn("ignored an unknown key of the configuration file", section, entry, hint);
        // The keys in an unknown section may only be misplaced.
        if !has_hint && let Node::Map(entries) = &entry.value {
            let section = file_keys::join(section, &entry.key);
            for entry in entries {
                self.warn_unknown(&section, entry);
            }
        }
    }

    fn warn(&mut self, message: &'static str, section: &str, entry: &Entry, hint: String) {
        let key = file_keys::join(section, &entry.key);
        let line = self.warning(message, entry.line, &key, hint);
        self.warnings.push(line);
    }

    fn warning(&self, message: &'static str, line: usize, key: &str, hint: String) -> Line {
        log::line!(Warn, logger: "", message, "path" = &self.path, "line" = line, "key" = key, "hint" = hint)
    }

    /// Returns the values, the warnings and the errors of the file.
    pub fn apply(&self) -> Parsed {
        Parsed { ignored: self.ignored.clone(), ..self.apply_settings(self.settings.iter()) }
    }

    fn apply_settings<'a>(&self, settings: impl Iterator<Item = &'a Setting>) -> Parsed {
        let mut parsed = Parsed { log_lines: self.warnings.clone(), ..Parsed::default() };
        parsed.draft.config_file.clone_from(&self.path);

        let mut errors = self.errors.clone();
        for Setting { flag, line, value } in settings {
            match put(&mut parsed.draft, flag, value) {
                Ok(()) => {
                    parsed.given.insert(flag.name);
                }
                // Etcd 3.7 does not know the key and ignores it.
                Err(error) if matches!(flag.status, Status::Old(_)) => {
                    let message =
                        "ignored an old key of the configuration file because its value has the wrong type";
                    parsed.log_lines.push(self.warning(message, *line, flag.key, error));
                }
                Err(error) => errors.push((*line, error)),
            }
        }

        errors.sort();
        parsed.errors =
            errors.iter().map(|(line, text)| format!("{}, line {line}: {text}", self.path)).collect();
        parsed
    }

    /// Returns the values that are strings.
    pub fn texts(&self) -> impl Iterator<Item = Written> {
        self.settings.iter().filter_map(|Setting { flag, line, value }| {
            let Node::Text(value) = value else { return None };
            Some(Written {
                source: format!("{} in line {line} of {}", flag.key, self.path),
                flag,
                value: value.clone(),
            })
        })
    }

    /// Adds the line, the key and the expected form to problems that the validation has found.
    ///
    /// A problem is attributed to the keys without which it does not occur, so the checks need not name their keys.
    pub fn locate(&self, problems: &mut [Problem]) {
        let problems_without = |omitted: &Setting| {
            let others = self.settings.iter().filter(|setting| !std::ptr::eq(*setting, omitted));
            check::validate(&mut self.apply_settings(others), true).err().unwrap_or_default()
        };
        let remaining: Vec<Vec<Problem>> = self.settings.iter().map(problems_without).collect();

        for problem in problems {
            let is_gone = |left: &[Problem]| left.iter().all(|other| other.text != problem.text);
            let causes = self.settings.iter().zip(&remaining).filter(|(_, left)| is_gone(left));
            let mut causes: Vec<&Setting> = causes.map(|(setting, _)| setting).collect();
            causes.sort_by_key(|setting| setting.line);
            if matches!(causes[..], [only] if expected(only.flag).is_some()) {
                problem.hint = None;
            }

            let text = &mut problem.text;
            *text = match &causes[..] {
                [] => format!("{}: {text}", self.path),
                [only] => format!("{}, line {}: {}", self.path, only.line, invalid(only.flag, &text)),
                [first, others @ ..] => {
                    let others: Vec<_> =
                        others.iter().map(|s| format!("{} in line {}", s.flag.key, s.line)).collect();
                    let line = first.line;
                    let key = first.flag.key;
                    let others = others.join(", ");
                    format!("{}, line {line}: {key}, with {others}: {text}", self.path)
                }
            };
        }
    }

    /// Returns a warning if a first start cannot use `initial-cluster`. That is not an error, because a restart ignores the
    /// key.
    pub fn check_initial_cluster(&self, config: &super::Config) -> Option<Line> {
        let Setting { flag, line, .. } = self.settings.iter().find(|s| s.flag.name == "initial-cluster")?;
        let error = match config.initial_members() {
            _ if !config.discovery_srv.is_empty() || !config.discovery.endpoints.is_empty() => return None,
            Ok(members) if members.contains_key(config.name.as_str()) => return None,
            Ok(_) => format!("no member has the name {}", golang::quote(&config.name)),
            Err(error) => error.to_string(),
        };
        let message = "a key of the configuration file is invalid for a first start";
        Some(self.warning(message, *line, flag.key, invalid(flag, error)))
    }
}

/// Sets the field of a flag. The error begins with the key.
fn put(draft: &mut Draft, flag: &Flag, node: &Node) -> Result<(), String> {
    let must_be = |form: &str| format!("{} must be {form}", flag.key);
    let invalid = |error: String| invalid(flag, error);
    let text = || match node {
        Node::Text(text) => Ok(text),
        Node::List(_) | Node::Map(_) => Err(must_be(&match expected(flag) {
            Some(form) => format!("one string, with {form}"),
            None => "one string".into(),
        })),
        _ => Err(must_be("a string; put the value in quotes")),
    };
    let unsigned = |max: u64| number(node, 0, max).map_err(|form| must_be(&form));
    let signed = || number(node, i64::MIN, i64::MAX).map_err(|form| must_be(&form));
    match &flag.field {
        Field::Bool(at) => match node {
            Node::Bool(value) => *at(draft) = *value,
            _ => return Err(must_be("true or false, without quotes")),
        },
        Field::Uint(at) | Field::Uint64(at) => {
            let count = text().ok().and_then(|text| count_of_units(flag, text));
            *at(draft) = match count {
                Some(count) => count,
                None => unsigned(u64::MAX)?,
            };
        }
        Field::Uint32(at) => *at(draft) = u32::try_from(unsigned(u32::MAX.into())?).unwrap_or(u32::MAX),
        Field::Int(at) | Field::Int64(at) => *at(draft) = signed()?,
        Field::Duration(at) => {
            let duration = match node {
                Node::Text(text) => golang::parse_long_duration(text).ok(),
                _ => signed().ok().map(|ns| std::time::Duration::from_nanos(ns.max(0).unsigned_abs())),
            };
            *at(draft) = duration.ok_or_else(|| {
                must_be("a duration such as 5s or 7d, or a number of nanoseconds without quotes")
            })?;
        }
        Field::Text(at) if flag.name == "auto-compaction-retention" && text()?.contains(['d', 'w']) => {
            let text = text()?;
            *at(draft) = golang::parse_long_duration(text).map_or_else(|_| text.clone(), golang::duration);
        }
        // YAML reads `off` as false.
        Field::Text(at) if flag.name == "auto-compaction-minimum" && *node == Node::Bool(false) => {
            *at(draft) = "off".into()
        }
        Field::Text(at) | Field::Choice(at, _) => at(draft).clone_from(text()?),
        Field::List(at) => {
            *at(draft) = list(node).ok_or_else(|| must_be(r#"a list of strings, such as ["a", "b"]"#))?
        }
        Field::Pairs(at) => {
            *at(draft) =
                pairs(node).ok_or_else(|| must_be(r#"a string or a list, such as ["/tenants/*/=25%"]"#))?
        }
        Field::Gates => draft.config.features.set(text()?).map_err(invalid)?,
        Field::Emulated => set_emulated_version(draft, text()?).map_err(invalid)?,
        Field::Set(_) | Field::Origins(_) | Field::Urls(_) if text()?.is_empty() => {}
        Field::Set(at) => *at(draft) = set(text()?),
        Field::Origins(at) => *at(draft) = origins(text()?).map_err(invalid)?,
        Field::Urls(at) => *at(draft) = golang::Url::parse_list(text()?).map_err(invalid)?,
        Field::Ignored => {}
    }
    Ok(())
}

fn pairs(node: &Node) -> Option<Vec<String>> {
    let pair = |entry: &Entry| match &entry.value {
        Node::Text(value) => Some(format!("{}={value}", entry.key)),
        Node::Int(value) => Some(format!("{}={value}", entry.key)),
        _ => None,
    };
    match node {
        Node::Text(text) => Some(text.lines().map(Into::into).collect()),
        Node::Map(entries) => entries.iter().map(pair).collect(),
        _ => list(node),
    }
}

fn list(node: &Node) -> Option<Vec<String>> {
    let Node::List(items) = node else { return None };
    let text = |item: &Node| match item {
        Node::Text(text) => Some(text.clone()),
        Node::Null => Some(String::new()),
        _ => None,
    };
    items.iter().map(text).collect()
}

/// Reads an integer, or returns the expected form. Floating-point numbers such as `1e3` are accepted if they are whole.
fn number<T: TryFrom<i128> + PartialOrd + Display>(node: &Node, min: T, max: T) -> Result<T, String> {
    let value = match node {
        Node::Int(n) => Some(*n),
        #[allow(clippy::cast_possible_truncation)] // checked to be whole and within 2^53
        Node::Float(n) => (n.fract() == 0.0 && n.abs() < 9e15).then_some(*n as i128),
        Node::Text(text) if text.parse::<f64>().is_ok() => return Err("a number without quotes".into()),
        _ => return Err("a number without quotes and without a unit".into()),
    };
    let in_range = value.and_then(|n| T::try_from(n).ok()).filter(|n| *n <= max);
    in_range.ok_or_else(|| format!("a whole number from {min} to {max}"))
}

/// Converts a duration such as `1s` for a flag that counts milliseconds or seconds.
pub(super) fn count_of_units(flag: &Flag, text: &str) -> Option<u64> {
    let unit_ns = match flag.name {
        "heartbeat-interval" | "election-timeout" => 1_000_000,
        "auth-token-ttl" => 1_000_000_000,
        _ => return None,
    };
    let ns = u64::try_from(golang::parse_long_duration(text).ok()?.as_nanos()).ok()?;
    (ns > 0 && ns.is_multiple_of(unit_ns)).then_some(ns / unit_ns)
}

/// Returns the error for a value that has the right type but is invalid.
fn invalid(flag: &Flag, error: impl Display) -> String {
    let form = expected(flag).map(|form| format!("; expected {form}")).unwrap_or_default();
    format!("{}: {error}{form}", flag.key)
}

/// Returns the form of a valid value, if the type of the value and the errors of etcd do not explain it.
fn expected(flag: &Flag) -> Option<&'static str> {
    Some(match (&flag.field, flag.name) {
        (Field::Urls(_), _) => "URLs such as http://10.0.0.1:2379, separated by commas",
        (Field::Origins(_), _) => "* or URLs such as https://example.com:443, separated by commas",
        (Field::Set(_), _) => "names separated by commas",
        (Field::Gates, _) => "Name=true or Name=false, separated by commas; etcd --help lists the names",
        (_, "initial-cluster") => "name=URL for this and each other member, separated by commas",
        (_, "initial-cluster-state") => "new or existing",
        (_, "auto-compaction-mode") => "periodic or revision",
        (_, "auto-compaction-retention") => r#"a number or a duration, such as "1000" or "30m""#,
        (_, "auth-token") => "simple, or jwt,option=value,...",
        (_, "cipher-suites") => {
            "one name in each item of the list, such as TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
        }
        (_, "logger") => "zap",
        (_, "log-level") => "debug, info, warn, error, panic or fatal",
        (_, "log-rotation-config-json") => r#"JSON in quotes, such as '{"maxsize": 100}'"#,
        (_, "max-learners") => "a number that is not negative",
        _ => return None,
    })
}
