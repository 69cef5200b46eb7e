//! Limits the work in progress. What does not fit waits in a fair queue.

use crate::Flow;
use crate::queue::{Queue, Waiting};

/// What a request needs.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// Its part of the window while it is in progress.
    pub cost: u64,
    /// Its memory while it waits.
    pub bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Requests enter while less than this cost is in progress.
    pub window: u64,
    /// Further room for requests that overtake the whole queue, which shows that their flow is below its share.
    pub reserve: u64,
    /// Memory of the requests that wait.
    pub queue_bytes: u64,
}

pub struct Gate<T> {
    pub limits: Limits,
    used: u64,
    queue: Queue<T>,
    arrivals: u64,
}

impl<T> Gate<T> {
    pub fn new(limits: Limits) -> Gate<T> {
        Gate { limits, used: 0, queue: Queue::new(), arrivals: 0 }
    }

    /// Returns the cost in progress.
    pub fn used(&self) -> u64 {
        self.used
    }

    /// Lets a request in if there is room and nobody waits.
    #[inline]
    pub fn try_enter(&mut self, cost: u64) -> bool {
        let enters = self.used < self.limits.window && self.queue.is_empty();
        if enters {
            self.used += cost;
        }
        enters
    }

    /// Lets a request in and returns true, or queues `item`. If the queue is full, items of the largest flows are dropped.
    pub fn enter_or_queue(&mut self, flow: Flow, demand: Demand, item: T) -> bool {
        if self.try_enter(demand.cost) {
            return true;
        }

        self.arrivals += 1;
        let number = self.arrivals;
        let may_overtake = !self.queue.is_empty() && self.used < self.limits.window + self.limits.reserve;
        self.queue.push(&[flow.client, flow.prefix, flow.connection], Waiting { number, demand, item });
        if may_overtake && self.queue.front().is_some_and(|front| front.number == number) {
            self.queue.pop();
            self.used += demand.cost;
            return true;
        }

        while self.queue.bytes > self.limits.queue_bytes {
            let Some(_dropped) = self.queue.shed() else { break };
        }
        false
    }

    /// Ends work of this cost, and passes the next requests to `admit`, which returns false if one has been canceled.
    #[inline]
    pub fn leave(&mut self, cost: u64, mut admit: impl FnMut(T) -> bool) {
        self.used = self.used.saturating_sub(cost);
        while !self.queue.is_empty()
            && self.used < self.limits.window
            && let Some(Waiting { demand, item, .. }) = self.queue.pop()
        {
            let is_admitted = admit(item);
            if is_admitted {
                self.used += demand.cost;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const LARGE: Demand = Demand { cost: 100_000, bytes: 100_000 };
    const SMALL: Demand = Demand { cost: 2000, bytes: 2000 };
    const LIMITS: Limits = Limits { window: 200_000, reserve: 200_000, queue_bytes: u64::MAX };

    fn flow(client: u64, prefix: u64, connection: u64) -> Flow {
        Flow { client, prefix, connection }
    }

    /// Senders that each repeat one request, before a server that works in the order of arrival.
    struct ClosedLoop {
        gate: Gate<(Flow, Demand)>,
        running: VecDeque<(Flow, Demand)>,
    }

    impl ClosedLoop {
        fn new(senders: impl Iterator<Item = (Flow, Demand)>) -> ClosedLoop {
            let mut all = ClosedLoop { gate: Gate::new(LIMITS), running: VecDeque::new() };
            senders.for_each(|sender| all.send(sender));
            all
        }

        fn send(&mut self, sender: (Flow, Demand)) {
            if self.gate.enter_or_queue(sender.0, sender.1, sender) {
                self.running.push_back(sender);
            }
        }

        fn serve(&mut self) -> (Flow, Demand) {
            let done = self.running.pop_front().unwrap();
            self.gate.leave(done.1.cost, |next| {
                self.running.push_back(next);
                true
            });
            self.send(done);
            done
        }
    }

    #[test]
    fn quiet_flow_does_not_wait_behind_a_flood_whatever_they_have_in_common() {
        let floods: [fn(u64) -> Flow; 5] =
            [|n| flow(1, 0, n), |n| flow(0, 1, n), |n| flow(0, n, n), |n| flow(n, 0, n), |n| flow(0, 0, n)];
        for flood in floods {
            let mut all = ClosedLoop::new((1..=100).map(|n| (flood(n), LARGE)));
            (0..1000).for_each(|_| _ = all.serve());
            all.send((flow(0, 0, 0), SMALL));
            for _ in 0..1000 {
                let ahead = (0..).take_while(|_| all.serve().0.connection != 0).count();
                assert!(ahead <= 8, "{ahead} requests of {:?} came first", flood(9));
            }
        }
    }

    #[test]
    fn busy_clients_get_equal_shares_however_many_connections_and_prefixes_they_have() {
        let many = (0..500).map(|n| (flow(0, n, n), LARGE));
        let mut all = ClosedLoop::new(many.chain([(flow(1, 0, 999), SMALL); 500]));
        let mut served = [0; 2];
        for (flow, demand) in (0..51_000).map(|_| all.serve()) {
            served[flow.client as usize] += demand.cost;
        }
        assert!(served[0].abs_diff(served[1]) < served[0] / 50, "{served:?}");
    }

    #[test]
    fn full_queue_drops_requests_of_the_largest_flow() {
        for quiet in [flow(2, 1, 0), flow(1, 2, 0)] {
            let mut gate = Gate::new(Limits { window: 1, reserve: 0, queue_bytes: 100 * SMALL.bytes });
            for n in 1..=1000 {
                let flow = if n % 100 == 0 { quiet } else { flow(1, 1, n) };
                gate.enter_or_queue(flow, SMALL, flow);
            }
            let mut left = Vec::new();
            gate.leave(SMALL.cost, |flow| {
                left.push(flow);
                false
            });
            assert_eq!((left.len(), left.iter().filter(|flow| **flow == quiet).count()), (100, 10));
            assert_eq!((gate.used, gate.queue.bytes), (0, 0));
        }
    }
}
