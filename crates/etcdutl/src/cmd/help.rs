//! `etcdutl help`

use cli::help;

use crate::Command;

pub static COMMAND: Command = Command {
    usage: "help [command]",
    about: "Help about any command",
    run: Some(|_, args| {
        help::show(&super::ROOT, args, page);
        Ok(())
    }),
    ..Command::DEFAULTS
};

/// Returns the usage of the last command of `path`, after its description.
pub fn page(path: &[&'static Command]) -> String {
    match path.last().map_or("", |command| command.details) {
        "" => help::usage(path),
        details => format!("{details}\n\n{}", help::usage(path)),
    }
}
