//! Iterator over the records of a bucket in committed pages, in both directions.

use std::sync::Arc;

use bytes::Bytes;

use super::checksum::Cover;
use super::page::{BUCKET, DEPTH_MAX, Page, PageId};
use super::snapshot::{Root, Snapshot};
use crate::error::Error;
use crate::schema::Bucket;
use crate::write_buffer::Record;

/// The order in which a range returns its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Ascending,
    Descending,
}

/// A branch on the path to the current leaf, with the index of the chosen child.
struct Step {
    page: PageId,
    count: usize,
    index: usize,
}

/// The current leaf. `next` is the index of the next record in ascending order. In descending order, the next record is
/// the one before it.
struct Leaf {
    id: PageId,
    bytes: Bytes,
    count: usize,
    cover: Cover,
    next: usize,
}

/// Iterator over the records with `from <= key < to`. It ends after an error.
pub struct Range {
    snapshot: Arc<Snapshot>,
    from: Bytes,
    to: Option<Bytes>,
    direction: Direction,
    steps: Vec<Step>,
    leaf: Option<Leaf>,
    state: State,
    /// Number of visited pages. If it exceeds the pages of the file, the tree has a cycle.
    visited: u64,
}

enum State {
    NotStarted(Bucket),
    Running,
    Done,
}

/// Target of the descent to a leaf.
enum Target<'a> {
    First,
    Last,
    /// Leaf of a key. The iterator returns the records from this key on or, in descending order, the records before it.
    Key(&'a [u8]),
}

impl Range {
    pub(crate) fn new(
        snapshot: Arc<Snapshot>,
        bucket: Bucket,
        from: &[u8],
        to: Option<&[u8]>,
        direction: Direction,
    ) -> Range {
        let empty = to.is_some_and(|to| to <= from);
        Range {
            snapshot,
            from: Bytes::copy_from_slice(from),
            to: to.map(Bytes::copy_from_slice),
            direction,
            steps: Vec::new(),
            leaf: None,
            state: if empty { State::Done } else { State::NotStarted(bucket) },
            visited: 0,
        }
    }

    /// Descends from a page to a leaf.
    fn descend(&mut self, mut id: PageId, target: &Target<'_>) -> Result<(), Error> {
        let snapshot = self.snapshot.clone();
        loop {
            self.visited += 1;
            if self.steps.len() > DEPTH_MAX || self.visited > snapshot.meta.hwm {
                return Err(Error::damaged(id, "tree is too deep or has a cycle"));
            }
            let page = snapshot.pages.page(id)?;
            if page.leaf {
                return self.enter(page, snapshot.pages.bytes(page.bytes), target);
            }
            let index = match target {
                Target::First => 0,
                Target::Last => page.count - 1,
                Target::Key(key) => page.child_for(key)?,
            };
            self.steps.push(Step { page: id, count: page.count, index });
            id = page.branch_element(index)?.child;
        }
    }

    fn enter(&mut self, page: Page<'_>, bytes: Bytes, target: &Target<'_>) -> Result<(), Error> {
        let next = match target {
            Target::First => 0,
            Target::Last => page.count,
            Target::Key(key) => page.search(key)?.0,
        };
        self.leaf = Some(Leaf { id: page.id, bytes, count: page.count, cover: page.cover, next });
        Ok(())
    }

    fn start(&mut self, bucket: Bucket) -> Result<(), Error> {
        let snapshot = self.snapshot.clone();
        let from = self.from.clone();
        let to = self.to.clone();
        let target = match (self.direction, &to) {
            (Direction::Ascending, _) => Target::Key(&from),
            (Direction::Descending, None) => Target::Last,
            (Direction::Descending, Some(to)) => Target::Key(to),
        };

        match snapshot.root(bucket) {
            None => Ok(()),
            Some(Root::Page(id)) => self.descend(*id, &target),
            Some(root @ Root::Inline { image, .. }) => {
                self.enter(snapshot.pages.root_page(root)?, image.clone(), &target)
            }
        }
    }

    /// Moves to the next leaf. Returns false at the end of the bucket.
    fn next_leaf(&mut self) -> Result<bool, Error> {
        self.leaf = None;
        while let Some(step) = self.steps.last_mut() {
            let (next, target) = match self.direction {
                Direction::Ascending => (Some(step.index + 1), Target::First),
                Direction::Descending => (step.index.checked_sub(1), Target::Last),
            };
            match next.filter(|index| *index < step.count) {
                None => drop(self.steps.pop()),
                Some(index) => {
                    step.index = index;
                    let snapshot = self.snapshot.clone();
                    let child = snapshot.pages.page(step.page)?.branch_element(index)?.child;
                    self.descend(child, &target)?;
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn advance(&mut self) -> Result<Option<Record>, Error> {
        loop {
            let Some(leaf) = &mut self.leaf else { return Ok(None) };
            let at = match self.direction {
                Direction::Ascending => Some(leaf.next),
                Direction::Descending => leaf.next.checked_sub(1),
            };
            let Some(at) = at.filter(|at| *at < leaf.count) else {
                if self.next_leaf()? {
                    continue;
                }
                return Ok(None);
            };
            leaf.next = match self.direction {
                Direction::Ascending => at + 1,
                Direction::Descending => at,
            };

            let page =
                Page { id: leaf.id, leaf: true, count: leaf.count, cover: leaf.cover, bytes: &leaf.bytes };
            let element = page.leaf_element(at)?;
            let is_beyond = match self.direction {
                Direction::Ascending => self.to.as_ref().is_some_and(|to| element.key >= to.as_ref()),
                Direction::Descending => element.key < self.from.as_ref(),
            };
            if is_beyond {
                return Ok(None);
            }
            if element.flags & BUCKET == 0 {
                return Ok(Some((
                    Bytes::copy_from_slice(element.key),
                    Bytes::copy_from_slice(element.stored.value()?),
                )));
            }
        }
    }
}

impl Iterator for Range {
    type Item = Result<Record, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let started = match std::mem::replace(&mut self.state, State::Done) {
            State::NotStarted(bucket) => self.start(bucket),
            State::Running => Ok(()),
            State::Done => return None,
        };
        let record = started.and_then(|()| self.advance()).transpose();
        if matches!(record, Some(Ok(_))) {
            self.state = State::Running;
        }
        record
    }
}
