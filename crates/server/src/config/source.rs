//! Parses the command line and the environment variables like Go's `flag` package and etcd.
use std::collections::BTreeSet;
use std::ffi::OsString;

use golang::quote;

use super::assign::assign;
use super::flags::{Draft, Flag, Status};
use super::mistakes::{Correction, Written};
use super::protections::Ignored;
use super::{features, flags_list};
use crate::hints::Mistake;
use crate::log::{self, Line, REMOVED, without_passwords};

/// The variables of the root password, which the scripts in Bitnami's image read too.
const ROOT_PASSWORD_VARIABLES: [&str; 2] = ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"];

/// Returns the variables that set a flag, unless a file overrides them.
pub(super) fn variables(env: &[(String, String)]) -> Vec<Written> {
    let is_for_scripts = |name: &str| runs_bitnami_scripts(env) && ROOT_PASSWORD_VARIABLES.contains(&name);
    let set = env.iter().filter(|(name, value)| !value.is_empty() && !is_for_scripts(name));
    let written = set.filter_map(|(name, value)| {
        let flag = flags_list::FLAGS.iter().find(|flag| flag.env() == *name)?;
        Some(Written { source: name.clone(), flag, value: value.clone() })
    });
    written.collect()
}

/// Returns whether the member runs under the scripts of Bitnami's image, which expect to create the user root themselves.
fn runs_bitnami_scripts(env: &[(String, String)]) -> bool {
    env.iter().any(|(name, value)| name == "BITNAMI_ROOT_DIR" && !value.is_empty())
}

/// The parsed values before they are validated.
#[derive(Default)]
pub(super) struct Parsed {
    pub draft: Draft,
    /// Names of the flags that were set, by any source.
    pub given: BTreeSet<&'static str>,
    /// The flags of the command line, in order.
    pub arguments: Vec<Written>,
    /// Log lines to write after the log was opened.
    pub log_lines: Vec<Line>,
    /// Errors of values that could not be parsed.
    pub errors: Vec<String>,
    /// Causes and next steps for the values that could not be parsed.
    pub hints: Vec<String>,
    /// What may cause a later error.
    pub mistakes: Vec<Mistake>,
    /// The mistakes in single values.
    pub corrections: Vec<Correction>,
    /// The settings that a file misplaces or overrides.
    pub ignored: Vec<Ignored>,
    /// The first argument that is not a flag.
    pub first_positional: Option<String>,
}

/// Result of parsing the arguments.
pub(super) enum Args {
    Read,
    /// `-h` or `--help`.
    Help,
    /// Text for standard error. The usage follows it, and the exit status is 2.
    Invalid(String),
}

