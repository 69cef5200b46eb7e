//! Tests of the job queue with real threads. `search/tests/threads` checks it in all orders.

use replica::Sleep;

use super::mailbox::mailbox;

#[test]
fn push_without_wake_ends_a_light_sleep() {
    let (to, from) = mailbox();
    std::thread::scope(|scope| {
        let receiver = scope.spawn(|| {
            let mut taken = Vec::new();
            from.take(&mut taken, None);
            taken
        });
        while !to.take_if_asleep(&mut Vec::new()) {
            std::thread::yield_now();
        }
        to.push_without_wake(1).unwrap();
        assert_eq!(receiver.join().unwrap(), [1]);
    });
}

#[test]
fn sender_can_take_the_items_of_a_sleeping_receiver() {
    let (to, from) = mailbox();
    let mut taken = Vec::new();
    assert!(!to.take_if_asleep(&mut taken), "the receiver is awake");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut woken_for = Vec::new();
            from.take_with_sleep(Sleep::Deep, &mut woken_for, None);
            assert_eq!(woken_for, [2]);
        });
        while !to.take_if_asleep(&mut taken) {
            std::thread::yield_now();
        }
        to.push_without_wake(1).unwrap();
        assert!(to.take_if_asleep(&mut taken));
        assert_eq!(taken, [1]);
        to.push(2).unwrap();
    });
}
