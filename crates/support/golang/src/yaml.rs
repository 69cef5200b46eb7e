//! Parses the first document of a YAML text. Scalars are interpreted as in etcd's YAML library, which follows YAML 1.1:
//! `yes`, `on` and `y` are true. JSON is valid YAML.
#![allow(missing_docs, reason = "the names are those of YAML")]
use std::collections::{HashMap, HashSet};

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError};

/// A value.
#[derive(Clone, Debug, PartialEq)]
pub enum Node {
    Null,
    Bool(bool),
    Int(i128),
    Float(f64),
    Text(String),
    List(Vec<Node>),
    /// The entries in the order of the text, including duplicates, followed by those that `<<` adds.
    Map(Vec<Entry>),
}

/// An entry of a map.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub key: String,
    /// Line of the key. The first line is 1.
    pub line: usize,
    pub value: Node,
}

/// The first document of a text.
#[derive(Debug)]
pub struct Document {
    pub root: Node,
    /// Line in which `root` begins.
    pub line: usize,
    /// Line in which text follows the document.
    pub rest_line: Option<usize>,
}

/// Why a text is not valid.
#[derive(Debug)]
pub struct Error {
    pub line: usize,
    pub reason: String,
}

/// Limit on the nesting depth.
const DEPTH_MAX: usize = 50;
/// Limit on the number of values, with aliases expanded.
const NODES_MAX: usize = 100_000;
/// Limit on the spaces that [`with_missing_spaces`] inserts. The text is parsed again for each.
const INSERTED_SPACES_MAX: usize = 1000;

/// Decodes a file in UTF-8, or in UTF-16 if it begins with a byte order mark.
pub fn decode(bytes: Vec<u8>) -> Result<String, Error> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(&bytes);
    if has_errors {
        let before = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        let reason = "invalid character; save the file in UTF-8".into();
        return Err(Error { line: before.split('\n').count(), reason });
    }
    Ok(text.into_owned())
}

/// Parses the first document.
pub fn parse(text: &str) -> Result<Document, Error> {
    let text = &with_missing_spaces(text.trim_start_matches('\u{feff}'));
    let mut reader =
        Reader { text, parser: Parser::new_from_str(text), anchors: HashMap::new(), nodes: 0, line: 1 };
    let (root, line) = reader.document()?.unwrap_or((Node::Null, 1));
    let rest_line = loop {
        match reader.document() {
            Ok(None) => break None,
            Ok(Some((Node::Null, _))) => {}
            Ok(Some((_, line))) | Err(Error { line, .. }) => break Some(line),
        }
    };
    Ok(Document { root, line, rest_line })
}

/// Inserts spaces that YAML 1.2 requires and etcd's library does not: in lines that continue brackets or quotes, and
/// before a comment. They change no value and no line number.
fn with_missing_spaces(text: &str) -> String {
    let mut text = text.to_owned();
    for _ in 0..INSERTED_SPACES_MAX {
        let error = Parser::new_from_str(&text).find_map(Result::err);
        let Some(offset) = error.and_then(|error| missing_space(&text, &error)) else { break };
        text.insert(offset, ' ');
    }
    text
}

/// Returns the offset at which a space resolves the error.
fn missing_space(text: &str, error: &ScanError) -> Option<usize> {
    let with_offset =
        |offset: &mut usize, line| Some((std::mem::replace(offset, *offset + str::len(line)), line));
    let mut lines = text.split_inclusive('\n').scan(0, with_offset);
    let (offset, line) = lines.nth(error.marker().line().checked_sub(1)?)?;
    let indentation = |line: &str| line.len() - line.trim_start_matches(' ').len();
    match error.info() {
        "invalid indentation"
        | "invalid indentation in flow construct"
        | "comments must be separated from other tokens by whitespace" => {
            Some(offset + line.char_indices().nth(error.marker().col())?.0)
        }
        // The position of this error is the opening quote.
        "invalid indentation in quoted scalar" => lines
            .find(|(_, next)| !next.trim().is_empty() && indentation(next) <= indentation(line))
            .map(|(offset, _)| offset),
        _ => None,
    }
}

/// Returns the line that causes an error. The parser notices a missing `: ` only in the next line with content.
fn line_of(text: &str, error: &ScanError) -> usize {
    let line = error.marker().line();
    if error.info() != "simple key expect ':'" {
        return line;
    }
    let has_content =
        |(_, text): &(usize, &str)| !matches!(text.trim_start().chars().next(), None | Some('#'));
    (1..line).zip(text.lines()).filter(has_content).last().map_or(line, |(line, _)| line)
}

