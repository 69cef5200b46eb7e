//! Groups changes, so that an accident is one row and the revision before it undoes it.
//!
//! Puts and deletions form separate groups, so that the routine writes of others do not split an accident. A group ends
//! with a pause, before a much larger revision, or before it would hide a value that was written since its start.
//! Kubernetes deletes in several steps: all that happens to a terminating object, or in a terminating namespace, belongs
//! to the group in which that began.
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use kubernetes::registry::{DEFINITIONS, NAMESPACES, Place};

use super::{Change, Kind};
use crate::{Keys, Selection};

// The indexes of the two series of groups, which are formed independently.
const PUTS: usize = 0;
const DELETIONS: usize = 1;

const PAUSE_MAX: Duration = Duration::from_secs(3);
/// Where times are unknown, this many revisions count as a pause.
const PAUSE_REVISIONS_MAX: i64 = 200;
/// With more groups, the older and smaller ones are dropped.
const GROUPS_MAX: usize = 20_000;
/// Number of edits of one object by one manager that are kept, so that a busy controller does not hide the others.
const EDITS_MAX: usize = 3;

/// Changes that probably have one cause.
pub struct Group {
    /// The first change.
    pub first: Change,
    /// The revision of the last change.
    pub last_revision: i64,
    /// Number of deleted keys.
    pub deleted: usize,
    /// Number of other writes.
    pub written: usize,
    /// The first revision of a deletion that has ended just before this one, and may have the same cause.
    pub follows: Option<i64>,
    last_time: Option<SystemTime>,
    /// Most changes in one revision.
    width: usize,
}

impl Group {
    /// Returns what has happened, such as `9 deleted`.
    pub fn summary(&self) -> String {
        match self.first.kind {
            Kind::Put => format!("{} written", self.written),
            _ if self.deleted == 0 => "marked for deletion".into(),
            _ => format!("{} deleted", self.deleted),
        }
    }

    fn is_close_to(&self, next: &Change) -> bool {
        match self.last_time.zip(next.time) {
            Some((last, next)) => next <= last + PAUSE_MAX,
            None => next.revision <= self.last_revision + PAUSE_REVISIONS_MAX,
        }
    }
}

/// Collects the changes of some keys, oldest first.
pub struct Groups {
    pub(super) selection: Selection,
    /// By their number.
    groups: BTreeMap<usize, Group>,
    /// Number of groups so far, including those that were dropped.
    count: usize,
    /// The changes of the latest revision.
    pending: Vec<Change>,
    timeline: Timeline,
    /// The edits by key and manager. Those of a deleted object are dropped, because another object may get its key.
    edits: HashMap<Bytes, HashMap<String, Vec<Change>>>,
}

#[derive(Default)]
struct Timeline {
    number: u64,
    /// The groups that the next put and the next deletion can join.
    open: [Option<usize>; 2],
    /// The revisions in the open group of deletions.
    deletions: Vec<Vec<Change>>,
    /// The number of the group in which each terminating object was marked for deletion.
    terminating: HashMap<Bytes, usize>,
    /// The revision of the latest put of each key.
    last_puts: HashMap<Bytes, i64>,
}

impl Groups {
    /// Starts without changes.
    pub fn new(selection: Selection) -> Groups {
        Groups {
            selection,
            groups: BTreeMap::new(),
            count: 0,
            pending: Vec::new(),
            timeline: Timeline::default(),
            edits: HashMap::new(),
        }
    }

    /// Adds a change, if its key is selected.
    pub fn add(&mut self, change: Change) {
        let Selection { keys, registry } = &self.selection;
        // Events are written and expire all the time.
        let is_noise = matches!(keys, Keys::Namespace(_))
            && registry.place(&change.key).is_some_and(|place| place.resource == "events");
        if is_noise || !self.selection.contains(&change.key) {
            return;
        }

        let starts_revision = self
            .pending
            .last()
            .is_some_and(|last| (last.timeline, last.revision) != (change.timeline, change.revision));
        if starts_revision {
            self.flush();
        }
        if self.timeline.number != change.timeline {
            self.timeline = Timeline { number: change.timeline, ..Timeline::default() };
        }

        if change.kind == Kind::Delete {
            self.edits.remove(&change.key);
        }
        if let Some(edit) = &change.edit {
            let edits =
                self.edits.entry(change.key.clone()).or_default().entry(edit.manager.clone()).or_default();
            edits.push(change.clone());
            edits.drain(..edits.len().saturating_sub(EDITS_MAX));
        }
        self.pending.push(change);
    }

