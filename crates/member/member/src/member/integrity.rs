//! The states that this member has pinned for comparisons, and what it knows about its own data.
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raft::Index;
use replica::{Database, PinRequest, Pinned};
use store::Digest;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::time::Instant;

use super::Member;
use crate::peer::comparison::{APPLY_WAIT, ENTRY_WAIT, Local, PinResponse, Status, digest_timeout};
use crate::thread::jobs;

/// The state of comparisons and repairs.
pub struct Integrity {
    /// Has the standing of this member.
    pub database: Database,
    /// Index of the last comparison that had a result, and whether the member was intact.
    pub compared: Mutex<Option<(Index, bool)>>,
    /// Number of requests for a comparison.
    pub requested: watch::Sender<u64>,
    /// Number of those requests after which a comparison has begun and ended.
    pub served: watch::Sender<u64>,
    /// Whether this member is about to stop for a repair.
    pub claims_turn: AtomicBool,
    /// Notified when the member must stop for a repair.
    pub needs_repair: Notify,
    /// Permits one copy of the database at a time.
    pub copies: Arc<Semaphore>,
    /// The state that each member has asked for last.
    pins: Mutex<HashMap<u64, Pin>>,
}

struct Pin {
    index: Index,
    expires: Instant,
    pinned: Arc<Pinned>,
}

impl Integrity {
    pub fn new(database: Database) -> Integrity {
        Integrity {
            database,
            compared: Mutex::default(),
            requested: watch::Sender::new(0),
            served: watch::Sender::new(0),
            claims_turn: AtomicBool::new(false),
            needs_repair: Notify::new(),
            copies: Arc::new(Semaphore::new(1)),
            pins: Mutex::default(),
        }
    }

    /// Asks for a comparison. Returns the value that [`Integrity::served`] reaches afterwards.
    pub fn request_comparison(&self) -> u64 {
        self.requested.send_modify(|count| *count += 1);
        *self.requested.borrow()
    }

    /// Returns the state that is pinned at `index` for `member`, and releases it unless `keep` returns true.
    pub fn take(&self, member: u64, index: Index, keep: fn(&Pinned) -> bool) -> Option<Arc<Pinned>> {
        let mut pins = self.pins.lock();
        let pinned = pins.get(&member).filter(|pin| pin.index == index)?.pinned.clone();
        if !keep(&pinned) {
            pins.remove(&member);
        }
        Some(pinned)
    }

    /// Releases the state that is pinned for `member`.
    pub fn release(&self, member: u64) {
        self.pins.lock().remove(&member);
    }

    /// Releases the states that were not used in time, so that their pages can be reused.
    pub fn release_expired(&self) {
        self.pins.lock().retain(|_, pin| pin.expires > Instant::now());
    }
}

impl Member {
    /// Passes the standing of this member to its node and its metrics.
    pub fn publish_standing(&self) {
        let standing = self.integrity.database.standing();
        self.stats.metrics.balsa_data_damaged.set_bool(standing.is_damaged);
        self.stats.metrics.balsa_data_disputed.set_bool(standing.is_disputed());
        self.raft.push(jobs::Raft::Input(node::Input::Suspect { is_suspect: standing.is_suspect() }));
    }

    /// Pins the state at `index` for a comparison that `member` runs.
    pub async fn pin_for(&self, member: u64, index: Index, with_copy: bool) -> PinResponse {
        self.integrity.release(member);
        if with_copy && self.integrity.database.standing().opponents.contains_key(&member) {
            let database = self.integrity.database.clone();
            // The comparison reports an error, and publishes the new standing.
            let _ = self.background.run(move || database.record_concession(member)).await;
            self.integrity.request_comparison();
        }
        let (sender, receiver) = oneshot::channel();
        let deliver = Box::new(move |pinned| drop(sender.send(pinned)));
        // If the member stops, the request is dropped, which ends the wait.
        let _ = self.apply.push(jobs::Apply::Pin(PinRequest { member, index, with_copy, deliver }));
        let timeout = async {
            tokio::time::sleep(ENTRY_WAIT).await;
            if self.leadership.commit_index() >= index.0 {
                tokio::time::sleep(APPLY_WAIT).await;
            }
        };
        let pinned = tokio::select! {
            pinned = receiver => pinned.ok().map(Arc::new),
            () = timeout => None,
            () = self.wait_stopping() => None,
        };
        let is_pinned = pinned.is_some();
        if let Some(pinned) = pinned {
            let mut expires = Instant::now() + 2 * APPLY_WAIT;
            if with_copy {
                expires += digest_timeout(self.store.size_bytes());
            }
            self.integrity.pins.lock().insert(member, Pin { index, expires, pinned });
        }
        PinResponse { is_pinned, applied: self.store.applied_index() }
    }

    /// Hashes the state of [`Member::pin_for`]. Returns `None` if it is unavailable, and an error if it is damaged.
    pub async fn digest_for(&self, member: u64, index: Index) -> Option<Result<Digest, String>> {
        let pinned = self.integrity.take(member, index, |pinned| pinned.copy.is_some())?;
        let stop = self.stop.clone();
        let hashed = self.background.run_for(None, &self.background.digests, move |caller| {
            pinned.state.digest(&|| caller.is_canceled() || *stop.borrow())
        });
        let digest = hashed.await?;
        if digest.is_err() && member != self.id && !self.integrity.database.standing().is_damaged {
            self.integrity.request_comparison();
        }
        digest.map_err(|error| error.to_string()).transpose()
    }
}

impl Local for Member {
    fn status(&self) -> Status {
        let hashes = self.store.kv().compaction_hashes().into_iter();
        Status {
            id: self.id,
            standing: Some(self.integrity.database.standing()),
            claims_turn: self.integrity.claims_turn.load(Ordering::SeqCst),
            applied: self.store.applied_index(),
            size_bytes: self.store.size_bytes(),
            members: self.store.members().list.values().cloned().collect(),
            removed: self.store.members().removed.iter().copied().collect(),
            compactions: hashes.map(|kv| (kv.hash_revision, (kv.compact_revision, kv.hash))).collect(),
        }
    }

    async fn pin(&self, index: Index) -> PinResponse {
        self.pin_for(self.id, index, false).await
    }

    async fn digest(&self, index: Index) -> Option<Result<Digest, String>> {
        self.digest_for(self.id, index).await
    }
}
