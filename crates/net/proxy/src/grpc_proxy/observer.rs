//! Queues the responses to an observer of an election or of health. These calls are many and mostly idle, so they are
//! charged for what their clients have not read, instead of for a whole flow-control window.

use bytes::Bytes;
use client::relay::STREAM_WINDOW_BYTES;
use grpc::status::{Code, Status};
use tokio::sync::mpsc;

use super::budget::{Budget, Charge};
use super::upstream::Responses;

/// Estimated memory of a queued response without its bytes.
const ENTRY_BYTES: usize = 128;

const UNREAD: Status = Status::from_static(
    Code::Unavailable,
    "grpc-proxy: unread responses took too much memory; call again, and read faster",
);

type Entry = Result<(Bytes, [Charge; 2]), Status>;

/// The responses of a call. Dropping this cancels the call.
pub struct Observer(mpsc::UnboundedReceiver<Entry>);

impl Observer {
    pub fn start(responses: Responses, budget: Budget) -> Observer {
        let (queue, receiver) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let result = tokio::select! {
                result = fill(&queue, responses, &budget) => result,
                () = queue.closed() => return,
            };
            if let Err(status) = result {
                // The client may have left.
                let _ = queue.send(Err(status));
            }
        });
        Observer(receiver)
    }

    /// Returns the next message, or `None` after the status OK.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        Ok(self.0.recv().await.transpose()?.map(|(response, _)| response))
    }
}

async fn fill(
    queue: &mpsc::UnboundedSender<Entry>,
    mut responses: Responses,
    shared: &Budget,
) -> Result<(), Status> {
    let own = Budget::new(STREAM_WINDOW_BYTES as usize);
    while let Some(response) = responses.next().await? {
        // An empty queue always has space, so clients that read make progress whatever the others do.
        if own.is_exhausted() || (own.used_bytes() > 0 && shared.is_exhausted()) {
            shared.refusals.add(grpc::refusals::STALLED_CLIENT, None);
            return Err(UNREAD);
        }

        let charges = [&own, shared].map(|budget| budget.charge(ENTRY_BYTES + response.len()));
        if queue.send(Ok((response, charges))).is_err() {
            break;
        }
        tokio::task::yield_now().await;
    }
    Ok(())
}
