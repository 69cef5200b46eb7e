//! Calls that send messages until they are done or the page leaves.
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::Reply;
use crate::key::Key;
use crate::problem::{Problem, Result};
use crate::source::Source;

/// Browsers open at most six connections to a server. Streams must leave some for the other calls.
const STREAMS_MAX: usize = 5;

/// The request of a stream about a prefix.
#[derive(Deserialize)]
pub struct Below {
    pub prefix: Key,
}

pub struct Streams(Arc<Semaphore>);

/// The receiving end of a stream. It counts as open until this is dropped, so messages that wait for the page count too.
pub struct Messages {
    receiver: mpsc::Receiver<Value>,
    _permit: OwnedSemaphorePermit,
}

impl Messages {
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Value>> {
        self.receiver.poll_recv(context)
    }

    pub async fn next(&mut self) -> Option<Value> {
        self.receiver.recv().await
    }

    /// Returns the messages that need no waiting.
    pub fn waiting(&mut self) -> Vec<Value> {
        std::iter::from_fn(|| self.receiver.try_recv().ok()).collect()
    }
}

#[derive(Clone)]
pub struct Output(mpsc::Sender<Value>);

impl Output {
    /// Drops the message if the page is not ready for it.
    pub fn offer(&self, message: Value) {
        let _ = self.0.try_send(message);
    }

    pub fn is_open(&self) -> bool {
        !self.0.is_closed()
    }

    /// Waits until the page can take the message.
    pub async fn send(&self, message: Value) {
        // If the page has left, the task is about to be dropped.
        let _ = self.0.send(message).await;
    }
}

impl Streams {
    pub fn new() -> Streams {
        Streams(Arc::new(Semaphore::new(STREAMS_MAX)))
    }

    /// Runs `produce` in a task. If it fails, the problem is the last message.
    pub fn start<R: 'static>(
        &self,
        source: &Rc<Source>,
        request: R,
        produce: impl AsyncFnOnce(&Source, R, &Output) -> Result<()> + 'static,
    ) -> Result<Reply> {
        let permit = Arc::clone(&self.0).try_acquire_owned().map_err(|_| {
            Problem::new(
                StatusCode::TOO_MANY_REQUESTS,
                "Too many live views are open.",
                "Close another tab of this console.",
            )
        })?;

        let (sender, receiver) = mpsc::channel(1);
        let source = Rc::clone(source);
        let output = Output(sender);
        tokio::task::spawn_local(async move {
            let result = tokio::select! {
                result = produce(&source, request, &output) => result,
                () = output.0.closed() => Ok(()),
            };
            if let Err(problem) = result {
                output.send(json!(problem)).await;
            }
        });
        Ok(Reply::Stream(Messages { receiver, _permit: permit }))
    }
}
