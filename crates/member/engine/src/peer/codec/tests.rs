//! Tests the exact bytes of streams, decoding in parts of any length, and malformed input.

use proptest::prelude::*;
use raft::EntryKind;

use super::*;

const LOCAL: MemberId = MemberId(0xa);
const REMOTE: MemberId = MemberId(0xb);

fn entry(term: u64, index: u64, data: &'static [u8]) -> Entry {
    Entry { term: Term(term), index: Index(index), kind: EntryKind::Normal, data: Bytes::from_static(data) }
}

fn append(term: u64, index: u64, log_term: u64, entries: Vec<Entry>, commit: u64) -> Message {
    Message {
        kind: MessageKind::App,
        to: LOCAL,
        from: REMOTE,
        term: Term(term),
        log_term: Term(log_term),
        index: Index(index),
        entries,
        commit: Index(commit),
        ..Message::default()
    }
}

fn encode_all(kind: Kind, messages: &[Message]) -> Vec<u8> {
    let mut encoder = Encoder::new(kind);
    let mut out = ChunkBuffer::default();
    messages.iter().for_each(|message| encoder.put(message, &mut out));
    drain(out)
}

fn drain(mut pieces: ChunkBuffer) -> Vec<u8> {
    let (len, mut all) = (pieces.len(), Vec::new());
    while let Some(piece) = pieces.next_piece() {
        all.extend_from_slice(&piece);
    }
    assert_eq!((len, pieces.len()), (all.len(), 0));
    all
}

fn read(kind: Kind, bytes: &[u8], cuts: &[usize]) -> Result<Vec<Message>, Error> {
    let mut decoder = Decoder::new(kind, LOCAL, REMOTE);
    let (mut rest, mut messages) = (bytes, Vec::new());
    for cut in cuts.iter().copied().chain([usize::MAX]) {
        let (piece, after_cut) = rest.split_at(cut.min(rest.len()));
        rest = after_cut;
        decoder.push(Bytes::copy_from_slice(piece));
        while let Some(message) = decoder.next_message()? {
            messages.push(message);
        }
    }
    Ok(messages)
}

#[test]
fn append_that_continues_the_last_one_has_the_short_form() {
    let first = append(2, 4, 1, vec![entry(2, 5, b"x")], 4);
    let second = append(2, 5, 2, vec![entry(2, 6, b"yz"), entry(2, 7, b"")], 5);
    let first_only = encode_all(Kind::MsgApp, std::slice::from_ref(&first));
    let whole = encode_all(Kind::MsgApp, &[first.clone(), second.clone()]);
    assert_eq!(first_only[0], FULL_MESSAGE);
    let expected = [
        &[1, 0, 0, 0, 0, 0, 0, 0, 2][..],
        &[0, 0, 0, 0, 0, 0, 0, 10, 0x08, 0, 0x10, 2, 0x18, 6, 0x22, 2, b'y', b'z'],
        &[0, 0, 0, 0, 0, 0, 0, 6, 0x08, 0, 0x10, 2, 0x18, 7],
        &[0, 0, 0, 0, 0, 0, 0, 5],
    ];
    assert_eq!(whole[first_only.len()..], expected.concat());
    assert_eq!(read(Kind::MsgApp, &whole, &[]).unwrap(), [first, second]);
}

#[test]
fn append_that_does_not_continue_the_last_one_is_a_whole_message() {
    for other in [
        append(2, 5, 1, vec![], 0),
        append(2, 4, 2, vec![], 0),
        append(3, 5, 2, vec![], 0),
        append(3, 5, 3, vec![], 0),
    ] {
        let messages = [append(2, 4, 1, vec![entry(2, 5, b"x")], 4), other];
        let first_only = encode_all(Kind::MsgApp, &messages[..1]);
        let whole = encode_all(Kind::MsgApp, &messages);
        assert_eq!(whole[first_only.len()], FULL_MESSAGE, "{:?}", messages[1]);
        assert_eq!(read(Kind::MsgApp, &whole, &[]).unwrap(), messages);
    }
}

#[test]
fn keep_alives_of_all_versions_are_skipped() {
    let zeros = b"\x08\x08\x10\x00\x18\x00\x20\x00\x28\x00\x30\x00\x40\x00\x50\x00\x58\x00\x68\x00";
    let of_3_5 = [&zeros[..18], b"\x4a\x0a\x12\x08\x0a\x02\x28\x00\x10\x00\x18\x00"].concat();
    for heartbeat in [&b"\x08\x08"[..], zeros, &of_3_5] {
        let bytes = [&(heartbeat.len() as u64).to_be_bytes(), heartbeat].concat();
        assert_eq!(read(Kind::Message, &bytes, &[]).unwrap(), []);
    }
    assert_eq!(read(Kind::MsgApp, &[0, 0, 0], &[]).unwrap(), []);
    for kind in Kind::ALL {
        let mut out = ChunkBuffer::default();
        Encoder::new(kind).put_heartbeat(&mut out);
        assert_eq!(read(kind, &drain(out), &[]).unwrap(), []);
    }
    let from_leader = Message {
        kind: MessageKind::Heartbeat,
        to: LOCAL,
        from: REMOTE,
        term: Term(1),
        ..Message::default()
    };
    let bytes = encode_all(Kind::Message, std::slice::from_ref(&from_leader));
    assert_eq!(read(Kind::Message, &bytes, &[]).unwrap(), [from_leader]);
}