impl Parsed {
    /// Parses the arguments up to the first one that is not a flag.
    pub fn args(&mut self, args: &[String]) -> Args {
        let mut rest = args.iter();
        while let Some(arg) = rest.next() {
            let Some(body) = arg.strip_prefix('-').filter(|b| !b.is_empty()) else {
                self.first_positional = Some(arg.clone());
                return Args::Read;
            };
            if body == "-" {
                self.first_positional = rest.next().cloned();
                return Args::Read;
            }

            let body = body.strip_prefix('-').unwrap_or(body);
            if body.starts_with(['-', '=']) {
                return Args::Invalid(format!("bad flag syntax: {arg}"));
            }
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (body, None),
            };

            let Some(flag) = flags_list::find(name) else {
                if name.contains(' ') {
                    let hint = "that argument has both a flag and a value; join them with an equals sign";
                    self.hints.push(hint.into());
                }
                return match name {
                    "help" | "h" => Args::Help,
                    _ => Args::Invalid(format!("flag provided but not defined: -{name}")),
                };
            };

            let value = match (value, flag.is_bool()) {
                (Some(value), _) => value,
                (None, true) => "true",
                (None, false) => match rest.next() {
                    Some(value) => value,
                    None => return Args::Invalid(format!("flag needs an argument: -{name}")),
                },
            };

            let written = Written { source: format!("--{name}"), flag, value: value.into() };
            self.arguments.push(written.clone());
            if let Err(reason) = self.assign(&written) {
                let value = quote(value);
                return Args::Invalid(match flag.is_bool() {
                    true => format!("invalid boolean value {value} for -{name}: {reason}"),
                    false => format!("invalid value {value} for flag -{name}: {reason}"),
                });
            }
            self.given.insert(flag.name);
        }
        Args::Read
    }

    fn assign(&mut self, written: &Written) -> Result<(), String> {
        let assigned = assign(&mut self.draft, written.flag, &written.value);
        let correction = written.leftovers();
        if assigned.is_err() {
            let cause = correction.as_ref().map(|correction| correction.mistake.text.clone());
            self.hints.extend(cause.or_else(|| written.wrong_form()));
        }
        if let Some(correction) = correction {
            self.warn_of(correction);
        }
        assigned
    }

    /// Warns of a value with which a member may start.
    pub fn warn_of(&mut self, correction: Correction) {
        self.log_lines.push(log::line!(Warn, logger: "", correction.mistake.text.clone()));
        self.mistakes.push(correction.mistake.clone());
        self.corrections.push(correction);
    }

    /// Sets flags from environment variables. Returns a fatal log line if a flag is also set by an argument.
    pub fn environment(&mut self, env: &[(String, String)]) -> Result<(), Line> {
        let value =
            |name: &str| env.iter().find(|(n, v)| n == name && !v.is_empty()).map(|(_, v)| v.as_str());
        if let Some(value) = value("ETCD_VERSION") {
            self.log_lines.push(log::line!(Warn, logger: "", "cannot set special environment variable",
                "key" = "ETCD_VERSION", "value" = value));
        }

        let by_argument = self.given.clone();
        let mut used = BTreeSet::from(["ETCD_VERSION".to_string()]);
        // Bitnami's chart sets these variables by default, so an argument overrides them without a conflict.
        if runs_bitnami_scripts(env) || by_argument.iter().any(|name| name.starts_with("root-password")) {
            used.extend(ROOT_PASSWORD_VARIABLES.map(String::from));
        } else if env.iter().any(|(name, value)| name == "ETCD_ROOT_PASSWORD" && value.is_empty()) {
            self.log_lines.push(log::line!(Warn, logger: "",
                "ETCD_ROOT_PASSWORD is empty, so it does not enable authentication"));
        }

        for flag in flags_list::sorted() {
            let name = flag.env();
            let Some(value) = value(&name).filter(|_| !used.contains(&name)) else { continue };
            if by_argument.contains(flag.name) {
                continue;
            }

            used.insert(name.clone());
            if let Err(reason) = self.assign(&Written { source: name.clone(), flag, value: value.into() }) {
                self.errors.push(format!("invalid value {} for {name}: {reason}", quote(value)));
                continue;
            }

            self.given.insert(flag.name);
            let redacted = redacted_flag_value(flag, value);
            self.log_lines.push(log::line!(Info, logger: "", "recognized and used environment variable",
                "variable-name" = name, "variable-value" = redacted));
        }
        self.check_unused(env, &used, &by_argument)
    }

    /// Reports variables that were not used. Fails if an argument has set the same flag.
    fn check_unused(
        &mut self,
        env: &[(String, String)],
        used: &BTreeSet<String>,
        by_argument: &BTreeSet<&'static str>,
    ) -> Result<(), Line> {
        let shadowed: BTreeSet<String> =
            by_argument.iter().filter_map(|n| flags_list::find(n)).map(|f| f.env()).collect();

        for (name, _) in env {
            if used.contains(name) {
                continue;
            }
            if shadowed.contains(name) {
                return Err(log::line!(Fatal, logger: "",
                    "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))",
                    "environment-variable" = name));
            }
            if name.starts_with("ETCD_") {
                // Unlike Go etcd, omit the value. Clients and scripts keep passwords in such variables.
                self.log_lines.push(log::line!(Warn, logger: "", "unrecognized environment variable",
                    "environment-variable" = name));
            }
        }
        Ok(())
    }

    /// Warns about the variables with which the scripts in Bitnami's image enable authentication, if they are ignored.
    pub fn warn_of_auth_variables(&mut self, env: &[(String, String)]) {
        if self.draft.config.has_root_password() {
            return;
        }
        let asks_for_auth = |(name, value): &&(String, String)| match name.as_str() {
            name if ROOT_PASSWORD_VARIABLES.contains(&name) => !value.is_empty(),
            "ALLOW_NONE_AUTHENTICATION" => matches!(value.as_str(), "no" | "false"),
            _ => false,
        };
        for (name, _) in env.iter().filter(asks_for_auth) {
            let text = format!(
                "{name} has no effect: authentication stays off unless it is enabled with `etcdctl user add root` \
                 and `etcdctl auth enable`."
            );
            self.log_lines.push(log::line!(Warn, logger: "", text));
        }
    }

    /// Warns about deprecated flags.
    pub fn warn_deprecated(&mut self) {
        for name in self.given.clone() {
            let text = match (name, flags_list::find(name).map(|f| f.status)) {
                ("max-snapshots", _) => {
                    "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.".to_string()
                }
                ("v2-deprecation", _) => {
                    "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, \
                     ignoring user input. The one exception is that write-only-skip-check, write-only-drop-data and gone \
                     drop v2 keys."
                        .to_string()
                }
                (_, Some(Status::Old(new_name))) => format!(
                    "--{name} is deprecated in 3.6 and was decommissioned in 3.7; it is still accepted here. Use '{new_name}' instead."
                ),
                (_, Some(Status::Removed(advice))) => format!("--{name} has no effect: {advice}."),
                (_, Some(Status::Ignored)) => format!("--{name} has no effect: it is ignored, as in etcd."),
                _ => continue,
            };
            self.log_lines.push(log::line!(Warn, logger: "", text));
        }
    }

    /// Warns about flags and feature gates that are set but have no effect.
    pub fn warn_without_effect(&mut self) {
        let mut warn = |text: String| self.log_lines.push(log::line!(Warn, logger: "", text));
        for flag in flags_list::FLAGS {
            let Status::NoEffect(reason) = flag.status else { continue };
            let is_given =
                self.given.iter().any(|name| name.trim_start_matches("experimental-") == flag.name);
            if is_given && !matches!(flag.value(&mut self.draft).as_str(), "" | "false") {
                warn(format!("--{} has no effect: {reason}.", flag.name));
            }
        }
        for (name, on) in self.draft.config.features.changed() {
            if let Some(reason) = features::without_effect(name) {
                warn(format!("--feature-gates={name}={on} has no effect: {reason}."));
            }
        }
        if !matches!(self.draft.metrics.as_str(), "" | "basic" | "extensive") {
            warn(format!(
                "--metrics={} has no effect: the values are basic and extensive.",
                self.draft.metrics
            ));
        }
    }
}

