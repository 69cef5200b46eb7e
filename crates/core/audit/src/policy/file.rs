//! Parses the policy file. A YAML parser also accepts JSON.
use std::borrow::Cow;

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};

use super::{Level, Rule};

const EXAMPLE: &str =
    "begin the file with `rules:`, then one `- level: metadata` or `- level: none` for each rule";

/// Reads YAML events, and keeps their line for errors.
struct Reader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    line: usize,
    /// The first text of the current rule that is probably mistyped, with advice.
    doubt: Option<String>,
}

pub(super) fn parse(text: &str, methods: &[&str]) -> Result<Vec<Rule>, String> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    parse_document(text, methods).map_err(|reason| match foreign_syntax(text) {
        Some(found) => format!("{reason}. Note that {found}"),
        None => reason,
    })
}

/// Describes the first remains of copying the text from elsewhere. The parser notices them late, and cannot name them.
fn foreign_syntax(text: &str) -> Option<String> {
    text.lines().map(str::trim_ascii).zip(1..).find_map(|(line, number)| {
        let found = match line.get(..2) {
            Some("//") => "is a comment, which must begin with `#`".to_owned(),
            Some("``") => "is a code fence; remove it".to_owned(),
            _ => invisible_character(line)?,
        };
        Some(format!("line {number} {found}"))
    })
}

/// Describes the first character that is invisible, or only looks like a space.
fn invisible_character(text: &str) -> Option<String> {
    let is_invisible = |c: &char| {
        c.is_whitespace() && !c.is_ascii() || matches!(c, '\u{ad}' | '\u{200b}' | '\u{2060}' | '\u{feff}')
    };
    let found = text.chars().find(is_invisible)?;
    Some(format!(
        "contains the invisible character U+{:04X}; remove it, or replace it by a space",
        u32::from(found)
    ))
}

