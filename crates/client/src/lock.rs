//! Locks that are released when their guard is dropped.
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::Compare;

use crate::{Client, Error, QueueKey, Session, When};

/// A held lock. Dropping it releases the lock in the background. If that fails, the lock ends with its time to live.
#[must_use = "the lock is released when its guard is dropped"]
pub struct LockGuard {
    lease: Lease,
    key: QueueKey,
    /// The revision at which the key was found to be the oldest.
    acquired_revision: i64,
}

/// A session that ends when it is dropped.
struct Lease {
    session: Session,
    ttl: Duration,
}

impl Drop for Lease {
    fn drop(&mut self) {
        let revoke = self.session.end();
        let ttl = self.ttl;
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { tokio::time::timeout(ttl, revoke).await });
        }
    }
}

impl Client {
    /// Waits for the lock `name`, which is the same as that of `etcdctl lock`. If this process dies, the lock ends after
    /// `ttl`, in whole seconds. Dropping the future leaves the queue, so use `tokio::time::timeout` to limit the wait.
    ///
    /// # Errors
    /// A request has failed, or [`Error::SessionExpired`] if the lease has ended during the wait.
    pub async fn acquire(&self, name: impl AsRef<[u8]>, ttl: Duration) -> Result<LockGuard, Error> {
        self.acquire_with_value(name.as_ref(), Bytes::new(), ttl).await
    }

    /// Like [`Client::acquire`], with a value for the key in the queue.
    pub(crate) async fn acquire_with_value(
        &self,
        name: &[u8],
        value: Bytes,
        ttl: Duration,
    ) -> Result<LockGuard, Error> {
        let ttl = ttl.max(Duration::from_secs(1));
        let queue = async {
            let session = Session::open(self, ttl.as_secs().try_into().unwrap_or(i64::MAX)).await?;
            let lease = Lease { session, ttl };
            let key = lease.session.join(name, value).await?;
            Ok::<_, Error>((lease, key))
        };

        // The client's timeout applies until the wait for the holder begins.
        let (lease, key) = tokio::time::timeout(self.timeout.unwrap_or(Duration::MAX), queue)
            .await
            .map_err(|_| Error::Deadline)??;

        let header = tokio::select! {
            turn = lease.session.wait_for_turn(&key) => turn?,
            () = lease.session.expired() => return Err(Error::SessionExpired),
        };
        Ok(LockGuard { lease, key, acquired_revision: header.revision })
    }
}

impl LockGuard {
    /// Returns a condition that holds while this guard has the lock. A paused process can lose a lock without noticing,
    /// so only transactions with this condition are protected.
    #[must_use]
    pub fn is_held(&self) -> Compare {
        When::created_at(&self.key.key, self.key.revision)
    }

    /// Returns a number that is higher for each later holder of the lock. Send it with each write to another system, and
    /// let that system refuse numbers below the highest that it has seen. It can be compared with `ETCD_LOCK_REV` of
    /// `etcdctl lock`, and with the revision in `Mutex.Header` of Go's client.
    #[must_use]
    pub fn fencing_token(&self) -> i64 {
        self.acquired_revision
    }

    /// Waits until the lease of the lock has ended or could not be renewed in time.
    pub async fn lost(&self) {
        self.lease.session.expired().await;
    }

    /// Releases the lock, and waits for that.
    ///
    /// # Errors
    /// The request has failed. The lock then ends with its time to live.
    pub async fn release(self) -> Result<(), Error> {
        tokio::time::timeout(self.lease.ttl, self.lease.session.leave(&self.key))
            .await
            .map_err(|_| Error::Deadline)?
    }

    pub(crate) fn key(&self) -> &QueueKey {
        &self.key
    }

    pub(crate) fn session(&self) -> &Session {
        &self.lease.session
    }
}
