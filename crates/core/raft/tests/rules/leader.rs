//! Proposals, replication and flow control.

use raft::MessageKind::{Heartbeat, HeartbeatResp, Snap, TimeoutNow};
use raft::{LogRead, ProposeError, Role};

use crate::rules::*;

/// Returns the preceding index and the number of entries of each append to member 2.
fn appends(messages: Vec<Message>) -> Vec<(u64, usize)> {
    let appends = messages.iter().filter(|message| message.kind == App && message.to.0 == 2);
    appends.map(|append| (append.index.0, append.entries.len())).collect()
}

fn state(raft: &Raft) -> (&'static str, u64) {
    raft.progress().nth(1).map(|peer| (peer.state, peer.next.0)).expect("member 2")
}

fn rejection(index: u64, hint: u64) -> Message {
    Message { reject: true, reject_hint: Index(hint), ..ack(2, index) }
}

fn receipt(index: u64, log_term: Term) -> Message {
    Message { index: Index(index), log_term, ..message(HeartbeatResp, 2) }
}

/// Returns a leader with the entries up to 12. Those up to 3 fill the windows.
fn with_full_windows() -> Raft {
    let mut raft = leader(3, Config { message_bytes_max: entry_size(), inflight_count_max: 2, ..config() });
    raft.propose(entries(2..=12, TERM)).expect("a leader");
    assert_eq!(appends(settle(&mut raft).messages), [(1, 1), (2, 1)]);
    raft
}

#[test]
fn heartbeats_follow_their_interval() {
    let mut raft = leader(2, Config { heartbeat_ticks: 3, ..config() });
    assert_eq!([2, 1, 2, 1].map(|count| tick(&mut raft, count).len()), [0, 1, 0, 1]);
}

#[test]
fn leader_stays_while_a_quorum_is_active_and_then_sends_no_heartbeat() {
    let mut raft = leader(3, config());
    tick(&mut raft, 10);
    answers(&mut raft, Message { term: TERM, ..message(raft::MessageKind::HeartbeatResp, 2) });
    assert_eq!(kinds(&tick(&mut raft, 19)), [Heartbeat; 38]);
    assert_eq!((tick(&mut raft, 1), raft.soft_state().role), (Vec::new(), Role::Follower));
}

#[test]
fn uncommitted_bytes_are_limited_except_for_a_single_or_an_empty_proposal() {
    let mut raft = leader(3, Config { uncommitted_bytes_max: 20, ..config() });
    let (one, full) = (|| entries(1..=1, TERM), Err(ProposeError::TooMuchUncommitted));
    assert_eq!([one(), one(), one()].map(|batch| raft.propose(batch)), [Ok(()), Ok(()), full]);
    answers(&mut raft, ack(2, 3));
    let batches = [entries(1..=3, TERM), vec![Entry::default()], one()];
    assert_eq!(batches.map(|batch| raft.propose(batch)), [Ok(()), Ok(()), full]);
}

#[test]
fn unreachable_follower_is_probed_and_gets_the_data_of_a_probe_once() {
    for (spares_slow_links, repeated) in [(true, 0), (false, 2)] {
        let mut raft = leader(3, Config { spares_slow_links, ..config() });
        raft.propose(entries(2..=3, TERM)).unwrap();
        settle(&mut raft);
        raft.report_unreachable(MemberId(2));
        assert_eq!(state(&raft), ("probe", 2));
        for count in [2, repeated] {
            assert_eq!(appends(answers(&mut raft, message(HeartbeatResp, 2))), [(1, count)]);
        }
        assert_eq!(appends(answers(&mut raft, ack(2, 1))), [(1, 2)]);
    }
}

#[test]
fn receipt_opens_the_window_and_commits_nothing() {
    let mut raft = with_full_windows();
    assert_eq!(appends(answers(&mut raft, receipt(3, Term(1)))), [(3, 0)]);
    assert_eq!(appends(answers(&mut raft, receipt(3, TERM))), [(3, 1), (4, 1)]);
    assert_eq!((raft.committed(), raft.matched(MemberId(2))), (Index(1), Some(Index(1))));
    raft.report_unreachable(MemberId(2));
    assert_eq!(state(&raft), ("probe", 4));
    assert_eq!(appends(answers(&mut raft, rejection(3, 1))), [(1, 1)]);
}

