//! Parses the policy file, which is YAML or JSON.
use golang::yaml::{self, Content, Entry, Scalar, Value};

use super::{Level, Rule};

const EXAMPLE: &str =
    "begin the file with `rules:`, then one `- level: metadata` or `- level: none` for each rule";

pub(super) fn parse(text: &str, methods: &[&str]) -> Result<Vec<Rule>, String> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    parse_document(text, methods).map_err(|reason| match foreign_syntax(text) {
        Some(found) => format!("{reason}. Note that {found}"),
        None => reason,
    })
}

/// Describes the first artifact of copying the text from elsewhere. The parser notices such artifacts late, and cannot name
/// them.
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
        (c.is_whitespace() && !c.is_ascii()) || matches!(c, '\u{ad}' | '\u{200b}' | '\u{2060}' | '\u{feff}')
    };
    let found = text.chars().find(is_invisible)?;
    Some(format!(
        "contains the invisible character U+{:04X}; remove it, or replace it by a space",
        u32::from(found)
    ))
}

fn parse_document(text: &str, methods: &[&str]) -> Result<Vec<Rule>, String> {
    let document = yaml::read(text).map_err(|error| at_line(error.line, &error.reason))?;
    let no_rules = || at_line(document.line, &format!("there are no rules; {EXAMPLE}"));
    let Content::Map(entries) = &document.root.content else { return Err(no_rules()) };

    let mut rules = None;
    for entry in entries {
        if entry.key != "rules" || rules.is_some() {
            return Err(at_line(entry.line, &format!("{:?} is not expected here; {EXAMPLE}", entry.key)));
        }
        rules = Some(parse_rules(entry, methods)?);
    }
    if let Some(line) = document.rest_line {
        let text = "text follows the first YAML document, which ends at `---` or at a line that is indented less \
                    than the first one; write all rules into that document";
        return Err(at_line(line, text));
    }
    rules.ok_or_else(no_rules)
}

fn at_line(line: usize, text: &str) -> String {
    format!("line {line}: {text}")
}

fn parse_rules(entry: &Entry<Value>, methods: &[&str]) -> Result<Vec<Rule>, String> {
    let Content::List(items) = &entry.value.content else {
        return Err(at_line(entry.line, "`rules` is a list; begin each rule with `- level:`"));
    };
    let mut rules = Vec::new();
    for (item, number) in items.iter().zip(1..) {
        let Content::Map(entries) = &item.content else {
            return Err(at_line(item.line, "a rule begins with `- level: metadata` or `- level: none`"));
        };
        let rule = RuleReader::default().rule(entries, item.line, methods);
        rules.push(rule.map_err(|reason| format!("rule {number}, {reason}"))?);
    }
    Ok(rules)
}

fn parse_level(entry: &Entry<Value>) -> Result<Level, String> {
    let Content::Scalar(Scalar { text, .. }) = &entry.value.content else {
        return Err(at_line(entry.line, "write `level: metadata` or `level: none`"));
    };
    match text.as_str() {
        "none" => Ok(Level::None),
        "metadata" => Ok(Level::Metadata),
        _ => Err(at_line(entry.line, &format!("level {text:?} is unknown; write `metadata` or `none`"))),
    }
}

/// Reads the parts of one rule.
#[derive(Default)]
struct RuleReader {
    /// The first text that is probably mistyped, with advice.
    doubt: Option<String>,
}

impl RuleReader {
    fn rule(mut self, entries: &[Entry<Value>], line: usize, known: &[&str]) -> Result<Rule, String> {
        let mut level = None;
        let mut methods = None;
        let mut keys = None;
        let mut users = None;
        for entry in entries {
            let name = entry.key.as_str();
            let given_before = match name {
                "level" => level.replace(parse_level(entry)?).is_some(),
                "methods" => methods.replace(self.methods(entry, known)?).is_some(),
                "keys" => keys.replace(self.texts(entry, "[/registry/secrets/]")?).is_some(),
                "users" => users.replace(self.texts(entry, "[alice]")?).is_some(),
                _ => {
                    let text =
                        format!("{name:?} is unknown; a rule has `level`, `methods`, `keys` and `users`");
                    return Err(at_line(entry.line, &text));
                }
            };
            if given_before {
                return Err(at_line(entry.line, &format!("`{name}` is given twice; write one list")));
            }
        }

        let level = level
            .ok_or_else(|| at_line(line, "the level is missing; add `level: metadata` or `level: none`"))?;
        Ok(Rule {
            level,
            methods: methods.unwrap_or_default(),
            keys: keys.unwrap_or_default().into_iter().map(String::into_bytes).collect(),
            users: users.unwrap_or_default(),
            doubt: self.doubt,
        })
    }

    fn methods(&mut self, entry: &Entry<Value>, known: &[&str]) -> Result<Vec<String>, String> {
        let methods = self.texts(entry, "[KV/Put, KV/Txn]")?;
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
                return Err(at_line(
                    entry.line,
                    &format!(
                        "method {method:?} is unknown; write it as in the log, such as `{example}`, or `KV/*` for all of KV"
                    ),
                ));
            }
        }
        Ok(methods)
    }

    /// Reads a list of texts, or a single text.
    fn texts(&mut self, entry: &Entry<Value>, example: &str) -> Result<Vec<String>, String> {
        let name = &entry.key;
        let not_a_list =
            |line| at_line(line, &format!("`{name}` is a list of texts, such as `{name}: {example}`"));
        let items = match &entry.value.content {
            Content::Scalar(Scalar { text, is_plain, .. }) if !text.is_empty() || !is_plain => {
                if *is_plain && text.contains(',') {
                    let advice = format!("write several texts as a list, such as `{name}: [{text}]`");
                    self.note_doubt(text, entry.value.line, &advice);
                }
                std::slice::from_ref(&entry.value)
            }
            // An empty list would match everything, which is unlikely to be intended.
            Content::List(items) if !items.is_empty() => items,
            _ => return Err(not_a_list(entry.line)),
        };

        let mut texts = Vec::new();
        for item in items {
            let Content::Scalar(scalar) = &item.content else { return Err(not_a_list(item.line)) };
            if let Some(advice) = mistake(name, scalar) {
                self.note_doubt(&scalar.text, item.line, &advice);
            }
            texts.push(scalar.text.clone());
        }
        Ok(texts)
    }

    fn note_doubt(&mut self, text: &str, line: usize, advice: &str) {
        self.doubt.get_or_insert_with(|| {
            format!(
                "takes {text:?} in line {line} literally: {advice}. If this text is meant, write it in quotes"
            )
        });
    }
}

/// Returns advice if a text of the list `name` is probably mistyped. It would match nothing, and nobody would notice
/// that records are missing.
fn mistake(name: &str, Scalar { text, is_plain, tag }: &Scalar) -> Option<String> {
    let advice = if tag.as_ref().is_some_and(|tag| tag != "str") {
        "its tag is ignored"
    } else if !is_plain {
        return None;
    } else if matches!(text.as_str(), "" | "~") {
        "it is empty in YAML; remove it"
    } else if let Some(found) = invisible_character(text) {
        return Some(format!("it {found}"));
    } else if text.starts_with(['“', '„', '”', '‘', '‚', '’', '«', '`']) {
        "use straight quotes"
    } else if text.contains([';', '，', '、']) || (name == "keys" && text.contains(' ')) {
        "separate texts by commas"
    } else if name == "keys" && text.contains('*') {
        "keys are prefixes, not patterns; remove the `*`"
    } else {
        return None;
    };
    Some(advice.to_owned())
}
