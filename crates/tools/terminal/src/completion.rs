//! The command `completion` of the tools, which prints a script with which a shell completes commands and flags.

use bytes::Bytes;
use clap::{Arg, ArgAction, ValueHint};
use clap_complete::Shell;
use cli::command::exactly_one;
use cli::flag::{Flag, HELP, Kind};
use cli::{Command, print};

/// Usage line of the command.
pub const USAGE: &str = "completion [bash|zsh|fish|powershell]";

/// Names of the supported shells.
pub const SHELLS: &[&str] = &["bash", "zsh", "fish", "powershell"];

/// Accepts the name of a shell as the only argument.
///
/// # Errors
/// The message of cobra for other arguments of `tool`.
pub fn check(tool: &str, args: &[Bytes]) -> Result<(), String> {
    exactly_one(args)?;
    if SHELLS.iter().any(|shell| shell.as_bytes() == args[0]) {
        return Ok(());
    }
    Err(format!("invalid argument {} for \"{tool} completion\"", golang::quote(&args[0])))
}

/// Prints the script for the shell that the argument names.
pub fn run<R>(root: &'static Command<R>, args: &[Bytes]) {
    let script = script(root, &String::from_utf8_lossy(&args[0])).unwrap_or_default();
    print!("{}", String::from_utf8_lossy(&script));
}

/// Returns the script for a shell, or `None` if the shell is not supported.
fn script<R>(root: &'static Command<R>, shell: &str) -> Option<Vec<u8>> {
    let shell = match shell {
        "bash" => Shell::Bash,
        "zsh" => Shell::Zsh,
        "fish" => Shell::Fish,
        "powershell" => Shell::PowerShell,
        _ => return None,
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut clap_command(root, &[]), root.name(), &mut script);
    Some(script)
}

fn clap_command<R>(command: &'static Command<R>, inherited: &[&'static Flag]) -> clap::Command {
    let shared: Vec<&Flag> =
        inherited.iter().copied().chain(command.shared).chain(command.unlisted).collect();
    let flags = command.flags.iter().chain(shared.iter().copied()).chain([&HELP]);
    let subcommands = command.subcommands.iter().filter(|subcommand| !subcommand.hidden);
    let names_file = command.usage.contains("<filename>");
    clap::Command::new(command.name())
        .about(command.about)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .args(flags.map(clap_flag))
        .args(names_file.then(|| Arg::new("filename").value_hint(ValueHint::FilePath)))
        .args((!command.values.is_empty()).then(|| Arg::new("value").value_parser(command.values.to_vec())))
        .subcommands(subcommands.map(|subcommand| clap_command(subcommand, &shared)))
}

fn clap_flag(flag: &'static Flag) -> Arg {
    let arg = Arg::new(flag.name).long(flag.name).short(flag.short).help(flag.usage);
    match flag.kind {
        Kind::Bool => arg.action(ArgAction::SetTrue),
        _ if !flag.values.is_empty() => arg.value_parser(flag.values.to_vec()),
        _ if flag.name.ends_with("-dir") => arg.value_hint(ValueHint::DirPath),
        _ => arg,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cli::flag::{flag, short, values};

    static ROOT: Command<()> = Command {
        usage: "tool",
        shared: &[values(&["json", "table"], short('w', flag("write-out", Kind::Text, "", "format")))],
        subcommands: &[&Command {
            usage: "status <filename>",
            flags: &[flag("data-dir", Kind::Text, "", "directory")],
            run: Some(()),
            ..Command::DEFAULTS
        }],
        ..Command::DEFAULTS
    };

    #[test]
    fn scripts_contain_commands_flags_and_values() {
        for shell in SHELLS {
            let script = String::from_utf8(script(&ROOT, shell).unwrap()).unwrap();
            for word in ["status", "data-dir", "write-out"] {
                assert!(script.contains(word), "{shell}: {word}\n{script}");
            }
            // PowerShell's script completes no values.
            assert!(script.contains("table") || *shell == "powershell", "{shell}\n{script}");
        }
        assert_eq!(script(&ROOT, "csh"), None);
    }
}
