//! `etcdutl help`

use cli::help;

use crate::Command;

pub static COMMAND: Command = Command {
    usage: "help [command]",
    about: "Help about any command",
    run: Some(|_, args| {
        help::show(&super::ROOT, args, help::usage);
        Ok(())
    }),
    ..Command::DEFAULTS
};
