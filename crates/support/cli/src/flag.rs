//! Command-line flags with the rules and error messages of Go's `pflag` (docs/decisions/0025).

use std::collections::BTreeMap;
use std::slice::Iter;
use std::time::Duration;

use bytes::Bytes;

/// Type of a flag's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// `true` or `false`; a flag without a value is `true`.
    Bool,
    /// Signed 64-bit integer.
    Int,
    /// Unsigned 64-bit integer.
    Uint,
    /// Any text.
    Text,
    /// Comma-separated list. Values of repeated flags are combined.
    List,
    /// Go's form of durations, for example `1m30s`.
    Duration,
}

/// Definition of a flag.
pub struct Flag {
    /// Name without dashes.
    pub name: &'static str,
    /// One-letter form.
    pub short: Option<char>,
    /// Type of the value.
    pub kind: Kind,
    /// Default value.
    pub default: &'static str,
    /// Description for help pages.
    pub usage: &'static str,
    /// Whether the command refuses to run without the flag.
    pub required: bool,
    /// Values that a shell suggests.
    pub values: &'static [&'static str],
}

/// Defines a flag without a shorthand.
pub const fn flag(name: &'static str, kind: Kind, default: &'static str, usage: &'static str) -> Flag {
    Flag { name, short: None, kind, default, usage, required: false, values: &[] }
}

/// Adds a shorthand to a flag.
pub const fn short(short: char, flag: Flag) -> Flag {
    Flag { short: Some(short), ..flag }
}

/// Changes the default value of a flag.
pub const fn default(default: &'static str, flag: Flag) -> Flag {
    Flag { default, ..flag }
}

/// Sets the values that a shell suggests.
pub const fn values(values: &'static [&'static str], flag: Flag) -> Flag {
    Flag { values, ..flag }
}

/// Makes a flag mandatory.
pub const fn required(flag: Flag) -> Flag {
    Flag { required: true, ..flag }
}

/// `--help` of every command.
pub static HELP: Flag = short('h', flag("help", Kind::Bool, "false", "show this text"));

/// The flags that a command supports, and their values.
#[derive(Clone, Default)]
pub struct Flags {
    known: Vec<&'static Flag>,
    set: BTreeMap<&'static str, String>,
}

impl Flags {
    /// Creates a set of flags with default values.
    pub fn new(known: Vec<&'static Flag>) -> Flags {
        Flags { known, set: BTreeMap::new() }
    }

    /// Returns whether the flag was set.
    pub fn changed(&self, name: &str) -> bool {
        self.set.contains_key(name)
    }

    /// Returns the value as given, or the default.
    pub fn text(&self, name: &str) -> &str {
        match self.set.get(name) {
            Some(text) => text,
            None => self.by_name(name).map_or("", |flag| flag.default),
        }
    }

    /// Returns the value of a boolean flag.
    pub fn is_on(&self, name: &str) -> bool {
        golang::parse_bool(self.text(name)).unwrap_or(false)
    }

    /// Returns the value of an integer flag.
    pub fn int(&self, name: &str) -> i64 {
        golang::parse_int(self.text(name), 0).unwrap_or(0)
    }

    /// Returns the value of an unsigned integer flag.
    pub fn uint(&self, name: &str) -> u64 {
        golang::parse_uint(self.text(name), 0).unwrap_or(0)
    }

    /// Returns the value of a duration flag.
    pub fn duration(&self, name: &str) -> Duration {
        golang::parse_duration(self.text(name)).unwrap_or_default()
    }

    /// Returns the items of a list. As in Go, a list is CSV, so its items may be quoted. Go ignores all lines but the first.
    pub fn list(&self, name: &str) -> Vec<String> {
        let text = self.text(name).as_bytes();
        let mut reader = csv::ReaderBuilder::new().has_headers(false).flexible(true).from_reader(text);
        let lines = Vec::from_iter(reader.records().flatten());
        lines.iter().flatten().map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    /// Validates and sets a value.
    ///
    /// # Errors
    /// Go's message, without the name of the flag.
    pub fn set(&mut self, flag: &'static Flag, text: &str) -> Result<(), String> {
        match flag.kind {
            Kind::Bool => golang::parse_bool(text).map(drop)?,
            Kind::Int => golang::parse_int(text, 0).map(drop)?,
            Kind::Uint => golang::parse_uint(text, 0).map(drop)?,
            Kind::Duration => golang::parse_duration(text).map(drop)?,
            Kind::Text | Kind::List => {}
        }

        match self.set.get_mut(flag.name) {
            Some(before) if flag.kind == Kind::List => {
                before.push(',');
                before.push_str(text);
            }
            _ => {
                self.set.insert(flag.name, text.to_owned());
            }
        }
        Ok(())
    }

    /// Returns the flag with this name.
    pub fn by_name(&self, name: &str) -> Option<&'static Flag> {
        self.known.iter().find(|flag| flag.name == name).copied()
    }

