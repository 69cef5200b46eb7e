//! The command `completion` of the tools, which prints a script with which a shell completes commands and flags, and the
//! hidden command `__complete`, which the scripts of cobra call to complete a word.

use bytes::Bytes;
use clap::{Arg, ArgAction, ValueHint};
use clap_complete::Shell;

use crate::Command;
use crate::command::{exactly_one, find, first_word, flags_of};
use crate::flag::{Flag, HELP, Kind};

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

/// The hidden commands. Scripts that were printed by etcd's tools call them after each press of the tab key.
pub const WORD_COMMANDS: [&str; 2] = ["__complete", "__completeNoDesc"];

/// Words that a shell may suggest, with their descriptions.
struct Suggestions {
    words: Vec<(String, &'static str)>,
    /// Whether the shell suggests names of files if there are no words.
    suggests_files: bool,
}

/// Lists the completions of the last of `words`, in the format that the scripts of cobra read.
pub fn word_list<R>(root: &'static Command<R>, words: &[Bytes], with_descriptions: bool) -> String {
    let found = words.split_last().and_then(|(last, before)| complete(root, before, last));
    let found = found.unwrap_or(Suggestions { words: Vec::new(), suggests_files: true });
    let mut list = String::new();
    for (word, description) in &found.words {
        list += word;
        if with_descriptions && !description.is_empty() {
            list += &format!("\t{description}");
        }
        list.push('\n');
    }
    list + &format!(":{}\n", if found.suggests_files { 0 } else { 4 })
}

/// Returns the words that start with `last` and may follow `before`. Returns `None` if the words before are invalid.
fn complete<R>(root: &'static Command<R>, before: &[Bytes], last: &[u8]) -> Option<Suggestions> {
    let (path, args) = find(root, before).ok()?;
    let (command, known) = (path[path.len() - 1], flags_of(&path));
    if path.len() == 2 && command.name() == "help" {
        return complete(root, &args, last);
    }
    let last = String::from_utf8_lossy(last);
    let is_flag = last.starts_with('-') && !args.iter().any(|arg| arg == "--");
    let (flag, start) = match last.split_once('=') {
        Some((name, value)) if is_flag => (Some(find_flag(&known, name.as_bytes())?), value),
        _ => {
            let flag = args.last().and_then(|previous| find_flag(&known, previous));
            (flag.filter(|flag| flag.kind != Kind::Bool), &*last)
        }
    };
    let values = |values: &[&str]| values.iter().map(|value| ((*value).to_owned(), "")).collect();
    let mut words: Vec<(String, &str)> = if let Some(flag) = flag {
        values(flag.values)
    } else if is_flag {
        let shared = path.iter().flat_map(|command| command.shared);
        let flags = command.flags.iter().chain(shared).chain([&HELP]);
        flags.map(|flag| (format!("--{}", flag.name), flag.usage)).collect()
    } else if first_word(&args, &known).is_some() {
        Vec::new()
    } else if command.subcommands.is_empty() {
        values(command.values)
    } else {
        let visible = command.subcommands.iter().filter(|subcommand| !subcommand.hidden);
        visible.map(|subcommand| (subcommand.name().to_owned(), subcommand.about)).collect()
    };
    let suggests_files = flag.is_some() || words.is_empty();
    words.retain(|(word, _)| word.starts_with(start));
    Some(Suggestions { words, suggests_files })
}

/// Returns the flag that a word like `--name` or `-n` sets.
fn find_flag(flags: &[&'static Flag], word: &[u8]) -> Option<&'static Flag> {
    let is_named = |flag: &&&Flag| {
        word.strip_prefix(b"--") == Some(flag.name.as_bytes())
            || flag.short.is_some_and(|letter| word == format!("-{letter}").as_bytes())
    };
    flags.iter().find(is_named).copied()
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
    use crate::flag::{flag, short, values};

    static ROOT: Command<()> = Command {
        usage: "tool",
        shared: &[values(&["json", "table"], short('w', flag("write-out", Kind::Text, "", "format")))],
        subcommands: &[
            &Command {
                usage: "status <filename>",
                flags: &[flag("data-dir", Kind::Text, "", "directory")],
                run: Some(()),
                ..Command::DEFAULTS
            },
            &Command { usage: USAGE, values: SHELLS, run: Some(()), ..Command::DEFAULTS },
            &Command { usage: "help", run: Some(()), ..Command::DEFAULTS },
        ],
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

    #[test]
    fn words_are_completed_for_the_scripts_of_cobra() {
        let complete = |line: &str| {
            let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
            word_list(&ROOT, &words, false).replace('\n', " ").trim().to_owned()
        };
        for (line, expected) in [
            ("", "status completion help :4"),
            ("sta", "status :4"),
            ("help sta", "status :4"),
            ("-w json sta", "status :4"),
            ("--write-out json status --da", "--data-dir :4"),
            ("status --", "--data-dir --write-out --help :4"),
            ("status -w ", "json table :0"),
            ("status --write-out js", "json :0"),
            ("status --write-out=", "json table :0"),
            ("-w=t", "table :0"),
            ("--nosuch=", ":0"),
            ("status a", ":0"),
            ("status -- -", ":0"),
            ("completion ", "bash zsh fish powershell :4"),
            ("completion bash ", ":0"),
            ("nosuch ", ":0"),
        ] {
            assert_eq!(complete(line), expected, "{line}");
        }
    }
}
