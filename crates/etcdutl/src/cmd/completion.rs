//! `etcdutl completion`

use terminal::completion;

use crate::Command;

pub static COMMAND: Command = Command {
    usage: completion::USAGE,
    about: "Prints a script for the completion of commands and flags in a shell",
    values: completion::SHELLS,
    check: |args| completion::check("etcdutl", args),
    run: Some(|_, args| {
        completion::run(&super::ROOT, args);
        Ok(())
    }),
    ..Command::DEFAULTS
};
