//! Responses that are converted piece by piece equal those that `prost-reflect` converts as a whole.

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, SerializeOptions, Value};
use proto::etcdserverpb as pb;
use proto::methods::{DESCRIPTORS, Method};

use crate::json::{Progress, Responses};

fn random_message(rng: &mut Rng, descriptor: MessageDescriptor, depth: usize) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for field in descriptor.fields().filter(|_| depth < 6) {
        let count = rng.usize(0..=if field.is_list() { 3 } else { 1 });
        let mut values: Vec<_> = (0..count).map(|_| random_value(rng, field.kind(), depth)).collect();
        let value = if field.is_list() { Some(Value::List(values)) } else { values.pop() };
        value.into_iter().for_each(|value| message.set_field(&field, value));
    }
    message
}

fn random_value(rng: &mut Rng, kind: Kind, depth: usize) -> Value {
    let number = if rng.u8(..4) == 0 { 0 } else { rng.u64(..) >> rng.u32(..64) };
    match kind {
        Kind::Message(descriptor) => Value::Message(random_message(rng, descriptor, depth + 1)),
        Kind::Bytes => Value::Bytes((0..number % 9).map(|_| rng.u8(..)).collect()),
        Kind::String => Value::String((0..number % 5).map(|_| rng.char('\0'..='\u{100}')).collect()),
        Kind::Enum(_) => Value::EnumNumber((number % 5) as i32),
        Kind::Bool => Value::Bool(number != 0),
        Kind::Uint32 => Value::U32(number as u32),
        Kind::Uint64 => Value::U64(number),
        _ => Value::I64(number as i64),
    }
}

fn frame(message: &impl Message) -> Vec<u8> {
    [&[0], &u32::try_from(message.encoded_len()).unwrap().to_be_bytes()[..], &message.encode_to_vec()]
        .concat()
}

/// Converts messages that arrive in chunks of `chunk_bytes`, and pauses after as many bytes of output.
fn convert(method: Method, frames: &[u8], chunk_bytes: usize) -> Vec<String> {
    let (mut responses, mut chunks) = (Responses::new(method), frames.chunks(chunk_bytes));
    let (mut out, mut texts) = (Vec::new(), Vec::new());
    loop {
        let len_max = out.len() + chunk_bytes;
        match responses.write(&mut out, len_max).unwrap() {
            Progress::Paused => {}
            Progress::Complete => texts.push(String::from_utf8(std::mem::take(&mut out)).unwrap()),
            Progress::NeedsInput => match chunks.next() {
                Some(chunk) => responses.push(Bytes::copy_from_slice(chunk)),
                None => return texts,
            },
        }
    }
}

#[test]
fn all_responses_equal_those_of_the_library() {
    let (pool, mut rng) = (DescriptorPool::decode(DESCRIPTORS).unwrap(), Rng::with_seed(1));
    let options = SerializeOptions::new().use_proto_field_name(true);
    for method in Method::ALL.into_iter().filter(|method| !method.info().routes.is_empty()) {
        let descriptor = pool.get_message_by_name(method.info().response).unwrap();
        let (mut frames, mut expected) = (Vec::new(), Vec::new());
        for _ in 0..30 {
            let message = random_message(&mut rng, descriptor.clone(), 0);
            frames.extend(frame(&message));
            let mut text = Vec::new();
            message.serialize_with_options(&mut serde_json::Serializer::new(&mut text), &options).unwrap();
            expected.push(String::from_utf8(text).unwrap());
        }
        for chunk_bytes in [1, 37, 1 << 20] {
            assert_eq!(convert(method, &frames, chunk_bytes), expected, "{method:?}");
        }
    }
}

#[test]
fn deeply_nested_txn_is_converted() {
    let mut txn = pb::TxnResponse { succeeded: true, ..Default::default() };
    for _ in 0..256 {
        let response = Some(pb::response_op::Response::ResponseTxn(txn));
        txn = pb::TxnResponse { responses: vec![pb::ResponseOp { response }], ..Default::default() };
    }
    let expected = format!(
        r#"{}{{"succeeded":true}}{}"#,
        r#"{"responses":[{"response_txn":"#.repeat(256),
        "}]}".repeat(256)
    );
    assert_eq!(convert(Method::KvTxn, &frame(&txn), 4096), [expected]);
}

#[test]
fn gateway_has_the_51_routes_of_etcd() {
    let routes =
        Method::ALL.iter().flat_map(|method| method.info().routes.iter().map(move |route| (route, method)));
    assert_eq!(routes.filter(|(route, method)| Method::of_route(route) == Some(**method)).count(), 51);
}
