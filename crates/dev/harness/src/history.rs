//! Operations of clients, and a check whether they are linearizable.
//!
//! The check uses the revisions that etcd returns for each operation. If an operation ends before another one starts,
//! it must not have a higher revision, and a read must return the value that was written at its revision.
use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

/// An operation that succeeded, or a write without a response.
#[derive(Clone, Debug)]
pub struct Operation {
    pub key: usize,
    pub begun: Instant,
    /// `None` if there was no response. The write may be applied at any time, or never.
    pub ended: Option<Instant>,
    pub kind: OperationKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperationKind {
    /// A write of a unique value. The revision is 0 if there was no response.
    Write { value: u64, revision: i64 },
    /// A read. Both are 0 if the key does not exist.
    Read { value: u64, revision: i64 },
}

/// All operations, in any order.
#[derive(Default)]
pub struct History(pub Vec<Operation>);

impl History {
    /// Returns why the operations are not linearizable, or an empty list.
    pub fn violations(&self) -> Vec<String> {
        let mut by_key: BTreeMap<usize, Vec<&Operation>> = BTreeMap::new();
        for operation in &self.0 {
            by_key.entry(operation.key).or_default().push(operation);
        }
        by_key.into_values().flat_map(|operations| violations_of_key(&operations)).collect()
    }

    /// Returns the longest time between `from` and `until` in which no write was acknowledged.
    pub fn longest_gap(&self, from: Instant, until: Instant) -> Duration {
        let is_write =
            |operation: &&Operation| matches!(operation.kind, OperationKind::Write { revision: 1.., .. });
        // Operations are only roughly ordered by their end, so the search goes back a little further than `from`.
        let slack = Duration::from_secs(1);
        let is_recent = |operation: &&Operation| operation.ended.is_none_or(|end| end + slack > from);
        let recent = self.0.iter().rev().take_while(is_recent);
        let ends = recent.filter(is_write).filter_map(|operation| operation.ended);
        let mut ends: Vec<Instant> = ends.filter(|end| (from..until).contains(end)).collect();
        ends.extend([from, until]);
        ends.sort();
        ends.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }

    pub fn count(&self, predicate: impl Fn(&Operation) -> bool) -> usize {
        self.0.iter().filter(|operation| predicate(operation)).count()
    }
}

fn violations_of_key(operations: &[&Operation]) -> Vec<String> {
    let mut found = Vec::new();
    let mut written: HashMap<u64, &Operation> = HashMap::new();
    for operation in operations {
        if let OperationKind::Write { value, .. } = operation.kind {
            written.insert(value, operation);
        }
    }
    // Determines the revision of each value from the responses to its write and to reads.
    let mut value_at: HashMap<i64, u64> = HashMap::new();
    for operation in operations {
        let (OperationKind::Write { value, revision } | OperationKind::Read { value, revision }) =
            operation.kind;
        if revision == 0 {
            continue;
        }
        if *value_at.entry(revision).or_insert(value) != value {
            found.push(format!("two values at revision {revision}: {operation:?}"));
        }
        let is_read = matches!(operation.kind, OperationKind::Read { .. });
        match written.get(&value) {
            None => found.push(format!("the value was never written: {operation:?}")),
            Some(write) if is_read && operation.ended.is_some_and(|end| end < write.begun) => {
                found.push(format!("read before it was written: {operation:?} {write:?}"));
            }
            Some(_) => {}
        }
    }
    // Pairs the end of each operation with the highest revision returned until then.
    let mut ended: Vec<(Instant, i64)> =
        operations.iter().filter_map(|o| Some((o.ended?, o.revision()))).collect();
    ended.sort();
    let mut newest = 0;
    for entry in &mut ended {
        newest = newest.max(entry.1);
        entry.1 = newest;
    }
    for operation in operations.iter().filter(|operation| operation.ended.is_some()) {
        let before = ended.partition_point(|(end, _)| *end < operation.begun);
        let seen = before.checked_sub(1).map_or(0, |last| ended[last].1);
        let is_ordered = match operation.kind {
            OperationKind::Write { revision, .. } => revision > seen,
            OperationKind::Read { revision, .. } => revision >= seen,
        };
        if !is_ordered {
            found.push(format!("revision {seen} had been seen before this began: {operation:?}"));
        }
    }
    found
}

impl Operation {
    pub fn revision(&self) -> i64 {
        match self.kind {
            OperationKind::Write { revision, .. } | OperationKind::Read { revision, .. } => revision,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(operations: &[(u64, u64, OperationKind)]) -> Vec<String> {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let operation = |(begun, ended, what): &(u64, u64, OperationKind)| Operation {
            key: 0,
            begun: at(*begun),
            ended: (*ended > 0).then(|| at(*ended)),
            kind: what.clone(),
        };
        History(operations.iter().map(operation).collect()).violations()
    }

    fn write(value: u64, revision: i64) -> OperationKind {
        OperationKind::Write { value, revision }
    }

    fn read(value: u64, revision: i64) -> OperationKind {
        OperationKind::Read { value, revision }
    }

    #[test]
    fn linearizable_histories_are_accepted() {
        assert!(
            history(&[(0, 1, write(1, 2)), (2, 3, read(1, 2)), (4, 5, write(2, 3)), (6, 7, read(2, 3))])
                .is_empty()
        );
        // Two concurrent writes in either order, and a write without a response that is applied late.
        assert!(history(&[(0, 9, write(1, 3)), (1, 8, write(2, 2)), (10, 11, read(1, 3))]).is_empty());
        assert!(history(&[(0, 0, write(1, 0)), (1, 2, read(0, 0)), (3, 4, read(1, 2))]).is_empty());
    }

    #[test]
    fn violations_are_detected() {
        let stale = [(0, 1, write(1, 2)), (2, 3, write(2, 3)), (4, 5, read(1, 2))];
        assert!(!history(&stale).is_empty(), "a stale read");
        assert!(!history(&[(0, 1, write(1, 2)), (2, 3, read(0, 0))]).is_empty(), "a lost write");
        assert!(
            !history(&[(0, 1, write(1, 5)), (2, 3, write(2, 4))]).is_empty(),
            "a write before an earlier one"
        );
        assert!(
            !history(&[(0, 1, read(7, 2)), (2, 3, write(7, 2))]).is_empty(),
            "read before it was written"
        );
        assert!(
            !history(&[(0, 1, write(1, 2)), (2, 3, read(9, 4))]).is_empty(),
            "a value that was never written"
        );
        let regressing = [(0, 9, write(1, 2)), (1, 2, read(1, 2)), (3, 4, read(0, 0))];
        assert!(!history(&regressing).is_empty(), "a read of an older revision");
    }
}
