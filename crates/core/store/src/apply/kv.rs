//! Put, Range, DeleteRange and Compaction.

use std::sync::Arc;

use bytes::Bytes;
use mvcc::{EventBatch, RangeQuery, WriteTxn};
use parking_lot::Mutex;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;

use super::{header, kv_error};
use crate::lease::LeaseTable;
use crate::{ApplyError, Outcome, Response, Store, range};

impl Store {
    pub(super) fn put(
        &mut self,
        r: &pb::PutRequest,
        needs_response: bool,
        outcome: &mut Outcome,
    ) -> Result<Response, ApplyError> {
        let mut write = self.begin();
        write.check_put(r)?;
        let response = write.put(r, needs_response)?;
        write.finish_request(outcome)?;
        Ok(Response::Put(response))
    }

    pub(super) fn delete_range(
        &mut self,
        r: &pb::DeleteRangeRequest,
        needs_response: bool,
        outcome: &mut Outcome,
    ) -> Result<Response, ApplyError> {
        let mut write = self.begin();
        let response = write.delete_range(r, needs_response)?;
        write.finish_request(outcome)?;
        Ok(Response::DeleteRange(response))
    }

    pub(super) fn range(&mut self, r: &pb::RangeRequest) -> Result<Response, ApplyError> {
        let mut write = self.begin();
        let response = write.range(&range::query(r))?;
        write.response_error.map_or(Ok(Response::Range(response)), Err)
    }

    pub(super) fn compact(&mut self, r: &pb::CompactionRequest) -> Result<Response, ApplyError> {
        self.kv.compact(&mut self.backend, r.revision).map_err(kv_error)?;
        let response = pb::CompactionResponse { header: self.header() };
        Ok(Response::Compaction { response, physical: r.physical, revision: r.revision })
    }

    pub(crate) fn begin(&mut self) -> StoreWrite<'_> {
        StoreWrite {
            txn: self.kv.begin(&mut self.backend),
            reads: 0,
            leases: &self.shared.leases,
            response_error: None,
        }
    }
}

/// A write transaction of the key-value store that also maintains the keys attached to leases.
pub(crate) struct StoreWrite<'a> {
    pub txn: WriteTxn<'a>,
    /// Number of reads for the operations so far. It includes skipped reads of previous records, which etcd counts.
    pub reads: u64,
    leases: &'a Mutex<LeaseTable>,
    /// Set once a record for the response was unreadable.
    response_error: Option<ApplyError>,
}

impl StoreWrite<'_> {
    /// Checks whether a put can be executed: its lease must exist, and so must the key if the put keeps its value or
    /// lease.
    pub fn check_put(&self, r: &pb::PutRequest) -> Result<(), ApplyError> {
        if r.lease != 0 && self.leases.lock().get(r.lease).is_none() {
            return Err(ApplyError::LeaseNotFound);
        }
        if (r.ignore_value || r.ignore_lease) && self.txn.get_indexed(&r.key).is_none() {
            return Err(ApplyError::KeyNotFound);
        }
        Ok(())
    }

    /// Executes a put that passed [`Self::check_put`].
    pub fn put(&mut self, r: &pb::PutRequest, needs_response: bool) -> Result<pb::PutResponse, ApplyError> {
        let mut value = r.value.clone();
        let mut lease = r.lease;
        let mut prev_kv = None;
        self.reads += u64::from(reads_previous(r));

        if r.ignore_value || r.ignore_lease {
            let old = self.get(&r.key)?;
            // The key can only be missing if an open-ended delete of the same txn removed it. etcd 3.7.1 panics on such
            // a txn. Balsa stores an empty value or no lease.
            if r.ignore_value {
                value = old.as_ref().map_or_else(Bytes::new, |old| old.value.clone());
            }
            if r.ignore_lease {
                lease = old.as_ref().map_or(0, |old| old.lease);
            }
            prev_kv = old.filter(|_| r.prev_kv);
        } else if r.prev_kv && needs_response {
            prev_kv = self.read_for_response(|write| write.get(&r.key))?;
        }

        let done = self.txn.put(r.key.clone(), value, lease).map_err(kv_error)?;
        if lease != 0 || done.previous_lease != 0 {
            self.leases.lock().move_key(&r.key, done.previous_lease, lease);
        }
        Ok(pb::PutResponse { header: header(done.revision), prev_kv })
    }

    pub fn delete_range(
        &mut self,
        r: &pb::DeleteRangeRequest,
        needs_response: bool,
    ) -> Result<pb::DeleteRangeResponse, ApplyError> {
        let mut prev_kvs = Vec::new();
        self.reads += u64::from(r.prev_kv);
        if r.prev_kv && needs_response {
            let query = RangeQuery::range(r.key.clone(), r.range_end.clone());
            prev_kvs = self.read_for_response(|write| write.read_range(&query))?.kvs;
        }

        let deleted = self.txn.delete_range(r.key.clone(), r.range_end.clone()).map_err(kv_error)?;
        for (key, lease) in deleted.leased() {
            self.leases.lock().move_key(key, lease, 0);
        }

        let response = pb::DeleteRangeResponse {
            header: header(self.txn.revision()),
            deleted: i64::try_from(deleted.len()).unwrap_or(i64::MAX),
            prev_kvs,
        };
        Ok(response)
    }

    pub fn range(&mut self, query: &RangeQuery) -> Result<pb::RangeResponse, ApplyError> {
        self.reads += 1;
        self.read_for_response(|write| write.read_range(query))
    }

    /// Runs a read on which no change depends. Other members skip it, so damage fails only the response.
    fn read_for_response<T: Default>(
        &mut self,
        read: impl FnOnce(&Self) -> Result<T, ApplyError>,
    ) -> Result<T, ApplyError> {
        match read(self) {
            Err(ApplyError::Fatal(crate::FatalKind::UnreadableRecord, damage)) => {
                self.response_error = Some(ApplyError::ResponseUnreadable(damage));
                Ok(T::default())
            }
            result => result,
        }
    }

    fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, ApplyError> {
        self.txn.get(key).map_err(kv_error)?.map(|record| decode(&record)).transpose()
    }

    fn read_range(&self, query: &RangeQuery) -> Result<pb::RangeResponse, ApplyError> {
        let result = self.txn.range(query).map_err(kv_error)?;
        range::response(result)
            .map_err(|e| ApplyError::Fatal(crate::FatalKind::UnreadableRecord, e.to_string()))
    }

    /// Makes the changes visible. An error means only that the response is incomplete: the changes remain.
    pub fn finish_request(mut self, outcome: &mut Outcome) -> Result<(), ApplyError> {
        let response_error = self.response_error.take();
        outcome.reads.operations = self.reads;
        outcome.events = self.finish();
        response_error.map_or(Ok(()), Err)
    }

    pub fn finish(self) -> Option<Arc<EventBatch>> {
        self.txn.finish()
    }
}

/// Returns whether a put needs the previous record of its key.
pub(crate) fn reads_previous(r: &pb::PutRequest) -> bool {
    r.prev_kv || r.ignore_value || r.ignore_lease
}

/// Decodes a stored record. Key and value share its memory.
pub(crate) fn decode(record: &Bytes) -> Result<KeyValue, ApplyError> {
    KeyValue::decode(record.clone()).map_err(|e| {
        ApplyError::Fatal(crate::FatalKind::UnreadableRecord, format!("stored record does not decode: {e}"))
    })
}
