//! The tree of commands, and how a command line selects one of them, by the rules of cobra.

use bytes::Bytes;

use crate::flag::{Flag, Flags, HELP, Invalid, Kind};
use crate::{completion, help};

/// Maximum edit distance between an unknown word and a command that is suggested for it.
const SUGGESTION_DISTANCE_MAX: usize = 2;

/// A command or a group of commands. `R` is the type of the functions that execute the commands.
pub struct Command<R: 'static> {
    /// Name, followed by the arguments as shown in the usage line.
    pub usage: &'static str,
    /// One of the `headings` of the parent command.
    pub group: &'static str,
    /// One-line description, shown in the list of subcommands.
    pub about: &'static str,
    /// Text of the help page above the usage. Defaults to `about`.
    pub details: &'static str,
    /// Flags of this command.
    pub flags: &'static [Flag],
    /// Flags of this command and of its subcommands.
    pub shared: &'static [Flag],
    /// Like `shared`, but not listed on help pages.
    pub unlisted: &'static [Flag],
    /// Subcommands, in the order in which they are suggested for an unknown command.
    pub subcommands: &'static [&'static Command<R>],
    /// Headings in the list of subcommands, in this order. Without headings, there is one list.
    pub headings: &'static [&'static str],
    /// Values of the first argument that a shell suggests.
    pub values: &'static [&'static str],
    /// Checks the number and the values of arguments. An error is followed by the usage text.
    pub check: fn(&[Bytes]) -> Result<(), String>,
    /// Executes the command. `None` for a group.
    pub run: Option<R>,
    /// Whether help pages, suggestions and completion omit the command.
    pub hidden: bool,
}

impl<R> Command<R> {
    /// Default values for struct updates.
    pub const DEFAULTS: Command<R> = Command {
        usage: "",
        group: "",
        about: "",
        details: "",
        flags: &[],
        shared: &[],
        unlisted: &[],
        subcommands: &[],
        headings: &[],
        values: &[],
        check: |_| Ok(()),
        run: None,
        hidden: false,
    };

    /// Returns the name of the command.
    pub fn name(&self) -> &'static str {
        self.usage.split(' ').next().unwrap_or("")
    }
}

/// A command and its parents, starting with the root.
pub type Path<R> = Vec<&'static Command<R>>;

