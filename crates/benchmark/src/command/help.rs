//! `benchmark help` and `benchmark completion`.
use cli::{command, help};
use terminal::completion;

use super::{Command, ROOT, Run};

/// Returns the output of `--help`.
pub fn page(path: &[&'static Command]) -> String {
    let command = path[path.len() - 1];
    let about = if command.details.is_empty() { command.about } else { command.details };
    format!("{about}\n\n{}", help::usage(path))
}

pub static COMMAND: Command = Command {
    usage: "help [command]",
    about: "Shows the flags of a command",
    run: Some(Run::Other(|_, args| {
        let (path, _) = command::find(&ROOT, args).map_err(|misuse| misuse.invalid)?;
        print!("{}", page(&path));
        Ok(())
    })),
    ..Command::DEFAULTS
};

pub static COMPLETION: Command = Command {
    usage: completion::USAGE,
    about: "Prints a script for the completion of commands and flags in a shell",
    values: completion::SHELLS,
    check: |args| completion::check("benchmark", args),
    run: Some(Run::Other(|_, args| {
        completion::run(&ROOT, args);
        Ok(())
    })),
    ..Command::DEFAULTS
};
