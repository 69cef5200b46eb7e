//! Read transactions for responses to slow clients, which may never read them.
//!
//! The pages and write buffers that a transaction can access cannot be reused. When later commits have replaced a large
//! part of the file, the committer therefore revokes the transaction, and its owner continues with a new one. This
//! limits the memory and file space retained by all such transactions together.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::bolt::Snapshot;
use crate::view::{CurrentView, ReadTx, Reader};

/// Transactions that are not revoked, by id.
#[derive(Default)]
pub(crate) struct Registry(Mutex<Transactions>);

#[derive(Default)]
struct Transactions {
    next: u64,
    by_id: BTreeMap<u64, ReadTx>,
}

/// Returns the limit for file space retained by revocable transactions, in bytes: an eighth of the file, between 4 MiB
/// and 64 MiB.
fn retained_bytes_max(file_bytes: u64) -> u64 {
    (file_bytes / 8).clamp(4 << 20, 64 << 20)
}

impl Registry {
    /// Revokes transactions that have retained too much since they began.
    pub(crate) fn revoke_before(&self, latest: &Snapshot) {
        let oldest = latest.turnover_bytes().saturating_sub(retained_bytes_max(latest.size()));
        let is_old = |tx: &ReadTx| tx.view.committed.turnover_bytes() < oldest;
        // Dropped after the lock is released, because freeing write buffers takes time.
        let mut revoked = Vec::new();
        self.0.lock().by_id.retain(|_, tx| {
            let old = is_old(tx);
            if old {
                revoked.push(tx.clone());
            }
            !old
        });
    }

    /// Revokes all transactions, because the file was replaced.
    pub(crate) fn revoke_all(&self) {
        let revoked = std::mem::take(&mut self.0.lock().by_id);
        drop(revoked);
    }
}

/// A read transaction that can be revoked while it is not in use.
pub struct RevocableTx {
    current: Arc<CurrentView>,
    id: u64,
}

impl Reader {
    /// Makes a transaction of this reader revocable.
    pub fn revocable(&self, tx: ReadTx) -> RevocableTx {
        let mut transactions = self.current.revocable.0.lock();
        let id = transactions.next;
        transactions.next += 1;
        transactions.by_id.insert(id, tx);
        RevocableTx { current: self.current.clone(), id }
    }
}

impl RevocableTx {
    /// Returns the transaction, which the caller must drop soon, and whether it is new. After a revocation, a new
    /// transaction begins with the latest state, in which earlier [`crate::ValueLocation`]s are invalid.
    pub fn get(&self) -> (ReadTx, bool) {
        if let Some(tx) = self.current.revocable.0.lock().by_id.get(&self.id) {
            return (tx.clone(), false);
        }
        let tx = ReadTx { view: self.current.view.read().clone() };
        self.current.revocable.0.lock().by_id.insert(self.id, tx.clone());
        (tx, true)
    }
}

impl Clone for RevocableTx {
    /// Returns a handle of the same transaction, which is revoked if this one is.
    fn clone(&self) -> RevocableTx {
        let mut transactions = self.current.revocable.0.lock();
        let id = transactions.next;
        transactions.next += 1;
        if let Some(tx) = transactions.by_id.get(&self.id).cloned() {
            transactions.by_id.insert(id, tx);
        }
        RevocableTx { current: self.current.clone(), id }
    }
}

impl Drop for RevocableTx {
    fn drop(&mut self) {
        let tx = self.current.revocable.0.lock().by_id.remove(&self.id);
        drop(tx);
    }
}
