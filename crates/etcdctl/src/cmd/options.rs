//! `etcdctl options`
use crate::command::{Command, DEFAULTS};
use crate::{global, help};

pub static COMMAND: Command = Command {
    usage: "options",
    group: help::UTILITY,
    about: "Show the flags that all commands accept",
    run: Some(|_| {
        Box::pin(async {
            let flags = help::flag_list(global::FLAGS.iter());
            print!("The following options can be passed to any command:\n\n{flags}");
            Ok(())
        })
    }),
    ..DEFAULTS
};
