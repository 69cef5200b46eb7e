//! Request bodies of HTTP/2 streams. The flow control window of the client opens again only after the handler has
//! released the bytes that it has processed. The window therefore bounds the size of unprocessed data.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::{Bytes, BytesMut};
use futures_util::stream::BoxStream;
use http2::StreamId;
use parking_lot::Mutex;

/// A request body as the handler reads it.
pub enum RequestBody {
    /// The complete body.
    Full(Bytes),
    /// A body that is still being received.
    Streaming(StreamingBody),
    /// A body that does not come from an HTTP/2 stream.
    Other(Box<dyn BodySource>),
}

/// The data of a [`RequestBody::Other`].
pub trait BodySource: Send {
    /// See [`RequestBody::poll_data`].
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Aborted>>;

    /// See [`RequestBody::release_capacity`].
    fn release_capacity(&mut self) {}
}

impl BodySource for BoxStream<'static, Bytes> {
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Aborted>> {
        self.as_mut().poll_next(cx).map(Ok)
    }
}

/// The receiving half of an incomplete body.
pub struct StreamingBody {
    body: Arc<Mutex<Buffer>>,
    stream: StreamId,
    /// Bytes that were read, but not released.
    taken: usize,
    /// Value of `taken` when the window was last extended.
    requested_at: usize,
    released: Arc<ReleasedCapacity>,
}

/// The sending half of an incomplete body. If it is dropped before the end of the body, the body is aborted.
pub struct BodySender(Arc<Mutex<Buffer>>);

/// Data that was received and not yet read. The flow control windows limit its size.
#[derive(Default)]
struct Buffer {
    /// The first chunk, without copying.
    first: Bytes,
    /// Copies of the following chunks, because small chunks must not keep their large read buffers in memory.
    more: BytesMut,
    is_complete: bool,
    is_aborted: bool,
    /// The handler has dropped the body.
    is_dropped: bool,
    waker: Option<Waker>,
}

/// The client reset the stream, or the connection was closed.
#[derive(Debug)]
pub struct Aborted;

impl BodySender {
    /// Appends received data. `end` marks the last chunk. Returns false if the handler has dropped the body.
    pub fn push(&self, bytes: Bytes, end: bool) -> bool {
        self.update(|body| {
            if !body.is_dropped {
                if body.first.is_empty() && body.more.is_empty() {
                    body.first = bytes;
                } else {
                    body.more.extend_from_slice(&bytes);
                }
            }
            body.is_complete |= end;
        })
    }

    fn update(&self, change: impl FnOnce(&mut Buffer)) -> bool {
        let (has_reader, waker) = {
            let body = &mut *self.0.lock();
            change(body);
            (!body.is_dropped, body.waker.take())
        };
        if let Some(waker) = waker {
            waker.wake();
        }
        has_reader
    }
}

impl Buffer {
    fn take(&mut self) -> Option<Bytes> {
        let first = std::mem::take(&mut self.first);
        let bytes = if first.is_empty() { std::mem::take(&mut self.more).freeze() } else { first };
        Some(bytes).filter(|bytes| !bytes.is_empty())
    }
}

impl Drop for BodySender {
    fn drop(&mut self) {
        self.update(|body| body.is_aborted = true);
    }
}

impl RequestBody {
    /// Creates an incomplete body and its sender.
    pub fn channel(stream: StreamId, released: Arc<ReleasedCapacity>) -> (BodySender, RequestBody) {
        let body = Arc::<Mutex<Buffer>>::default();
        (
            BodySender(body.clone()),
            RequestBody::Streaming(StreamingBody { body, stream, taken: 0, requested_at: 0, released }),
        )
    }

    /// Returns the next data, or `None` at the end of the body.
    pub fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Aborted>> {
        let streaming = match self {
            RequestBody::Full(bytes) => {
                return Poll::Ready(Ok(Some(std::mem::take(bytes)).filter(|bytes| !bytes.is_empty())));
            }
            RequestBody::Streaming(streaming) => streaming,
            RequestBody::Other(source) => {
                let data = std::task::ready!(source.poll_data(cx));
                if matches!(data, Ok(None)) {
                    *self = RequestBody::Full(Bytes::new());
                }
                return Poll::Ready(data);
            }
        };

        let mut body = streaming.body.lock();
        if let Some(bytes) = body.take() {
            streaming.taken += bytes.len();
            return Poll::Ready(Ok(Some(bytes)));
        }
        if body.is_complete {
            drop(body);
            *self = RequestBody::Full(Bytes::new());
            return Poll::Ready(Ok(None));
        }
        if body.is_aborted {
            return Poll::Ready(Err(Aborted));
        }

        if !body.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            body.waker = Some(cx.waker().clone());
        }
        drop(body);

