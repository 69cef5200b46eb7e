//! Bodies of requests to the JSON gateway. The splitter finds the same objects however a body is cut, and each object is
//! refused or becomes a message that decodes.
#![no_main]

use libfuzzer_sys::fuzz_target;
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::methods::Method;
use service::json::{self, Splitter};

fn split(body: &[u8], chunk_bytes: usize) -> Vec<bytes::Bytes> {
    let (mut splitter, mut objects) = (Splitter::new(1 << 20), Vec::new());
    for chunk in body.chunks(chunk_bytes) {
        splitter.push(chunk);
        loop {
            match splitter.next_object() {
                Ok(Some(object)) => objects.push(object),
                Ok(None) => break,
                Err(_) => return objects,
            }
        }
    }
    objects
}

fuzz_target!(|input: &[u8]| {
    let [chunk_bytes, method, body @ ..] = input else { return };
    let objects = split(body, usize::from(*chunk_bytes) + 1);
    assert_eq!(objects, split(body, usize::MAX));
    let routed: Vec<_> = Method::ALL.into_iter().filter(|method| !method.info().routes.is_empty()).collect();
    for object in &objects {
        for method in [Method::KvTxn, Method::Watch, routed[usize::from(*method) % routed.len()]] {
            let Ok(request) = json::request(method, object) else { continue };
            assert!(request.ignored.to_string().bytes().all(|byte| (b' '..=b'~').contains(&byte)));
            match method {
                Method::KvTxn => {
                    let decoded = store::decode_txn(&request.frame.slice(5..));
                    assert!(!matches!(decoded, Err(store::DecodeTxnError::Malformed(_))));
                }
                Method::Watch => assert!(pb::WatchRequest::decode(&request.frame[5..]).is_ok()),
                _ => {}
            }
        }
    }
});
