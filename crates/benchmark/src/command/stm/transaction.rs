//! A transaction of `benchmark stm`, as a sequence of requests.
use bytes::Bytes;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse,
};

use super::Settings;

/// The current transaction of a client.
#[derive(Default)]
pub struct Transaction {
    keys: Vec<Bytes>,
    /// Revision of the last change of each key that has been read. 0 if there is no such key.
    read: Vec<i64>,
    /// Revision of the store at the first read.
    revision: i64,
    is_committing: bool,
}

impl Transaction {
    /// Creates a transaction that reads `keys`.
    pub fn new(keys: Vec<Bytes>) -> Transaction {
        Transaction { keys, ..Transaction::default() }
    }

    /// Returns the request that reads the next key, or else the one that commits.
    pub fn next(&mut self, settings: &Settings) -> TxnRequest {
        self.is_committing = self.read.len() == self.keys.len();
        if self.is_committing {
            return self.commit(settings);
        }
        let is_first = self.read.is_empty();
        let range = RangeRequest {
            key: self.keys[self.read.len()].clone(),
            serializable: !settings.is_serializable || !is_first,
            revision: if settings.is_serializable && !is_first { self.revision } else { 0 },
            ..RangeRequest::default()
        };
        TxnRequest { success: vec![operation(Request::RequestRange(range))], ..TxnRequest::default() }
    }

    fn commit(&self, settings: &Settings) -> TxnRequest {
        let written = &self.keys[..settings.writes];
        let mut compare = Vec::new();
        if settings.checks_reads {
            let reads = self.keys.iter().zip(&self.read);
            compare.extend(
                reads.map(|(key, revision)| compare_mod_revision(key, CompareResult::Equal, *revision)),
            );
        }
        if settings.checks_writes {
            compare.extend(
                written.iter().map(|key| compare_mod_revision(key, CompareResult::Less, self.revision + 1)),
            );
        }

        let put = |key: &Bytes| {
            let key = key.clone();
            let value = settings.value.clone();
            operation(Request::RequestPut(PutRequest { key, value, ..PutRequest::default() }))
        };
        // In case of a conflict, the response has the keys for the next attempt.
        let get = |key: &Bytes| {
            operation(Request::RequestRange(RangeRequest { key: key.clone(), ..RangeRequest::default() }))
        };
        let failure = if settings.is_serializable { self.keys.iter().map(get).collect() } else { Vec::new() };
        TxnRequest { compare, success: written.iter().map(put).collect(), failure }
    }

    /// Handles the response to the last request. Returns whether the transaction has committed.
    pub fn handle(&mut self, response: &TxnResponse, settings: &Settings) -> bool {
        let revisions = response.responses.iter().map(last_change);
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        if !self.is_committing {
            if self.read.is_empty() {
                self.revision = revision;
            }
            self.read.extend(revisions);
        } else if response.succeeded {
            return true;
        } else if settings.is_serializable {
            self.read = revisions.collect();
            self.revision = revision;
        } else {
            self.read.clear();
        }
        false
    }
}

fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Compares the revision of the last change of a key.
fn compare_mod_revision(key: &Bytes, result: CompareResult, revision: i64) -> Compare {
    Compare {
        result: result as i32,
        target: CompareTarget::Mod as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    }
}

/// Returns the revision of the last change of the key that an operation has read.
fn last_change(response: &ResponseOp) -> i64 {
    match &response.response {
        Some(Response::ResponseRange(range)) => range.kvs.first().map_or(0, |kv| kv.mod_revision),
        _ => 0,
    }
}
