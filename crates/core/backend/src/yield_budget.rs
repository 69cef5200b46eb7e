//! Cooperative yielding for long computations (docs/decisions/0015-long-tasks-yield.md).

/// Number of units of work between two yields, about 300 µs.
const YIELD_INTERVAL: usize = 256;

/// Makes a long computation yield its core regularly. Otherwise Linux may let a thread that was woken wait on the same
/// core until the next timer tick, up to 4 ms later, even if another core is idle.
#[derive(Clone, Debug, Default)]
pub struct YieldBudget {
    done: usize,
}

impl YieldBudget {
    /// Counts units of work of about one microsecond each, such as a changed record or a copied page. Yields once
    /// enough work is done.
    pub fn consume(&mut self, units: usize) {
        self.done += units;
        if self.done >= YIELD_INTERVAL {
            self.done = 0;
            std::thread::yield_now();
        }
    }
}
