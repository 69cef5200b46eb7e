//! Model tests of the synchronisation between threads. `loom` runs each test with all possible interleavings of the
//! threads, and reports a deadlock if a wake-up is lost.

// The files under test use the locks and atomics of the module `sync` next to them.
mod events;
#[allow(dead_code)]
#[path = "../../../../member/engine/src/thread/mailbox.rs"]
mod mailbox;
#[path = "../../../../member/engine/src/thread/space.rs"]
mod space;
mod sync;

use std::sync::Arc;

use loom::sync::atomic::{AtomicUsize, Ordering};
use loom::thread;
use mailbox::mailbox;
use replica::Sleep;
use space::SpaceRequest;

#[test]
fn receiver_gets_every_item_of_two_senders() {
    loom::model(|| {
        let (to, from) = mailbox();
        let senders = [1, 2].map(|item| {
            let to = to.clone();
            thread::spawn(move || to.push(item).unwrap())
        });
        let (mut all, mut taken) = (Vec::new(), Vec::new());
        while all.len() < 2 {
            from.take(&mut taken, None);
            all.append(&mut taken);
        }
        all.sort_unstable();
        assert_eq!(all, [1, 2]);
        senders.into_iter().for_each(|sender| sender.join().unwrap());
    });
}

#[test]
fn urgent_item_wakes_a_receiver_that_ignores_others() {
    loom::model(|| {
        let (to, from) = mailbox();
        let non_urgent = to.clone();
        let non_urgent = thread::spawn(move || non_urgent.push_without_wake(1).unwrap());
        let urgent = thread::spawn(move || to.push(2).unwrap());
        let (mut all, mut taken) = (Vec::new(), Vec::new());
        while !all.contains(&2) {
            from.take_with_sleep(Sleep::Deep, &mut taken, None);
            all.append(&mut taken);
        }
        non_urgent.join().unwrap();
        from.take_now(&mut taken);
        all.append(&mut taken);
        all.sort_unstable();
        assert_eq!(all, [1, 2]);
        urgent.join().unwrap();
    });
}

/// Models the raft thread, and threads that step the node while the raft thread sleeps.
#[test]
fn each_item_is_processed_by_the_receiver_or_by_one_sender() {
    loom::model(|| {
        let (to, from) = mailbox();
        let reports = to.clone();
        let reporting = thread::spawn(move || reports.push_without_wake(1).unwrap());
        let calling = thread::spawn(move || {
            let mut taken = Vec::new();
            if to.take_if_asleep(&mut taken) {
                // Ends the test.
                to.push(3).unwrap();
            } else {
                to.push(2).unwrap();
            }
            taken
        });
        let (mut all, mut taken) = (Vec::new(), Vec::new());
        while !all.iter().any(|item| *item > 1) {
            from.take_with_sleep(Sleep::Deep, &mut taken, None);
            all.append(&mut taken);
        }
        reporting.join().unwrap();
        all.append(&mut calling.join().unwrap());
        from.take_now(&mut taken);
        all.append(&mut taken);
        assert_eq!(all.iter().filter(|item| **item == 1).count(), 1, "{all:?}");
        assert_eq!(all.len(), 2);
    });
}

/// Models a thread that has stepped the node, after which the node waits for a report of the apply thread.
#[test]
fn ignored_item_wakes_the_receiver_once_its_sleep_is_light() {
    loom::model(|| {
        let (to, from) = mailbox();
        let reports = to.clone();
        let reporting = thread::spawn(move || reports.push_without_wake(1).unwrap());
        let calling = thread::spawn(move || {
            let mut taken = Vec::new();
            if to.take_if_asleep(&mut taken) && taken.is_empty() {
                to.change_sleep(Sleep::Light);
            } else {
                // Ends the test.
                to.push(2).unwrap();
            }
        });
        let mut taken = Vec::new();
        from.take_with_sleep(Sleep::Deep, &mut taken, None);
        assert!(!taken.is_empty());
        reporting.join().unwrap();
        calling.join().unwrap();
    });
}

#[test]
fn sender_of_a_full_channel_sees_the_free_slot_or_is_notified() {
    loom::model(|| {
        let channel = Arc::new((SpaceRequest::default(), AtomicUsize::new(0)));
        let receiving = thread::spawn({
            let channel = channel.clone();
            move || {
                let (request, free) = &*channel;
                free.fetch_add(1, Ordering::Release);
                request.take()
            }
        });
        let (request, free) = &*channel;
        request.set();
        let sees_slot = free.load(Ordering::Acquire) > 0;
        assert!(receiving.join().unwrap() || sees_slot);
    });
}
