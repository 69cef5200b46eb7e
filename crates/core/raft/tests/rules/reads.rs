//! Confirmation of linearizable reads.

use raft::MessageKind::{Heartbeat, HeartbeatResp, ReadIndex, ReadIndexResp};

use crate::rules::*;

fn confirmation(from: u64, position: u64) -> Message {
    Message { context: position.to_le_bytes().to_vec().into(), ..message(HeartbeatResp, from) }
}

fn confirmed_count(raft: &mut Raft, from: u64, position: u64) -> usize {
    raft.step(confirmation(from, position));
    settle(raft).reads.len()
}

/// Starts a read. Returns whether heartbeats go out for it at once.
fn read(raft: &mut Raft) -> bool {
    raft.read_index(Bytes::new());
    kinds(&settle(raft).messages).contains(&Heartbeat)
}

#[test]
fn request_of_a_follower_confirms_the_leader_only_if_the_two_are_a_quorum_in_this_term() {
    let is_confirmed = |mut raft: Raft, from, log_term| {
        let request = Message { log_term, entries: vec![Entry::default()], ..message(ReadIndex, from) };
        kinds(&answers(&mut raft, request)).contains(&ReadIndexResp)
    };
    assert!(is_confirmed(leader(3, config()), 2, TERM));
    assert!(!is_confirmed(leader(3, config()), 2, Term(1)));
    assert!(!is_confirmed(leader(3, config()), 4, TERM));
    assert!(!is_confirmed(leader(5, config()), 2, TERM));
    let mut changing = leader(3, config());
    changing.propose(vec![removal(3)]).unwrap();
    assert!(!is_confirmed(changing, 2, TERM));
}

#[test]
fn response_confirms_only_the_reads_before_its_heartbeat() {
    let mut raft = leader(3, config());
    (0..3).for_each(|_| assert!(read(&mut raft)));
    let responses = [(2, 4), (4, 3), (2, 1), (3, 1), (3, 3)];
    assert_eq!(responses.map(|(from, at)| confirmed_count(&mut raft, from, at)), [0, 0, 1, 0, 2]);
}

#[test]
fn waiting_reads_are_limited() {
    for mut raft in [leader(3, config()), elected(3, config())] {
        (0..4097).for_each(|_| raft.read_index(Bytes::new()));
        raft.step(ack(2, 1));
        assert_eq!([4097, 4096].map(|at| confirmed_count(&mut raft, 2, at)), [0, 4096]);
    }
}

#[test]
fn reads_wait_for_regular_heartbeats_until_one_is_confirmed_quickly() {
    let mut raft = leader(3, Config { spares_slow_links: true, ..config() });
    for expected in [true, true, false] {
        assert_eq!(read(&mut raft), expected);
        tick(&mut raft, 1);
    }
    assert_eq!(confirmed_count(&mut raft, 2, 3), 3);
    assert!(read(&mut raft), "no other read waits");
    assert_eq!(confirmed_count(&mut raft, 3, 3), 0);
    assert!(!read(&mut raft));
    assert_eq!(confirmed_count(&mut raft, 2, 4), 1);
    assert!(read(&mut raft));
}

#[test]
fn appends_are_repeated_less_often_while_reads_back_up() {
    let mut raft = leader(3, Config { spares_slow_links: true, ..config() });
    raft.propose(entries(2..=2, TERM)).unwrap();
    read(&mut raft);
    let repeats = [(); 6].map(|()| {
        tick(&mut raft, 1);
        answers(&mut raft, message(HeartbeatResp, 2)).len()
    });
    assert_eq!(repeats, [1, 0, 0, 0, 1, 0]);
}

#[test]
fn follower_takes_a_read_index_only_from_its_leader() {
    for (from, count) in [(2, 1), (3, 0)] {
        let mut raft = follower(config());
        raft.step(Message { entries: vec![Entry::default()], ..message(ReadIndexResp, from) });
        assert_eq!(settle(&mut raft).reads.len(), count);
    }
}

#[test]
fn read_request_names_its_sender_and_on_demand_the_term() {
    for (confirms_own_reads, log_term) in [(true, TERM), (false, Term(0))] {
        let mut raft = follower(Config { confirms_own_reads, ..config() });
        raft.read_index(Bytes::new());
        let request = &settle(&mut raft).messages[0];
        assert_eq!((request.from.0, request.to.0, request.log_term), (1, 2, log_term));
    }
}