        if streaming.taken > streaming.requested_at {
            streaming.requested_at = streaming.taken;
            // An entry of 0 bytes asks the connection to extend the window.
            streaming.released.add(streaming.stream, 0);
        }
        Poll::Pending
    }

    /// Releases all data that was read: the client may send as much again.
    pub fn release_capacity(&mut self) {
        match self {
            RequestBody::Streaming(streaming) if streaming.taken > 0 => {
                streaming.requested_at = 0;
                streaming.released.add(streaming.stream, std::mem::take(&mut streaming.taken));
            }
            RequestBody::Other(source) => source.release_capacity(),
            _ => {}
        }
    }

    /// Returns whether the client may be waiting for a window, because the bodies of its other streams use them all.
    pub fn may_lack_window(&self) -> bool {
        /// Half the window with which a stream begins.
        const LONG_BYTES: usize = 32 * 1024;
        matches!(self, RequestBody::Streaming(streaming) if streaming.taken >= LONG_BYTES)
    }

    /// Waits for the next data; see [`poll_data`](Self::poll_data).
    pub async fn data(&mut self) -> Result<Option<Bytes>, Aborted> {
        std::future::poll_fn(|cx| self.poll_data(cx)).await
    }

    /// Reads the rest of the body, and drops it.
    pub async fn discard(mut self) {
        loop {
            self.release_capacity();
            if !matches!(self.data().await, Ok(Some(_))) {
                return;
            }
        }
    }
}

impl Drop for StreamingBody {
    fn drop(&mut self) {
        let left = {
            let mut body = self.body.lock();
            body.is_dropped = true;
            std::mem::take(&mut body.first).len() + std::mem::take(&mut body.more).len()
        };
        if self.taken + left > 0 {
            self.released.add(self.stream, self.taken + left);
        }
    }
}

/// Capacity that handlers have released, and that the connection has not yet returned to the flow control windows. An
/// entry of 0 bytes means that the handler has read everything and needs more data before it can release any.
#[derive(Default)]
pub struct ReleasedCapacity(Mutex<Entries>);

/// Bytes by stream, and the waker of the connection task.
type Entries = (Vec<(StreamId, usize)>, Option<Waker>);

impl ReleasedCapacity {
    fn add(&self, stream: StreamId, len: usize) {
        let task = {
            let (list, task) = &mut *self.0.lock();
            list.push((stream, len));
            task.take()
        };
        if let Some(task) = task {
            task.wake();
        }
    }

