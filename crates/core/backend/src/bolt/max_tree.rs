//! An array of numbers that finds the first one of a minimum size in logarithmic time.

/// A segment tree of maxima. Values that were never set are 0.
#[derive(Default)]
pub(super) struct MaxTree {
    /// Node `n` is the maximum of nodes `2n` and `2n + 1`. The root is node 1, and the second half holds the values.
    nodes: Vec<u64>,
}

impl MaxTree {
    fn capacity(&self) -> usize {
        self.nodes.len() / 2
    }

    pub(super) fn set(&mut self, index: usize, value: u64) {
        if index >= self.capacity() {
            self.grow((index + 1).next_power_of_two());
        }
        let mut node = self.capacity() + index;
        let mut max = value;
        while node > 0 && self.nodes[node] != max {
            self.nodes[node] = max;
            max = max.max(self.nodes[node ^ 1]);
            node /= 2;
        }
    }

    fn grow(&mut self, capacity: usize) {
        let old = std::mem::replace(self, MaxTree { nodes: vec![0; 2 * capacity] });
        for (index, value) in old.nodes[old.capacity()..].iter().enumerate() {
            self.set(index, *value);
        }
    }

    pub(super) fn max(&self) -> u64 {
        self.nodes.get(1).copied().unwrap_or(0)
    }

    /// Returns the lowest index whose value is at least `min`.
    pub(super) fn first_at_least(&self, min: u64) -> Option<usize> {
        if *self.nodes.get(1)? < min {
            return None;
        }
        let mut node = 1;
        while node < self.capacity() {
            node = 2 * node + usize::from(self.nodes[2 * node] < min);
        }
        Some(node - self.capacity())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_agrees_with_a_linear_search() {
        let mut random = fastrand::Rng::with_seed(1);
        let (mut tree, mut values) = (MaxTree::default(), [0; 100]);
        for round in 0..1000 {
            let min = random.u64(1..55);
            assert_eq!(tree.first_at_least(min), values.iter().position(|value| *value >= min));
            let index = random.usize(..=round / 10);
            values[index] = random.u64(..50);
            tree.set(index, values[index]);
        }
    }
}
