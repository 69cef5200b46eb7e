//! The futures of the streams of a connection. They run on the task of the connection, each with its own waker, so that
//! only those that were woken are polled.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;

/// Futures by slot.
pub struct StreamSet<T> {
    slots: Vec<Slot<T>>,
    free: Vec<usize>,
    ready: Arc<WokenSlots>,
    taken: Vec<usize>,
}

struct Slot<T> {
    future: Option<T>,
    waker: Waker,
}

/// The slots that were woken, and the waker of the connection task.
#[derive(Default)]
struct WokenSlots(Mutex<(Vec<usize>, Option<Waker>)>);

struct SlotWaker {
    at: usize,
    ready: Arc<WokenSlots>,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let task = {
            let (woken, task) = &mut *self.ready.0.lock();
            woken.push(self.at);
            if woken.len() == 1 { task.take() } else { None }
        };
        if let Some(task) = task {
            task.wake();
        }
    }
}

impl<T> StreamSet<T> {
    /// Creates an empty set.
    pub fn new() -> StreamSet<T> {
        StreamSet { slots: Vec::new(), free: Vec::new(), ready: Arc::default(), taken: Vec::new() }
    }

    /// Adds a future and returns its slot. The next call of `poll` polls it.
    pub fn insert(&mut self, future: T) -> usize {
        let at = self.free.pop().unwrap_or_else(|| {
            let at = self.slots.len();
            let waker = Waker::from(Arc::new(SlotWaker { at, ready: self.ready.clone() }));
            self.slots.push(Slot { future: None, waker });
            at
        });
        self.slots[at].future = Some(future);
        self.ready.0.lock().0.push(at);
        at
    }

    /// Drops the future in a slot.
    pub fn remove(&mut self, at: usize) {
        if self.slots[at].future.take().is_some() {
            self.free.push(at);
        }
    }

    /// Removes the waker that [`poll`](Self::poll) registered when it found no woken future. The caller must call
    /// `poll` again before it sleeps.
    pub fn clear_waker(&self) {
        self.ready.0.lock().1 = None;
    }

