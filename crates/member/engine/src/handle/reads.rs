//! Serves linearizable reads in rounds: one read index request for all reads that wait.

use std::sync::Arc;
use std::time::{Duration, Instant};

use node::{Input, ProposalError};
use parking_lot::Mutex;
use raft::{Index, SoftState};
use replica::{ReadQueue, ReadRound};
use tokio::sync::{Notify, oneshot, watch};

use super::Engine;
use crate::status::{self, Status};
use crate::waiters::RequestResult;

/// Linearizable reads that wait for a quorum, and the task that serves them in rounds.
#[derive(Default)]
pub struct ReadRounds {
    queue: Mutex<ReadQueue<oneshot::Sender<Result<(), Status>>>>,
    arrived: Notify,
}

impl ReadRounds {
    /// Adds a read to the next round. The receiver gets the result of the round.
    pub(super) fn join(&self) -> oneshot::Receiver<Result<(), Status>> {
        let (sender, receiver) = oneshot::channel();
        self.queue.lock().push(sender);
        self.arrived.notify_one();
        receiver
    }

    /// Runs rounds whenever reads wait. Never returns, so that reads are also served while listeners are being closed.
    pub async fn run(engine: Arc<Engine>) {
        let mut sent_away = std::pin::pin!(engine.wait_falls_sick());
        loop {
            engine.reads.arrived.notified().await;
            let leader = engine.leadership.soft_state().leader;
            let Some(round) = engine.reads.queue.lock().start_round(leader) else { continue };
            let result = tokio::select! {
                biased;
                () = &mut sent_away => {
                    sent_away.set(engine.wait_falls_sick());
                    Err(status::SICK)
                }
                result = ReadRounds::complete(&engine, &round) => result,
            };
            for read in round.into_reads() {
                // The caller may no longer be waiting.
                let _ = read.send(result.clone());
            }
        }
    }

    /// Confirms leadership with a quorum, then waits until this member has applied the read index.
    async fn complete<T>(engine: &Engine, round: &ReadRound<T>) -> Result<(), Status> {
        let deadline = Instant::now() + engine.request_timeout;
        let mut changes = engine.leadership.subscribe();
        while Instant::now() < deadline {
            let pending = engine.waiters.register(&engine.ids).ok_or(status::TOO_MANY_REQUESTS)?;
            engine.push(Input::ReadIndex { id: pending.id() })?;
            tokio::select! {
                result = pending.wait() => match result {
                    RequestResult::ReadAt(index) => {
                        let time_left = deadline.saturating_duration_since(Instant::now());
                        let reached = engine.applied.wait_for_index(round.required_index(Index(index)).0);
                        return tokio::time::timeout(time_left, reached).await.map_err(|_| status::TIMEOUT);
                    }
                    RequestResult::Refused(ProposalError::Stopped) | RequestResult::Stopped => {
                        return Err(status::STOPPED);
                    }
                    _ => tokio::time::sleep(Duration::from_millis(20)).await,
                },
                // The node itself retries an unanswered read index request, so this task waits until the deadline.
                () = log_slow_read_index(pending.id(), deadline) => break,
                () = leader_lost(engine, &mut changes, round) => {
                    engine.stats.metrics.etcd_server_read_indexes_failed_total.inc();
                    return Err(status::LEADER_CHANGED);
                }
            }
        }
        logging::warning!(
            "timed out waiting for read index response (local node might have slow network)",
            "timeout" = engine.request_timeout
        );
        engine.stats.metrics.etcd_server_slow_read_indexes_total.inc();
        Err(status::TIMEOUT)
    }
}

/// Logs at intervals that a read index request is unanswered. Returns at the deadline.
async fn log_slow_read_index(id: u64, deadline: Instant) {
    const INTERVAL: Duration = Duration::from_millis(500);
    while Instant::now() + INTERVAL < deadline {
        tokio::time::sleep(INTERVAL).await;
        logging::warning!(
            "waiting for ReadIndex response took too long, retrying",
            "sent-request-id" = id,
            "retry-timeout" = INTERVAL
        );
    }
    tokio::time::sleep_until(deadline.into()).await;
}

/// Waits until the reads of a round must fail because the leader has changed. The node asks the successor, so they
/// get the time of an election.
async fn leader_lost<T>(engine: &Engine, changes: &mut watch::Receiver<SoftState>, round: &ReadRound<T>) {
    // The member owns the sender, so the wait cannot fail.
    let _ = changes.wait_for(|soft| round.has_lost_leader(soft.leader)).await;
    tokio::time::sleep(Duration::from_millis(2 * engine.config.election_ms)).await;
}
