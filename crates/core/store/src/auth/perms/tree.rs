//! Interval tree for ranges whose end is before their start.
//!
//! Such a range contains no key, but it may be part of a txn, and all members, including those running Go etcd, must
//! agree on whether the txn is permitted. etcd stores the intervals in a red-black tree that is ordered by their start
//! and holds the greatest end of each subtree (Cormen et al., chapters 13 and 14). The result for an inverted range
//! depends on the shape of the tree, so this module builds the same tree.

use std::cmp::Ordering;

use bytes::Bytes;

/// Start and end of an interval. An empty end is greater than all keys.
type Span<'a> = (&'a [u8], &'a [u8]);

/// Index that stands for a missing node.
const NIL: usize = usize::MAX;

#[derive(Debug, Clone)]
struct Node {
    start: Bytes,
    end: Bytes,
    /// Greatest end in the subtree.
    max: Bytes,
    is_red: bool,
    parent: usize,
    /// Left and right child.
    children: [usize; 2],
}

impl Node {
    fn span(&self) -> Span<'_> {
        (&self.start, &self.end)
    }
}

#[derive(Debug, Clone)]
pub(super) struct Tree {
    nodes: Vec<Node>,
    root: usize,
}

/// Compares two bounds. An empty bound is greater than all others.
fn order(a: &[u8], b: &[u8]) -> Ordering {
    a.is_empty().cmp(&b.is_empty()).then(a.cmp(b))
}

/// Compares the positions of two intervals. Returns `Equal` if they overlap.
fn compare(a: Span<'_>, b: Span<'_>) -> Ordering {
    if order(a.0, b.0).is_lt() && order(a.1, b.0).is_le() {
        Ordering::Less
    } else if order(a.0, b.1).is_ge() {
        Ordering::Greater
    } else {
        Ordering::Equal
    }
}

impl Tree {
    /// Builds the tree by inserting the `(start, end)` intervals in the given order.
    pub fn new(intervals: impl Iterator<Item = (Bytes, Bytes)>) -> Tree {
        let mut tree = Tree { nodes: Vec::new(), root: NIL };
        for (start, end) in intervals {
            tree.insert(start, end);
        }
        tree.set_max(tree.root);
        tree
    }

    /// Returns whether the intervals cover `range` according to etcd's algorithm.
    pub fn covers(&self, range: Span<'_>) -> bool {
        let mut covered: Option<Span<'_>> = None;
        let has_no_gap = self.visit(self.root, range, &mut |(begin, end)| {
            let (first, last) = covered.unwrap_or((begin, end));
            let is_gap = covered.is_some() && order(last, begin).is_lt();
            covered = Some((first, if order(end, last).is_gt() { end } else { last }));
            !is_gap
        });
        has_no_gap
            && covered.is_some_and(|span| order(span.1, range.1).is_ge() && order(span.0, range.0).is_le())
    }