    /// Returns the flag with this one-letter form.
    pub fn by_short(&self, letter: char) -> Option<&'static Flag> {
        self.known.iter().find(|flag| flag.short == Some(letter)).copied()
    }

    /// Parses the flags in `args` up to `--` and returns the remaining arguments.
    ///
    /// # Errors
    /// The message of `pflag` for an unknown flag or an invalid value.
    pub fn parse(&mut self, args: &[Bytes]) -> Result<Vec<Bytes>, Invalid> {
        let mut rest = Vec::new();
        let mut args = args.iter();
        while let Some(raw) = args.next() {
            if !raw.starts_with(b"-") || raw.len() == 1 {
                rest.push(raw.clone());
                continue;
            }
            let arg = text_of(raw)?;
            match arg.strip_prefix("--") {
                Some("") => {
                    rest.extend(args.cloned());
                    break;
                }
                Some(long) => self.parse_long(arg, long, &mut args)?,
                None => self.parse_short(&arg[1..], &mut args)?,
            }
        }
        Ok(rest)
    }

    /// Returns an error if a mandatory flag is not set.
    pub(crate) fn check_required(&self) -> Result<(), String> {
        let missing = self.known.iter().filter(|flag| flag.required && !self.changed(flag.name));
        let missing: Vec<String> = missing.map(|flag| golang::quote(flag.name)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        Err(format!("required flag(s) {} not set", missing.join(", ")))
    }

    fn parse_long(&mut self, arg: &str, long: &str, args: &mut Iter<'_, Bytes>) -> Result<(), Invalid> {
        if long.starts_with(['-', '=']) {
            return Err(format!("bad flag syntax: {arg}").into());
        }
        let (name, given) = match long.split_once('=') {
            Some((name, text)) => (name, Some(text)),
            None => (long, None),
        };
        let flag = self.by_name(name).ok_or_else(|| Invalid::UnknownFlag(name.into()))?;

        let text = match given {
            Some(text) => text,
            None if flag.kind == Kind::Bool => "true",
            None => text_of(args.next().ok_or_else(|| format!("flag needs an argument: --{name}"))?)?,
        };
        self.set_checked(flag, text)
    }

    fn parse_short(&mut self, letters: &str, args: &mut Iter<'_, Bytes>) -> Result<(), Invalid> {
        let mut rest = letters;
        while let Some(letter) = rest.chars().next() {
            let flag = self
                .by_short(letter)
                .ok_or_else(|| Invalid::UnknownShorthand { letter, rest: rest.into() })?;
            let after = &rest[letter.len_utf8()..];
            if let Some(text) = after.strip_prefix('=') {
                return self.set_checked(flag, text);
            }
            if flag.kind == Kind::Bool {
                self.set_checked(flag, "true")?;
                rest = after;
                continue;
            }

            let text = match after {
                "" => {
                    let next = args.next();
                    text_of(next.ok_or_else(|| format!("flag needs an argument: '{letter}' in -{rest}"))?)?
                }
                text => text,
            };
            return self.set_checked(flag, text);
        }
        Ok(())
    }

    fn set_checked(&mut self, flag: &'static Flag, text: &str) -> Result<(), Invalid> {
        self.set(flag, text).map_err(|reason| {
            let name = match flag.short {
                Some(letter) => format!("-{letter}, --{}", flag.name),
                None => format!("--{}", flag.name),
            };
            let lacks_unit = flag.kind == Kind::Duration && text.parse::<f64>().is_ok();
            let text = format!(
                "invalid argument {} for {} flag: {reason}",
                golang::quote(text),
                golang::quote(name)
            );
            if lacks_unit { Invalid::NoUnit(text) } else { Invalid::Other(text) }
        })
    }
}

