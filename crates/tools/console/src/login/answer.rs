//! Hands an answer to a connection part by part, so that the console knows how long the answer occupies memory.
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, mpsc};

const PART_BYTES: usize = 64 << 10;

/// The body of a response.
pub struct Answer {
    pub parts: mpsc::Receiver<Bytes>,
    /// `None` for a stream.
    pub len: Option<usize>,
}

/// The sending end of an [`Answer`].
pub struct AnswerSender {
    parts: mpsc::Sender<Bytes>,
    hang_up: Rc<Notify>,
    is_within_message: bool,
}

/// `hang_up` closes the connection that gets the answer.
pub fn open(len: Option<usize>, hang_up: &Rc<Notify>) -> (AnswerSender, Answer) {
    let (sender, parts) = mpsc::channel(1);
    (
        AnswerSender { parts: sender, hang_up: Rc::clone(hang_up), is_within_message: false },
        Answer { parts, len },
    )
}

impl AnswerSender {
    /// Returns `None` if the page has left, or has not taken a part within `timeout`.
    pub async fn send(&mut self, message: &str, timeout: Duration) -> Option<()> {
        self.is_within_message = true;
        for part in message.as_bytes().chunks(PART_BYTES) {
            // A slice would keep the whole message in memory.
            tokio::time::timeout(timeout, self.parts.send(Bytes::copy_from_slice(part))).await.ok()?.ok()?;
        }
        self.is_within_message = false;
        Some(())
    }

    /// Returns whether a message was cut off, so that no other can follow.
    pub fn is_within_message(&self) -> bool {
        self.is_within_message
    }

    pub async fn wait_closed(&self) {
        self.parts.closed().await;
    }
}

impl Drop for AnswerSender {
    /// Closes the connection after a partial message. If its visitor does not read, it would never reach the end of
    /// the answer.
    fn drop(&mut self) {
        if self.is_within_message && !self.parts.is_closed() {
            self.hang_up.notify_one();
        }
    }
}
