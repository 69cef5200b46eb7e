//! The messages that wait for the streams that a peer has opened.

use std::collections::VecDeque;
use std::sync::Weak;
use std::task::Waker;

use parking_lot::Mutex;
use raft::{Message, MessageKind};

/// Limit on the messages that wait for a stream.
const WAITING_MAX: usize = 4096;
/// Limit on the total size of these messages. A single message may be longer.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Size of the messages that are encoded at a time.
const BATCH_BYTES: usize = 1 << 20;
/// Longer messages are left to the peer loop, so that the thread that steps the node does not encrypt them.
const INLINE_BYTES_MAX: usize = 16 << 10;

/// The writer of a stream.
pub(super) trait Sink: Send + Sync {
    /// Writes the queued messages on the calling thread, without blocking. Leaves the rest to `task`.
    fn write_now(&self, task: &Waker);
}

/// Queue of messages of one kind for one peer.
///
/// A peer normally has one stream open. There can be more: the peer may reconnect before this member notices the end of
/// the first stream, and another host may open streams with the id of the peer. Therefore each stream gets all
/// messages. The peer closes a stream before it opens the next, so it reads only one of these copies.
///
/// The streams from the address at which this member reaches the peer form one group, all others form a second group.
/// In each group, only the oldest and the newest stream stay open. Therefore a peer that reconnects gets its messages
/// immediately. Another host cannot end the stream of the peer, unless it has the same address, or the peer connects
/// from an address at which this member does not reach it.
#[derive(Default)]
pub struct StreamQueue(Mutex<State>);

#[derive(Default)]
struct State {
    /// Number of the newest stream.
    newest: u64,
    /// Oldest first.
    streams: Vec<Queue>,
    /// Whether a waiting message may have been given to another stream too.
    has_copies: bool,
}

/// Messages that wait for one stream.
#[derive(Default)]
struct Queue {
    stream: u64,
    is_from_peer_host: bool,
    waiting: VecDeque<Message>,
    waiting_bytes: usize,
    /// Set while the stream is idle.
    task: Option<Waker>,
    sink: Option<Weak<dyn Sink>>,
}

/// Why a message was not queued.
pub enum Refused {
    /// The peer has no stream open. Returns the message.
    Detached(Box<Message>),
    /// The queue is full.
    Full,
}

fn size(message: &Message) -> usize {
    message.entries.iter().map(raft::Entry::size).sum::<usize>() + 64
}

impl Queue {
    fn has_space(&self, bytes: usize) -> bool {
        let fits = self.waiting_bytes == 0 || self.waiting_bytes + bytes <= WAITING_BYTES_MAX;
        self.waiting.len() < WAITING_MAX && fits
    }

    fn push(&mut self, message: Message, bytes: usize) {
        self.waiting_bytes += bytes;
        self.waiting.push_back(message);
    }

    fn wake(&mut self) {
        if let Some(task) = self.task.take() {
            task.wake();
        }
    }
}

impl Drop for Queue {
    /// Wakes the stream, which then notices that it was ended.
    fn drop(&mut self) {
        self.wake();
    }
}

impl StreamQueue {
    /// Queues a message for the peer. [`StreamQueue::flush`] must follow.
    pub fn push(&self, message: Message) -> Result<(), Refused> {
        let mut state = self.0.lock();
        let bytes = size(&message);
        state.has_copies &= !matches!(&state.streams[..], [only] if only.waiting.is_empty());
        if state.streams.len() > 1 && state.streams.iter().any(|queue| queue.has_space(bytes)) {
            // End the streams whose queues are full, because another stream is being read.
            state.streams.retain(|queue| queue.has_space(bytes));
        }
        let Some((newest, older)) = state.streams.split_last_mut() else {
            return Err(Refused::Detached(Box::new(message)));
        };
        if !newest.has_space(bytes) {
            return Err(Refused::Full);
        }
        older.iter_mut().for_each(|queue| queue.push(message.clone(), bytes));
        newest.push(message, bytes);
        Ok(())
    }

