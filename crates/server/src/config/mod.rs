//! Reads the configuration from flags and environment variables, or from a file, and validates it.
//!
//! [`load`] returns a [`Config`]. It reads the file of `--config-file`, but prints nothing and does not exit the
//! process: an [`Exit`] has the text to print and the exit status. [`Config::log_lines`] has log lines to write after
//! the log was opened.
//!
//! `flags_list.rs` lists all flags. `source.rs` parses flags and environment variables, `file.rs` parses the file, and
//! `check.rs` validates the result. `protections.rs` judges what was ignored, and `mistakes.rs` finds the causes that a
//! failed start names.
mod assign;
mod check;
mod default_host;
#[cfg(target_os = "linux")]
mod default_route;
mod file;
mod file_keys;
#[cfg(test)]
mod file_tests;
mod flags;
mod flags_list;
mod flags_old;
#[cfg(test)]
mod flags_page;
mod help;
mod mistakes;
mod protections;
mod source;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::ExitCode;

use golang::{OpError, quote};

use help::version;
use supervisor::config::{
    AuditMode, BALSA_VERSION, ClusterState, ETCD_VERSION, EmulatedVersion, GIT_SHA, GO_VERSION, Metrics,
    auth_token, features, go_arch,
};
pub use supervisor::config::{Config, Discovery};

use crate::hints::{self, Mistake};
use crate::log::{self, Line};
use check::{Problem, Stage};
use file::File;
use flags::{Draft, Flag, Status};
use flags_list::FLAGS;
pub(crate) use mistakes::port_conflicts;
use mistakes::{Correction, Written};
use source::{Args, Parsed};

/// Exit status for an invalid configuration.
const STATUS_INVALID: u8 = 1;
/// Exit status with which a Go program ends after a flag that it cannot parse, or after a panic.
const STATUS_USAGE_OR_PANIC: u8 = 2;

/// Output and status of a process that ends before a member starts.
#[derive(Debug, Default)]
pub struct Exit {
    /// Exit status.
    pub status: u8,
    /// Text for standard output.
    pub stdout: String,
    /// Text for standard error. It is printed before `lines`.
    pub stderr: String,
    /// Log lines.
    pub lines: Vec<Line>,
    /// Causes and next steps. They precede the last log line, or else follow `stderr`.
    pub hints: Vec<String>,
}

