//! Reads and edits single keys of a configuration file, and keeps its other lines.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use golang::yaml::{self, Entry, Node};

/// The keys of these sections count one by one. Any other map is a single value.
pub const TLS_SECTIONS: [&str; 2] = ["client-transport-security", "peer-transport-security"];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub section: Option<&'static str>,
    pub name: String,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.section {
            Some(section) => write!(f, "{section}.{}", self.name.escape_debug()),
            None => write!(f, "{}", self.name.escape_debug()),
        }
    }
}

#[derive(Clone)]
struct Setting {
    value: Node,
    /// The positions of its lines, without the comments around them.
    lines: Range<usize>,
}

#[derive(Clone, Default)]
pub struct YamlFile {
    lines: Vec<String>,
    settings: BTreeMap<Key, Setting>,
    /// The position of each section's first line.
    sections: BTreeMap<&'static str, usize>,
    /// The keys that occur again.
    pub repeated: BTreeSet<Key>,
}

impl YamlFile {
    pub fn parse(text: &str) -> Result<YamlFile, String> {
        let text = &text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        let document = yaml::parse(text).map_err(|error| format!("line {}: {}", error.line, error.reason))?;
        if let Some(line) = document.rest_line {
            return Err(format!(
                "line {line}: a member would ignore the text from here; begin all keys above it in the first column, and remove any --- or ..."
            ));
        }

        let mut file = YamlFile { lines: text.lines().map(String::from).collect(), ..YamlFile::default() };
        match document.root {
            Node::Map(entries) => file.add(None, &entries, file.lines.len()),
            Node::Null => {}
            _ => return Err(format!("line {}: write each setting as KEY: VALUE", document.line)),
        }
        Ok(file)
    }

    /// Records `entries`, which end before the line at `end`. As for a member, the last of two equal keys counts.
    fn add(&mut self, section: Option<&'static str>, entries: &[Entry], end: usize) {
        for (position, entry) in entries.iter().enumerate() {
            let start = entry.line - 1;
            let next = entries.get(position + 1).map_or(end, |next| next.line - 1);
            let last = (start..next).rfind(|line| !is_filler(&self.lines[*line])).unwrap_or(start);

            let inner = TLS_SECTIONS.into_iter().find(|name| section.is_none() && *name == entry.key);
            if let Some(inner) = inner {
                self.settings.retain(|key, _| key.section != Some(inner));
                self.sections.insert(inner, start);
                if let Node::Map(entries) = &entry.value {
                    self.add(Some(inner), entries, next);
                }
            } else {
                let setting = Setting { value: without_line_numbers(&entry.value), lines: start..last + 1 };
                let key = Key { section, name: entry.key.clone() };
                if self.settings.insert(key.clone(), setting).is_some() {
                    self.repeated.insert(key);
                }
            }
        }
    }

    pub fn text(&self) -> String {
        self.lines.iter().map(|line| format!("{line}\n")).collect()
    }

    /// Returns the keys in the order of the file.
    pub fn keys(&self) -> Vec<&Key> {
        let mut keys = Vec::from_iter(self.settings.keys());
        keys.sort_by_key(|key| self.settings[*key].lines.start);
        keys
    }

    pub fn get(&self, key: &Key) -> Option<&Node> {
        self.settings.get(key).map(|setting| &setting.value)
    }

    /// Gives `key` the value that it has in `source`, or removes it if `source` lacks it.
    pub fn copy(&mut self, key: &Key, source: &YamlFile) -> Result<(), String> {
        if self.get(key) == source.get(key) {
            return Ok(());
        }

        let mut lines = self.lines.clone();
        match (self.settings.get(key), source.settings.get(key)) {
            (Some(old), Some(new)) => {
                let indent = indent_of(&self.lines[old.lines.start]);
                lines.splice(old.lines.clone(), source.indented(new.lines.clone(), indent));
            }
            (Some(old), None) => drop(lines.drain(self.with_comment(old))),
            (None, Some(new)) => {
                self.insert(&mut lines, key, |indent| source.indented(source.with_comment(new), indent))
            }
            (None, None) => {}
        }

        // In JSON, in a map within braces, or with aliases, an edit of these lines can change other keys too.
        let has_only_that_change = |edited: &YamlFile| {
            let mut all = self.settings.keys().chain(edited.settings.keys()).chain([key]);
            all.all(|other| {
                let expected = if other == key { source.get(other) } else { self.get(other) };
                edited.get(other) == expected
            })
        };
        let edited = YamlFile::parse(&(lines.join("\n") + "\n")).ok().filter(has_only_that_change);
        *self = edited.ok_or(format!(
            "cannot change {key}; write this file and settings.yml with one key on each line, each key once, and no aliases"
        ))?;
        Ok(())
    }