/// What is wrong with a command line, in the words of cobra.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the formats show the meaning")]
pub enum Invalid {
    #[error("unknown command {} for \"{tool}\"{suggestions}", golang::quote(word))]
    UnknownCommand { word: String, tool: String, suggestions: String },
    #[error("unknown flag: --{0}")]
    UnknownFlag(String),
    #[error("unknown shorthand flag: '{letter}' in -{rest}")]
    UnknownShorthand { letter: char, rest: String },
    /// A duration is a bare number.
    #[error("{0}")]
    NoUnit(String),
    #[error("{0}")]
    Other(String),
}

impl From<String> for Invalid {
    fn from(text: String) -> Invalid {
        Invalid::Other(text)
    }
}

/// Converts an argument to text. The error does not contain the argument, because it may be a password.
fn text_of(arg: &Bytes) -> Result<&str, String> {
    std::str::from_utf8(arg).map_err(|_| "a flag or its value is not valid UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    static LIMIT: Flag = flag("limit", Kind::Int, "0", "");
    static PREFIX: Flag = flag("prefix", Kind::Bool, "false", "");
    static WRITE_OUT: Flag = short('w', flag("write-out", Kind::Text, "simple", ""));
    static ENDPOINTS: Flag = flag("endpoints", Kind::List, "127.0.0.1:2379", "");

    fn parse(line: &str) -> (Result<Vec<Bytes>, String>, Flags) {
        let mut flags = Flags::new(vec![&LIMIT, &PREFIX, &WRITE_OUT, &ENDPOINTS, &HELP]);
        let args: Vec<Bytes> = line.split_whitespace().map(|word| word.to_owned().into()).collect();
        (flags.parse(&args).map_err(|invalid| invalid.to_string()), flags)
    }

    #[test]
    fn flags_are_parsed_among_arguments_up_to_double_dash() {
        let (rest, flags) = parse("--prefix a --limit 0x10 b -w=json -- --c -d");
        assert_eq!(rest.unwrap(), ["a", "b", "--c", "-d"]);
        assert!(flags.is_on("prefix"));
        assert_eq!((flags.int("limit"), flags.text("write-out")), (16, "json"));
    }

    #[test]
    fn repeated_lists_are_combined() {
        let (_, flags) = parse("--endpoints a,b --endpoints=c");
        assert_eq!(flags.list("endpoints"), ["a", "b", "c"]);
        let mut flags = Flags::new(vec![&ENDPOINTS]);
        flags.set(&ENDPOINTS, " a , b ").unwrap();
        assert_eq!(flags.list("endpoints"), ["a", "b"]);
    }

    #[test]
    fn only_arguments_may_be_bytes_that_are_not_text() {
        let parse = |args: &[&'static [u8]]| {
            let args: Vec<Bytes> = args.iter().copied().map(Bytes::from_static).collect();
            Flags::new(vec![&WRITE_OUT]).parse(&args)
        };
        assert_eq!(parse(&[b"\xff", b"--", b"-\xff"]).unwrap(), [&b"\xff"[..], b"-\xff"]);
        for wrong in [&[&b"--write-out=\xff"[..]][..], &[b"--write-out", b"\xff"], &[b"-w", b"\xff"]] {
            assert_eq!(parse(wrong).unwrap_err().to_string(), "a flag or its value is not valid UTF-8");
        }
    }

    #[test]
    fn errors_match_pflag() {
        for (line, text) in [
            ("--nosuch a", "unknown flag: --nosuch"),
            ("-z", "unknown shorthand flag: 'z' in -z"),
            ("--limit", "flag needs an argument: --limit"),
            ("-w", "flag needs an argument: 'w' in -w"),
            ("---x", "bad flag syntax: ---x"),
            (
                "--limit x",
                "invalid argument \"x\" for \"--limit\" flag: strconv.ParseInt: parsing \"x\": invalid syntax",
            ),
            (
                "--prefix=x",
                "invalid argument \"x\" for \"--prefix\" flag: strconv.ParseBool: parsing \"x\": invalid syntax",
            ),
        ] {
            assert_eq!(parse(line).0.unwrap_err(), text);
        }
    }
}