    /// Moves the entries into `list`, which must be empty. If there were none, the next entry wakes `waker`.
    pub fn take(&self, list: &mut Vec<(StreamId, usize)>, waker: Option<&Waker>) {
        let (taken, task) = &mut *self.0.lock();
        std::mem::swap(taken, list);
        match waker.filter(|_| list.is_empty()) {
            Some(waker) if task.as_ref().is_some_and(|task| task.will_wake(waker)) => {}
            waker => *task = waker.cloned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn bytes(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn taken(released: &ReleasedCapacity, waker: Option<&Waker>) -> Vec<(StreamId, usize)> {
        let mut list = Vec::new();
        released.take(&mut list, waker);
        list
    }

    #[tokio::test]
    async fn chunks_are_received_in_order_and_released_by_the_handler() {
        let released = Arc::<ReleasedCapacity>::default();
        let (sender, mut body) = RequestBody::channel(7, released.clone());
        assert!(sender.push(bytes("ab"), false));
        assert!(sender.push(bytes("c"), false));
        assert!(sender.push(bytes("d"), false));
        assert_eq!(body.data().await.unwrap().unwrap(), "ab");
        assert_eq!(body.data().await.unwrap().unwrap(), "cd", "waiting chunks are joined");
        assert_eq!(taken(&released, None), []);
        body.release_capacity();
        body.release_capacity();
        assert_eq!(taken(&released, None), [(7, 4)]);
        assert!(sender.push(bytes("e"), true));
        assert_eq!(body.data().await.unwrap().unwrap(), "e");
        assert_eq!(body.data().await.unwrap(), None);
        assert_eq!(body.data().await.unwrap(), None, "the end is repeated");
        assert!(!sender.push(bytes("late"), false), "the body is complete");
    }

    #[tokio::test]
    async fn reader_is_woken_by_data_end_and_abort() {
        let (sender, mut body) = RequestBody::channel(7, Arc::default());
        let task = Arc::new(Task::default());
        let waker = Waker::from(task.clone());
        let mut poll = || body.poll_data(&mut Context::from_waker(&waker)).map(Result::ok);
        assert_eq!((poll(), poll()), (Poll::Pending, Poll::Pending));
        sender.push(bytes("ab"), false);
        sender.push(bytes("c"), false);
        assert_eq!(task.0.load(Ordering::Relaxed), 1, "one wake-up for both");
        assert_eq!(poll(), Poll::Ready(Some(Some(bytes("ab")))));
        assert_eq!((poll(), poll()), (Poll::Ready(Some(Some(bytes("c")))), Poll::Pending));
        drop(sender);
        assert_eq!((task.0.load(Ordering::Relaxed), poll()), (2, Poll::Ready(None)));
        let (sender, mut body) = RequestBody::channel(7, Arc::default());
        assert!(body.poll_data(&mut Context::from_waker(&waker)).is_pending());
        sender.push(Bytes::new(), true);
        assert_eq!(task.0.load(Ordering::Relaxed), 3);
    }

    #[test]
    fn more_capacity_is_requested_once_if_the_handler_cannot_release_any() {
        let released = Arc::<ReleasedCapacity>::default();
        let (sender, mut body) = RequestBody::channel(7, released.clone());
        let mut poll = || body.poll_data(&mut Context::from_waker(Waker::noop())).map(Result::ok);
        assert!(poll().is_pending());
        assert_eq!(taken(&released, None), []);
        for _ in 0..2 {
            sender.push(bytes("ab"), false);
            assert_eq!(poll(), Poll::Ready(Some(Some(bytes("ab")))));
            assert!(poll().is_pending() && poll().is_pending());
            assert_eq!(taken(&released, None), [(7, 0)]);
        }
        body.release_capacity();
        assert_eq!(taken(&released, None), [(7, 4)]);
    }

    #[tokio::test]
    async fn aborted_body_returns_an_error() {
        let (sender, mut body) = RequestBody::channel(7, Arc::default());
        assert!(sender.push(bytes("ab"), false));
        drop(sender);
        assert_eq!(body.data().await.unwrap().unwrap(), "ab");
        assert!(body.data().await.is_err());
    }

    #[tokio::test]
    async fn complete_body_is_returned_once() {
        let mut body = RequestBody::Full(Bytes::from_static(b"ab"));
        assert_eq!(body.data().await.unwrap().unwrap(), "ab");
        assert_eq!(body.data().await.unwrap(), None);
    }

    #[tokio::test]
    async fn unread_data_is_released_when_the_body_is_dropped() {
        let released = Arc::<ReleasedCapacity>::default();
        let (sender, mut body) = RequestBody::channel(7, released.clone());
        for chunk in [bytes("ab"), bytes("cde"), bytes("f")] {
            assert!(sender.push(chunk, false));
        }
        body.data().await.unwrap();
        drop(body);
        assert_eq!(taken(&released, None), [(7, 6)]);
        assert!(!sender.push(bytes("late"), false), "the connection releases this chunk");
        assert_eq!(taken(&released, None), []);
    }

    #[test]
    fn task_is_woken_after_it_found_nothing() {
        let (task, released) = (Arc::new(Task::default()), ReleasedCapacity::default());
        let waker = Waker::from(task.clone());
        let woken = || task.0.load(Ordering::Relaxed);
        for nth in 0..3 {
            assert_eq!(taken(&released, Some(&waker)), []);
            released.add(1, 10);
            released.add(3, 5);
            assert_eq!(woken(), nth + 1, "one wake-up for both");
            assert_eq!(taken(&released, Some(&waker)), [(1, 10), (3, 5)]);
            released.add(1, 1);
            assert_eq!(woken(), nth + 1, "the task is running");
            assert_eq!(taken(&released, None), [(1, 1)]);
            released.add(1, 2);
            assert_eq!((woken(), taken(&released, None)), (nth + 1, vec![(1, 2)]));
        }
    }
}
