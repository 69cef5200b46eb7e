//! Usage texts in the layout of cobra.

use bytes::Bytes;

use crate::command::{Command, find, full_name};
use crate::flag::{Flag, HELP, Kind};

/// Minimum width of the column with the names of subcommands, as in cobra.
const NAME_WIDTH_MIN: usize = 11;

/// Executes the command `help`: prints the page of the command that `args` name.
pub fn show<R>(root: &'static Command<R>, args: &[Bytes], page: fn(&[&'static Command<R>]) -> String) {
    match find(root, args) {
        Ok((path, _)) => print!("{}", page(&path)),
        Err(_) => {
            let words: Vec<String> =
                args.iter().map(|word| format!("`{}`", String::from_utf8_lossy(word))).collect();
            eprint!("Unknown help topic [{}]\n{}", words.join(" "), usage(&[root]));
        }
    }
}

/// Returns the usage of the last command in `path`, with its subcommands and flags.
pub fn usage<R>(path: &[&'static Command<R>]) -> String {
    let command = path[path.len() - 1];
    let mut text = "Usage:\n".to_owned();

    if command.run.is_some() {
        let line = format!("{} {}", full_name(&path[..path.len() - 1]), command.usage);
        text += &format!("  {} [flags]\n", line.trim());
    }

    if !command.subcommands.is_empty() {
        text += &format!("  {} [command]\n", full_name(path));
        push_subcommands(command, &mut text);
    }

    if path.len() > 1 || !command.shared.is_empty() {
        text +=
            &format!("\nFlags:\n{}", flag_list(command.flags.iter().chain(command.shared).chain([&HELP])));
        let global: Vec<&Flag> = path[..path.len() - 1].iter().flat_map(|command| command.shared).collect();
        if !global.is_empty() {
            text += &format!("\nGlobal Flags:\n{}", flag_list(global.into_iter()));
        }
    }

    if !command.subcommands.is_empty() {
        text += &format!(
            "\nUse \"{} [command] --help\" for more information about a command.\n",
            full_name(path)
        );
    }
    text
}

fn push_subcommands<R>(command: &Command<R>, text: &mut String) {
    let mut visible: Vec<_> = command.subcommands.iter().filter(|subcommand| !subcommand.hidden).collect();
    visible.sort_by_key(|subcommand| subcommand.name());
    let width =
        visible.iter().map(|subcommand| subcommand.name().len()).max().unwrap_or(0).max(NAME_WIDTH_MIN);
    let line = |subcommand: &&&Command<R>| format!("  {:width$} {}\n", subcommand.name(), subcommand.about);

    if command.headings.is_empty() {
        *text += "\nAvailable Commands:\n";
        text.extend(visible.iter().map(line));
    }
    for heading in command.headings {
        *text += &format!("\n{heading}\n");
        text.extend(visible.iter().filter(|subcommand| subcommand.group == *heading).map(line));
    }
}

/// Formats flags in alphabetical order with aligned descriptions.
pub fn flag_list<'a>(flags: impl Iterator<Item = &'a Flag>) -> String {
    let mut flags: Vec<&Flag> = flags.collect();
    flags.sort_by_key(|flag| flag.name);
    let names: Vec<String> = flags.iter().map(|flag| flag_name(flag)).collect();
    let width = names.iter().map(String::len).max().unwrap_or(0);

    let mut text = String::new();
    for (flag, name) in flags.iter().zip(&names) {
        let default = match (flag.kind, flag.default) {
            (Kind::Bool, "false") | (Kind::Int | Kind::Uint, "0") | (_, "") => String::new(),
            (Kind::Text, default) => format!(" (default {})", golang::quote(default)),
            (Kind::List, default) => format!(" (default [{default}])"),
            (_, default) => format!(" (default {default})"),
        };
        text += &format!("{name:width$}   {}{default}\n", flag.usage);
    }
    text
}

fn flag_name(flag: &Flag) -> String {
    let kind = match flag.kind {
        Kind::Bool => "",
        Kind::Int => " int",
        Kind::Uint => " uint",
        Kind::Text => " string",
        Kind::List => " strings",
        Kind::Duration => " duration",
    };
    match flag.short {
        Some(letter) => format!("  -{letter}, --{}{kind}", flag.name),
        None => format!("      --{}{kind}", flag.name),
    }
}
