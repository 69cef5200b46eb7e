//! Transfers leadership, at the request of a client or before a stop.

use std::time::{Duration, Instant};

use golang::hex;
use node::Input;
use raft::MemberId;

use super::Engine;
use crate::grpc_status::{self, Status};

/// Time between a leadership transfer and the stop of the former leader, in ticks. During this time it forwards
/// proposals to the new leader.
const HANDOVER_TICKS: u32 = 3;
/// Interval at which a member that transfers leadership looks at its progress.
const SUCCESSOR_CHECK: Duration = Duration::from_millis(20);

impl Engine {
    /// Transfers leadership to the member `to`, and waits until it leads or declines.
    pub async fn transfer_leadership(&self, to: u64) -> Result<(), Status> {
        let former = self.leadership.soft_state().leader;
        let start = Instant::now();
        logging::info!(
            "leadership transfer starting",
            "local-member-id" = hex(self.id),
            "current-leader-member-id" = hex(former.0),
            "transferee-member-id" = hex(to)
        );

        let mut changes = self.leadership.subscribe();
        self.push(Input::TransferLeader { to: MemberId(to) })?;
        let moved = changes.wait_for(|soft| soft.leader == MemberId(to));
        tokio::select! {
            biased;
            _ = moved => {}
            () = self.wait_declined() => return Err(grpc_status::TRANSFER_DECLINED),
            () = tokio::time::sleep(self.request_timeout) => return Err(grpc_status::TIMEOUT_TRANSFER),
        }

        self.log_transfer(former.0, to, start);
        Ok(())
    }

    fn log_transfer(&self, former: u64, new: u64, start: Instant) {
        logging::info!(
            "leadership transfer finished",
            "local-member-id" = hex(self.id),
            "former-leader-member-id" = hex(former),
            "new-leader-member-id" = hex(new),
            "took" = start.elapsed()
        );
    }

    /// Returns if a transfer that has just begun is canceled well before Raft would abort it.
    async fn wait_declined(&self) {
        let until = Instant::now() + Duration::from_millis(self.config.election_ms / 2);
        let is_canceled = |status: node::Status| status.leader == status.id && status.transferee.is_none();
        while Instant::now() < until {
            tokio::time::sleep(SUCCESSOR_CHECK).await;
            if self.node_status().await.is_ok_and(is_canceled) && Instant::now() < until {
                return;
            }
        }
        std::future::pending().await
    }

    /// Transfers leadership to another voter before a planned stop, so that clients do not have to wait for an
    /// election.
    pub async fn hand_over_leadership(&self) {
        let soft = self.leadership.soft_state();
        // The push fails only if the node has stopped, and then there is no leadership to transfer.
        let _ = self.push(Input::HandOver);

        let local = hex(self.id);
        let leader = hex(soft.leader.0);
        if soft.leader.0 != self.id {
            logging::info!(
                "skipped leadership transfer; local server is not leader",
                "local-member-id" = local,
                "current-leader-member-id" = leader
            );
            return;
        }
        if self.store.members().voters().count() <= 1 {
            logging::info!(
                "skipped leadership transfer for single voting member cluster",
                "local-member-id" = local,
                "current-leader-member-id" = leader
            );
            return;
        }

        let moved = self.move_leadership().await;
        if moved.is_ok() {
            // Followers may have sent proposals before they knew the new leader. These are still forwarded.
            tokio::time::sleep(self.config.tick() * HANDOVER_TICKS).await;
        }
        if let Err(status) = moved {
            logging::warning!(
                "leadership transfer failed",
                "local-member-id" = local,
                "error" = status.message.as_ref()
            );
            // The stop must wait for the disk anyway. Until the disk responds, this member keeps the leases alive.
            if self.stats.disk_fault(self.config.election_ms).is_some()
                && let Ok(node) = self.node_status().await
                && node.leader == node.id
            {
                let _ = self.wait_synced(node.last_index.0).await;
            }
        }
    }

    /// Waits until the successor that the node has chosen leads.
    async fn move_leadership(&self) -> Result<(), Status> {
        let start = Instant::now();
        let tick = self.config.tick();
        let mut offered_at = start;

        // Raft aborts a transfer after one election timeout.
        while start.elapsed() < Duration::from_millis(self.config.election_ms) + tick {
            let node = self.node_status().await?;
            if node.leader != node.id && !node.leader.is_none() {
                self.log_transfer(self.id, node.leader.0, start);
                return Ok(());
            }

            if !node.transferee.is_none() || node.leader.is_none() {
                offered_at = Instant::now();
            }

            // After a refusal, the node asks the next voter within a tick.
            let has_peer = node.conf_state.voters.iter().any(|id| self.peers.active_since(*id).is_some());
            if !has_peer || offered_at.elapsed() > tick + SUCCESSOR_CHECK {
                return Err(grpc_status::UNHEALTHY);
            }
            tokio::time::sleep(SUCCESSOR_CHECK).await;
        }
        Err(grpc_status::TIMEOUT_TRANSFER)
    }
}
