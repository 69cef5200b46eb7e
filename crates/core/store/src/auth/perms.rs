//! Permissions of a user: unions of key intervals.

mod tree;

use std::collections::BTreeSet;
use std::sync::OnceLock;

use bytes::Bytes;
use proto::authpb::{Permission, permission};

use tree::Tree;

/// Half-open key range as in requests. An empty `end` stands for the single key, "\0" for all keys from `key` on.
#[derive(Debug, Clone, Copy)]
pub struct KeyRange<'a> {
    /// First key.
    pub key: &'a [u8],
    /// First key after the range, or one of the two special values.
    pub end: &'a [u8],
}

impl<'a> KeyRange<'a> {
    /// Returns the range of a single key.
    #[must_use]
    pub fn point(key: &'a [u8]) -> Self {
        Self { key, end: b"" }
    }

    /// Returns the range with the given request fields.
    #[must_use]
    pub fn new(key: &'a [u8], end: &'a [u8]) -> Self {
        Self { key, end }
    }
}

/// A set of keys, as a union of intervals.
#[derive(Debug, Clone, Default)]
pub struct Intervals {
    /// Disjoint intervals in ascending order. Open-ended if the end is `None`.
    union: Vec<(Bytes, Option<Bytes>)>,
    /// Intervals in the order in which they were granted. Used for ranges whose end is before their start.
    granted: Vec<(Bytes, Option<Bytes>)>,
    /// `granted` as a tree, built when it is first needed.
    tree: OnceLock<Tree>,
}

impl PartialEq for Intervals {
    fn eq(&self, other: &Self) -> bool {
        self.granted == other.granted
    }
}

impl Eq for Intervals {}

impl Intervals {
    fn from_ranges(mut pieces: Vec<(Bytes, Option<Bytes>)>) -> Self {
        let granted = pieces.clone();
        pieces.sort_by(|a, b| a.0.cmp(&b.0));

        let mut union: Vec<(Bytes, Option<Bytes>)> = Vec::with_capacity(pieces.len());
        for (from, end) in pieces {
            match union.last_mut() {
                Some((_, None)) => break,
                Some((_, last_end)) if last_end.as_ref().is_some_and(|last| *last >= from) => {
                    if end.is_none() || end > *last_end {
                        *last_end = end;
                    }
                }
                _ => union.push((from, end)),
            }
        }
        Self { union, granted, tree: OnceLock::new() }
    }

    /// Returns whether the union covers the whole range.
    #[must_use]
    pub fn covers(&self, range: KeyRange<'_>) -> bool {
        let is_reversed = !matches!(range.end, b"" | b"\0") && range.key >= range.end;
        if is_reversed {
            let granted =
                || self.granted.iter().map(|(from, end)| (from.clone(), end.clone().unwrap_or_default()));
            return self.tree.get_or_init(|| Tree::new(granted())).covers((range.key, range.end));
        }

        match (self.end_of_interval(range.key), range.end) {
            (None, _) => false,
            (Some(None), _) => true,
            (Some(Some(end)), b"") => end > range.key,
            (Some(Some(_)), b"\0") => false,
            (Some(Some(end)), until) => end >= until,
        }
    }

    /// Returns whether two intervals have the same start. Go etcd 3.5 and 3.6 then build a [`Tree`] of a different shape.
    pub(super) fn has_ties(&self) -> bool {
        let starts = BTreeSet::from_iter(self.granted.iter().map(|(start, _)| start));
        starts.len() < self.granted.len()
    }

    /// Returns whether the union covers all keys of the set. Looks up only one key per interval, because the check
    /// runs often and the sets can be large.
    #[must_use]
    pub fn covers_keys(&self, keys: &mvcc::KeySet) -> bool {
        let mut next = keys.iter_from(b"").next();
        while let Some(key) = next {
            match self.end_of_interval(key) {
                Some(None) => return true,
                Some(Some(end)) if end > key => {
                    next = keys.iter_from(end).next();
                }
                _ => return false,
            }
        }
        true
    }

    /// Returns the end of the last interval that begins at or before `key`. The end is `None` if the interval is
    /// open-ended.
    fn end_of_interval(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let after = self.union.partition_point(|(from, _)| from.as_ref() <= key);
        self.union.get(after.checked_sub(1)?).map(|(_, end)| end.as_deref())
    }
}

/// Effective permissions of a user, from all its roles.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct UserPermissions {
    /// Keys that the user may read.
    pub read: Intervals,
    /// Keys that the user may write.
    pub write: Intervals,
}