    /// Polls the futures that were woken. Moves completed ones to `done`. Returns false if none was woken, and
    /// registers the waker of `cx`.
    pub fn poll<O>(
        &mut self,
        cx: &Context<'_>,
        mut poll: impl FnMut(&mut T, &mut Context<'_>) -> Poll<O>,
        done: &mut Vec<(T, O)>,
    ) -> bool {
        {
            let (woken, task) = &mut *self.ready.0.lock();
            std::mem::swap(woken, &mut self.taken);
            if self.taken.is_empty() {
                if !task.as_ref().is_some_and(|task| task.will_wake(cx.waker())) {
                    *task = Some(cx.waker().clone());
                }
                return false;
            }
        }

        for at in self.taken.drain(..) {
            let Slot { future, waker } = &mut self.slots[at];
            // A slot may have been woken twice, or its future may have been removed.
            let Some(running) = future else { continue };
            if let Poll::Ready(output) = poll(running, &mut Context::from_waker(waker))
                && let Some(future) = future.take()
            {
                self.free.push(at);
                done.push((future, output));
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Counts wake-ups.
    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Completes with its name after a number of polls.
    struct TestFuture {
        name: char,
        polls_left: usize,
        waker: Option<Waker>,
    }

    fn future(name: char, polls_left: usize) -> TestFuture {
        TestFuture { name, polls_left, waker: None }
    }

    struct Run {
        slots: StreamSet<TestFuture>,
        task: Arc<Task>,
        polled: String,
        done: Vec<(TestFuture, char)>,
        /// Whether futures wake themselves while they are polled.
        eager: bool,
    }

    impl Run {
        fn new() -> Run {
            Run {
                slots: StreamSet::new(),
                task: Arc::default(),
                polled: String::new(),
                done: Vec::new(),
                eager: false,
            }
        }

        fn poll(&mut self) -> bool {
            let waker = Waker::from(self.task.clone());
            let step = |future: &mut TestFuture, cx: &mut Context<'_>| {
                self.polled.push(future.name);
                future.waker = Some(cx.waker().clone());
                if self.eager {
                    cx.waker().wake_by_ref();
                }
                future.polls_left -= 1;
                if future.polls_left == 0 { Poll::Ready(future.name) } else { Poll::Pending }
            };
            self.slots.poll(&Context::from_waker(&waker), step, &mut self.done)
        }

        fn wake(&self, at: usize) {
            self.slots.slots[at].waker.wake_by_ref();
        }

        fn woken(&self) -> usize {
            self.task.0.load(Ordering::Relaxed)
        }

        fn done(&self) -> String {
            self.done.iter().map(|(_, name)| name).collect()
        }
    }

    #[test]
    fn only_new_and_woken_futures_are_polled() {
        let mut run = Run::new();
        assert!(!run.poll());
        let a = run.slots.insert(future('a', 3));
        let b = run.slots.insert(future('b', 2));
        assert!(run.poll());
        assert!(!run.poll(), "no future was woken");
        run.wake(b);
        run.wake(a);
        run.wake(a);
        assert_eq!(run.woken(), 1, "only the first wake-up reaches the task");
        assert!(run.poll());
        assert_eq!((&run.polled[..], &run.done()[..]), ("abbaa", "ba"));
        assert!(!run.poll());
        run.wake(a);
        assert!(run.poll(), "a wake of a free slot");
        assert_eq!(run.polled, "abbaa");
    }

    #[test]
    fn wake_during_poll_is_not_lost() {
        let mut run = Run::new();
        run.eager = true;
        run.slots.insert(future('a', 3));
        for _ in 0..3 {
            assert!(run.poll());
        }
        assert_eq!((&run.polled[..], &run.done()[..]), ("aaa", "a"));
    }

    #[test]
    fn every_wake_after_an_empty_poll_wakes_the_task() {
        let mut run = Run::new();
        let a = run.slots.insert(future('a', 100));
        run.poll();
        for nth in 1..5 {
            assert!(!run.poll());
            run.wake(a);
            assert_eq!(run.woken(), nth);
            assert!(run.poll());
        }
    }

    #[test]
    fn running_task_is_not_woken_but_finds_woken_futures() {
        let mut run = Run::new();
        let a = run.slots.insert(future('a', 100));
        run.poll();
        assert!(!run.poll());
        run.slots.clear_waker();
        run.wake(a);
        assert_eq!(run.woken(), 0);
        assert!(run.poll() && !run.poll());
        run.wake(a);
        assert_eq!((&run.polled[..], run.woken()), ("aa", 1));
    }

    #[test]
    fn removed_future_is_not_polled_and_its_slot_is_reused() {
        let mut run = Run::new();
        let (a, b) = (run.slots.insert(future('a', 9)), run.slots.insert(future('b', 9)));
        run.poll();
        run.wake(a);
        run.slots.remove(a);
        run.slots.remove(a);
        run.poll();
        assert_eq!(run.polled, "ab");
        let (c, d) = (run.slots.insert(future('c', 1)), run.slots.insert(future('d', 1)));
        assert_eq!(c, a);
        assert!(d != a && d != b, "a slot is freed only once");
        run.poll();
        assert_eq!((&run.polled[..], &run.done()[..]), ("abcd", "cd"));
        run.slots.remove(c);
        assert_eq!(run.slots.free.len(), 2, "completed futures have freed their slots");
    }

    #[test]
    fn late_wake_of_a_completed_future_is_harmless() {
        let mut run = Run::new();
        let a = run.slots.insert(future('a', 1));
        run.poll();
        let late = run.done[0].0.waker.take().unwrap();
        drop(std::mem::replace(&mut run.slots, StreamSet::new()));
        late.wake_by_ref();
        assert!(!run.poll());
        assert_eq!(run.slots.insert(future('b', 1)), a);
        late.wake();
        assert!(run.poll());
        assert_eq!(run.polled, "ab");
    }
}