    /// Returns whether so few messages wait that one more does not matter to the others.
    pub(super) fn is_short(&self) -> bool {
        self.0.lock().streams.iter().all(|queue| queue.waiting.len() < WAITING_MAX / 16)
    }

    /// Starts to send the queued messages. Writing a few takes less time than waking the peer loop (docs/decisions/0012).
    pub(super) fn flush(&self) {
        let mut state = self.0.lock();
        if let [queue] = &mut state.streams[..]
            && (1..=INLINE_BYTES_MAX).contains(&queue.waiting_bytes)
            && let Some(sink) = queue.sink.clone()
            && let Some(task) = queue.task.take()
        {
            drop(state);
            return sink.upgrade().into_iter().for_each(|sink| sink.write_now(&task));
        }
        state.streams.iter_mut().filter(|queue| !queue.waiting.is_empty()).for_each(Queue::wake);
    }

    pub(super) fn set_sink(&self, stream: u64, sink: Weak<dyn Sink>) {
        if let Some(queue) = self.0.lock().streams.iter_mut().find(|queue| queue.stream == stream) {
            queue.sink = Some(sink);
        }
    }

    /// Adds a stream that the peer has opened, and returns its number. Ends all other streams of its group except the
    /// oldest one. The new stream starts with the messages that wait for the oldest one, except proposals that
    /// another stream may have delivered. The leader would append them again.
    pub(super) fn attach(&self, is_from_peer_host: bool) -> u64 {
        let mut state = self.0.lock();
        state.newest += 1;
        let mut has_older = false;
        state.streams.retain(|queue| {
            queue.is_from_peer_host != is_from_peer_host || !std::mem::replace(&mut has_older, true)
        });
        let oldest = state.streams.iter().find(|queue| queue.is_from_peer_host == is_from_peer_host);
        let inherited = oldest.into_iter().flat_map(|queue| &queue.waiting);
        let waiting: VecDeque<_> = inherited
            .filter(|message| !state.has_copies || message.kind != MessageKind::Prop)
            .cloned()
            .collect();
        let waiting_bytes = waiting.iter().map(size).sum();
        state.has_copies = !state.streams.is_empty();
        let stream = state.newest;
        state.streams.push(Queue {
            stream,
            is_from_peer_host,
            waiting,
            waiting_bytes,
            task: None,
            sink: None,
        });
        stream
    }

    /// Returns whether the peer has a stream open.
    pub fn is_attached(&self) -> bool {
        !self.0.lock().streams.is_empty()
    }

    /// Ends all streams.
    pub fn close(&self) {
        self.0.lock().streams.clear();
    }

    /// Removes a stream that was closed. Returns `None` if this queue had already ended the stream, or if another
    /// stream is open. Otherwise returns whether messages were lost.
    pub(super) fn detach(&self, stream: u64) -> Option<bool> {
        let mut state = self.0.lock();
        let at = state.streams.iter().position(|queue| queue.stream == stream)?;
        let ended = state.streams.remove(at);
        state.streams.is_empty().then_some(!ended.waiting.is_empty())
    }

