//! Limits on the memory that clients can make the proxy hold.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use grpc::refusals::Refusals;

grpc::limits! {
    EXHAUSTED = "proxy-budget" "the proxy has refused a call or a watcher; see balsa_proxy_budget_used_bytes, and spread the clients over more proxies";
}

/// The budgets of a proxy. Each purpose has its own, so that one kind of load cannot exclude the others.
pub struct Budgets {
    /// Forwarded calls with their metadata and requests.
    pub calls: Budget,
    /// Responses that are being received from the member.
    pub responses: Budget,
    /// Responses to observers and to keep-alives that their clients have not read.
    pub windows: Budget,
    /// Watch streams, watchers and upstream watches.
    pub watchers: Budget,
    /// Responses of watches that wait for their clients.
    pub events: Budget,
    /// What these budgets and the limits of the connections have refused.
    pub refusals: Arc<Refusals>,
}

impl Default for Budgets {
    fn default() -> Budgets {
        let refusals = Arc::<Refusals>::default();
        let budget = |max_bytes| Budget { refusals: refusals.clone(), ..Budget::new(max_bytes) };
        Budgets {
            calls: budget(1 << 30),
            responses: budget(1 << 30),
            windows: budget(1 << 30),
            watchers: budget(512 << 20),
            events: budget(512 << 20),
            refusals,
        }
    }
}

/// A number of bytes that holders share.
#[derive(Clone)]
pub struct Budget {
    used_bytes: Arc<AtomicUsize>,
    max_bytes: usize,
    pub refusals: Arc<Refusals>,
}

/// Bytes that count towards a budget until this is dropped.
pub struct Charge {
    used_bytes: Arc<AtomicUsize>,
    bytes: usize,
}

impl Budget {
    pub fn new(max_bytes: usize) -> Budget {
        Budget { used_bytes: Arc::default(), max_bytes, refusals: Arc::default() }
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    pub fn is_exhausted(&self) -> bool {
        self.used_bytes() >= self.max_bytes
    }

    /// Charges memory that is needed in any case.
    pub fn charge(&self, bytes: usize) -> Charge {
        self.used_bytes.fetch_add(bytes, Relaxed);
        Charge { used_bytes: self.used_bytes.clone(), bytes }
    }

    /// Returns `None` if the budget is exhausted. The last charge may exceed the budget.
    pub fn try_charge(&self, bytes: usize) -> Option<Charge> {
        let add = |used: usize| (used < self.max_bytes).then_some(used + bytes);
        if self.used_bytes.try_update(Relaxed, Relaxed, add).is_err() {
            self.refusals.add(EXHAUSTED, None);
            return None;
        }
        Some(Charge { used_bytes: self.used_bytes.clone(), bytes })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.used_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhausted_budget_refuses_until_a_charge_is_dropped() {
        let budget = Budget::new(10);
        let (first, _second) = (budget.try_charge(9).unwrap(), budget.try_charge(5).unwrap());
        assert!(budget.try_charge(1).is_none());
        drop(first);
        assert!(budget.try_charge(1).is_some());
        assert_eq!(budget.used_bytes(), 5);
        assert_eq!(budget.refusals.counts(), [("proxy-budget", 1)]);
    }
}
