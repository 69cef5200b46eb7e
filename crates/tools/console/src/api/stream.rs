//! Calls that send messages until they are done or the page leaves.
use std::rc::Rc;
use std::sync::Arc;

use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, mpsc};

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
        let (source, output) = (Rc::clone(source), Output(sender));
        tokio::task::spawn_local(async move {
            let result = tokio::select! {
                result = produce(&source, request, &output) => result,
                () = output.0.closed() => Ok(()),
            };
            if let Err(problem) = result {
                output.send(json!(problem)).await;
            }
            drop(permit);
        });
        Ok(Reply::Stream(receiver))
    }
}