impl Exit {
    /// Reports an invalid configuration: log line `failed to verify flags`, status 1.
    pub fn invalid_config(error: &(dyn std::error::Error + 'static), mistakes: &[Mistake]) -> Exit {
        let lines = vec![failed_to_verify(error.to_string())];
        Exit { status: STATUS_INVALID, lines, hints: hints::find(error, mistakes), ..Exit::default() }
    }

    /// Prints everything, without passwords, and returns the exit status.
    pub fn end(self) -> ExitCode {
        cli::eprint!("{}", log::without_passwords(&self.stderr));
        cli::print!("{}", self.stdout);
        if let Some((last, others)) = self.lines.split_last() {
            others.iter().for_each(log::write);
            hints::write(&self.hints, last);
        } else {
            cli::eprint!("{}", log::without_passwords(&hints::lines(&self.hints)));
        }
        ExitCode::from(cli::output::exit_status(self.status))
    }
}

/// Reads the configuration from the arguments (without the program name) and the environment variables. Also returns the
/// mistakes that do not prevent a start by themselves, so that they can explain a later failure.
///
/// # Errors
/// The process must end: `--help` or `--version` was given, a flag or value is invalid, or the file cannot be read.
pub fn load(
    args: impl Iterator<Item = OsString>,
    env: impl Iterator<Item = (OsString, OsString)>,
) -> Result<(Config, Vec<Mistake>), Exit> {
    log::take_over();
    let args: Vec<String> = args.map(source::text).collect();
    let env: Vec<(String, String)> = env.map(|(n, v)| (source::text(n), source::text(v))).collect();

    let mut parsed = Parsed::default();
    match parsed.args(&args) {
        Args::Read => {}
        Args::Help => {
            return Err(Exit { stdout: help::flags(), stderr: help::USAGE.into(), ..Exit::default() });
        }
        Args::Invalid(text) => {
            let stderr = format!("{text}\n{}", help::USAGE);
            return Err(Exit {
                status: STATUS_USAGE_OR_PANIC,
                stderr,
                hints: parsed.hints,
                ..Exit::default()
            });
        }
    }

    let running =
        log::line!(Info, logger: "", "Running: ", "args" = redacted_arguments("etcd".into(), &args));
    if let Some(stray) = &parsed.first_positional {
        let hints = Vec::from_iter(mistakes::stray_argument(stray, parsed.arguments.last()));
        let lines = vec![running, failed_to_verify(format!("{} is not a valid flag", quote(stray)))];
        return Err(Exit { status: STATUS_INVALID, lines, hints, ..Exit::default() });
    }
    if parsed.draft.version {
        return Err(Exit { stdout: version(), ..Exit::default() });
    }

    let file = parsed.source(&env)?;
    let missing = protections::missing(&parsed.ignored, &parsed.draft.config);
    if parsed.errors.is_empty() {
        parsed.errors = missing;
    }

    parsed.warn_deprecated();
    parsed.warn_without_effect();
    parsed.warn_of_auth_variables(&env);
    parsed.log_lines.push(running);

    let is_given = parsed.given.iter().any(|name| name.ends_with("snapshot-catchup-entries"));
    parsed.draft.config.has_snapshot_catchup_entries =
        is_given && parsed.draft.config.snapshot_catchup_entries > 0;
    if !parsed.errors.is_empty() {
        parsed.log_lines.extend(parsed.errors.into_iter().map(failed_to_verify));
        return Err(Exit {
            status: STATUS_INVALID,
            lines: parsed.log_lines,
            hints: parsed.hints,
            ..Exit::default()
        });
    }

    let written = parsed.draft.clone();
    let mut config = check::validate(&mut parsed, file.is_some()).map_err(|mut problems| {
        for problem in &mut problems {
            problem.causes = parsed.causes(problem, &written, file.is_some());
        }
        if let Some(file) = &file {
            file.locate(&mut problems);
        }
        report_problems(std::mem::take(&mut parsed.log_lines), problems)
    })?;

    parsed.mistakes.extend(mistakes::contradictions(&config));
    parsed.log_lines.extend(file.and_then(|file| file.check_initial_cluster(&config)));
    if config.data_dir.is_empty() {
        config.data_dir = data_dir(&config);
        parsed.log_lines.push(log::line!(Warn, logger: "", "'data-dir' was empty; using default",
            "data-dir" = &config.data_dir));
    }

    parsed.draft.config = config;
    parsed.draft.config.redacted_flags = redacted_values(&mut parsed.draft);
    parsed.draft.config.log_lines = parsed.log_lines;
    Ok((parsed.draft.config, parsed.mistakes))
}

/// Returns the data directory, or its default.
fn data_dir(config: &Config) -> String {
    if config.data_dir.is_empty() { format!("{}.etcd", config.name) } else { config.data_dir.clone() }
}

/// Returns the values of all flags that have an effect, without secrets.
fn redacted_values(draft: &mut Draft) -> BTreeMap<&'static str, String> {
    let has_effect = |flag: &&Flag| matches!(flag.status, Status::Supported | Status::Partial(_));
    let flags =
        FLAGS.iter().filter(has_effect).filter(|flag| !matches!(flag.name, "version" | "check-config"));
    flags.map(|flag| (flag.name, source::redacted_flag_value(flag, &flag.value(draft)))).collect()
}

/// Returns the command line of this process without secrets.
pub fn command_line() -> Vec<String> {
    let mut args = std::env::args_os().map(source::text);
    let program = args.next().unwrap_or_default();
    redacted_arguments(program, &args.collect::<Vec<_>>())
}

fn redacted_arguments(program: String, args: &[String]) -> Vec<String> {
    std::iter::once(program).chain(source::without_secrets(args)).collect()
}

impl Parsed {
    /// Returns the mistakes in `written` without which `problem` does not occur.
    fn causes(&self, problem: &Problem, written: &Draft, from_file: bool) -> Vec<String> {
        let is_cause = |correction: &&Correction| {
            let mut corrected =
                Parsed { draft: written.clone(), given: self.given.clone(), ..Parsed::default() };
            if let flags::Field::Pairs(pairs) = correction.flag.field {
                pairs(&mut corrected.draft).clear();
            }
            let _ = assign::assign(&mut corrected.draft, correction.flag, &correction.value);
            let left = check::validate(&mut corrected, from_file).err().unwrap_or_default();
            left.iter().all(|other| other.text != problem.text)
        };
        self.corrections.iter().filter(is_cause).map(|correction| correction.mistake.text.clone()).collect()
    }