fn parse_document(text: &str, methods: &[&str]) -> Result<Vec<Rule>, String> {
    let mut reader = Reader { parser: Parser::new_from_str(text), line: 1, doubt: None };
    loop {
        match reader.next()? {
            Event::StreamStart | Event::DocumentStart(_) | Event::Nothing => {}
            Event::MappingStart(..) => break,
            _ => return Err(reader.error_at_line(&format!("there are no rules; {EXAMPLE}"))),
        }
    }
    let mut rules = None;
    while let Some(key) = reader.key()? {
        if key != "rules" || rules.is_some() {
            return Err(reader.error_at_line(&format!("{key:?} is not expected here; {EXAMPLE}")));
        }
        rules = Some(reader.rules(methods)?);
    }
    loop {
        match reader.next()? {
            Event::DocumentEnd | Event::Nothing => {}
            Event::StreamEnd => return rules.ok_or_else(|| format!("there are no rules; {EXAMPLE}")),
            _ => return Err(reader.error_at_line("a second document begins; write all rules into the first")),
        }
    }
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, String> {
        match self.parser.next() {
            Some(Ok((event, span))) => {
                self.line = span.start.line();
                if let Event::Scalar(text, _, _, Some(tag)) = &event
                    && tag.suffix != "str"
                {
                    self.note_doubt(text, "its tag is ignored");
                }
                Ok(event)
            }
            Some(Err(error)) => Err(format!("line {}: {}", error.marker().line(), error.info())),
            None => Ok(Event::StreamEnd),
        }
    }

    fn error_at_line(&self, text: &str) -> String {
        format!("line {}: {text}", self.line)
    }

    /// Returns the next key of a mapping, or `None` at its end.
    fn key(&mut self) -> Result<Option<Cow<'a, str>>, String> {
        match self.next()? {
            Event::Scalar(key, ..) => Ok(Some(key)),
            Event::MappingEnd => Ok(None),
            _ => Err(self.error_at_line("a name is expected here, such as `level:`")),
        }
    }

    fn rules(&mut self, methods: &[&str]) -> Result<Vec<Rule>, String> {
        let mut rules = Vec::new();
        match self.next()? {
            Event::SequenceStart(..) => {}
            _ => return Err(self.error_at_line("`rules` is a list; begin each rule with `- level:`")),
        }
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(rules),
                Event::MappingStart(..) => {
                    let number = rules.len() + 1;
                    let rule = self.rule(methods);
                    rules.push(rule.map_err(|reason| format!("rule {number}, {reason}"))?);
                }
                _ => {
                    return Err(
                        self.error_at_line("a rule begins with `- level: metadata` or `- level: none`")
                    );
                }
            }
        }
    }

    fn rule(&mut self, known: &[&str]) -> Result<Rule, String> {
        let line = self.line;
        let (mut level, mut methods, mut keys, mut users) = (None, None, None, None);
        while let Some(name) = self.key()? {
            let given_before = match &*name {
                "level" => level.replace(self.level()?).is_some(),
                "methods" => methods.replace(self.methods(known)?).is_some(),
                "keys" => keys.replace(self.read_strings("keys", "[/registry/secrets/]")?).is_some(),
                "users" => users.replace(self.read_strings("users", "[alice]")?).is_some(),
                _ => {
                    let text =
                        format!("{name:?} is unknown; a rule has `level`, `methods`, `keys` and `users`");
                    return Err(self.error_at_line(&text));
                }
            };
            if given_before {
                return Err(self.error_at_line(&format!("`{name}` is given twice; write one list")));
            }
        }
        let level = level.ok_or_else(|| {
            format!("line {line}: the level is missing; add `level: metadata` or `level: none`")
        })?;
        Ok(Rule {
            level,
            methods: methods.unwrap_or_default(),
            keys: keys.unwrap_or_default().into_iter().map(String::into_bytes).collect(),
            users: users.unwrap_or_default(),
            doubt: self.doubt.take(),
        })
    }

    fn level(&mut self) -> Result<Level, String> {
        match self.next()? {
            Event::Scalar(level, ..) if level == "none" => Ok(Level::None),
            Event::Scalar(level, ..) if level == "metadata" => Ok(Level::Metadata),
            Event::Scalar(level, ..) => {
                Err(self.error_at_line(&format!("level {level:?} is unknown; write `metadata` or `none`")))
            }
            _ => Err(self.error_at_line("write `level: metadata` or `level: none`")),
        }
    }

    fn methods(&mut self, known: &[&str]) -> Result<Vec<String>, String> {
        let methods = self.read_strings("methods", "[KV/Put, KV/Txn]")?;
        for method in &methods {
            let is_known = match method.strip_suffix("/*") {
                Some(service) => {
                    known.iter().any(|name| name.split_once('/').is_some_and(|(s, _)| s == service))
                }
                None => known.contains(&&**method),
            };
            if !is_known {
                let similar =
                    known.iter().find(|name| name.split('/').any(|part| part.eq_ignore_ascii_case(method)));
                let example = similar.unwrap_or(&"KV/Put");
                return Err(self.error_at_line(&format!(
                    "method {method:?} is unknown; write it as in the log, such as `{example}`, or `KV/*` for all of KV"
                )));
            }
        }
        Ok(methods)
    }

    /// Reads a list of texts, or a single text.
    fn read_strings(&mut self, name: &str, example: &str) -> Result<Vec<String>, String> {
        let not_a_list_error = |reader: &Reader<'_>| {
            reader.error_at_line(&format!("`{name}` is a list of texts, such as `{name}: {example}`"))
        };
        let mut texts = Vec::new();
        match self.next()? {
            Event::Scalar(text, style, ..) if !text.is_empty() || style != ScalarStyle::Plain => {
                if style == ScalarStyle::Plain && text.contains(',') {
                    let advice = format!("write several texts as a list, such as `{name}: [{text}]`");
                    self.note_doubt(&text, &advice);
                }
                return Ok(vec![self.checked(name, text, style)]);
            }
            Event::SequenceStart(..) => {}
            _ => return Err(not_a_list_error(self)),
        }
        loop {
            match self.next()? {
                Event::Scalar(text, style, ..) => texts.push(self.checked(name, text, style)),
                // An empty list would match everything, which is unlikely to be intended.
                Event::SequenceEnd if !texts.is_empty() => return Ok(texts),
                _ => return Err(not_a_list_error(self)),
            }
        }
    }

    /// Returns a text, and notes if it has no quotes and is probably mistyped. It would match nothing, and nobody would
    /// notice that records are missing.
    fn checked(&mut self, name: &str, text: Cow<'_, str>, style: ScalarStyle) -> String {
        let advice = if style != ScalarStyle::Plain {
            return text.into_owned();
        } else if matches!(&*text, "" | "~") {
            "it is empty in YAML; remove it".to_owned()
        } else if let Some(found) = invisible_character(&text) {
            format!("it {found}")
        } else if text.starts_with(['“', '„', '”', '‘', '‚', '’', '«', '`']) {
            "use straight quotes".to_owned()
        } else if text.contains([';', '，', '、']) || name == "keys" && text.contains(' ') {
            "separate texts by commas".to_owned()
        } else if name == "keys" && text.contains('*') {
            "keys are prefixes, not patterns; remove the `*`".to_owned()
        } else {
            return text.into_owned();
        };
        self.note_doubt(&text, &advice);
        text.into_owned()
    }

    fn note_doubt(&mut self, text: &str, advice: &str) {
        let line = self.line;
        self.doubt.get_or_insert_with(|| {
            format!(
                "takes {text:?} in line {line} literally: {advice}. If this text is meant, write it in quotes"
            )
        });
    }
}
