//! Serves linearizable reads in rounds: one read index request for all reads that wait. Rounds overlap.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::stream::{FuturesUnordered, StreamExt};
use node::{Input, ProposalError};
use parking_lot::Mutex;
use raft::{Index, SoftState};
use replica::{ReadQueue, ReadRound};
use tokio::sync::{Notify, oneshot, watch};

use super::Engine;
use crate::grpc_status::{self, Status};
use crate::waiters::RequestResult;

/// While this many reads are in progress, further ones gather for [`GATHER_TIME`] to share a round.
const BUSY_READS: usize = 4;
const GATHER_TIME: Duration = Duration::from_millis(1);
/// Limit on the rounds in progress.
const ROUNDS_MAX: usize = 256;
/// Pause before a refused read index request is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

type Waiter = oneshot::Sender<Result<(), Status>>;

/// Linearizable reads that wait for a quorum, and the task that serves them in rounds.
#[derive(Default)]
pub struct ReadRounds {
    queue: Mutex<ReadQueue<Waiter>>,
    arrived: Notify,
    /// Held by one round at a time, which reports delays for all. As in Go etcd, only that round fails with its leader.
    reporter: tokio::sync::Mutex<()>,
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
        let mut rounds = FuturesUnordered::new();
        let mut in_progress = 0;
        let mut has_waiting = false;
        let mut gathered = std::pin::pin!(tokio::time::sleep(Duration::ZERO));

        loop {
            let may_start = has_waiting && rounds.len() < ROUNDS_MAX;
            tokio::select! {
                biased;
                Some(served) = rounds.next() => in_progress -= served,
                () = engine.reads.arrived.notified(), if !has_waiting => has_waiting = true,
                () = async { if in_progress >= BUSY_READS { gathered.as_mut().await } }, if may_start => {
                    has_waiting = false;
                    let leader = engine.leadership.soft_state().leader;
                    let Some(round) = engine.reads.queue.lock().start_round(leader) else { continue };
                    in_progress += round.read_count();
                    if in_progress >= BUSY_READS {
                        gathered.as_mut().reset(tokio::time::Instant::now() + GATHER_TIME);
                    }
                    rounds.push(ReadRounds::serve(&engine, round));
                }
            }
        }
    }

    /// Answers the reads of a round, and returns their number.
    async fn serve(engine: &Engine, round: ReadRound<Waiter>) -> usize {
        let result = tokio::select! {
            biased;
            result = ReadRounds::complete(engine, &round) => result,
            () = engine.wait_falls_sick() => Err(grpc_status::SICK),
        };

        let count = round.read_count();
        for read in round.into_reads() {
            // The caller may no longer be waiting.
            let _ = read.send(result.clone());
        }
        count
    }

    /// Confirms leadership with a quorum, then waits until this member has applied the read index.
    async fn complete<T>(engine: &Engine, round: &ReadRound<T>) -> Result<(), Status> {
        let deadline = Instant::now() + engine.request_timeout;
        let mut changes = engine.leadership.subscribe();
        let reporter = engine.reads.reporter.try_lock();

        while Instant::now() < deadline {
            let pending = engine
                .waiters
                .register(&engine.ids)
                .ok_or_else(|| engine.stats.overloaded(crate::request_limits::ACTIVE_REQUESTS))?;
            for input in engine.raft.step_on_caller(vec![Input::ReadIndex { id: pending.id() }], false) {
                engine.push(input)?;
            }

            tokio::select! {
                result = pending.wait() => match result {
                    RequestResult::ReadAt(index) => {
                        let time_left = deadline.saturating_duration_since(Instant::now());
                        let reached = engine.applied.wait_for_index(round.required_index(Index(index)).0);
                        return tokio::time::timeout(time_left, reached).await.map_err(|_| grpc_status::TIMEOUT);
                    }
                    RequestResult::Refused(ProposalError::Stopped) | RequestResult::Stopped => {
                        return Err(grpc_status::STOPPED);
                    }
                    _ => tokio::time::sleep(RETRY_PAUSE).await,
                },
                // The node itself retries an unanswered read index request, so this task waits until the deadline.
                () = log_slow_read_index(reporter.is_ok().then(|| pending.id()), deadline) => break,
                () = leader_lost(engine, &mut changes, round), if reporter.is_ok() => {
                    engine.stats.metrics.etcd_server_read_indexes_failed_total.inc();
                    return Err(grpc_status::LEADER_CHANGED);
                }
            }
        }

        if reporter.is_ok() {
            logging::warning!(
                "timed out waiting for read index response (local node might have slow network)",
                "timeout" = engine.request_timeout
            );
            engine.stats.metrics.etcd_server_slow_read_indexes_total.inc();
        }
        Err(grpc_status::TIMEOUT)
    }
}

/// Logs at intervals that the read index request `id` is unanswered. Returns at the deadline.
async fn log_slow_read_index(id: Option<u64>, deadline: Instant) {
    const INTERVAL: Duration = Duration::from_millis(500);
    while let Some(id) = id
        && Instant::now() + INTERVAL < deadline
    {
        tokio::time::sleep(INTERVAL).await;
        logging::warning!(
            "waiting for ReadIndex response took too long, retrying",
            "sent-request-id" = id,
            "retry-timeout" = INTERVAL
        );
    }
    tokio::time::sleep_until(deadline.into()).await;
}

/// Waits until the reads of a round must fail because the leader has changed. The node repeats the request with the new
/// leader, so the reads get the time of an election first.
async fn leader_lost<T>(engine: &Engine, changes: &mut watch::Receiver<SoftState>, round: &ReadRound<T>) {
    // The member owns the sender, so the wait cannot fail.
    let _ = changes.wait_for(|soft| round.has_lost_leader(soft.leader)).await;
    tokio::time::sleep(Duration::from_millis(2 * engine.config.election_ms)).await;
}
