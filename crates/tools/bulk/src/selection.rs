//! Which keys are reverted.
use std::collections::BTreeSet;

use bytes::Bytes;
use client::range;
use kubernetes::registry::{NAMESPACES, Place, Registry};

use crate::{KeyRange, Result, Scan, State};

/// The keys that the user has named.
#[derive(Clone)]
pub enum Keys {
    /// A key, a prefix or a range.
    Range(KeyRange),
    /// A namespace of Kubernetes with all its objects.
    Namespace(String),
}

/// Chosen keys, and where objects of Kubernetes are among them.
#[derive(Clone)]
pub struct Selection {
    /// The keys.
    pub keys: Keys,
    /// The keys of the API server, if the cluster has one.
    pub registry: Registry,
}

impl Selection {
    /// Returns a range that has all keys.
    pub fn bounds(&self) -> KeyRange {
        match &self.keys {
            Keys::Range(range) => range.clone(),
            Keys::Namespace(_) => range::prefix(self.registry.prefix().as_bytes()),
        }
    }

    /// Returns a prefix of all keys.
    pub fn prefix(&self) -> Bytes {
        Scan::prefix_of(&self.bounds())
    }

    /// Returns whether a key is selected.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.keys {
            Keys::Range((start, end)) if end.is_empty() => key == start,
            Keys::Range((start, end)) => key >= &start[..] && (end[..] == [0] || key < &end[..]),
            Keys::Namespace(name) => self.registry.place(key).and_then(|place| place.scope()) == Some(name),
        }
    }

    /// Returns whether the user has named this key alone.
    pub(crate) fn is_only(&self, key: &[u8]) -> bool {
        matches!(&self.keys, Keys::Range((start, end)) if end.is_empty() && start == key)
    }

    /// Returns ranges with exactly the selected keys of some states.
    pub(crate) async fn ranges(&self, states: &[&State]) -> Result<Vec<KeyRange>> {
        let Keys::Namespace(name) = &self.keys else { return Ok(vec![self.bounds()]) };
        let registry = &self.registry;
        let mut all = BTreeSet::new();
        for state in states {
            all.append(&mut resources(registry, state).await?);
        }
        all.remove(NAMESPACES);

        let folders =
            all.iter().map(|resource| registry.key(Place { resource, namespace: Some(name), name: "" }));
        let own = (registry.key(Place::of_namespace(name)).into(), Bytes::new());
        Ok([own].into_iter().chain(folders.map(|folder| range::prefix(folder.as_bytes()))).collect())
    }

    /// Returns the command line of `etcdctl revert` for these keys, with further flags that are quoted already.
    pub fn command(&self, flags: &[String]) -> String {
        let (args, own): (Vec<&[u8]>, String) = match &self.keys {
            Keys::Namespace(name) => {
                (vec![], format!("--kubernetes-namespace={}", shell_word(name.as_bytes())))
            }
            Keys::Range(all) if *all == range::prefix(b"") => (vec![b""], "--prefix".into()),
            Keys::Range((key, end)) if end.is_empty() => (vec![key], String::new()),
            Keys::Range((key, end)) if end[..] == [0] => (vec![key], "--from-key".into()),
            Keys::Range((key, end)) if *end == range::prefix_end(key) => (vec![key], "--prefix".into()),
            Keys::Range((key, end)) => (vec![key, end], String::new()),
        };

        let looks_like_flag = args.iter().any(|arg| arg.starts_with(b"-"));
        // Shells have no common way to quote all bytes.
        let is_hex = args.iter().any(|arg| printable(arg).is_none());
        let word = |arg: &[u8]| {
            if is_hex { data_encoding::HEXLOWER.encode(arg) } else { shell_word(arg) }
        };
        let form = if is_hex { "--hex-keys".into() } else { String::new() };

        let args = Vec::from_iter(args.into_iter().map(word));
        let flags = [&[own, form], flags].concat();
        let mut words =
            if looks_like_flag { [flags, vec!["--".into()], args].concat() } else { [args, flags].concat() };
        words.retain(|word| !word.is_empty());
        format!("etcdctl revert {}", words.join(" "))
    }
}

/// Returns the resources that have objects.
pub(crate) async fn resources(registry: &Registry, state: &State) -> Result<BTreeSet<String>> {
    let mut scan = Scan::keys(range::prefix(registry.prefix().as_bytes()));
    let mut found = BTreeSet::new();
    while let Some(page) = scan.next(state).await? {
        for Place { resource, .. } in page.iter().filter_map(|kv| registry.place(&kv.key)) {
            if !found.contains(resource) {
                found.insert(resource.to_owned());
                scan.skip_prefix(registry.key(Place { resource, namespace: None, name: "" }).as_bytes());
            }
        }
    }
    Ok(found)
}

fn printable(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| text.chars().all(golang::is_print))
}

/// Returns whether [`shell_word`] keeps all bytes. No argument holds a NUL byte, and shells drop the final line feeds of a
/// substituted command.
pub fn fits_shell(bytes: &[u8]) -> bool {
    !bytes.contains(&0) && !bytes.ends_with(b"\n")
}

/// Quotes an argument for any POSIX shell and for fish, with printable characters only. See [`fits_shell`].
pub fn shell_word(bytes: &[u8]) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:,@%+".contains(c);
    // Within single quotes, fish gives a meaning to the backslash.
    let quote = |c: char| if c == '\'' || c == '\\' { format!(r"'\{c}'") } else { c.into() };
    match printable(bytes) {
        Some(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Some(text) => format!("'{}'", String::from_iter(text.chars().map(quote))),
        None => {
            format!("\"$(printf '{}')\"", String::from_iter(bytes.iter().map(|byte| format!("\\{byte:03o}"))))
        }
    }
}
