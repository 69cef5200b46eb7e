//! Tests of the queue of events between the apply thread and the watch thread.

use std::sync::Arc;

use loom::sync::atomic::{AtomicI64, Ordering};
use loom::thread;

use replica::EventQueue;

use super::mailbox::{Receiver, Sender, mailbox};
use super::sync::Mutex;

enum WatchJob {
    Wake,
    /// Opens a stream with a watcher for the next revision.
    Watch,
}

/// What the apply thread, the watch thread and clients share.
struct Events {
    queue: Mutex<EventQueue<i64>>,
    /// Current revision of the store.
    revision: AtomicI64,
}

impl Events {
    fn new(batches_max: usize) -> Arc<Events> {
        Arc::new(Events {
            queue: Mutex::new(EventQueue::new(batches_max, usize::MAX)),
            revision: AtomicI64::new(1),
        })
    }

    /// Models the apply thread.
    fn put(&self, revision: i64, watch_thread: &Sender<WatchJob>) {
        self.revision.store(revision, Ordering::Release);
        if self.queue.lock().push(&mut vec![revision], revision, |_| 0) {
            assert!(watch_thread.push(WatchJob::Wake).is_ok());
        }
    }

    /// Models the watch thread until a watcher exists and all events up to `last` were distributed. Checks that the
    /// watcher receives each event from its start on once.
    fn distribute(&self, jobs: &Receiver<WatchJob>, last: i64) {
        let (mut taken, mut batches, mut received) = (Vec::new(), Vec::new(), Vec::new());
        let (mut distributed, mut next) = (1, None);
        while next.is_none() || distributed < last {
            jobs.take(&mut taken, None);
            let missed = self.queue.lock().take(&mut batches);
            if let Some(missed) = missed {
                assert!(self.revision.load(Ordering::Acquire) >= missed, "the store has the missed events");
            }
            for revision in batches.drain(..).chain(missed) {
                received
                    .extend((distributed + 1..=revision).filter(|new| next.is_some_and(|next| *new >= next)));
                distributed = distributed.max(revision);
            }
            if taken.drain(..).any(|job| matches!(job, WatchJob::Watch)) {
                next = Some(self.revision.load(Ordering::Acquire).max(distributed) + 1);
            }
        }
        let expected: Vec<i64> = next.map_or(vec![], |next| (next..=last).collect());
        assert_eq!(received, expected);
    }
}

#[test]
fn watcher_that_is_created_during_a_put_receives_the_event_unless_it_starts_later() {
    loom::model(|| {
        let (to, jobs) = mailbox();
        let events = Events::new(1);
        let putting = thread::spawn({
            let (events, to) = (events.clone(), to.clone());
            move || events.put(2, &to)
        });
        let watching = thread::spawn({
            let events = events.clone();
            move || {
                events.queue.lock().open_stream();
                assert!(to.push(WatchJob::Watch).is_ok());
            }
        });
        events.distribute(&jobs, 2);
        putting.join().unwrap();
        watching.join().unwrap();
    });
}

#[test]
fn events_that_a_full_queue_drops_are_read_from_the_store() {
    loom::model(|| {
        let (to, jobs) = mailbox();
        let events = Events::new(1);
        events.queue.lock().open_stream();
        assert!(to.push(WatchJob::Watch).is_ok());
        let putting = thread::spawn({
            let events = events.clone();
            move || (2..=3).for_each(|revision| events.put(revision, &to))
        });
        events.distribute(&jobs, 3);
        putting.join().unwrap();
    });
}
