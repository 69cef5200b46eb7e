//! The commands, one file each.
mod alarm;
mod auth;
mod check;
mod clients;
mod compaction;
mod completion;
mod console;
mod debug;
mod defrag;
mod del;
mod diagnostic;
mod downgrade;
mod elect;
mod endpoint;
mod export;
mod get;
mod help;
mod import;
mod lease;
mod lock;
mod ls;
mod make_mirror;
mod member;
mod move_leader;
mod options;
mod put;
mod revert;
mod role;
mod snapshot;
mod top;
mod txn;
mod user;
mod version;
mod watch;

use crate::call::Call;
use crate::command::{Command, DEFAULTS};
use crate::failure::{Failure, code};
use crate::flag::{Flag, Kind, flag, values};
use crate::global;

/// The root of the command tree.
pub static ROOT: Command = Command {
    usage: "etcdctl",
    about: "The command line client of etcd",
    unlisted: global::FLAGS,
    headings: crate::help::HEADINGS,
    subcommands: &[
        &get::COMMAND,
        &put::COMMAND,
        &del::COMMAND,
        &txn::COMMAND,
        &ls::COMMAND,
        &export::COMMAND,
        &import::COMMAND,
        &revert::COMMAND,
        &compaction::COMMAND,
        &alarm::COMMAND,
        &defrag::COMMAND,
        &endpoint::COMMAND,
        &move_leader::COMMAND,
        &watch::COMMAND,
        &version::COMMAND,
        &lease::COMMAND,
        &member::COMMAND,
        &snapshot::COMMAND,
        &make_mirror::COMMAND,
        &lock::COMMAND,
        &elect::COMMAND,
        &auth::COMMAND,
        &user::COMMAND,
        &role::COMMAND,
        &check::COMMAND,
        &completion::COMMAND,
        &downgrade::COMMAND,
        &options::COMMAND,
        &diagnostic::STATUS,
        &diagnostic::COMMAND,
        &clients::COMMAND,
        &debug::COMMAND,
        &top::COMMAND,
        &console::COMMAND,
        &help::COMMAND,
    ],
    ..DEFAULTS
};

/// Executes a command that has moved to `etcdutl`, as etcdctl 3.5 does. `name` is its new name.
fn forward(mut call: Call, command: &offline::Command, name: &str) -> Result<(), Failure> {
    eprintln!("Deprecated: Use `etcdutl {name}` instead.\n");
    global::from_environment(&mut call.flags)?;
    command.run.map_or(Ok(()), |run| run(&call.flags, &call.args))
}

const CONSISTENCY: Flag = values(
    &["l", "s"],
    flag("consistency", Kind::Text, "l", "l: linearizable, s: serializable (may be stale)"),
);

const DECODE: Flag = flag("decode", Kind::Bool, "false", "print Kubernetes objects and JSON values as YAML");

/// Parses `--consistency`. `display_value` is the value in the error message.
fn is_linearizable(letter: &str, display_value: &str) -> Result<bool, Failure> {
    match letter {
        "l" => Ok(true),
        "s" => Ok(false),
        _ => {
            let text = format!("unknown consistency flag {}", golang::quote(display_value.as_bytes()));
            Err(Failure::new(code::BAD_FEATURE, text))
        }
    }
}

/// Parses a hexadecimal lease id. `what` is its name in the error message.
fn lease_id(text: &str, what: &str) -> Result<i64, Failure> {
    golang::parse_int(text, 16).map_err(|error| {
        Failure::args(format!("bad {what} ({error}), expecting ID in Hex")).with_hint(
            "give the id as 'etcdctl lease list' shows it; printf %x converts a decimal one, as in JSON",
        )
    })
}
