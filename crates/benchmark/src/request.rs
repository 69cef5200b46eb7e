//! Requests sent by the loads.
use bytes::Bytes;
use fastrand::Rng;
use prost::Message;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, ResponseHeader};

use crate::Result;

pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const TXN: &str = "/etcdserverpb.KV/Txn";
pub const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
pub const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
pub const LEASE_REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Default of the server's `--max-txn-ops`.
pub const TXN_OPS_MAX: usize = 128;

/// Returns a random key of 8 to 32 letters and digits.
pub fn random_key(random: &mut Rng) -> Bytes {
    (0..random.usize(8..=32)).map(|_| random.alphanumeric() as u8).collect()
}

/// Returns an incompressible value.
pub fn value(bytes: usize) -> Bytes {
    let mut random = Rng::with_seed(bytes as u64);
    (0..bytes).map(|_| random.u8(..)).collect()
}

/// Keys `prefix/00…n`.
#[derive(Clone, Copy)]
pub struct NumberedKeys {
    pub prefix: &'static str,
    /// Length of a key.
    pub bytes: usize,
}

impl NumberedKeys {
    pub fn key(self, number: u64) -> Bytes {
        let digits = self.bytes - self.prefix.len() - 1;
        format!("{}/{number:0digits$}", self.prefix).into()
    }

    /// Returns a key greater than all of these keys.
    pub fn end(self) -> Bytes {
        format!("{}0", self.prefix).into()
    }
}

pub fn put(key: Bytes, value: &Bytes, out: &mut Vec<u8>) {
    push(&PutRequest { key, value: value.clone(), ..PutRequest::default() }, out);
}

/// Returns a put for a transaction.
pub fn put_op(key: Bytes, value: Bytes) -> RequestOp {
    RequestOp { request: Some(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })) }
}

pub fn get(key: Bytes, serializable: bool, out: &mut Vec<u8>) {
    push(&RangeRequest { key, serializable, ..RangeRequest::default() }, out);
}

pub fn push(message: &impl Message, out: &mut Vec<u8>) {
    out.extend_from_slice(&message.encode_to_vec());
}

/// Returns the revision of a response.
pub fn revision(header: Option<ResponseHeader>) -> Result<i64> {
    Ok(header.ok_or("the response has no header")?.revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_keys_are_sorted_and_below_the_end() {
        let keys = NumberedKeys { prefix: "large", bytes: 32 };
        assert_eq!(keys.key(7).len(), 32);
        assert!(keys.key(9) < keys.key(10));
        assert!(keys.key(999_999) < keys.end());
    }

    #[test]
    fn random_keys_have_8_to_32_bytes() {
        let mut random = Rng::with_seed(1);
        let lengths: Vec<usize> = (0..1000).map(|_| random_key(&mut random).len()).collect();
        assert_eq!((lengths.iter().min(), lengths.iter().max()), (Some(&8), Some(&32)));
    }
}
