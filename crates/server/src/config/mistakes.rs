//! Finds mistakes in the settings as they were written. The errors that they cause later name only a symptom.

use std::net::IpAddr;

use golang::Url;

use super::Config;
use super::assign::assign;
use super::flags::{Draft, Field, Flag};
use super::protections::Ignored;
use super::source::redacted_flag_value;
use crate::hints::{self, Mistake, Subject};

const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];

/// A value, and the flag, variable or key of the file that has it.
#[derive(Clone)]
pub(super) struct Written {
    pub source: String,
    pub flag: &'static Flag,
    pub value: String,
}

/// A mistake in a value, and a value without it.
pub(super) struct Correction {
    pub mistake: Mistake,
    pub flag: &'static Flag,
    pub value: String,
}

impl Written {
    /// Finds what a file or a shell has left in the value.
    pub fn leftovers(&self) -> Option<Correction> {
        let Written { source, flag, value } = self;
        let mut clean = value.replace('\r', "");
        let mut found = Vec::new();
        if clean != *value {
            found.push("a carriage return from the line ends of Windows");
        }

        // Any character may be part of a secret or of JSON.
        let is_plain = !flag.is_secret() && !flag.name.ends_with("-json");
        // systemd removes the space between a quoted value and its comment.
        if let Some(at) = [" #", "\t#", "# "].iter().find_map(|mark| clean.find(mark)).filter(|_| is_plain) {
            found.push("a comment that is not on a line of its own");
            clean = clean[..at].trim_end().into();
        }

        // Spaces around a URL are ignored.
        let trims = matches!(flag.field, Field::Urls(_) | Field::Origins(_) | Field::Gates | Field::Pairs(_));
        if clean.trim() != clean && !trims {
            found.push("a space at its beginning or end");
        }
        clean = clean.trim().into();

        if clean.starts_with(QUOTES) && clean.ends_with(QUOTES) {
            found.push("quotes that no shell has removed");
            clean = clean.trim_matches(QUOTES).into();
        }

        let is_list = matches!(flag.field, Field::List(_) | Field::Set(_)) || flag.name == "initial-cluster";
        if clean.contains(", ") && is_list {
            found.push("a space after a comma");
            clean = Vec::from_iter(clean.split(',').map(str::trim)).join(",");
        }

        let shown = |value: &str| cli::printable(&redacted_flag_value(flag, value));
        let public = redacted_flag_value(flag, &clean);
        let variable = unexpanded_variable(&public).filter(|_| is_plain);

        let step = match variable {
            Some(variable) => format!("write the value itself in place of {}", shown(variable)),
            None if flag.is_secret() => "remove that, unless it is meant".into(),
            None if clean.is_empty() => "leave it empty".into(),
            None => format!("write {}", shown(&clean)),
        };
        found.extend(variable.map(|_| "a variable that nothing has expanded"));
        let text = format!("{source} has {}: {}; {step}", found.join(", and "), shown(value));
        (!found.is_empty()).then(|| Correction {
            mistake: Mistake { text, subjects: self.subjects(&clean) },
            flag,
            value: match (variable, &flag.field) {
                (None, _) => clean,
                // The value of a variable is unknown, and an empty list of URLs would change nothing.
                (Some(_), Field::Urls(_)) => "http://localhost:0".into(),
                (Some(_), _) => flag.value(&mut Draft::default()),
            },
        })
    }

    /// Returns the flag, and each part of its value that may be a path and is not the same in `clean`.
    fn subjects(&self, clean: &str) -> Vec<Subject> {
        let clean_parts = Vec::from_iter(clean.split([',', '=']));
        let is_wrong = |part: &&str| part.contains('$') || !clean_parts.contains(part);
        let paths = self.value.split([',', '=']).filter(is_wrong).chain([self.value.as_str()]);
        paths.map(|path| Subject::Path(path.into())).chain([Subject::Flag(self.flag.name)]).collect()
    }

    /// Says which form a value must have that could not be parsed.
    pub fn wrong_form(&self) -> Option<String> {
        let units = super::file::count_of_units(self.flag, &self.value);
        let form = match (&self.flag.field, units) {
            (_, Some(count)) => format!("a number without a unit; write {count}"),
            (Field::Urls(_) | Field::Origins(_), _) => return Some(hints::URL.into()),
            (Field::Bool(_), _) => "true or false".into(),
            (Field::Duration(_), _) => "a duration with a unit up to hours, such as 500ms, 5s or 24h".into(),
            (Field::Choice(_, words), _) => format!("one of {}", words.join(", ")),
            _ if self.flag.name.ends_with("-bytes") => {
                "a number without a unit, such as 8589934592 for 8 GiB".into()
            }
            (Field::Uint(_) | Field::Uint32(_) | Field::Uint64(_) | Field::Int(_) | Field::Int64(_), _) => {
                "a whole number without a unit".into()
            }
            _ => return None,
        };
        Some(format!("{} must be {form}", self.source))
    }

