//! Reads the structure of a YAML text. Aliases and `<<` are expanded, and scalars stay as they are written.
use std::collections::{HashMap, HashSet};

use saphyr_parser::{Event, Parser, ScalarStyle, ScanError};

use super::{Document, Entry, Error, spaces};

/// Limit on the nesting depth.
const DEPTH_MAX: usize = 50;
/// Limit on the number of values, with aliases expanded.
const NODES_MAX: usize = 100_000;

/// A value as it is written.
#[derive(Clone, Debug)]
pub struct Value {
    /// Line in which the value begins. An alias has the line of its anchor.
    pub line: usize,
    pub content: Content,
}

#[derive(Clone, Debug)]
pub enum Content {
    Scalar(Scalar),
    List(Vec<Value>),
    /// The entries in the order of the text, including duplicates, followed by those that `<<` adds.
    Map(Vec<Entry<Value>>),
}

#[derive(Clone, Debug)]
pub struct Scalar {
    pub text: String,
    /// Whether the text is neither in quotes nor a block.
    pub is_plain: bool,
    /// The `str` of `!!str`.
    pub tag: Option<String>,
}

impl Value {
    /// Returns whether nothing is written, or a spelling of null.
    pub fn is_null(&self) -> bool {
        matches!(&self.content, Content::Scalar(scalar) if scalar.clone().into_node() == super::Node::Null)
    }
}

/// Reads the first document without interpreting its scalars, so that a name such as `no` or `007` keeps its spelling.
pub fn read(text: &str) -> Result<Document<Value>, Error> {
    let text = &spaces::insert_missing(text.trim_start_matches('\u{feff}'));
    let mut reader =
        Reader { text, parser: Parser::new_from_str(text), anchors: HashMap::new(), nodes: 0, line: 1 };
    let root = reader.document()?.unwrap_or(Value {
        line: 1,
        content: Content::Scalar(Scalar { text: String::new(), is_plain: true, tag: None }),
    });

    let rest_line = loop {
        match reader.document() {
            Ok(None) => break None,
            Ok(Some(root)) if root.is_null() => {}
            Ok(Some(Value { line, .. })) | Err(Error { line, .. }) => break Some(line),
        }
    };
    Ok(Document { line: root.line, root, rest_line })
}

/// Returns the line that causes an error.
fn line_of(text: &str, error: &ScanError) -> usize {
    let line = error.marker().line();
    if error.info() != spaces::MISSING_COLON {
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
    anchors: HashMap<usize, (Value, usize)>,
    /// Number of values read so far, with aliases expanded.
    nodes: usize,
    /// Line of the last event.
    line: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, Error> {
        let Some(next) = self.parser.next() else { return Ok(Event::StreamEnd) };
        let (mut event, span) = next.map_err(|error| Error {
            line: line_of(self.text, &error),
            reason: format!(
                "invalid YAML: {}; expected `key: value` with a space after the colon, indented with spaces like \
                 the keys beside it, and with all quotes and brackets closed",
                error.info()
            ),
        })?;
        self.line = span.start.line();

        // The parser ends a block with a line break even if the text ends without one.
        if let Event::Scalar(block, ScalarStyle::Literal | ScalarStyle::Folded, ..) = &mut event
            && !self.text.ends_with(char::is_whitespace)
            && span.end.index() == self.text.chars().count()
        {
            *block = block.trim_end_matches('\n').to_owned().into();
        }
        Ok(event)
    }

    fn error(&self, reason: &str) -> Error {
        Error { line: self.line, reason: format!("invalid YAML: {reason}") }
    }

    /// Returns the root of the next document.
    fn document(&mut self) -> Result<Option<Value>, Error> {
        loop {
            match self.next()? {
                Event::StreamEnd => return Ok(None),
                Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd | Event::Nothing => {}
                event => return self.node(event, 0).map(Some),
            }
        }
    }

    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Value, Error> {
        let line = self.line;
        let before = self.nodes;
        self.count(1)?;
        if depth > DEPTH_MAX {
            return Err(self.error("exceeded max depth"));
        }

        let (anchor, content) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                let is_plain = style == ScalarStyle::Plain;
                let tag = tag.map(|tag| tag.suffix.clone());
                (anchor, Content::Scalar(Scalar { text: text.into_owned(), is_plain, tag }))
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

        let node = Value { line, content };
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

    fn list(&mut self, depth: usize) -> Result<Content, Error> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                Event::SequenceEnd => return Ok(Content::List(items)),
                event => items.push(self.node(event, depth + 1)?),
            }
        }
    }

    fn map(&mut self, depth: usize) -> Result<Content, Error> {
        let mut entries = Vec::new();
        let mut merged = Vec::new();
        loop {
            let event = self.next()?;
            let line = self.line;
            let key = match event {
                Event::MappingEnd => break,
                Event::Scalar(key, ScalarStyle::Plain, _, _) if key == "<<" => None,
                event => match self.node(event, depth + 1)?.content {
                    Content::Scalar(key) => Some(key.into_key()),
                    _ => return Err(self.error("a key must be a name, not a list or a map")),
                },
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
            match more.content {
                // The order is reversed, because the last of equal keys is used.
                Content::Map(more) => {
                    for entry in more.into_iter().rev() {
                        let is_new = keys.insert(entry.key.clone());
                        if is_new {
                            entries.push(entry);
                        }
                    }
                }
                Content::List(all) => merged.extend(all.into_iter().rev().map(|node| (node, line))),
                _ => {
                    return Err(Error {
                        line,
                        ..self.error("the value of << must be a map or a list of maps")
                    });
                }
            }
        }
        Ok(Content::Map(entries))
    }
}