impl UserPermissions {
    /// Returns the union of permissions.
    #[must_use]
    pub fn from_permissions<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let mut read = Vec::new();
        let mut write = Vec::new();
        for permission in permissions {
            let piece = interval(permission);
            match permission::Type::try_from(permission.perm_type) {
                Ok(permission::Type::Read) => read.push(piece),
                Ok(permission::Type::Write) => write.push(piece),
                Ok(permission::Type::Readwrite) => {
                    read.push(piece.clone());
                    write.push(piece);
                }
                Err(_) => {}
            }
        }
        Self { read: Intervals::from_ranges(read), write: Intervals::from_ranges(write) }
    }
}

/// Returns whether the range of a permission is valid.
#[must_use]
pub fn is_grantable(permission: &Permission) -> bool {
    let key = &permission.key[..];
    let end = &permission.range_end[..];
    !key.is_empty() && (end.is_empty() || end == b"\0" || key < end)
}

fn interval(permission: &Permission) -> (Bytes, Option<Bytes>) {
    let end = match &permission.range_end[..] {
        b"\0" => None,
        b"" => Some(mvcc::key_after(&permission.key)),
        _ => Some(permission.range_end.clone()),
    };
    (permission.key.clone(), end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permission(kind: permission::Type, key: &'static str, end: &'static str) -> Permission {
        Permission { perm_type: kind.into(), key: key.into(), range_end: end.into() }
    }

    #[test]
    fn ranges_are_allowed_if_the_union_covers_them() {
        use permission::Type::{Read, Readwrite, Write};
        let granted = [
            permission(Read, "a", "c"),
            permission(Readwrite, "c", "f"),
            permission(Read, "k", ""),
            permission(Write, "w", "\0"),
            permission(Read, "x", "z"),
            permission(Read, "y", "ya"),
        ];
        let user = UserPermissions::from_permissions(granted.iter());
        let table = [
            // key, end, may read, may write
            ("a", "", true, false),
            ("a", "c", true, false),
            ("a", "f", true, false),
            ("a", "g", false, false),
            ("b", "d", true, false),
            ("c", "f", true, true),
            ("e", "", true, true),
            ("f", "", false, false),
            ("k", "", true, false),
            ("k", "k\0", true, false),
            ("k", "k\0\0", false, false),
            ("ka", "", false, false),
            ("w", "\0", false, true),
            ("wa", "wb", false, true),
            ("v", "\0", false, false),
            ("x", "\0", false, true),
            ("x", "z", true, true),
            ("yb", "z", true, true),
            ("", "", false, false),
            // Inverted and empty ranges, as in etcd.
            ("d", "b", true, true),
            ("d", "a", true, true),
            ("b", "b", true, false),
            ("a", "a", true, false),
        ];
        for (key, end, read, write) in table {
            let range = KeyRange::new(key.as_bytes(), end.as_bytes());
            assert_eq!(user.read.covers(range), read, "read {key:?} {end:?}");
            assert_eq!(user.write.covers(range), write, "write {key:?} {end:?}");
        }
        // The union covers all keys from "a" on, but etcd's algorithm does not permit this inverted range.
        let user = UserPermissions::from_permissions(
            [permission(Read, "a", "h"), permission(Read, "a", "\0")].iter(),
        );
        assert!(!user.read.covers(KeyRange::new(b"l", b"a")));
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn keys_of_a_set_are_covered_like_each_of_them() {
        use permission::Type::Read;
        let granted = [
            permission(Read, "b", "d"),
            permission(Read, "d", ""),
            permission(Read, "f", "h"),
            permission(Read, "k", "\0"),
        ];
        let user = UserPermissions::from_permissions(granted.iter());
        let keys = ["a", "b", "cz", "d", "da", "e", "f", "g", "h", "k", "z"];
        for chosen in 0..1_u32 << keys.len() {
            let chosen = keys.iter().enumerate().filter(|(n, _)| chosen >> n & 1 == 1);
            let mut set = mvcc::KeySet::default();
            chosen.for_each(|(_, key)| _ = set.insert(key.as_bytes()));
            let expected = set.iter_from(b"").all(|key| user.read.covers(KeyRange::point(key)));
            assert_eq!(user.read.covers_keys(&set), expected, "{set:?}");
        }
    }

    #[test]
    fn invalid_ranges_cannot_be_granted() {
        use permission::Type::Read;
        let table = [
            ("a", "", true),
            ("a", "b", true),
            ("a", "\0", true),
            ("", "", false),
            ("", "b", false),
            ("b", "a", false),
            ("a", "a", false),
        ];
        for (key, end, ok) in table {
            assert_eq!(is_grantable(&permission(Read, key, end)), ok, "{key:?} {end:?}");
        }
    }
}
