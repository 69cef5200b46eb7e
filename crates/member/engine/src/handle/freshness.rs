//! The waits before a leader answers from its own state. Followers can apply and acknowledge an entry before a leader
//! with a slow disk has synced it, and a leader can be deposed without knowing it (docs/decisions/0031).
//!
//! Each wait fails after the request timeout.

use node::Input;
use raft::Role;
use replica::Confirmation;

use super::Engine;
use crate::grpc_status::{self, Status};
use crate::waiters::RequestResult;

impl Engine {
    /// Returns the index up to which the WAL has the committed entries durably.
    pub fn synced_index(&self) -> u64 {
        self.synced.get().0
    }

    /// Waits until the WAL has the applied entry at `index`. Before that, no file may refer to it.
    pub async fn wait_synced(&self, index: u64) -> Result<(), Status> {
        let synced = async {
            while self.synced.get().0 < index {
                tokio::time::sleep(crate::thread::synced::POLL_INTERVAL).await;
            }
        };
        tokio::time::timeout(self.request_timeout, synced).await.map_err(|_| grpc_status::TIMEOUT)
    }

    /// Runs `wait` while this member leads. Returns `None` if it does not.
    async fn while_leading<T>(
        &self,
        wait: impl Future<Output = Result<T, Status>>,
    ) -> Result<Option<T>, Status> {
        let mut changes = self.leadership.subscribe();
        tokio::select! {
            biased;
            _ = changes.wait_for(|soft| soft.role != Role::Leader) => Ok(None),
            result = tokio::time::timeout(self.request_timeout, wait) => match result {
                Ok(Err(status)) if status == grpc_status::LEADER_CHANGED => Ok(None),
                Ok(result) => result.map(Some),
                Err(_) => Err(grpc_status::TIMEOUT),
            },
        }
    }

    /// Does a linearizable read if this member leads. Returns false if it does not.
    pub async fn linearize_as_leader(&self) -> Result<bool, Status> {
        Ok(self.while_leading(self.linearize()).await?.is_some())
    }

    /// Asks a quorum whether this member still leads. Unlike a linearizable read, this does not wait for the disk or the
    /// apply thread. Returns `None` if there is no confirmation.
    pub async fn ask_quorum(&self) -> Result<Option<Confirmation>, Status> {
        if self.leadership.allows_local_reads(self.applied.index()) {
            return Ok(Some(Confirmation::Applied));
        }

        let asked = self.while_leading(async {
            let Some(pending) = self.waiters.register(&self.ids) else { return Ok(None) };
            self.push(Input::ConfirmLeader { id: pending.id() })?;
            match pending.wait().await {
                RequestResult::ReadAt(_) => Ok(Some(Confirmation::Quorum(self.leadership.soft_state().term))),
                RequestResult::Refused(_) => Ok(None),
                RequestResult::Stopped => Err(grpc_status::STOPPED),
                RequestResult::TimedOut => Err(grpc_status::TIMEOUT),
                RequestResult::Applied(_) => Err(grpc_status::UNEXPECTED_RESULT),
            }
        });
        Ok(asked.await?.flatten())
    }

    /// Waits until a leader has applied all that it has committed. This needs no quorum, so that snapshots and hashes
    /// remain available in an outage.
    pub async fn catch_up_as_leader(&self) -> Result<(), Status> {
        self.apply_as_leader(self.node_status().await?.committed.0).await
    }

    /// Waits until a leader has applied the entry at `index`, even if it resigns meanwhile.
    pub async fn apply_as_leader(&self, index: u64) -> Result<(), Status> {
        if !self.leadership.is_leader() {
            return Ok(());
        }
        let applied = self.applied.wait_for_index(index);
        tokio::time::timeout(self.request_timeout, applied).await.map_err(|_| grpc_status::TIMEOUT)
    }
}
