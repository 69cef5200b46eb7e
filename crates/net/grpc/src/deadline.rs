//! Deadlines of calls that cost no system call.
//!
//! tokio wakes its event loop for each timer that is earlier than all others, even if the loop itself sets the timer.
//! On a quiet loop, each call would cost a write to an eventfd and a further `epoll_wait`. One earlier timer, which
//! outlives the calls, prevents that.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

/// Length of the earlier timer. Usual timeouts are longer.
const PERIOD: Duration = Duration::from_secs(2);

thread_local! {
    static EARLIER_TIMER: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Prepares the current event loop for a timer at `deadline`. Returns false if that time has already passed.
pub fn arm(deadline: Instant) -> bool {
    let now = Instant::now();
    if EARLIER_TIMER.get().is_none_or(|end| end <= now) {
        EARLIER_TIMER.set(Some(now + PERIOD));
        tokio::spawn(tokio::time::sleep_until(now + PERIOD));
    }
    now < deadline
}