    /// Reads the file if one is configured, otherwise the environment variables.
    fn source(&mut self, env: &[(String, String)]) -> Result<Option<File>, Exit> {
        let mut path = self.draft.config_file.clone();
        if path.is_empty() {
            path =
                env.iter().find(|(n, _)| n == "ETCD_CONFIG_FILE").map(|(_, v)| v.clone()).unwrap_or_default();
            let written = |flag| Written { source: "ETCD_CONFIG_FILE".into(), flag, value: path.clone() };
            let found = flags_list::find("config-file").and_then(|flag| written(flag).leftovers());
            self.mistakes.extend(found.map(|correction| correction.mistake));
        }

        if path.is_empty() {
            return match self.environment(env) {
                Ok(()) => Ok(None),
                Err(fatal) => {
                    let mut lines = std::mem::take(&mut self.log_lines);
                    lines.push(fatal);
                    Err(Exit { status: STATUS_INVALID, lines, ..Exit::default() })
                }
            };
        }

        let bytes = std::fs::read(&path).map_err(|e| {
            let verb = if e.kind() == std::io::ErrorKind::IsADirectory { "read" } else { "open" };
            Exit::invalid_config(&OpError::file(verb, &path)(e), &self.mistakes)
        })?;
        let file = File::parse(&path, bytes);
        let Parsed { arguments, given, draft, .. } = std::mem::replace(self, file.apply());

        let mut variables = source::variables(env);
        let checks = variables.extract_if(.., |written| written.flag.name == "check-config").next();
        self.draft.config.check_config = draft.config.check_config
            || checks.is_some_and(|written| golang::parse_bool(&written.value).ok() != Some(false));

        self.ignored.extend(arguments.iter().chain(&variables).filter_map(|written| written.ignored(&path)));
        let kept = protections::keep_root_password(&self.ignored, &mut self.draft.config);
        let is_used = |name: &str| {
            matches!(name, "config-file" | "check-config")
                || (kept.is_some() && name.starts_with("root-password"))
        };
        let ignored = Vec::from_iter(given.into_iter().filter(|name| !is_used(name)));
        self.log_lines.extend(kept);

        for written in file.texts() {
            let Some(correction) = written.leftovers() else { continue };
            if assign::assign(&mut Draft::default(), written.flag, &written.value).is_err() {
                self.hints.push(correction.mistake.text.clone());
            }
            self.warn_of(correction);
        }

        self.log_lines.push(log::line!(Info, logger: "",
            "loaded server configuration, other configuration command line flags and environment variables will be ignored if provided",
            "path" = path));
        if !ignored.is_empty() {
            self.log_lines.push(log::line!(Warn, logger: "",
                "ignored flags of the command line because a configuration file is used", "flags" = ignored));
        }

        self.mistakes.extend(arguments.iter().filter_map(|written| written.overridden(&mut self.draft)));
        for written in variables {
            if written.flag.name == "emulated-version" && self.draft.emulated_version.is_none() {
                self.log_lines.push(log::line!(Warn, logger: "",
                    "ignored ETCD_EMULATED_VERSION because a configuration file is used; set emulated-version there, or the \
                     way back to an older etcd needs a downgrade"));
            } else if let Some(mistake) = written.overridden(&mut self.draft) {
                self.log_lines.push(log::line!(Warn, logger: "", mistake.text.clone()));
                self.mistakes.push(mistake);
            }
        }
        Ok(Some(file))
    }
}

fn failed_to_verify(error: String) -> Line {
    log::line!(Warn, logger: "", "failed to verify flags", "error" = error)
}

/// Reports each problem with one log line. A panic determines the exit status.
fn report_problems(mut lines: Vec<Line>, problems: Vec<Problem>) -> Exit {
    let mut exit = Exit { status: STATUS_INVALID, ..Exit::default() };
    let at_start_only = problems.iter().all(|problem| problem.stage == Stage::Start);
    for Problem { stage, text, hint, causes } in problems {
        // The hints are for the problem that is printed last.
        if exit.status == STATUS_INVALID {
            exit.hints = if causes.is_empty() { Vec::from_iter(hint.map(String::from)) } else { causes };
        }
        match stage {
            Stage::Usage => {
                return Exit {
                    status: STATUS_USAGE_OR_PANIC,
                    stderr: format!("{text}\nRemove the flag.\n"),
                    ..Exit::default()
                };
            }
            // Etcd reaches these errors only if no other check of the flags has failed.
            Stage::Start if at_start_only => {
                lines.push(log::line!(Fatal, logger: "", "discovery failed", "error" = text));
            }
            Stage::Flags | Stage::Start => lines.push(failed_to_verify(text)),
            Stage::Panic => {
                exit.stderr = format!("panic: {text}\n");
                exit.status = STATUS_USAGE_OR_PANIC;
            }
        }
    }

    // A panic of etcd prints only its text.
    if exit.status == STATUS_INVALID {
        exit.lines = lines;
    }
    exit
}
