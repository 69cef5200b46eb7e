//! Tests of the job queue with real threads. `tests/model` checks it in all orders.

use std::time::{Duration, Instant};

use replica::Sleep;

use super::mailbox::mailbox;

#[test]
fn push_without_wake_only_ends_a_light_sleep() {
    const SLEEP: Duration = Duration::from_millis(100);
    let (to, from) = mailbox();
    let start = Instant::now();
    let pushing = std::thread::spawn(move || {
        std::thread::sleep(SLEEP / 10);
        to.push_without_wake(1).unwrap();
        std::thread::sleep(SLEEP * 2);
        to.push_without_wake(2).unwrap();
        to
    });
    let mut taken = Vec::new();
    from.take_with_sleep(Sleep::Deep, &mut taken, Some(start + SLEEP));
    assert!(start.elapsed() >= SLEEP);
    assert_eq!(std::mem::take(&mut taken), [1]);
    from.take(&mut taken, None);
    assert_eq!(taken, [2]);
    drop(pushing.join());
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