/// Returns the full name of a command, for example `etcdctl endpoint health`.
pub fn full_name<R>(path: &[&'static Command<R>]) -> String {
    path.iter().map(|command| command.name()).collect::<Vec<_>>().join(" ")
}

/// Returns all flags that the last command of `path` accepts.
pub fn flags_of<R>(path: &[&'static Command<R>]) -> Vec<&'static Flag> {
    let own = path.last().map_or(&[][..], |command| command.flags);
    let shared = path.iter().flat_map(|command| command.shared.iter().chain(command.unlisted));
    own.iter().chain(shared).chain([&HELP]).collect()
}

/// An invalid command line.
#[derive(Debug, PartialEq, Eq)]
pub struct UsageError {
    /// The error.
    pub invalid: Invalid,
    /// What is printed after the error: the usage of the command, or how to get it.
    pub hint: String,
}

/// Descends the tree as long as `args` contain names of commands. Returns the command found and the other arguments.
///
/// # Errors
/// The first word is not a command. [`parse`] reports an unknown subcommand.
pub fn find<R>(root: &'static Command<R>, args: &[Bytes]) -> Result<(Path<R>, Vec<Bytes>), UsageError> {
    let mut path: Path<R> = vec![root];
    let mut args = args.to_vec();
    while let Some(at) = first_word(&args, &flags_of(&path)) {
        let word = String::from_utf8_lossy(&args[at]);
        let Some(next) = child(path[path.len() - 1], &word) else {
            if path.len() == 1 {
                return Err(unknown_command_error(&path, &word));
            }
            break;
        };
        args.remove(at);
        path.push(next);
    }
    Ok((path, args))
}

/// Returns the position of the first argument that is neither a flag nor the value of one.
pub(crate) fn first_word(args: &[Bytes], flags: &[&'static Flag]) -> Option<usize> {
    let takes_value = |flag: Option<&&'static Flag>| flag.is_none_or(|flag| flag.kind != Kind::Bool);
    let mut at = 0;
    while let Some(arg) = args.get(at).map(|arg| String::from_utf8_lossy(arg)) {
        if arg == "--" {
            return None;
        }
        if let Some(long) = arg.strip_prefix("--") {
            let has_value = !long.contains('=') && takes_value(flags.iter().find(|flag| flag.name == long));
            at += usize::from(has_value);
        } else if let Some(letters) = arg.strip_prefix('-') {
            let mut letters = letters.chars();
            if let (Some(letter), None) = (letters.next(), letters.next()) {
                at += usize::from(takes_value(flags.iter().find(|flag| flag.short == Some(letter))));
            }
        } else if !arg.is_empty() {
            return Some(at);
        }
        at += 1;
    }
    None
}

/// Returns the subcommand with this name, or the only one whose name starts with `word`.
fn child<R>(parent: &'static Command<R>, word: &str) -> Option<&'static Command<R>> {
    let mut starting = parent.subcommands.iter().filter(|command| command.name().starts_with(word));
    let exact = parent.subcommands.iter().find(|command| command.name() == word);
    match (exact, starting.next(), starting.next()) {
        (Some(exact), ..) => Some(exact),
        (None, Some(only), None) => Some(only),
        _ => None,
    }
}

fn unknown_command_error<R>(path: &[&'static Command<R>], word: &str) -> UsageError {
    let tool = full_name(path);
    let lower = word.to_lowercase();
    let suggestions: Vec<_> = path[path.len() - 1]
        .subcommands
        .iter()
        .filter(|command| !command.hidden)
        .map(|command| command.name())
        .filter(|name| {
            *name != "help"
                && (strsim::levenshtein(name, &lower) <= SUGGESTION_DISTANCE_MAX || name.starts_with(&lower))
        })
        .collect();

    let mut text = String::new();
    if !suggestions.is_empty() {
        text += "\n\nDid you mean this?\n";
        for name in &suggestions {
            text += &format!("\t{name}\n");
        }
    }

    let hint = format!("Run '{tool} --help' for usage.");
    UsageError { invalid: Invalid::UnknownCommand { word: word.into(), tool, suggestions: text }, hint }
}

/// Accepts one argument, like cobra's `ExactArgs(1)`.
///
/// # Errors
/// The message of cobra for another number of arguments.
pub fn exactly_one(args: &[Bytes]) -> Result<(), String> {
    match args.len() {
        1 => Ok(()),
        count => Err(format!("accepts 1 arg(s), received {count}")),
    }
}

/// Result of parsing a command line.
pub enum Parsed<R: 'static> {
    /// Completion candidates to print for a shell (`__complete`).
    Words(String),
    /// The help page of a command.
    Help(Path<R>),
    /// The execution of a command with flags and arguments.
    Run(R, Flags, Vec<Bytes>),
}

/// Parses the arguments of a tool, without the name of the program.
///
/// # Errors
/// The command line names an unknown command or flag, or violates the rules of the command.
pub fn parse<R: Copy>(root: &'static Command<R>, args: &[Bytes]) -> Result<Parsed<R>, UsageError> {
    if let Some((name, words)) = args.split_first()
        && let Some(at) = completion::WORD_COMMANDS.iter().position(|command| command.as_bytes() == name)
    {
        return Ok(Parsed::Words(completion::word_list(root, words, at == 0)));
    }

    let (path, rest) = find(root, args)?;
    let usage_error = |invalid| UsageError { invalid, hint: help::usage(&path) };
    let mut flags = Flags::new(flags_of(&path));
    let rest = flags.parse(&rest).map_err(usage_error)?;

    let command = path[path.len() - 1];
    match (command.run, rest.first()) {
        _ if flags.is_on("help") => Ok(Parsed::Help(path)),
        (Some(run), _) => {
            (command.check)(&rest)
                .and_then(|()| flags.check_required())
                .map_err(|text| usage_error(text.into()))?;
            Ok(Parsed::Run(run, flags, rest))
        }
        // Go prints the help and succeeds, so a script would believe that its command has run.
        (None, Some(word)) if word != "help" => {
            Err(unknown_command_error(&path, &String::from_utf8_lossy(word)))
        }
        (None, _) => Ok(Parsed::Help(path)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flag::{flag, required, short};

    type Command = super::Command<()>;

    static ROOT: Command = Command {
        usage: "tool",
        unlisted: &[
            short('w', flag("write-out", Kind::Text, "simple", "")),
            flag("hex", Kind::Bool, "false", ""),
            flag("endpoints", Kind::List, "", ""),
        ],
        subcommands: &[
            &Command { usage: "get [options] <key>", run: Some(()), ..Command::DEFAULTS },
            &Command { usage: "put", run: Some(()), ..Command::DEFAULTS },
            &Command {
                usage: "endpoint",
                shared: &[flag("cluster", Kind::Bool, "false", "")],
                subcommands: &[&Command { usage: "status", run: Some(()), ..Command::DEFAULTS }],
                ..Command::DEFAULTS
            },
            &Command {
                usage: "defrag",
                flags: &[required(flag("data-dir", Kind::Text, "", "directory"))],
                check: |args| if args.is_empty() { Ok(()) } else { Err("no arguments".to_owned()) },
                run: Some(()),
                ..Command::DEFAULTS
            },
        ],
        ..Command::DEFAULTS
    };

    fn words(line: &str) -> Vec<Bytes> {
        line.split_whitespace().map(|word| word.to_owned().into()).collect()
    }

    fn find_in(line: &str) -> String {
        match find(&ROOT, &words(line)) {
            Ok((path, rest)) => {
                format!("{} | {}", full_name(&path), String::from_utf8_lossy(&rest.join(&b" "[..])))
            }
            Err(error) => format!("{}\n{}", error.invalid, error.hint),
        }
    }

    #[test]
    fn commands_are_found_behind_flags_and_by_unique_prefixes() {
        for (line, found) in [
            ("get a", "tool get | a"),
            ("--endpoints x get a", "tool get | --endpoints x a"),
            ("-w json --hex endpoint --cluster st", "tool endpoint status | -w json --hex --cluster"),
            ("endp sta", "tool endpoint status | "),
            ("endpoint nosuch", "tool endpoint | nosuch"),
            ("", "tool | "),
            ("-- get", "tool | -- get"),
        ] {
            assert_eq!(find_in(line), found, "{line}");
        }
    }

    #[test]
    fn unknown_command_is_reported_with_similar_ones() {
        assert_eq!(
            find_in("nosuch"),
            "unknown command \"nosuch\" for \"tool\"\nRun 'tool --help' for usage."
        );
        assert_eq!(
            find_in("gt"),
            "unknown command \"gt\" for \"tool\"\n\nDid you mean this?\n\tget\n\tput\n\nRun 'tool --help' for usage."
        );
    }

    #[test]
    fn unknown_subcommand_fails() {
        let error = parse(&ROOT, &words("endpoint statsu")).err().unwrap();
        assert_eq!(
            error.invalid.to_string(),
            "unknown command \"statsu\" for \"tool endpoint\"\n\nDid you mean this?\n\tstatus\n"
        );
        assert_eq!(error.hint, "Run 'tool endpoint --help' for usage.");
        for line in ["endpoint", "endpoint help", "endpoint statsu --help"] {
            assert!(matches!(parse(&ROOT, &words(line)), Ok(Parsed::Help(_))), "{line}");
        }
    }

    #[test]
    fn items_of_a_list_may_be_quoted() {
        let line = words(r#"get --endpoints="a:1","b,c" --endpoints=d,"e""f""#);
        let Ok(Parsed::Run((), flags, _)) = parse(&ROOT, &line) else { panic!("not parsed") };
        assert_eq!(flags.list("endpoints"), ["a:1", "b,c", "d", "e\"f"]);
    }

    #[test]
    fn list_may_have_several_lines() {
        let line = ["get".into(), "--endpoints=a,\nb,c\nd\n".into()];
        let Ok(Parsed::Run((), flags, _)) = parse(&ROOT, &line) else { panic!("not parsed") };
        assert_eq!(flags.list("endpoints"), ["a", "b", "c", "d"]);
    }

    #[test]
    fn rules_of_a_command_are_checked_before_it_runs() {
        let text = |line| parse(&ROOT, &words(line)).err().map(|error| error.invalid.to_string());
        assert_eq!(text("defrag"), Some("required flag(s) \"data-dir\" not set".to_owned()));
        assert_eq!(text("defrag a"), Some("no arguments".to_owned()));
        assert_eq!(text("defrag --data-dir x"), None);
        assert!(matches!(parse(&ROOT, &words("defrag a --help")), Ok(Parsed::Help(_))));
    }
}
