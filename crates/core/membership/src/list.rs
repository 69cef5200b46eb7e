//! The contents of a members file.

use std::fmt;

use store::Member;

/// A member that the file names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its `--name`.
    pub name: String,
    /// Normalized and sorted.
    pub peer_urls: Vec<String>,
}

impl Listed {
    /// Returns whether this entry means `member`. URLs decide, because a member has no name until it has started.
    pub fn is(&self, member: &Member) -> bool {
        initial::same_urls(&self.peer_urls, &member.peer_urls)
    }

    /// Returns whether this entry cannot be added while `member` is there.
    pub(crate) fn overlaps(&self, member: &Member) -> bool {
        crate::checks::overlap((&self.name, &self.peer_urls), (&member.name, &member.peer_urls))
    }
}

/// One member or more, sorted by name. It is displayed in the syntax of `--initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct List(Vec<Listed>);

impl List {
    /// Parses `NAME=URL` pairs between commas or line ends. `#` begins a comment.
    ///
    /// # Errors
    /// The file is malformed, or names nobody.
    pub fn parse(file: Vec<u8>) -> Result<List, String> {
        let mut pairs = Vec::new();
        for (number, line) in (1..).zip(lines(file)?) {
            for pair in line.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
                pairs.push(normalize(pair).map_err(|error| format!("line {number}: {error}"))?);
            }
        }
        if pairs.is_empty() {
            return Err("it names no member; write one NAME=URL on each line".into());
        }
        let members = initial::members(initial::parse(&pairs.join(","))?, "")
            .map_err(|_| "it has a URL twice; give each member its own")?;
        let mut list = Vec::from_iter(
            members.into_iter().map(|Member { name, peer_urls, .. }| Listed { name, peer_urls }),
        );
        list.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(List(list))
    }

    /// Returns the entries.
    pub fn entries(&self) -> &[Listed] {
        &self.0
    }

    /// Returns whether an entry has this name.
    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|listed| listed.name == name)
    }
}

impl fmt::Display for List {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = self
            .0
            .iter()
            .flat_map(|Listed { name, peer_urls }| peer_urls.iter().map(move |url| format!("{name}={url}")));
        f.write_str(&Vec::from_iter(pairs).join(","))
    }
}

/// Returns the lines of a file without their comments, however an editor has saved it.
pub(crate) fn lines(file: Vec<u8>) -> Result<Vec<String>, String> {
    let text =
        golang::yaml::decode(file).map_err(|error| format!("line {}: {}", error.line, error.reason))?;
    if text.contains('\0') {
        return Err("it contains zero bytes; save the file in UTF-8".into());
    }
    let text = text.replace('\u{feff}', "").replace("\r\n", "\n");
    let without_comment = |line: &str| line.split('#').next().unwrap_or_default().to_owned();
    Ok(text.split(['\n', '\r']).map(without_comment).collect())
}

fn normalize(pair: &str) -> Result<String, String> {
    let malformed = || format!("{pair:?} is not of the form NAME=URL; write one member on each line");
    let (name, url) = pair.split_once('=').ok_or_else(malformed)?;
    let (name, url) = (name.trim(), url.trim());
    // Quotes and invisible characters would name a member that never answers.
    let is_plain = |text: &str| !text.is_empty() && text.escape_debug().to_string() == text;
    if !is_plain(name) || !is_plain(url) || url.contains([' ', '=']) {
        return Err(malformed());
    }
    Ok(format!("{name}={}", golang::Url::parse(url)?))
}