#[test]
fn empty_snapshot_field_of_3_5_is_decoded_as_none() {
    let encoded = b"\x08\x04\x10\x0a\x18\x0b\x20\x01\x4a\x0a\x12\x08\x0a\x02\x28\x00\x10\x00\x18\x00";
    let bytes = [&(encoded.len() as u64).to_be_bytes(), &encoded[..]].concat();
    let read = read(Kind::Message, &bytes, &[]).unwrap();
    assert_eq!((read[0].kind, &read[0].snapshot), (MessageKind::AppResp, &None));
}

#[test]
fn malformed_streams_are_errors() {
    assert_eq!(read(Kind::MsgApp, &[3], &[]), Err(Error::UnknownType(3)));
    let long = (MESSAGE_BYTES_MAX + 1).to_be_bytes();
    assert_eq!(read(Kind::Message, &long, &[]), Err(Error::TooLong(MESSAGE_BYTES_MAX + 1)));
    let mut out_of_order = encode_all(Kind::MsgApp, &[append(0, 0, 0, vec![entry(0, 1, b"")], 0)]);
    let index = out_of_order.len() - 9;
    assert_eq!((out_of_order[0], out_of_order[index]), (ENTRIES, 1));
    out_of_order[index] = 2;
    let (expected, found) = (Index(1), Index(2));
    assert_eq!(read(Kind::MsgApp, &out_of_order, &[]), Err(Error::OutOfOrder { expected, found }));
    let garbage = [&3_u64.to_be_bytes()[..], &[0xff; 3]].concat();
    assert!(matches!(read(Kind::Message, &garbage, &[]), Err(Error::Raft(_))));
}

#[test]
fn long_entry_is_framed_as_a_chunk_without_a_copy() {
    let data = Bytes::from(vec![7; 30_000]);
    let mut out = ChunkBuffer::default();
    out.byte(b'a');
    out.add(&data);
    out.frame_as_chunk();

    assert!(out.done.iter().any(|piece| piece.as_ptr() == data.as_ptr()));
    assert_eq!(drain(out), [b"7531\r\na", &data[..], b"\r\n"].concat());
}

#[test]
fn short_chunk_is_one_piece() {
    let mut out = ChunkBuffer::default();
    for _ in 0..2 {
        out.add(&Bytes::from_static(b"a short message."));
        out.frame_as_chunk();

        assert_eq!(out.next_piece().as_deref(), Some(&b"10\r\na short message.\r\n"[..]));
        assert!(out.is_empty());
    }
}

fn messages() -> impl Strategy<Value = Vec<Message>> {
    let data = prop_oneof![Just(0), Just(1), Just(300), Just(SPLICE_BYTES), Just(70_000)];
    let part = (0..4_u64, 0..3_u64, prop::collection::vec(data, 0..4), any::<u64>());
    prop::collection::vec(part, 1..12).prop_map(|parts| {
        let (mut term, mut index) = (0, 0);
        let build = |(skip, rise, data, commit): (u64, u64, Vec<usize>, u64)| {
            let log_term = term;
            // Mostly zero, so that most appends continue the last one.
            term += rise / 2;
            index += skip / 3;
            let make_entry = |(n, len)| Entry {
                data: Bytes::from(vec![n as u8; len]),
                ..entry(term, index + 1 + n as u64, b"")
            };
            let entries: Vec<_> = data.into_iter().enumerate().map(make_entry).collect();
            let message = append(term, index, log_term, entries, commit);
            index += message.entries.len() as u64;
            message
        };
        parts.into_iter().map(build).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn encoded_messages_are_decoded_from_parts_of_any_length(
        messages in messages(),
        cuts in prop::collection::vec(prop_oneof![0..20_usize, 0..200_000_usize], 0..30),
    ) {
        for kind in Kind::ALL {
            let bytes = encode_all(kind, &messages);
            prop_assert_eq!(&read(kind, &bytes, &cuts).unwrap(), &messages);
        }
    }

    #[test]
    fn decoder_does_not_panic_on_any_bytes(bytes in prop::collection::vec(any::<u8>(), 0..200), cut in 0..200_usize) {
        for kind in Kind::ALL {
            let _ = read(kind, &bytes, &[cut]);
        }
    }
}
