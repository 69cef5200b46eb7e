//! Lease requests.

use bytes::Bytes;
use proto::etcdserverpb as pb;

use super::{header, kv_error};
use crate::lease::TTL_MAX;
use crate::{ApplyError, LeaseChange, Outcome, Response, RevokedKeys, Store, Version};

impl Store {
    pub(super) fn lease_grant(
        &mut self,
        r: &pb::LeaseGrantRequest,
        outcome: &mut Outcome,
    ) -> Result<Response, ApplyError> {
        let mut leases = self.shared.leases.lock();
        if r.id == 0 {
            return Err(ApplyError::LeaseNotFound);
        }
        if r.ttl > TTL_MAX {
            return Err(ApplyError::LeaseTtlTooLarge);
        }
        if leases.get(r.id).is_some() {
            return Err(ApplyError::LeaseExists);
        }

        let ttl = r.ttl.max(self.options.lease_ttl_min);
        leases.grant(r.id, ttl, &mut self.backend);
        drop(leases);

        outcome.leases.push(LeaseChange::Granted { id: r.id, ttl });
        let error = String::new();
        Ok(Response::LeaseGrant(pb::LeaseGrantResponse { header: self.header(), id: r.id, ttl, error }))
    }

    /// Deletes the lease and its attached keys in one transaction.
    pub(super) fn lease_revoke(&mut self, id: i64, outcome: &mut Outcome) -> Result<Response, ApplyError> {
        if self.shared.leases.lock().get(id).is_none() {
            return Err(ApplyError::LeaseNotFound);
        }

        let mut txn = self.kv.begin(&mut self.backend);
        let mut keys = RevokedKeys::default();
        let mut last = None;
        loop {
            let batch = first_batch(self.shared.leases.lock().keys_after(id, last.as_ref()));
            let Some(end) = batch.last() else { break };
            last = Some(end.clone());
            txn.delete_keys(&batch).map_err(kv_error)?;
            keys.count += batch.len();
            if keys.sample.is_empty() {
                keys.sample = batch;
            }
        }
        // A partial sample ends with the last key.
        if keys.count > keys.sample.len() {
            keys.sample.extend(last);
        }

        outcome.events = txn.finish();
        self.shared.leases.lock().remove(id, &mut self.backend);
        outcome.leases.push(LeaseChange::Revoked { id });
        Ok(Response::LeaseRevoke(
            pb::LeaseRevokeResponse { header: header(self.kv.current_revision()) },
            keys,
        ))
    }

    pub(super) fn lease_checkpoint(
        &mut self,
        r: &pb::LeaseCheckpointRequest,
        outcome: &mut Outcome,
    ) -> Response {
        let persist = self.options.lease_checkpoint_persist
            || self.members.cluster_version.is_some_and(|v| v >= Version::V3_6);
        let mut leases = self.shared.leases.lock();
        for checkpoint in &r.checkpoints {
            let id = checkpoint.id;
            let remaining_ttl = checkpoint.remaining_ttl;
            if leases.checkpoint(id, remaining_ttl, persist.then_some(&mut self.backend)) {
                outcome.leases.push(LeaseChange::Checkpointed { id, remaining_ttl });
            }
        }
        drop(leases);
        Response::LeaseCheckpoint(pb::LeaseCheckpointResponse { header: self.header() })
    }
}

/// Collects keys until their size exceeds [`RevokedKeys::SAMPLE_BYTES`]. A lease may have millions of keys, so they are
/// copied in batches.
fn first_batch(mut keys: impl Iterator<Item = Bytes>) -> Vec<Bytes> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes <= RevokedKeys::SAMPLE_BYTES
        && let Some(key) = keys.next()
    {
        bytes += key.len();
        batch.push(key);
    }
    batch
}
