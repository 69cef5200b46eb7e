//! Rejects txns that put a key twice, or put and delete it.
//!
//! The check has the same gaps as etcd 3.7.1, because clients may depend on them:
//! - An open-ended delete (end "\0") never conflicts, because its end is compared literally.
//! - The two branches of a nested txn never conflict with each other, because only one of them is executed.
//! - A nested txn may delete a key that an earlier nested txn puts, but not the reverse.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;

use crate::ApplyError;

/// Keys changed by a list of operations, including nested txns.
#[derive(Default)]
struct TouchedKeys<'a> {
    puts: BTreeSet<&'a [u8]>,
    /// Keys deleted one by one.
    deletes: BTreeSet<&'a [u8]>,
    /// The union of the deleted ranges, as disjoint ranges by their start. The end is compared literally.
    ranges: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> TouchedKeys<'a> {
    /// Returns an error if one of the keys was put or deleted before.
    fn check_puts(&self, keys: &BTreeSet<&[u8]>) -> Result<(), ApplyError> {
        let is_in_range = if keys.len() < self.ranges.len() {
            keys.iter().any(|key| self.range_before(key).is_some_and(|(_, end)| *key < end))
        } else {
            let first_in = |from, end| keys.range::<[u8], _>((Included(from), Excluded(end))).next();
            self.ranges.iter().any(|(from, end)| first_in(*from, *end).is_some())
        };
        let is_free = keys.is_disjoint(&self.puts) && keys.is_disjoint(&self.deletes) && !is_in_range;
        if is_free { Ok(()) } else { Err(ApplyError::DuplicateKey) }
    }

    /// Returns the last range that starts at or before `key`.
    fn range_before(&self, key: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
        let last = self.ranges.range::<[u8], _>((Unbounded, Included(key))).next_back();
        last.map(|(from, end)| (*from, *end))
    }

    fn add_range(&mut self, mut from: &'a [u8], mut end: &'a [u8]) {
        if from >= end {
            return;
        }
        while let Some((known_from, known_end)) = self.range_before(end)
            && known_end >= from
        {
            self.ranges.remove(known_from);
            from = from.min(known_from);
            end = end.max(known_end);
        }
        self.ranges.insert(from, end);
    }

    /// Adds the keys of `other`. Inserts the smaller set into the larger one, because txns may be deeply nested.
    fn merge(&mut self, mut other: TouchedKeys<'a>) {
        for (all, more) in [(&mut self.puts, &mut other.puts), (&mut self.deletes, &mut other.deletes)] {
            if all.len() < more.len() {
                std::mem::swap(all, more);
            }
            all.extend(std::mem::take(more));
        }
        if self.ranges.len() < other.ranges.len() {
            std::mem::swap(&mut self.ranges, &mut other.ranges);
        }
        other.ranges.into_iter().for_each(|(from, end)| self.add_range(from, end));
    }
}

pub(super) fn check(ops: &[pb::RequestOp]) -> Result<(), ApplyError> {
    touched_keys(ops).map(|_| ())
}

