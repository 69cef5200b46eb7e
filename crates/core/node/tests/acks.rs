//! Of several responses to appends, a follower need only send the last.

use raft::{Index, MemberId, Message, MessageKind, Term};

#[test]
fn later_ack_replaces_only_lower_acks_to_the_same_leader() {
    let ack = |index| Message {
        kind: MessageKind::AppResp,
        to: MemberId(1),
        term: Term(2),
        index: Index(index),
        ..Message::default()
    };
    let rejection = |index| Message { reject: true, ..ack(index) };
    let kept = [
        rejection(3),
        rejection(4),
        Message { to: MemberId(3), ..ack(3) },
        Message { term: Term(1), ..ack(3) },
        Message { kind: MessageKind::HeartbeatResp, ..ack(0) },
        ack(6),
        ack(5),
    ];
    let mut messages = [&[ack(3), ack(5)], &kept[..]].concat();
    node::keep_last_ack(&mut messages);
    assert_eq!(messages, kept);
}
