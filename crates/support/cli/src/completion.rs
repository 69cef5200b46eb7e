//! The hidden command `__complete`, which the scripts of cobra call to complete a word.

use bytes::Bytes;

use crate::Command;
use crate::command::{find, first_word, flags_of};
use crate::flag::{Flag, HELP, Kind};

/// The hidden commands. Scripts that were printed by etcd's tools call them after each press of the tab key.
pub const WORD_COMMANDS: [&str; 2] = ["__complete", "__completeNoDesc"];
/// The directives of cobra that end a list: the default, and the one that turns off the completion of file names.
const DIRECTIVE_DEFAULT: u8 = 0;
const DIRECTIVE_NO_FILES: u8 = 4;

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
    let directive = if found.suggests_files { DIRECTIVE_DEFAULT } else { DIRECTIVE_NO_FILES };
    list + &format!(":{directive}\n")
}

/// Returns the words that start with `last` and may follow `before`. Returns `None` if the words before are invalid.
fn complete<R>(root: &'static Command<R>, before: &[Bytes], last: &[u8]) -> Option<Suggestions> {
    let (path, args) = find(root, before).ok()?;
    let command = path[path.len() - 1];
    let known = flags_of(&path);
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
            &Command {
                usage: "completion",
                values: &["bash", "zsh", "fish", "powershell"],
                run: Some(()),
                ..Command::DEFAULTS
            },
            &Command { usage: "help", run: Some(()), ..Command::DEFAULTS },
        ],
        ..Command::DEFAULTS
    };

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
