//! `etcdctl help`
use crate::command::{Command, DEFAULTS};
use crate::help;

pub static COMMAND: Command = Command {
    usage: "help [command]",
    group: help::UTILITY,
    about: "Help about any command",
    run: Some(|call| {
        Box::pin(async move {
            cli::help::show(&super::ROOT, &call.args, help::page);
            Ok(())
        })
    }),
    ..DEFAULTS
};