    /// Returns the latest changes that have an edit, oldest first.
    pub fn edits(&self, limit: usize) -> Vec<Change> {
        let mut edits = Vec::from_iter(self.edits.values().flat_map(HashMap::values).flatten().cloned());
        edits.sort_by_key(|change| (change.timeline, change.revision));
        edits.split_off(edits.len().saturating_sub(limit))
    }

    /// Returns at most `limit` of the latest and the largest groups in their order, and the number of the others.
    pub fn finish(mut self, limit: usize) -> (Vec<Group>, usize) {
        self.flush();
        self.keep(limit);
        let omitted = self.count - self.groups.len();
        (self.groups.into_values().collect(), omitted)
    }

    /// Assigns the changes of the latest revision to groups.
    fn flush(&mut self) {
        let mut series = [Vec::new(), Vec::new()];
        for change in std::mem::take(&mut self.pending) {
            let registry = &self.selection.registry;
            let terminating = &mut self.timeline.terminating;
            if change.kind == Kind::Put {
                terminating.remove(&change.key);
            }

            let place = registry.place(&change.key);
            let has_contents = place.is_some_and(|place| [NAMESPACES, DEFINITIONS].contains(&place.resource));
            let definition = place
                .and_then(|place| place.definition())
                .map(|name| registry.global_key(DEFINITIONS, &name));
            let namespace =
                place.and_then(|place| place.namespace).map(|name| registry.key(Place::of_namespace(name)));
            let deletion_group = namespace
                .iter()
                .chain(&definition)
                .find_map(|key| terminating.get(key.as_bytes()))
                .or(terminating.get(&change.key))
                .copied();

            match deletion_group {
                Some(number) => _ = self.join(Some(number), &[change]),
                None if has_contents && change.kind == Kind::Terminate => _ = self.join(None, &[change]),
                None if change.kind == Kind::Put => series[PUTS].push(change),
                None => series[DELETIONS].push(change),
            }
        }

        for (index, changes) in series.into_iter().enumerate().filter(|(_, changes)| !changes.is_empty()) {
            self.add_to_series(index, changes);
        }
        if self.groups.len() > GROUPS_MAX {
            self.keep(GROUPS_MAX / 2);
        }
    }

    /// Adds changes of one revision to the open group of a series, or starts a new group with them.
    fn add_to_series(&mut self, series: usize, changes: Vec<Change>) {
        let Timeline { open, deletions, last_puts, .. } = &mut self.timeline;
        let last_put = changes
            .iter()
            .filter_map(|change| last_puts.get(&change.key))
            .max()
            .map_or(0, |revision| *revision);

        let mut number = None;
        let mut follows = None;
        let mut revisions = Vec::new();
        if let Some(group) = open[series].and_then(|number| self.groups.get_mut(&number))
            && group.is_close_to(&changes[0])
        {
            let is_similar = changes.len() < 2 * group.width;
            if is_similar && last_put < group.first.revision {
                number = open[series];
            } else if series == DELETIONS {
                follows = Some(group.first.revision);
                if is_similar {
                    // The deletions since that put belong to the new group.
                    revisions = deletions
                        .split_off(deletions.partition_point(|changes| changes[0].revision <= last_put));
                    group.deleted -=
                        revisions.iter().flatten().filter(|change| change.kind == Kind::Delete).count();
                    group.last_revision = deletions.last().map_or(last_put, |changes| changes[0].revision);
                }
            }
        }

        if series == DELETIONS && number.is_none() {
            deletions.clear();
        }
        revisions.push(changes);
        for changes in &revisions {
            let joined = self.join(number, changes);
            self.groups.entry(joined).and_modify(|group| group.follows = group.follows.or(follows));
            number = Some(joined);
        }

        self.timeline.open[series] = number;
        if series == DELETIONS {
            self.timeline.deletions.append(&mut revisions);
        }
    }