    /// Moves a batch of messages for the stream to `into`. If there are none, registers `waker` for the next message.
    /// Returns `None` if the stream was ended.
    pub(super) fn take(&self, stream: u64, waker: &Waker, into: &mut Vec<Message>) -> Option<()> {
        let mut state = self.0.lock();
        let queue = state.streams.iter_mut().find(|queue| queue.stream == stream)?;
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(message) = queue.waiting.pop_front()
        {
            bytes += size(&message);
            into.push(message);
        }
        queue.waiting_bytes = queue.waiting_bytes.saturating_sub(bytes);
        if into.is_empty() {
            queue.task = Some(waker.clone());
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use raft::MemberId;

    fn message(n: u64) -> Message {
        Message { kind: MessageKind::AppResp, to: MemberId(n), ..Message::default() }
    }

    fn take_queued(queue: &StreamQueue, stream: u64) -> Option<Vec<u64>> {
        let mut messages = Vec::new();
        queue.take(stream, Waker::noop(), &mut messages)?;
        Some(messages.iter().map(|message| message.to.0).collect())
    }

    #[test]
    fn oldest_and_newest_stream_get_all_messages_in_order() {
        let queue = StreamQueue::default();
        assert!(matches!(queue.push(message(0)), Err(Refused::Detached(_))));
        let old = queue.attach(true);
        assert!(queue.push(message(1)).is_ok() && queue.push(message(2)).is_ok());
        let between = queue.attach(true);
        let new = queue.attach(true);
        assert_eq!(take_queued(&queue, between), None);
        assert_eq!(queue.detach(between), None);
        assert!(queue.push(message(3)).is_ok());
        assert_eq!(take_queued(&queue, old), Some(vec![1, 2, 3]));
        assert_eq!(take_queued(&queue, new), Some(vec![1, 2, 3]));
        assert!(queue.push(message(4)).is_ok());
        assert_eq!(queue.detach(new), None, "nothing is lost while another stream is open");
        assert_eq!(take_queued(&queue, old), Some(vec![4]));
        assert!(queue.push(message(5)).is_ok());
        assert_eq!(queue.detach(old), Some(true));
        assert!(matches!(queue.push(message(6)), Err(Refused::Detached(_))));
    }

    #[test]
    fn proposal_that_one_stream_has_delivered_is_not_sent_on_the_next() {
        let queue = StreamQueue::default();
        let proposal = |n| Message { kind: MessageKind::Prop, ..message(n) };
        let _clogged = queue.attach(true);
        assert!(queue.push(proposal(0)).is_ok());
        let second = queue.attach(true);
        assert!(queue.push(proposal(1)).is_ok() && queue.push(message(2)).is_ok());
        assert_eq!(take_queued(&queue, second), Some(vec![0, 1, 2]));
        assert_eq!(queue.detach(second), None);
        assert_eq!(take_queued(&queue, queue.attach(true)), Some(vec![2]));
    }

    #[test]
    fn unread_streams_of_a_stranger_do_not_stop_the_stream_of_the_peer() {
        let queue = StreamQueue::default();
        let stream = queue.attach(true);
        for n in 0..3 * WAITING_MAX as u64 {
            if n % 5000 < 3 {
                queue.attach(true);
            }
            // The additional streams are never read.
            assert!(queue.push(message(n)).is_ok());
            assert_eq!(take_queued(&queue, stream), Some(vec![n]));
        }
    }

    #[test]
    fn streams_from_other_addresses_do_not_end_the_new_stream_of_the_peer() {
        let queue = StreamQueue::default();
        let (lost, other_host) = (queue.attach(true), queue.attach(false));
        let reconnected = queue.attach(true);
        for n in 0..100 {
            let (between, newest) = (queue.attach(false), queue.attach(false));
            assert!(queue.push(message(n)).is_ok());
            assert_eq!(take_queued(&queue, reconnected), Some(vec![n]));
            assert_eq!(take_queued(&queue, between), None);
            assert_eq!(take_queued(&queue, other_host), Some(vec![n]));
            assert_eq!(take_queued(&queue, newest), Some(vec![n]));
        }
        assert_eq!(take_queued(&queue, lost).map(|all| all.len()), Some(100));
        assert_eq!(queue.0.lock().streams.len(), 4);
    }

    #[test]
    fn queue_is_full_when_the_peer_does_not_read() {
        let queue = StreamQueue::default();
        let stream = queue.attach(true);
        (0..WAITING_MAX as u64).for_each(|n| assert!(queue.push(message(n)).is_ok()));
        assert!(matches!(queue.push(message(0)), Err(Refused::Full)));
        assert_eq!(take_queued(&queue, stream).unwrap().len(), WAITING_MAX);
        let long = raft::Entry { data: Bytes::from(vec![0; WAITING_BYTES_MAX]), ..Default::default() };
        let long = Message { entries: vec![long], ..message(1) };
        assert!(queue.push(long.clone()).is_ok(), "a single message may exceed the size limit");
        assert!(matches!(queue.push(long), Err(Refused::Full)));
        queue.close();
        assert_eq!(take_queued(&queue, stream), None);
    }
}
