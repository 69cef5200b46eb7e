//! Generates the output of `--help` and `--version` from the flag list.
use std::fmt::Write;

use super::features::{FeatureGates, GATES, without_effect};
use super::flags::{Draft, Field, Flag, Group, Status};
use super::flags_list::FLAGS;
use super::{BALSA_VERSION, ETCD_VERSION, GIT_SHA, GO_VERSION, go_arch};

/// Returns the output of `--version`: the lines of etcd, then the version of Balsa.
pub fn version() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: {GIT_SHA}\nGo Version: {GO_VERSION}\nGo OS/Arch: {}/{}\nBalsa Version: {BALSA_VERSION}\n",
        std::env::consts::OS,
        go_arch()
    )
}

/// The usage, printed before the list of flags and after an invalid flag.
pub(super) const USAGE: &str = "Usage:

  etcd [flags]
    Start a member. Without flags, it is a single-member cluster that serves clients on
    http://localhost:2379 and stores its data in ./default.etcd.

  etcd --config-file FILE
    Read the whole configuration from a YAML or JSON file.

  etcd gateway start [flags]
  etcd grpc-proxy start [flags]
    Run a TCP proxy or a gRPC proxy in front of a cluster. Each has its own --help.

  etcd --version
  etcd --help

A flag has one or two dashes. Its value follows after a space or an equals sign; for booleans, only after an equals sign.
Each flag can also be set with an environment variable, such as ETCD_DATA_DIR for --data-dir. Setting both is an error.

";

/// Returns the list of flags for `--help`, by group.
pub(super) fn flags() -> String {
    let mut out = String::new();
    for group in Group::ALL.into_iter().filter(|g| *g != Group::Old) {
        let _ = writeln!(out, "\n{}:", group.title());
        for flag in FLAGS.iter().filter(|f| f.group == group) {
            let _ = writeln!(out, "  --{}{}\n    {}", flag.name, format_default(flag), flag.doc);
            if let Some(note) = note(flag) {
                let _ = writeln!(out, "    ({note})");
            }
            if matches!(flag.field, Field::Gates) {
                out.push_str(&gates());
            }
        }
    }
    out.push_str(
        "\nOld names of flags in etcd 3.5 and 3.6, such as --experimental-..., are accepted with a warning.\n",
    );
    out
}

fn gates() -> String {
    let state = FeatureGates::default().states();
    let mut out = String::new();
    for (gate, (_, _, on)) in GATES.iter().zip(state) {
        let _ = writeln!(out, "    {}=true|false ({} - default={on})", gate.name, gate.stage);
        if let Some(reason) = without_effect(gate.name) {
            let _ = writeln!(out, "      (accepted without effect: {reason})");
        }
    }
    out
}

fn format_default(flag: &Flag) -> String {
    match (default(flag), &flag.field) {
        (text, Field::Bool(_)) if text == "false" => String::new(),
        (text, _) => format!(" '{text}'"),
    }
}

pub(super) fn note(flag: &Flag) -> Option<String> {
    match flag.status {
        Status::Supported | Status::Ignored => None,
        Status::Partial(restriction) => Some(format!("works, but {restriction}")),
        Status::NoEffect(reason) => Some(format!("accepted without effect: {reason}")),
        Status::Old(new_name) => Some(format!("use {new_name}")),
        Status::Removed(advice) => Some(advice.into()),
    }
}

/// Returns the default value of a flag as text.
pub(super) fn default(flag: &Flag) -> String {
    match (&flag.field, flag.name) {
        (_, "data-dir") => "${name}.etcd".into(),
        (_, "initial-cluster") => "default=http://localhost:2380".into(),
        (Field::Choice(_, words), "v2-deprecation") => words[0].into(),
        _ => flag.value(&mut Draft::default()),
    }
}
