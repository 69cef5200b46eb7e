//! `etcdctl completion`
use terminal::completion;

use crate::command::{Command, DEFAULTS};
use crate::help;

pub static COMMAND: Command = Command {
    usage: completion::USAGE,
    group: help::UTILITY,
    about: "Print a script for the completion of commands and flags in a shell",
    details: "Print a script for the completion of commands and flags in a shell. To load it when the shell starts:\n\n\
              bash        echo 'source <(etcdctl completion bash)' >> ~/.bashrc\n\
              zsh         etcdctl completion zsh > \"${fpath[1]}/_etcdctl\"\n\
              fish        etcdctl completion fish > ~/.config/fish/completions/etcdctl.fish\n\
              PowerShell  etcdctl completion powershell >> $PROFILE",
    values: completion::SHELLS,
    check: |args| completion::check("etcdctl", args),
    run: Some(|call| {
        Box::pin(async move {
            completion::run(&super::ROOT, &call.args);
            Ok(())
        })
    }),
    ..DEFAULTS
};