    /// Describes this flag or variable for the case that the file at `path` overrides it.
    pub fn ignored(&self, path: &str) -> Option<Ignored> {
        let mut asked = Draft::default();
        assign(&mut asked, self.flag, &self.value).ok()?;
        let remedy = format!(
            "a configuration file overrides all flags and variables, so set {} in {path}",
            self.flag.key
        );
        Some(Ignored { source: self.source.clone(), remedy, asked, is_certain: true })
    }

    /// Reports a flag or variable that would have made a difference without the configuration file.
    pub fn overridden(&self, of_file: &mut Draft) -> Option<Mistake> {
        let flag = self.flag;
        let mut own = Draft::default();
        assign(&mut own, flag, &self.value).ok()?;
        let used = flag.value(of_file);
        if flag.value(&mut own) == used || matches!(flag.name, "config-file" | "version") {
            return None;
        }

        // An error about a file has causes of its own, whichever setting names it.
        let is_bootstrap = flag.name == "name" || flag.name.starts_with("initial-");
        let subjects = Vec::from_iter(is_bootstrap.then_some(Subject::Flag(flag.name)));
        let source = &self.source;
        let path = &of_file.config_file;
        let text =
            format!("{source} is ignored, because a configuration file is used; set {} in {path}", flag.key);
        (!flag.key.is_empty()).then_some(Mistake { text, subjects })
    }
}

/// Returns the first `$NAME`, `${NAME}` or `$(NAME)` in a text.
fn unexpanded_variable(text: &str) -> Option<&str> {
    let rest = &text[text.find('$')?..];
    let len = match rest[1..].chars().next()? {
        '{' | '(' => rest.find(['}', ')'])? + 1,
        'A'..='Z' => {
            rest.find(|c: char| !c.is_ascii_alphanumeric() && !"$_".contains(c)).unwrap_or(rest.len())
        }
        _ => return None,
    };
    Some(&rest[..len])
}

/// Explains an argument that is no flag. `previous` is the flag before it.
pub(super) fn stray_argument(argument: &str, previous: Option<&Written>) -> Option<String> {
    Some(match previous {
        None if argument == "etcd" || argument.ends_with("/etcd") => {
            "the arguments repeat the name of the program, which the image of a container may add itself; remove it".into()
        }
        _ if argument.starts_with(['–', '—']) => "that argument begins with a typographic dash; type two hyphens".into(),
        _ if argument.trim().trim_start_matches('\\').is_empty() => {
            "that argument is empty; look for an unset variable, or a space after the backslash that ends a line".into()
        }
        Some(Written { source, flag, .. }) if flag.is_bool() && golang::parse_bool(argument).is_ok() => {
            format!("{source} takes its value only after an equals sign; write {source}={argument}")
        }
        Some(Written { source, value, .. }) if value.ends_with(',') || value.is_empty() => {
            format!("a space ends the value of {source}; remove the space after its comma or equals sign")
        }
        Some(Written { source, value, .. }) if value.starts_with("--") => {
            format!("{source} has no value, and has taken the next flag for one; look for an unset variable")
        }
        _ => return None,
    })
}

/// Finds settings that cannot work together.
pub(super) fn contradictions(config: &Config) -> Vec<Mistake> {
    let mut found = port_conflicts(config);
    if config.initial_members().is_ok_and(|members| members.len() == 1) {
        let text = "this member is to join a cluster, but --initial-cluster lists no other; list all members there, or set \
                    --initial-cluster-state=new for a new cluster";
        found.push(Mistake { text: text.into(), subjects: vec![Subject::OtherMembers] });
    }
    found
}

/// Finds the listeners that need the same port.
pub fn port_conflicts(config: &Config) -> Vec<Mistake> {
    let flags = [
        ("--listen-peer-urls", &config.listen_peer_urls),
        ("--listen-client-urls", &config.listen_client_urls),
        ("--listen-client-http-urls", &config.listen_client_http_urls),
        ("--listen-metrics-urls", &config.listen_metrics_urls),
    ];
    let listeners =
        Vec::from_iter(flags.iter().flat_map(|(flag, urls)| urls.iter().map(move |url| (*flag, url))));

    let mut found = Vec::new();
    for (at, (flag, url)) in listeners.iter().enumerate() {
        // Clients may use TLS and plain text at one address.
        let collides = |(other_flag, other): &&(&str, &Url)| {
            share_a_port(url, other) && (flag != other_flag || url.host != other.host)
        };
        if let Some((other_flag, other)) = listeners[..at].iter().find(collides) {
            let step = match flag == other_flag {
                true => "keep only one, since 0.0.0.0 and :: include all addresses",
                false => "give each its own port",
            };
            let text = format!("{other} in {other_flag} and {url} in {flag} need the same port; {step}");
            found.push(Mistake { text, subjects: Vec::from_iter(url.port().parse().map(Subject::Port)) });
        }
    }
    found
}

fn share_a_port(one: &Url, other: &Url) -> bool {
    let address = |url: &Url| url.host_name().replace("localhost", "127.0.0.1").parse::<IpAddr>().ok();
    let overlap =
        |(one, other): (IpAddr, IpAddr)| one == other || one.is_unspecified() || other.is_unspecified();
    !one.is_socket_file()
        && one.port() == other.port()
        && one.port() != "0"
        && address(one).zip(address(other)).is_some_and(overlap)
}