    /// Adds changes of one revision to a group, or to a new one. Returns its number.
    fn join(&mut self, number: Option<usize>, changes: &[Change]) -> usize {
        let Timeline { open, terminating, last_puts, .. } = &mut self.timeline;
        let number = number.unwrap_or_else(|| {
            // Puts before and after a deletion are listed apart.
            open[PUTS] = None;
            self.count += 1;
            self.count
        });

        let new = || Group {
            first: changes[0].clone(),
            last_revision: 0,
            deleted: 0,
            written: 0,
            follows: None,
            last_time: None,
            width: 0,
        };
        let group = self.groups.entry(number).or_insert_with(new);

        group.width = group.width.max(changes.len());
        for Change { revision, time, kind, key, .. } in changes {
            group.last_revision = *revision;
            group.last_time = *time;
            match kind {
                Kind::Put => {
                    group.written += 1;
                    last_puts.insert(key.clone(), *revision);
                }
                Kind::Terminate => {
                    group.written += 1;
                    terminating.insert(key.clone(), number);
                }
                Kind::Delete => {
                    group.deleted += 1;
                    terminating.remove(key);
                    last_puts.remove(key);
                }
            }
        }
        number
    }

    /// Keeps in turn the largest deletions, the latest groups, the latest deletions and the largest writes.
    fn keep(&mut self, limit: usize) {
        let weights: [fn(&Group) -> usize; 4] =
            [|group| group.deleted, |_| 0, |group| group.deleted.min(1), |group| group.written];
        let orders = weights.map(|weight| {
            let mut order =
                Vec::from_iter(self.groups.iter().map(|(number, group)| Reverse((weight(group), *number))));
            order.sort_unstable();
            order
        });

        let mut kept = BTreeSet::new();
        for Reverse((_, number)) in
            (0..self.groups.len()).flat_map(|at| orders.iter().map(move |order| order[at]))
        {
            if kept.len() < limit {
                kept.insert(number);
            }
        }
        self.groups.retain(|number, _| kept.contains(number));
    }
}

#[cfg(test)]
mod tests {
    use kubernetes::registry::Registry;

    use super::*;

    /// Each word is a revision: `+`, `~` or `-` for its kind, then its keys. A dot is a pause.
    fn rows(script: &str, limit: usize) -> Vec<String> {
        let selection =
            Selection { keys: Keys::Range(client::range::prefix(b"")), registry: Registry::new("/r") };
        let (mut groups, mut time) = (Groups::new(selection), SystemTime::UNIX_EPOCH);
        for (revision, word) in (1..).zip(script.split_whitespace()) {
            let Some(kind) = "+~-".find(&word[..1]).map(|at| [Kind::Put, Kind::Terminate, Kind::Delete][at])
            else {
                time += Duration::from_secs(60);
                continue;
            };
            for key in word[1..].split(',') {
                groups.add(Change {
                    timeline: 1,
                    revision,
                    time: Some(time),
                    edit: None,
                    kind,
                    key: key.to_owned().into(),
                });
            }
        }
        groups
            .finish(limit)
            .0
            .iter()
            .map(|group| format!("{}: {}", group.first.revision, group.summary()))
            .collect()
    }

    #[test]
    fn routine_writes_do_not_split_an_accident() {
        assert_eq!(
            rows("+a +b +c -a +x -b -c . -x", 9),
            ["1: 3 written", "4: 3 deleted", "5: 1 written", "9: 1 deleted"]
        );
    }

    #[test]
    fn revision_before_a_group_has_the_last_value_of_each_key() {
        assert_eq!(
            rows("-x +a +a -a -b,c", 9),
            ["1: 1 deleted", "2: 1 written", "3: 1 written", "4: 1 deleted", "5: 2 deleted"]
        );
    }

    #[test]
    fn earlier_deletion_does_not_take_the_start_of_an_accident() {
        assert_eq!(rows("-x +c -a -b -c -d", 9), ["1: 1 deleted", "2: 1 written", "3: 4 deleted"]);
    }

    #[test]
    fn deletion_of_a_namespace_begins_with_its_mark() {
        let script = "-/r/pods/n/a ~/r/namespaces/n . +/r/jobs/n/b -/r/jobs/n/b . ~/r/namespaces/n -/r/namespaces/n +/r/pods/n/a";
        assert_eq!(rows(script, 9), ["1: 1 deleted", "2: 2 deleted", "9: 1 written"]);
    }

    #[test]
    fn large_deletion_stays_listed_among_many_later_changes() {
        assert_eq!(
            rows(&format!("-a,b,c {}", "+x -x ".repeat(15_000)), 2),
            ["1: 3 deleted", "30001: 1 deleted"]
        );
    }
}
