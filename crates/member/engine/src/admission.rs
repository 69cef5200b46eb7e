//! Lets tasks wait at a [`usage::Gate`].

use parking_lot::Mutex;
use tokio::sync::oneshot;
use usage::{Demand, Flow, Limits};

/// Limits the cost of the work in progress. Further requests wait in a queue.
pub struct Gate(Mutex<usage::Gate<oneshot::Sender<()>>>);

/// A place in the queue. Dropping it gives the turn to the next request.
pub struct Ticket<'a> {
    gate: &'a Gate,
    cost: u64,
    admission: oneshot::Receiver<()>,
}

impl Gate {
    pub fn new(limits: Limits) -> Gate {
        Gate(Mutex::new(usage::Gate::new(limits)))
    }

    /// Enters if there is room and nobody waits, and returns the cost that is then in progress.
    #[inline]
    pub fn try_enter(&self, cost: u64) -> Option<u64> {
        let mut gate = self.0.lock();
        gate.try_enter(cost).then(|| gate.used())
    }

    /// Enters, or returns a ticket.
    pub fn enter(&self, flow: Flow, demand: Demand) -> Result<(), Ticket<'_>> {
        let (sender, admission) = oneshot::channel();
        let has_entered = self.0.lock().enter_or_queue(flow, demand, sender);
        if has_entered { Ok(()) } else { Err(Ticket { gate: self, cost: demand.cost, admission }) }
    }

    /// Ends work that has entered, and returns the cost that is then in progress.
    #[inline]
    pub fn leave(&self, cost: u64) -> u64 {
        let mut gate = self.0.lock();
        gate.leave(cost, |sender| sender.send(()).is_ok());
        gate.used()
    }

    /// Changes the window and its reserve. The queue moves with the next [`Gate::leave`].
    pub fn set_window(&self, window: u64, reserve: u64) {
        let limits = &mut self.0.lock().limits;
        limits.window = window;
        limits.reserve = reserve;
    }
}

impl Ticket<'_> {
    /// Waits until the request has entered. Returns false if it was dropped from a full queue.
    pub async fn wait(mut self) -> bool {
        (&mut self.admission).await.is_ok()
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.admission.close();
        if self.admission.try_recv().is_ok() {
            self.gate.leave(self.cost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn canceled_request_passes_its_turn_on_before_and_after_its_admission() {
        let gate = Gate::new(Limits { window: 1, reserve: 0, queue_bytes: 3 });
        assert_eq!(gate.try_enter(1), Some(1));
        let enter = |()| gate.enter(Flow::default(), Demand { cost: 1, bytes: 1 }).unwrap_err();
        let [early, late, patient, refused] = [(); 4].map(enter);
        assert!(!refused.wait().await);
        drop(early);
        gate.leave(1);
        drop(late);
        assert!(patient.wait().await);
        assert_eq!((gate.try_enter(1), gate.leave(1)), (None, 0));
    }
}