    /// Calls `each` for the intervals that overlap `range`, in order, until it returns false.
    fn visit<'a>(&'a self, at: usize, range: Span<'_>, each: &mut impl FnMut(Span<'a>) -> bool) -> bool {
        let Some(node) = self.nodes.get(at) else { return true };
        let [left, right] = node.children;
        match compare(range, node.span()) {
            Ordering::Less => self.visit(left, range, each),
            Ordering::Greater if compare((&node.start, &node.max), range).is_eq() => {
                self.visit(left, range, each) && self.visit(right, range, each)
            }
            Ordering::Greater => true,
            Ordering::Equal => {
                self.visit(left, range, each) && each(node.span()) && self.visit(right, range, each)
            }
        }
    }

    fn insert(&mut self, start: Bytes, end: Bytes) {
        let mut parent = NIL;
        let mut side = 0;
        let mut at = self.root;
        while let Some(node) = self.nodes.get(at) {
            let is_before = order(&start, &node.start).then(order(&end, &node.end)).is_lt();
            parent = at;
            side = usize::from(!is_before);
            at = node.children[side];
        }

        let new = self.nodes.len();
        self.nodes.push(Node { start, max: end.clone(), end, is_red: true, parent, children: [NIL; 2] });
        match self.nodes.get_mut(parent) {
            Some(parent) => parent.children[side] = new,
            None => self.root = new,
        }
        self.balance(new);
    }

    fn is_red(&self, at: usize) -> bool {
        self.nodes.get(at).is_some_and(|node| node.is_red)
    }

    /// Restores the red-black properties after a red node was added.
    fn balance(&mut self, mut at: usize) {
        while self.is_red(self.nodes[at].parent) {
            let mut parent = self.nodes[at].parent;
            // A red node is not the root.
            let grandparent = self.nodes[parent].parent;
            let side = usize::from(self.nodes[grandparent].children[1] == parent);
            let uncle = self.nodes[grandparent].children[1 - side];

            if self.is_red(uncle) {
                self.nodes[uncle].is_red = false;
                self.nodes[parent].is_red = false;
                self.nodes[grandparent].is_red = true;
                at = grandparent;
                continue;
            }

            if self.nodes[parent].children[1 - side] == at {
                self.rotate(parent, side);
                std::mem::swap(&mut at, &mut parent);
            }
            self.nodes[parent].is_red = false;
            self.nodes[grandparent].is_red = true;
            self.rotate(grandparent, 1 - side);
        }
        self.nodes[self.root].is_red = false;
    }

    /// Rotates `down` towards `side`; its other child takes its place.
    fn rotate(&mut self, down: usize, side: usize) {
        let up = self.nodes[down].children[1 - side];
        let between = self.nodes[up].children[side];
        let parent = self.nodes[down].parent;
        self.nodes[down].children[1 - side] = between;
        if let Some(between) = self.nodes.get_mut(between) {
            between.parent = down;
        }
        match self.nodes.get_mut(parent) {
            Some(node) => node.children[usize::from(node.children[1] == down)] = up,
            None => self.root = up,
        }
        self.nodes[up].parent = parent;
        self.nodes[up].children[side] = down;
        self.nodes[down].parent = up;
    }

    /// Sets `max` in all nodes of a subtree, and returns that of its root.
    fn set_max(&mut self, at: usize) -> Bytes {
        let Some(node) = self.nodes.get(at) else { return Bytes::from_static(b"\0") };
        let [left, right] = node.children;
        let end = node.end.clone();
        let below = [self.set_max(left), self.set_max(right)];
        let max = below.into_iter().fold(end, |max, end| if order(&end, &max).is_gt() { end } else { max });
        self.nodes[at].max = max.clone();
        max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inverted_ranges_are_covered_as_in_etcd() {
        // Intervals as "start,end", the range, and the result of etcd 3.7.1.
        for (intervals, range, covers) in [
            ("", "b,a", false),
            ("d,k", "e,d", true),
            ("a,h a,", "l,a", false),
            ("g,k f,k", "f,c", true),
            ("f,lx e,p p,", "o,d", false),
            ("d,m g,m i,l", "i,a", true),
            ("k, a1,p c,hx j,", "p,b", false),
            ("c0,d1x l, o, e,", "d,a", true),
            ("c,j e,i i0,mx a0, a,e a,b", "l,c", false),
            ("f1,k b,j0 i,k h1,m d,g n1,", "b,a0", true),
            ("p0, h, i0,l0 h,o0 a0,i m0, b, k1,o d,h a,h f0,n0x", "p0,c", false),
            ("k0,l e,p m,nx e0,k f,g j0,px g0,h a0,lx a,i0x f,j d,e", "e,a", true),
        ] {
            let span = |text: &'static str| {
                let (start, end) = text.split_once(',').expect("two keys");
                (Bytes::from(start), Bytes::from(end))
            };
            let tree = Tree::new(intervals.split_whitespace().map(span));
            let (start, end) = span(range);
            assert_eq!(tree.covers((&start, &end)), covers, "{intervals}; {range}");
        }
    }
}
