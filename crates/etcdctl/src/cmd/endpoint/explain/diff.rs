//! Compares the responses of members, without I/O. Members are identified by their position.
use std::collections::BTreeMap;

use bytes::Bytes;
use proto::etcdserverpb::{HashKvResponse, RangeResponse};
use proto::mvccpb::KeyValue;

/// A key on which members disagree.
pub struct Difference {
    pub key: Vec<u8>,
    /// Names of what differs.
    pub fields: Vec<&'static str>,
    /// The largest group comes first.
    pub groups: Vec<Group>,
}

/// Members that agree on a key.
pub struct Group {
    pub members: Vec<usize>,
    /// `None` if they lack the key.
    pub record: Option<Record>,
}

/// A key-value pair without its key and value.
pub struct Record {
    pub value_bytes: usize,
    pub create_revision: i64,
    pub mod_revision: i64,
    pub version: i64,
    pub lease: i64,
}

/// Compares pages that begin at the same key, as far as all of them reach. Also returns the key at which the next pages
/// begin, if there are more.
pub fn pages(pages: &[RangeResponse]) -> (Vec<Difference>, Option<Bytes>) {
    let last =
        pages.iter().filter(|page| page.more).filter_map(|page| page.kvs.last()).map(|kv| &kv.key[..]).min();

    let mut by_key = BTreeMap::new();
    for (member, page) in pages.iter().enumerate() {
        for kv in page.kvs.iter().filter(|kv| last.is_none_or(|last| &kv.key[..] <= last)) {
            by_key.entry(&kv.key[..]).or_insert_with(|| vec![None; pages.len()])[member] = Some(kv);
        }
    }

    let differing = by_key.iter().filter(|(_, kvs)| differ(kvs, |kv| *kv));
    let differences = differing.map(|(key, kvs)| Difference {
        key: key.to_vec(),
        fields: fields(kvs),
        groups: groups(kvs),
    });
    (differences.collect(), last.map(|last| [last, b"\0"].concat().into()))
}

/// Returns whether `field` is not the same for all items.
pub fn differ<'a, T, F: PartialEq>(items: &'a [T], field: impl Fn(&'a T) -> F) -> bool {
    items.windows(2).any(|pair| field(&pair[0]) != field(&pair[1]))
}

fn fields(kvs: &[Option<&KeyValue>]) -> Vec<&'static str> {
    let present: Vec<_> = kvs.iter().flatten().collect();
    let fields = [
        ("presence", present.len() < kvs.len()),
        ("value", differ(&present, |kv| &kv.value)),
        ("create_revision", differ(&present, |kv| kv.create_revision)),
        ("mod_revision", differ(&present, |kv| kv.mod_revision)),
        ("version", differ(&present, |kv| kv.version)),
        ("lease", differ(&present, |kv| kv.lease)),
    ];
    fields.into_iter().filter_map(|(name, differs)| differs.then_some(name)).collect()
}

fn groups(kvs: &[Option<&KeyValue>]) -> Vec<Group> {
    let record = |kv: &KeyValue| {
        let KeyValue { create_revision, mod_revision, version, lease, .. } = *kv;
        Record { value_bytes: kv.value.len(), create_revision, mod_revision, version, lease }
    };
    let mut groups: Vec<Group> = Vec::new();

    for (member, kv) in kvs.iter().enumerate() {
        match groups.iter_mut().find(|group| kvs[group.members[0]] == *kv) {
            Some(group) => group.members.push(member),
            None => groups.push(Group { members: vec![member], record: kv.map(record) }),
        }
    }
    groups.sort_by_key(|group| std::cmp::Reverse(group.members.len()));
    groups
}

/// Returns whether hashes differ, or `None` if they cover different parts of the history.
pub fn hashes_differ(hashes: &[HashKvResponse]) -> Option<bool> {
    (!differ(hashes, |hash| hash.compact_revision)).then(|| differ(hashes, |hash| hash.hash))
}

/// Returns whether the revisions of two consecutive rounds of linearizable reads prove that members count differently.
/// Neither lag nor concurrent writes can make a later read return a lower revision.
pub fn have_drifted(earlier: &[i64], later: &[i64]) -> bool {
    later.iter().min() < earlier.iter().max()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(keys: &str, more: bool) -> RangeResponse {
        let kvs = keys.bytes().map(|key| KeyValue { key: vec![key].into(), ..KeyValue::default() }).collect();
        RangeResponse { kvs, more, ..RangeResponse::default() }
    }

    #[test]
    fn keys_beyond_the_end_of_another_page_are_left_for_the_next_pages() {
        let (found, next) = pages(&[page("acd", true), page("abc", true), page("acz", false)]);
        assert_eq!(found.iter().map(|difference| &difference.key[..]).collect::<Vec<_>>(), [b"b"]);
        assert_eq!(found[0].fields, ["presence"]);
        assert_eq!(next.unwrap(), "c\0");
        let (found, next) = pages(&[page("", false), page("yz", false)]);
        assert_eq!((found.len(), next), (2, None));
    }

    #[test]
    fn differing_fields_are_named_and_the_majority_comes_first() {
        let mut damaged = page("a", false);
        (damaged.kvs[0].lease, damaged.kvs[0].value) = (1, "x".into());
        let (found, _) = pages(&[damaged, page("a", false), page("a", false)]);
        assert_eq!(found[0].fields, ["value", "lease"]);
        assert_eq!(found[0].groups[0].members, [1, 2]);
    }

    #[test]
    fn concurrent_writes_and_compactions_are_no_differences() {
        assert!(!have_drifted(&[5, 7], &[7, 9]));
        assert!(have_drifted(&[5, 7], &[6, 8]));
        let hash = |hash, compact_revision| HashKvResponse { hash, compact_revision, ..Default::default() };
        assert_eq!(hashes_differ(&[hash(1, 4), hash(2, 5)]), None);
        assert_eq!(hashes_differ(&[hash(1, 4), hash(2, 4)]), Some(true));
    }
}
