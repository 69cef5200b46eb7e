//! The names in a request that the API does not know. Go etcd ignores them silently.

use std::fmt;

/// Number of names that are reported.
const NAMES_MAX: usize = 8;
/// Number of characters of a name that are reported.
const NAME_CHARS_MAX: usize = 48;

/// Unknown names of fields and of enum values. They are displayed in printable ASCII, for an HTTP header.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ignored {
    notes: Vec<String>,
    has_more: bool,
}

impl Ignored {
    /// Returns whether all names were known.
    pub fn is_empty(&self) -> bool {
        self.notes.is_empty()
    }

    /// Adds a name. `kind` says what it names, and `known` are the names that were possible.
    pub(crate) fn add(&mut self, kind: &str, name: &str, mut known: impl Iterator<Item = String>) {
        if self.has_more {
            return;
        }

        let name = super::excerpt(name, NAME_CHARS_MAX);
        let note = format!("{kind} \"{}\"", name.escape_default());
        if self.notes.iter().any(|earlier| earlier.starts_with(&note)) {
            return;
        }
        if self.notes.len() == NAMES_MAX {
            self.has_more = true;
            return;
        }

        let plain = |name: &str| name.replace(['_', '-'], "").to_ascii_lowercase();
        self.notes.push(match known.find(|known| plain(known) == plain(&name)) {
            Some(meant) => format!("{note} (did you mean \"{meant}\"?)"),
            None => note,
        });
    }
}

impl fmt::Display for Ignored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.notes.join(", "), if self.has_more { ", and more" } else { "" })
    }
}