    /// Adds the lines of a new key at the end of its section. `new` returns them for an indent.
    fn insert(&self, lines: &mut Vec<String>, key: &Key, new: impl Fn(&str) -> Vec<String>) {
        const INDENT: &str = "  ";
        let Some(section) = key.section else {
            lines.push(String::new());
            lines.extend(new(""));
            return;
        };
        let Some(heading) = self.sections.get(section) else {
            lines.extend([String::new(), format!("{section}:")]);
            lines.extend(new(INDENT));
            return;
        };

        let siblings = self.settings.iter().filter(|(other, _)| other.section == key.section);
        let last = siblings.map(|(_, sibling)| &sibling.lines).max_by_key(|lines| lines.end);
        let end = last.map_or(heading + 1, |last| last.end);
        lines.splice(end..end, new(last.map_or(INDENT, |last| indent_of(&self.lines[last.start]))));
    }

    /// Returns the lines of a setting, with the comment directly above it.
    fn with_comment(&self, setting: &Setting) -> Range<usize> {
        let above = self.lines[..setting.lines.start].iter().rev();
        let comment_lines = above.take_while(|line| line.trim_start().starts_with('#')).count();
        setting.lines.start - comment_lines..setting.lines.end
    }

    fn indented(&self, range: Range<usize>, indent: &str) -> Vec<String> {
        let lines = &self.lines[range];
        let old_indent = lines.iter().find(|line| !is_filler(line)).map_or("", |line| indent_of(line));
        lines
            .iter()
            .map(|line| format!("{indent}{}", line.strip_prefix(old_indent).unwrap_or(line)))
            .collect()
    }
}

fn is_filler(line: &str) -> bool {
    let text = line.trim();
    text.is_empty() || text.starts_with('#') || text == "---" || text == "..."
}

fn indent_of(line: &str) -> &str {
    &line[..line.len() - line.trim_start().len()]
}

fn without_line_numbers(node: &Node) -> Node {
    let entry =
        |entry: &Entry| Entry { key: entry.key.clone(), line: 0, value: without_line_numbers(&entry.value) };
    match node {
        Node::List(items) => Node::List(items.iter().map(without_line_numbers).collect()),
        Node::Map(entries) => Node::Map(entries.iter().map(entry).collect()),
        scalar => scalar.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Copies all keys of `source` into `target`, and removes the key `gone`.
    fn copied(target: &str, source: &str) -> Result<String, String> {
        let (mut target, source) = (YamlFile::parse(target)?, YamlFile::parse(source)?);
        for key in source.keys().into_iter().chain([&Key { section: None, name: "gone".into() }]) {
            target.copy(key, &source)?;
        }
        Ok(target.text())
    }

    #[test]
    fn other_lines_stay_when_a_key_is_replaced_added_or_removed() {
        let target = "# Mine.\nlist:\n- a\n- b\n\n# Old.\ngone: 1\n# Kept.\nkept: 2\n";
        let source = "\u{feff}---\r\n  list: [c]\r\n  # New.\r\n  new:\r\n    x: 1\r\n";
        assert_eq!(
            copied(target, source).unwrap(),
            "# Mine.\nlist: [c]\n\n# Kept.\nkept: 2\n\n# New.\nnew:\n  x: 1\n"
        );
    }

    #[test]
    fn key_of_a_tls_section_joins_the_others() {
        let target = "peer-transport-security:\n    key-file: k\n\nname: m\n";
        let source = "peer-transport-security:\n  crl-file: p\nclient-transport-security:\n  crl-file: c\n";
        assert_eq!(
            copied(target, source).unwrap(),
            "peer-transport-security:\n    key-file: k\n    crl-file: p\n\nname: m\n\nclient-transport-security:\n  crl-file: c\n"
        );
    }

    #[test]
    fn edit_that_would_change_another_key_is_refused() {
        assert!(copied(r#"{"a": 1, "b": 2}"#, "a: 3").unwrap_err().contains("cannot change a"));
        assert_eq!(copied("a: 1\n", "b: 1\ra: 2\r").unwrap(), "a: 2\n\nb: 1\n");
        assert!(copied("a: 1\n", "{a: 3, b: 4}").unwrap_err().contains("cannot change a"));
        assert!(copied("a: 1\n", "a: 2\n---\nb: 3\n").unwrap_err().contains("would ignore"));
    }
}