/// Collects the deletes of this level, then nested txns in order, then the puts of this level.
fn touched_keys(ops: &[pb::RequestOp]) -> Result<TouchedKeys<'_>, ApplyError> {
    let mut all = TouchedKeys::default();
    for op in ops {
        match &op.request {
            Some(Op::RequestDeleteRange(r)) if r.range_end.is_empty() => {
                all.deletes.insert(&r.key);
            }
            Some(Op::RequestDeleteRange(r)) => all.add_range(&r.key, &r.range_end),
            _ => {}
        }
    }

    for op in ops {
        if let Some(Op::RequestTxn(r)) = &op.request {
            let mut branches = touched_keys(&r.success)?;
            branches.merge(touched_keys(&r.failure)?);
            all.check_puts(&branches.puts)?;
            all.merge(branches);
        }
    }

    let mut puts = BTreeSet::new();
    for op in ops {
        if let Some(Op::RequestPut(r)) = &op.request
            && !puts.insert(&r.key[..])
        {
            return Err(ApplyError::DuplicateKey);
        }
    }
    all.check_puts(&puts)?;
    all.merge(TouchedKeys { puts, ..TouchedKeys::default() });
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &str) -> pb::RequestOp {
        let put = pb::PutRequest { key: key.to_owned().into(), ..Default::default() };
        pb::RequestOp { request: Some(Op::RequestPut(put)) }
    }

    fn delete(key: &str, end: &str) -> pb::RequestOp {
        let delete = pb::DeleteRangeRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            prev_kv: false,
        };
        pb::RequestOp { request: Some(Op::RequestDeleteRange(delete)) }
    }

    fn txn(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::RequestOp {
        let txn = pb::TxnRequest { compare: Vec::new(), success, failure };
        pb::RequestOp { request: Some(Op::RequestTxn(txn)) }
    }

    #[test]
    fn rejects_the_same_duplicates_as_etcd() {
        let nested_put = || txn(vec![put("k")], vec![]);
        let nested_delete = || txn(vec![delete("k", "")], vec![]);
        let table = [
            // Results of etcd 3.7.1.
            ("then deletes, else puts", vec![txn(vec![delete("k", "")], vec![put("k")])], true),
            ("then puts, else deletes", vec![txn(vec![put("k")], vec![delete("k", "")])], true),
            ("nested put, nested delete", vec![nested_put(), nested_delete()], true),
            ("nested delete, nested put", vec![nested_delete(), nested_put()], false),
            ("nested put, delete", vec![nested_put(), delete("k", "")], false),
            ("open-ended delete, put", vec![delete("a", "\0"), put("b")], true),
            ("delete up to the put key", vec![delete("a", "b"), put("b")], true),
            ("delete over the put key", vec![delete("a", "c"), put("b")], false),
            ("nested put, nested else put", vec![nested_put(), txn(vec![], vec![put("k")])], false),
            ("put after nested delete", vec![nested_delete(), put("k")], false),
            (
                "nested twice, in different branches",
                vec![txn(vec![nested_put()], vec![nested_delete()])],
                true,
            ),
            ("nested twice, put then delete", vec![txn(vec![nested_put(), nested_delete()], vec![])], true),
            ("twice in a nested txn", vec![txn(vec![put("k"), put("k")], vec![])], false),
            (
                "deletes overlap",
                vec![delete("a", "c"), delete("b", ""), txn(vec![delete("b", "")], vec![])],
                true,
            ),
            // Simple cases.
            ("twice", vec![put("k"), put("k")], false),
            ("put, delete", vec![put("k"), delete("k", "")], false),
            ("put, nested put", vec![put("k"), nested_put()], false),
            ("both branches put the same", vec![txn(vec![put("k")], vec![put("k")])], true),
            ("different keys", vec![put("k"), put("l"), delete("m", "")], true),
        ];
        for (name, ops, is_valid) in table {
            assert_eq!(check(&ops).is_ok(), is_valid, "{name}");
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn put_conflicts_exactly_with_the_ranges_that_contain_it() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..5000 {
            let mut key = || random.char('a'..='l').to_string();
            let ranges = [(); 4].map(|()| (key(), key()));
            let keys = BTreeSet::from([key(), key()]);
            let mut ops =
                Vec::from_iter(ranges.iter().map(|(from, end)| txn(vec![delete(from, end)], vec![])));
            ops.extend(keys.iter().map(|key| put(key)));
            let is_free = keys.iter().all(|key| ranges.iter().all(|(from, end)| !(from..end).contains(&key)));
            assert_eq!(check(&ops).is_ok(), is_free, "{ranges:?} {keys:?}");
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes minutes")]
    fn checks_many_operations_quickly() {
        let key = |i: usize| format!("{i:06}");
        let deletes = (0..100_000).map(|i| delete(&key(i), "")).collect();
        let mut ops =
            vec![txn(deletes, vec![]), txn((100_000..200_000).map(|i| put(&key(i))).collect(), vec![])];
        for _ in 0..100 {
            ops = vec![txn(ops, vec![])];
        }
        let start = std::time::Instant::now();
        assert!(check(&ops).is_ok());
        // A quadratic algorithm takes minutes.
        assert!(start.elapsed() < std::time::Duration::from_secs(60), "{:?}", start.elapsed());
    }
}
