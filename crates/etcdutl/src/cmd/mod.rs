//! The commands, in the order of the help page.
mod audit;
mod backup;
mod check;
mod completion;
mod dump;
mod hashkv;
pub mod help;
mod init;
mod migrate;
mod rescue;
mod version;

use cli::Kind;
use cli::flag::{flag, short, values};
use offline::TIMEOUT;
use offline::cmd::{defrag, snapshot};

use crate::Command;

/// The tool with its global flags.
pub static ROOT: Command = Command {
    usage: "etcdutl",
    shared: &[
        TIMEOUT,
        values(
            &["fields", "json", "protobuf", "simple", "table"],
            short(
                'w',
                flag(
                    "write-out",
                    Kind::Text,
                    "simple",
                    "output format (fields, json, protobuf, simple, table)",
                ),
            ),
        ),
    ],
    subcommands: &[
        &audit::COMMAND,
        &backup::COMMAND,
        &check::COMMAND,
        &completion::COMMAND,
        &defrag::COMMAND,
        &dump::COMMAND,
        &hashkv::COMMAND,
        &help::COMMAND,
        &init::COMMAND,
        &migrate::COMMAND,
        &rescue::recover::COMMAND,
        &rescue::salvage::COMMAND,
        &snapshot::COMMAND,
        &version::COMMAND,
    ],
    ..Command::DEFAULTS
};
