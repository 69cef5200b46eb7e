//! The contents of a members file.

use std::fmt;

use chrono::{DateTime, FixedOffset, NaiveDate, NaiveTime, SecondsFormat};
use store::Member;

/// Begins the comment with the time until which empty members may bootstrap a cluster. Release 0.1.7 skips comments.
const BOOTSTRAP_UNTIL: &str = "bootstrap-until";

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
        replica::bootstrap::same_urls(&self.peer_urls, &member.peer_urls)
    }

    /// Returns whether this entry cannot be added while `member` is there.
    pub(crate) fn overlaps(&self, member: &Member) -> bool {
        crate::checks::overlap((&self.name, &self.peer_urls), (&member.name, &member.peer_urls))
    }
}

/// One member or more, sorted by name. It is displayed in the syntax of `--initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct List {
    entries: Vec<Listed>,
    /// The text after [`BOOTSTRAP_UNTIL`]. A mistake in it must not make the list unusable for a running cluster.
    bootstrap_until: Option<String>,
}

impl List {
    /// Parses `NAME=URL` pairs between commas or line ends. `#` begins a comment.
    ///
    /// # Errors
    /// The file is malformed, or names nobody.
    pub fn parse(file: Vec<u8>) -> Result<List, String> {
        let mut pairs = Vec::new();
        let mut bootstrap_until = None;
        for (number, (line, comment)) in (1..).zip(commented_lines(file)?) {
            bootstrap_until = bootstrap_time(&comment).or(bootstrap_until);
            for pair in line.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
                pairs.push(normalize(pair).map_err(|error| format!("line {number}: {error}"))?);
            }
        }

        if pairs.is_empty() {
            return Err("it names no member; write one NAME=URL on each line".into());
        }

        let cluster = pairs.join(",");
        let named = replica::bootstrap::parse(&cluster).map_err(|error| error.to_string())?;
        let members = replica::bootstrap::members(named, "")
            .map_err(|_| "it has a URL twice; give each member its own")?;
        let mut list = Vec::from_iter(
            members.into_iter().map(|Member { name, peer_urls, .. }| Listed { name, peer_urls }),
        );
        list.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(List { entries: list, bootstrap_until })
    }

    /// Returns the line of a members file that permits a bootstrap until this Unix time.
    pub fn bootstrap_line(until_s: u64) -> String {
        let time = DateTime::from_timestamp(until_s.cast_signed(), 0).unwrap_or_default();
        format!("# {BOOTSTRAP_UNTIL}: {}", time.to_rfc3339_opts(SecondsFormat::Secs, true))
    }

    /// Returns why empty members must not bootstrap a cluster at this Unix time, if the file says so.
    pub fn forbids_bootstrap(&self, now_s: u64) -> Option<String> {
        const DAY_S: u64 = 24 * 3600;
        let text = self.bootstrap_until.as_ref()?;
        let problem = match parse_time(text) {
            Some(until_s) if now_s.cast_signed() < until_s => return None,
            Some(_) => format!("the permission to bootstrap a cluster has ended at {text}"),
            None => format!(
                "{BOOTSTRAP_UNTIL} in the members file is {text:?}, which is neither a date nor a time"
            ),
        };
        // The advice stays the same for a day, so that it is not logged in each round.
        let line = List::bootstrap_line((now_s / DAY_S + 2) * DAY_S);
        Some(format!(
            "{problem}, and no cluster answers; start the other members, or mount the volumes with the data. Only to begin \
             an empty cluster, write '{line}' into the members file (Helm: that time into the value 'bootstrapUntil')"
        ))
    }

    /// Returns the entries.
    pub fn entries(&self) -> &[Listed] {
        &self.entries
    }

    /// Returns whether an entry has this name.
    pub fn has(&self, name: &str) -> bool {
        self.entries.iter().any(|listed| listed.name == name)
    }
}

impl fmt::Display for List {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = self
            .entries
            .iter()
            .flat_map(|Listed { name, peer_urls }| peer_urls.iter().map(move |url| format!("{name}={url}")));
        f.write_str(&Vec::from_iter(pairs).join(","))
    }
}

/// Returns the value of [`BOOTSTRAP_UNTIL`] in a comment. A near miss counts, because it would permit a bootstrap for ever.
fn bootstrap_time(comment: &str) -> Option<String> {
    let comment = comment.trim_start_matches(['#', ' ', '\t']).to_uppercase();
    let rest =
        comment.strip_prefix("BOOTSTRAP")?.trim_start_matches(['-', '_', ' ']).strip_prefix("UNTIL")?;
    let value = rest.split('#').next()?.trim();
    let is_prose = value.starts_with(char::is_alphabetic);
    (!is_prose).then(|| value.trim_matches([':', '=', '"', '\'', ' ', '\t']).to_owned())
}

/// Returns the Unix time of a time with seconds and a zone. Any other text that begins with a date means the end of that
/// day in UTC.
fn parse_time(text: &str) -> Option<i64> {
    if let Ok(time) = text.parse::<DateTime<FixedOffset>>() {
        return Some(time.timestamp());
    }
    let (day, _) = NaiveDate::parse_and_remainder(text, "%Y-%m-%d").ok()?;
    Some(day.succ_opt()?.and_time(NaiveTime::MIN).and_utc().timestamp())
}

/// Returns the lines of a file without their comments.
pub(crate) fn lines(file: Vec<u8>) -> Result<Vec<String>, String> {
    Ok(commented_lines(file)?.into_iter().map(|(line, _)| line).collect())
}

/// Returns the lines of a file, each with its comment, however an editor has saved it.
fn commented_lines(file: Vec<u8>) -> Result<Vec<(String, String)>, String> {
    let text =
        golang::yaml::decode(file).map_err(|error| format!("line {}: {}", error.line, error.reason))?;
    if text.contains('\0') {
        return Err("it contains zero bytes; save the file in UTF-8".into());
    }
    let text = text.replace('\u{feff}', "").replace("\r\n", "\n");
    let parts = text.split(['\n', '\r']).map(|line| line.split_once('#').unwrap_or((line, "")));
    Ok(parts.map(|(line, comment)| (line.to_owned(), comment.to_owned())).collect())
}

fn normalize(pair: &str) -> Result<String, String> {
    let malformed = || format!("{pair:?} is not of the form NAME=URL; write one member on each line");
    let (name, url) = pair.split_once('=').ok_or_else(malformed)?;
    let name = name.trim();
    let url = url.trim();
    // Quotes and invisible characters would name a member that never answers.
    let is_plain = |text: &str| {
        !text.is_empty() && text.chars().all(golang::is_print) && !text.contains(['"', '\'', '\\'])
    };
    if !is_plain(name) || !is_plain(url) || url.contains([' ', '=']) {
        return Err(malformed());
    }
    Ok(format!("{name}={}", golang::Url::parse(url)?))
}
