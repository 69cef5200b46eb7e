//! Calls that send messages about a prefix until they are done or the page leaves.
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

#[derive(Deserialize)]
pub struct Request {
    prefix: Key,
}

pub struct Streams(Arc<Semaphore>);

pub struct Output(mpsc::Sender<Value>);

impl Output {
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
    pub fn start(
        &self,
        source: &Rc<Source>,
        request: Request,
        produce: impl AsyncFnOnce(&Source, Key, &Output) -> Result<()> + 'static,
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
                result = produce(&source, request.prefix, &output) => result,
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
