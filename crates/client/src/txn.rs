//! A builder for transactions.
use std::cmp::Ordering;

use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

use crate::kv::bytes;
use crate::range;

/// A transaction: `Txn::new().when(When::absent("k")).then(Op::put("k", "v")).otherwise(Op::get("k"))`.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Txn(TxnRequest);

impl Txn {
    /// Returns a transaction without conditions and operations.
    pub fn new() -> Txn {
        Txn::default()
    }

    /// Adds a condition, such as one of [`When`].
    pub fn when(mut self, condition: Compare) -> Txn {
        self.0.compare.push(condition);
        self
    }

    /// Adds an operation, such as one of [`Op`], for the case that all conditions hold.
    pub fn then(mut self, operation: Request) -> Txn {
        self.0.success.push(RequestOp { request: Some(operation) });
        self
    }

    /// Adds an operation for the case that a condition does not hold.
    pub fn otherwise(mut self, operation: Request) -> Txn {
        self.0.failure.push(RequestOp { request: Some(operation) });
        self
    }
}

impl From<Txn> for TxnRequest {
    fn from(txn: Txn) -> TxnRequest {
        txn.0
    }
}

/// The common conditions of a [`Txn`].
#[non_exhaustive]
pub struct When;

impl When {
    /// The key does not exist.
    pub fn absent(key: impl AsRef<[u8]>) -> Compare {
        When::created_at(key, 0)
    }

    /// The key exists.
    pub fn present(key: impl AsRef<[u8]>) -> Compare {
        When::compare(key, Ordering::Greater, TargetUnion::CreateRevision(0))
    }

    /// The key has this value.
    pub fn value_is(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Compare {
        When::compare(key, Ordering::Equal, TargetUnion::Value(bytes(value)))
    }

    /// The key was created at this revision.
    pub fn created_at(key: impl AsRef<[u8]>, revision: i64) -> Compare {
        When::compare(key, Ordering::Equal, TargetUnion::CreateRevision(revision))
    }

    /// The key was last written at this revision.
    pub fn modified_at(key: impl AsRef<[u8]>, revision: i64) -> Compare {
        When::compare(key, Ordering::Equal, TargetUnion::ModRevision(revision))
    }

    /// A field of the key is less than, equal to or greater than `operand`.
    pub fn compare(key: impl AsRef<[u8]>, order: Ordering, operand: TargetUnion) -> Compare {
        let result = match order {
            Ordering::Less => CompareResult::Less,
            Ordering::Equal => CompareResult::Equal,
            Ordering::Greater => CompareResult::Greater,
        };
        let target = match operand {
            TargetUnion::Version(_) => CompareTarget::Version,
            TargetUnion::CreateRevision(_) => CompareTarget::Create,
            TargetUnion::ModRevision(_) => CompareTarget::Mod,
            TargetUnion::Value(_) => CompareTarget::Value,
            TargetUnion::Lease(_) => CompareTarget::Lease,
        };
        Compare {
            result: result.into(),
            target: target.into(),
            key: bytes(key),
            target_union: Some(operand),
            ..Compare::default()
        }
    }
}

/// The common operations of a [`Txn`].
#[non_exhaustive]
pub struct Op;

impl Op {
    /// Writes a key.
    pub fn put(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Request {
        Op::put_with_lease(key, value, 0)
    }

    /// Writes a key that is deleted when the lease ends.
    pub fn put_with_lease(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) -> Request {
        Request::RequestPut(PutRequest {
            key: bytes(key),
            value: bytes(value),
            lease,
            ..PutRequest::default()
        })
    }

    /// Reads a key.
    pub fn get(key: impl AsRef<[u8]>) -> Request {
        Request::RequestRange(range::key(bytes(key)))
    }

    /// Deletes a key.
    pub fn delete(key: impl AsRef<[u8]>) -> Request {
        Request::RequestDeleteRange(DeleteRangeRequest { key: bytes(key), ..Default::default() })
    }
}