struct Reader<'a> {
    text: &'a str,
    parser: Parser<'a, saphyr_parser::StrInput<'a>>,
    /// By anchor id: the value, and the number of values that it expands to.
    anchors: HashMap<usize, (Node, usize)>,
    /// Number of values read so far, with aliases expanded.
    nodes: usize,
    /// Line of the last event.
    line: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, Error> {
        let Some(next) = self.parser.next() else { return Ok(Event::StreamEnd) };
        let (event, span) = next.map_err(|error| Error {
            line: line_of(self.text, &error),
            reason: format!(
                "invalid YAML: {}; expected `key: value` with a space after the colon, indented with spaces like \
                 the keys beside it, and with all quotes and brackets closed",
                error.info()
            ),
        })?;
        self.line = span.start.line();
        Ok(event)
    }

    fn error(&self, reason: &str) -> Error {
        Error { line: self.line, reason: format!("invalid YAML: {reason}") }
    }

    /// Returns the root of the next document and its line.
    fn document(&mut self) -> Result<Option<(Node, usize)>, Error> {
        loop {
            match self.next()? {
                Event::StreamEnd => return Ok(None),
                Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd | Event::Nothing => {}
                event => {
                    let line = self.line;
                    return Ok(Some((self.node(event, 0)?, line)));
                }
            }
        }
    }

    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Node, Error> {
        let before = self.nodes;
        self.count(1)?;
        if depth > DEPTH_MAX {
            return Err(self.error("exceeded max depth"));
        }
        let (anchor, node) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                let plain = style == ScalarStyle::Plain && tag.is_none_or(|t| t.suffix != "str");
                (anchor, if plain { scalar(&text) } else { Node::Text(text.into_owned()) })
            }
            Event::SequenceStart(anchor, _) => (anchor, self.list(depth)?),
            Event::MappingStart(anchor, _) => (anchor, self.map(depth)?),
            Event::Alias(anchor) => {
                let (node, nodes) =
                    self.anchors.get(&anchor).cloned().ok_or_else(|| self.error("unknown anchor"))?;
                self.count(nodes)?;
                return Ok(node);
            }
            _ => return Err(self.error("unexpected end")),
        };
        if anchor != 0 {
            self.anchors.insert(anchor, (node.clone(), self.nodes - before));
        }
        Ok(node)
    }

    fn count(&mut self, more: usize) -> Result<(), Error> {
        self.nodes += more;
        if self.nodes > NODES_MAX {
            return Err(self.error("document contains excessive aliasing"));
        }
        Ok(())
    }

    fn list(&mut self, depth: usize) -> Result<Node, Error> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(Node::List(items)),
                event => items.push(self.node(event, depth + 1)?),
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<Node, Error> {
        let mut entries = Vec::new();
        let mut merged = Vec::new();
        loop {
            let event = self.next()?;
            let line = self.line;
            let key = match event {
                Event::MappingEnd => break,
                Event::Scalar(key, ScalarStyle::Plain, _, _) if key == "<<" => None,
                event => {
                    let key = key(self.node(event, depth + 1)?);
                    Some(key.ok_or_else(|| self.error("a key must be a name, not a list or a map"))?)
                }
            };
            let event = self.next()?;
            let value = self.node(event, depth + 1)?;
            match key {
                None => merged.push((value, line)),
                Some(key) => entries.push(Entry { key, line, value }),
            }
        }
        let mut keys: HashSet<String> = entries.iter().map(|entry| entry.key.clone()).collect();
        while let Some((more, line)) = merged.pop() {
            match more {
                // The order is reversed, because the last of equal keys is used.
                Node::Map(more) => {
                    entries.extend(more.into_iter().rev().filter(|e| keys.insert(e.key.clone())))
                }
                Node::List(all) => merged.extend(all.into_iter().rev().map(|node| (node, line))),
                _ => {
                    return Err(Error {
                        line,
                        ..self.error("the value of << must be a map or a list of maps")
                    });
                }
            }
        }
        Ok(Node::Map(entries))
    }
}

/// Converts the key of a map to a string, as the conversion to JSON does.
fn key(node: Node) -> Option<String> {
    match node {
        Node::Text(text) => Some(text),
        Node::Bool(b) => Some(b.to_string()),
        Node::Int(n) => Some(n.to_string()),
        Node::Float(n) => Some(n.to_string()),
        Node::Null => Some("null".into()),
        Node::List(_) | Node::Map(_) => None,
    }
}

