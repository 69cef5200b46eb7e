//! Parses the first document of a YAML text. Scalars are interpreted as in etcd's YAML library, which follows YAML 1.1:
//! `yes`, `on` and `y` are true. JSON is valid YAML.
#![allow(missing_docs, reason = "the names are those of YAML")]

mod spaces;
mod syntax;

pub use syntax::{Content, Scalar, Value, read};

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
pub struct Entry<T = Node> {
    pub key: String,
    /// Line of the key. The first line is 1.
    pub line: usize,
    pub value: T,
}

/// The first document of a text.
#[derive(Debug)]
pub struct Document<T = Node> {
    pub root: T,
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

/// Parses the first document, and interprets its scalars.
pub fn parse(text: &str) -> Result<Document, Error> {
    let Document { root, line, rest_line } = read(text)?;
    Ok(Document { root: interpret(root), line, rest_line })
}

fn interpret(value: Value) -> Node {
    let interpret_entry = |Entry { key, line, value }| Entry { key, line, value: interpret(value) };
    match value.content {
        Content::Scalar(scalar) => scalar.into_node(),
        Content::List(items) => Node::List(items.into_iter().map(interpret).collect()),
        Content::Map(entries) => Node::Map(entries.into_iter().map(interpret_entry).collect()),
    }
}

impl Scalar {
    /// Interprets the text. A tag takes precedence over quotes.
    fn into_node(self) -> Node {
        match self.tag.as_deref() {
            Some("bool" | "int" | "float" | "null") => scalar(&self.text),
            Some("binary") => Node::Text(decode_binary(&self.text).unwrap_or(self.text)),
            Some("str") => Node::Text(self.text),
            _ if self.is_plain => scalar(&self.text),
            _ => Node::Text(self.text),
        }
    }

    /// Converts the key of a map to a string, as the conversion to JSON does.
    fn into_key(self) -> String {
        match self.clone().into_node() {
            Node::Text(text) => text,
            Node::Bool(b) => b.to_string(),
            Node::Int(n) => n.to_string(),
            Node::Float(n) => n.to_string(),
            Node::Null => "null".into(),
            Node::List(_) | Node::Map(_) => self.text,
        }
    }
}

fn decode_binary(text: &str) -> Option<String> {
    String::from_utf8(data_encoding::BASE64_MIME.decode(text.as_bytes()).ok()?).ok()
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

    /// Go etcd accepts these texts.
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
    fn tabs_may_indent_within_brackets_and_quotes() {
        for (lax, strict) in [
            ("k: [\n\t\"a\",\n\tb\n\t\tc\n\t]\nl: 1", "k: [a, b c]\n\n\n\n\nl: 1"),
            ("k:\n  - l: {\r\n\t# it's ]\r\n \tm: [1]\r\n}", "k:\n  - l: {\n\n     m: [1]}"),
            ("k: \"a,\\\n\tb\n\t\n\tc\"", "k: \"a,b\\nc\""),
            ("k: |\n  [ \"a\n  \tb\nl: [\n\tc]", "k: \"[ \\\"a\\n\\tb\\n\"\n\n\nl: [c]"),
        ] {
            assert_eq!(parse(lax).expect(lax).root, parse(strict).unwrap().root, "{lax}");
        }
        assert_eq!(parse("k: [\n\ta]\nl:\n\tm: 1").unwrap_err().line, 4, "a tab indents no block");
    }

    #[test]
    fn long_list_may_lack_its_indentation() {
        let text = format!("k: [\n{}]", "\"a\",\n".repeat(3000));
        assert_eq!(get(&text, "k"), Node::List(vec![Node::Text("a".into()); 3000]));
    }

    #[test]
    fn tag_takes_precedence_over_quotes() {
        assert_eq!(get("k: !!bool \"false\"", "k"), Node::Bool(false));
        assert_eq!(get("k: !!int '0x10'", "k"), Node::Int(16));
        assert_eq!(get("k: !!null ''", "k"), Node::Null);
        assert_eq!(get("k: !!binary |\n  bTE=\n", "k"), Node::Text("m1".into()));
    }

    #[test]
    fn block_ends_with_a_line_break_only_if_the_text_has_one() {
        assert_eq!(get("é: 1\nk: >\n  a,\n  é", "k"), Node::Text("a, é".into()));
        assert_eq!(get("k: >\n  a\n", "k"), Node::Text("a\n".into()));
        assert_eq!(get("k: |\n  a\nl: 1", "k"), Node::Text("a\n".into()));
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