#[test]
fn outdated_and_impossible_responses_are_ignored() {
    for response in [ack(2, 1), ack(2, 13), ack(1, 3), rejection(1, 0)] {
        let mut raft = with_full_windows();
        assert_eq!((answers(&mut raft, response), state(&raft)), (Vec::new(), ("replicate", 4)));
    }
}

#[test]
fn follower_that_denies_an_acknowledged_entry_gets_no_data() {
    let mut raft = with_full_windows();
    assert_eq!(appends(answers(&mut raft, rejection(2, 0))), [(1, 1)]);
    assert_eq!(answers(&mut raft, rejection(1, 0)), []);
    assert_eq!(appends(answers(&mut raft, message(HeartbeatResp, 2))), [(1, 0)]);
}

#[test]
fn successor_is_asked_to_campaign_once_it_has_the_log_or_the_leader_gives_up() {
    let mut raft = with_full_windows();
    raft.transfer_leader(MemberId(2));
    assert_eq!(raft.transferee(), MemberId(2));
    let acks = [ack(3, 12), ack(2, 11), ack(2, 12)];
    assert_eq!(acks.map(|ack| kinds(&answers(&mut raft, ack)).contains(&TimeoutNow)), [false, false, true]);
    raft.step_down(Some(MemberId(3)));
    assert_eq!(
        (kinds(&settle(&mut raft).messages), raft.soft_state().role),
        (vec![TimeoutNow], Role::Follower)
    );
}

/// Returns a leader that must read spilled entries for member 2, and that read.
fn with_log_read() -> (Raft, LogRead) {
    let mut raft = with_full_windows();
    answers(&mut raft, ack(3, 12));
    raft.compact(Index(1));
    raft.spill(Index(10));
    assert_eq!((raft.first_available_index(), raft.first_index()), (Index(2), Index(11)));
    let sent = answers(&mut raft, message(HeartbeatResp, 2));
    assert_eq!(sent, [Message { from: MemberId(1), to: MemberId(2), ..append(3, 3, 12) }]);
    assert_eq!(raft.take_log_reads(), [], "the window is full");
    answers(&mut raft, ack(2, 3));
    answers(&mut raft, message(HeartbeatResp, 2));
    let read = LogRead { peer: MemberId(2), first: Index(4), last: Index(5), term: TERM };
    assert_eq!(raft.take_log_reads(), [read]);
    (raft, read)
}

#[test]
fn spilled_entries_are_read_in_batches_and_sent() {
    let (mut raft, read) = with_log_read();
    raft.on_log_read(read, entries(4..=5, TERM));
    let expected = [3, 4].map(|at| Message { from: MemberId(1), to: MemberId(2), ..append(at, at + 1, 12) });
    assert_eq!(settle(&mut raft).messages, expected);
    answers(&mut raft, ack(2, 5));
    assert_eq!(raft.take_log_reads(), [LogRead { first: Index(6), last: Index(9), ..read }]);
    raft.release_spilled(Index(8));
    assert_eq!(raft.first_available_index(), Index(6));
    raft.compact(Index(11));
    assert_eq!(raft.first_available_index(), Index(12));
}

#[test]
fn snapshot_replaces_spilled_entries_that_cannot_be_read() {
    for wrong in [entries(4..=4, TERM), entries(4..=5, Term(1))] {
        let (mut raft, read) = with_log_read();
        raft.on_log_read(read, wrong);
        assert_eq!(kinds(&settle(&mut raft).messages), [Snap]);
        answers(&mut raft, ack(2, 4));
        assert_eq!(state(&raft), ("snapshot", 13));
        answers(&mut raft, ack(2, 5));
        assert_eq!(state(&raft), ("replicate", 6));
    }
}

#[test]
fn removal_of_the_only_other_voter_is_synced_before_anybody_learns_of_its_commit() {
    for count in [2, 3] {
        let mut raft = leader(count, config());
        raft.propose(vec![removal(2)]).expect("a leader");
        settle(&mut raft);
        raft.step(ack(2, 2));
        let mut ready = raft.ready();
        assert_eq!(ready.persist.is_some(), count == 2);
        if let Some(persist) = ready.persist {
            assert!(persist.must_sync && persist.hard_state.is_some_and(|state| state.commit == Index(2)));
            assert!(ready.messages.is_empty() && ready.apply.is_empty());
            assert_eq!(tick(&mut raft, 1), []);
            raft.on_persisted(persist.seq);
            ready = raft.ready();
        }
        assert_eq!(ready.apply.len(), 1);
        assert!(ready.messages.iter().any(|message| message.commit == Index(2)));
    }
}
