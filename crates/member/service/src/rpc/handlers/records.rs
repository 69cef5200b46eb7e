//! The records of a long range, which are read from the store while the response is sent.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use engine::grpc_status::{self, IntoStatus, Status};
use grpc::message::{LazyRecords, Records};
use grpc::refusals::Refusals;
use mvcc::LazyRange;

struct StoredRecords {
    range: Box<LazyRange>,
    refusals: Arc<Refusals>,
}

/// Returns the records of `range` for a response.
pub fn of(range: Box<LazyRange>, refusals: Arc<Refusals>) -> Records {
    Records::Lazy(Box::new(StoredRecords { range, refusals }))
}

impl LazyRecords for StoredRecords {
    fn remaining(&self) -> usize {
        self.range.len()
    }

    fn encoded_len(&self) -> usize {
        self.range.encoded_len()
    }

    fn last_key(&self) -> Option<Bytes> {
        self.range.last_key().cloned()
    }

    fn read(&mut self, out: &mut BytesMut, until: usize) -> Result<(), Status> {
        self.range.read(out, until).map_err(|error| read_error(&error, &self.refusals))
    }

    fn fork(&self) -> Box<dyn LazyRecords> {
        Box::new(StoredRecords { range: self.range.clone(), refusals: self.refusals.clone() })
    }
}

/// Returns the status for a list that could not be read to the end.
fn read_error(error: &mvcc::Error, refusals: &Refusals) -> Status {
    match error {
        mvcc::Error::Compacted => {
            refusals.add(engine::request_limits::SLOW_READER, None);
            grpc_status::COMPACTED_WHILE_SENT
        }
        error => {
            logging::error!(
                "failed to read a record while streaming a range response",
                "error" = error.to_string()
            );
            error.clone().into_status()
        }
    }
}

#[cfg(test)]
mod tests {
    use grpc::message::Message;
    use grpc::response_body::Body;
    use http::HeaderValue;

    use super::*;

    #[test]
    fn list_with_a_read_error_ends_with_an_error_status() {
        let disk = std::sync::Arc::new(disk::MemDisk::new(0));
        let path = std::path::Path::new("/db");
        let mut backend = backend::Backend::open(disk, path, backend::Options::default()).unwrap();
        let mut kv = mvcc::Kv::open(&mut backend).unwrap();
        for n in 0..1000 {
            let mut txn = kv.begin(&mut backend);
            txn.put(format!("{n:03}").into(), vec![b'v'; 300].into(), 0).unwrap();
            txn.finish();
        }
        for lost in [false, true] {
            if lost {
                backend.commit().unwrap();
                backend.delete(backend::Bucket::Key, &mvcc::Revision::new(502, 0).to_bytes());
                backend.commit().unwrap();
            }
            let query = mvcc::RangeQuery::range("0", "\0");
            let records = of(Box::new(kv.reader(&backend).lazy_range(&query).unwrap()), Arc::default());
            let message =
                Message::List { head: Bytes::new(), records, tail: Bytes::from_static(b"\x20\x01") };
            let announced = 5 + message.encoded_len();
            let mut body = Body::unary(message);
            let sent: usize = std::iter::from_fn(|| body.next_chunk()).map(|piece| piece.len()).sum();
            assert_eq!(sent == announced, !lost);
            assert!(0 < sent && sent <= announced);
            let status = body.error_trailers().map(|trailers| trailers["grpc-status"].clone());
            assert_eq!(status, lost.then(|| HeaderValue::from_static("2")));
        }
    }
}
