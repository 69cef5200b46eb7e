//! A member between its start and its first complete probe.

use super::*;

#[test]
fn member_hears_of_its_loss_from_a_leader_that_it_has_forgotten() {
    for has_leader in [false, true] {
        let mut cluster = Cluster::new();
        if has_leader {
            cluster.elect(1);
        }
        let (kind, from, to) = (MessageKind::Heartbeat, MemberId(4), MemberId(2));
        let heartbeat = Message { kind, from, to, term: Term(8), commit: Index(72), ..Message::default() };
        cluster.feed(2, [Input::Message(heartbeat)]);
        assert_eq!(cluster.nodes[&2].raft().loss().is_none(), has_leader);
    }
}

#[test]
fn member_is_sick_if_the_quorum_goes_before_its_first_probe_is_applied() {
    let conf_state = ConfState { voters: (1..=3).map(MemberId).collect(), ..ConfState::default() };
    let restored = RestoredState { conf_state, ..RestoredState::default() };
    let mut node = Node::new(Config::new(MemberId(2), 2), restored).unwrap();
    let from_leader =
        |kind| Message { kind, from: MemberId(1), to: MemberId(2), term: Term(1), ..Message::default() };
    node.step(Input::Message(from_leader(MessageKind::Heartbeat)));
    let mut is_confirmed = false;
    for _ in 0..100 {
        node.step(Input::Tick);
        let output = node.take_output();
        output.persist.iter().for_each(|persist| node.step(Input::Persisted { seq: persist.seq }));
        for read in output.send.into_iter().filter(|message| message.kind == MessageKind::ReadIndex) {
            let response = from_leader(MessageKind::ReadIndexResp);
            node.step(Input::Message(Message { index: Index(5), entries: read.entries, ..response }));
            is_confirmed = true;
        }
    }
    assert!(is_confirmed && node.sickness().is_some());
}

#[test]
fn member_is_sick_if_its_first_leader_comes_and_goes_between_two_ticks() {
    let conf_state = ConfState { voters: (1..=3).map(MemberId).collect(), ..ConfState::default() };
    let restored = RestoredState { conf_state, ..RestoredState::default() };
    let mut node = Node::new(Config::new(MemberId(2), 2), restored).unwrap();
    for (kind, term) in [(MessageKind::Heartbeat, Term(1)), (MessageKind::AppResp, Term(2))] {
        node.step(Input::Message(Message {
            kind,
            from: MemberId(1),
            to: MemberId(2),
            term,
            ..Message::default()
        }));
    }
    assert_eq!((node.status().term, node.status().leader), (Term(2), MemberId::NONE));

    for _ in 0..100 {
        node.step(Input::Tick);
        let output = node.take_output();
        output.persist.iter().for_each(|persist| node.step(Input::Persisted { seq: persist.seq }));
    }
    assert!(node.sickness().is_some());
}