/// Converts an argument or variable to text. Invalid UTF-8 is replaced by U+FFFD.
pub(super) fn text(value: OsString) -> String {
    value.into_string().unwrap_or_else(|v| v.to_string_lossy().into_owned())
}

/// Returns the arguments without secrets. `args` does not contain the program name.
pub(super) fn without_secrets(args: &[String]) -> Vec<String> {
    let mut redacted = Vec::with_capacity(args.len());
    let mut next_is_secret = false;
    for arg in args {
        if next_is_secret {
            next_is_secret = false;
            redacted.push(REMOVED.to_owned());
            continue;
        }

        let body = arg.trim_start_matches('-');
        let (name, value) = body.split_once('=').map_or((body, None), |(name, value)| (name, Some(value)));
        let is_secret = arg.starts_with('-') && flags_list::find(name).is_some_and(|flag| flag.is_secret());
        if !is_secret {
            redacted.push(without_passwords(arg));
        } else if value.is_some() {
            redacted.push(format!("--{name}={REMOVED}"));
        } else {
            next_is_secret = true;
            redacted.push(arg.clone());
        }
    }
    redacted
}

/// Returns the value of a flag without secrets.
pub(super) fn redacted_flag_value(flag: &Flag, value: &str) -> String {
    if flag.is_secret() && !value.is_empty() { REMOVED.to_owned() } else { without_passwords(value) }
}