fn scalar(text: &str) -> Node {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Node::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => {
            return Node::Bool(true);
        }
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => {
            return Node::Bool(false);
        }
        _ if text.starts_with('_') => return Node::Text(text.into()),
        _ => {}
    }
    let number = text.replace('_', "");
    let (sign, digits) = match number.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, number.strip_prefix('+').unwrap_or(&number)),
    };
    if let Ok(n) = crate::parse_uint(digits, 0) {
        return Node::Int(sign * i128::from(n));
    }
    match number.parse::<f64>() {
        Ok(n) if n.is_finite() => Node::Float(n),
        _ => Node::Text(text.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(text: &str, key: &str) -> Node {
        match parse(text).unwrap().root {
            Node::Map(entries) => entries.into_iter().rfind(|entry| entry.key == key).unwrap().value,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn plain_scalars_follow_yaml_1_1() {
        let rows = [
            ("on", Node::Bool(true)),
            ("n", Node::Bool(false)),
            ("~", Node::Null),
            ("010", Node::Int(8)),
            ("0x10", Node::Int(16)),
            ("-3", Node::Int(-3)),
            ("1_000", Node::Int(1000)),
            ("_1", Node::Text("_1".into())),
            ("1e3", Node::Float(1000.0)),
            ("99999999999999999999", Node::Float(1e20)),
            ("2001-01-01", Node::Text("2001-01-01".into())),
            ("10m", Node::Text("10m".into())),
            ("!!str 5", Node::Text("5".into())),
            ("\"5\"", Node::Text("5".into())),
            ("http://a:1", Node::Text("http://a:1".into())),
        ];
        for (text, node) in rows {
            assert_eq!(get(&format!("k: {text}"), "k"), node, "{text}");
        }
    }

    #[test]
    fn last_duplicate_key_wins_and_merged_keys_do_not_override() {
        assert_eq!(get("a: 1\na: 2", "a"), Node::Int(2));
        assert_eq!(get("a: 1\n<<: {a: 2, b: 3}", "a"), Node::Int(1));
        assert_eq!(get("x: &x {b: 3}\n<<: [*x]", "b"), Node::Int(3));
    }

    #[test]
    fn utf_16_is_decoded() {
        let encode = |bytes: fn(u16) -> [u8; 2]| "\u{feff}name: é".encode_utf16().flat_map(bytes).collect();
        assert_eq!(decode(encode(u16::to_le_bytes)).unwrap(), "name: é");
        assert_eq!(decode(encode(u16::to_be_bytes)).unwrap(), "name: é");
        assert_eq!(decode("name: é".into()).unwrap(), "name: é");
        assert_eq!(decode(vec![b'a', b'\n', 0xe9]).unwrap_err().line, 2);
    }

    /// Go etcd 3.7.1 accepts these texts.
    #[test]
    fn spaces_that_only_yaml_1_2_requires_may_be_missing() {
        for (lax, strict) in [
            ("k: [\na,\nb\n]\nl: 1", "k: [\n a,\n b\n ]\nl: 1"),
            ("k:\n  l: [\n  é,\n\"b\"]", "k:\n  l: [\n   é,\n   \"b\"]"),
            ("k: {\r\na: 1\r\n}", "k: {\n a: 1\n }"),
            ("k: \"a,\\\nb,\\\nc\"\nl: 1", "k: a,b,c\n\n\nl: 1"),
            ("k:\n  l: 'a\nb'", "k:\n  l: a b"),
            ("\u{feff}é:\ta\nl:\t\t-1", "é: a\nl: -1"),
            ("k: 'é'#c", "k: é"),
        ] {
            assert_eq!(parse(lax).expect(lax).root, parse(strict).unwrap().root, "{lax}");
        }
    }

    #[test]
    fn error_has_the_line_of_its_cause() {
        for text in ["a: 1\nb:2\n\n# c\nd: 4", "a: 1\nb:2\n", "a: 1\nb: 'open\nc: 3\nd: 4\n"] {
            assert_eq!(parse(text).unwrap_err().line, 2, "{text}");
        }
    }

    #[test]
    fn json_is_yaml() {
        assert_eq!(get(r#"{"a": ["b"], "c": null}"#, "a"), Node::List(vec![Node::Text("b".into())]));
    }

    #[test]
    fn only_the_first_document_is_parsed_and_an_empty_text_is_null() {
        assert_eq!(get("a: 1\n---\na: 2", "a"), Node::Int(1));
        assert_eq!(parse("").unwrap().root, Node::Null);
        assert_eq!(parse("# only a comment\n").unwrap().root, Node::Null);
    }

    #[test]
    fn malformed_and_excessive_texts_are_refused() {
        assert!(parse("name: [\n").unwrap_err().reason.starts_with("invalid YAML: "));
        assert!(parse(&"[".repeat(100_000)).is_err());
        let mut bomb = String::from("a0: &a0 [x]\n");
        for n in 1..40 {
            bomb += &format!("a{n}: &a{n} [*a{}, *a{}, *a{}]\n", n - 1, n - 1, n - 1);
        }
        assert!(parse(&bomb).unwrap_err().reason.contains("excessive aliasing"));
    }
}
