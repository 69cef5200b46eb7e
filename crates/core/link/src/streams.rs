//! The messages that wait for the streams of one kind that a peer has opened.

use std::collections::VecDeque;

use raft::{Message, MessageKind};

/// Limit on the messages that wait for a stream, without proposals.
const WAITING_MAX: usize = 4096;
/// The limit for a proposal, which nobody repeats. It lasts for a stall of seconds at the highest rates.
const PROPOSALS_MAX: usize = 65_536;
/// Limit on the total size of these messages. A single message may be longer.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// Size of the messages that are encoded at a time.
const BATCH_BYTES: usize = 1 << 20;
/// Approximate size of a message without its entries.
const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// The open streams of one kind. Each carries a `W`, with which the caller finds its writer.
///
/// A peer normally has one. There can be more: the peer may reconnect before this member notices the end of the first
/// stream, and another host may open streams with the id of the peer. Therefore each stream gets all messages but
/// proposals, which the leader would append once for each copy.
///
/// The streams from the address at which this member reaches the peer form one group, and all others a second one. In each
/// group, only the oldest and the newest stream stay open. So a peer that reconnects gets its messages at once, and a host
/// with another address cannot end its stream.
#[derive(Default)]
pub(crate) struct Streams<W> {
    /// Number of the newest stream.
    newest: u64,
    /// Oldest first.
    pub open: Vec<Stream<W>>,
    /// Proposals that have entered, minus those that were written or dropped.
    proposals: usize,
    /// See [`crate::Link::inject_copied_proposals`].
    pub copies_proposals: bool,
}

#[derive(Default)]
pub(crate) struct Stream<W> {
    pub number: u64,
    is_from_peer_host: bool,
    /// Whether the peer has limited its TCP segments. Only the side that dials can.
    pub has_small_segments: bool,
    waiting: VecDeque<Message>,
    pub waiting_bytes: usize,
    /// How many of the waiting messages are not proposals.
    others: usize,
    pub writer: W,
}

/// Why a message was not queued.
pub(crate) enum Refused {
    /// The peer has no stream open. Returns the message.
    Detached(Box<Message>),
    /// The queue is full.
    Full,
}

fn size(message: &Message) -> usize {
    message.entries.iter().map(raft::Entry::size).sum::<usize>() + MESSAGE_OVERHEAD_BYTES
}

pub(crate) fn is_proposal(message: &Message) -> bool {
    message.kind == MessageKind::Prop
}

impl<W> Stream<W> {
    fn has_space(&self, message: &Message, bytes: usize) -> bool {
        let has_bytes = self.waiting_bytes == 0 || self.waiting_bytes + bytes <= WAITING_BYTES_MAX;
        let has_slot =
            if is_proposal(message) { self.waiting.len() < PROPOSALS_MAX } else { self.others < WAITING_MAX };
        has_bytes && has_slot
    }

    fn push(&mut self, message: Message, bytes: usize) {
        self.waiting_bytes += bytes;
        self.others += usize::from(!is_proposal(&message));
        self.waiting.push_back(message);
    }

    fn proposals(&self) -> usize {
        self.waiting.iter().filter(|message| is_proposal(message)).count()
    }
}

impl<W: Default> Streams<W> {
    pub fn push(&mut self, message: Message) -> Result<(), Refused> {
        let bytes = size(&message);
        if self.open.len() > 1 && self.open.iter().any(|stream| stream.has_space(&message, bytes)) {
            // End the streams whose queues are full, because another stream is being read.
            self.retain(|stream| stream.has_space(&message, bytes));
        }
        let Some(best) = self.likeliest() else { return Err(Refused::Detached(Box::new(message))) };
        if !self.open[best].has_space(&message, bytes) {
            return Err(Refused::Full);
        }

        if is_proposal(&message) {
            self.proposals += 1;
        } else {
            for (_, stream) in self.open.iter_mut().enumerate().filter(|(at, _)| *at != best) {
                stream.push(message.clone(), bytes);
            }
        }
        self.open[best].push(message, bytes);
        Ok(())
    }

    /// Returns whether the stream that the peer most likely reads has small TCP segments.
    pub fn has_small_segments(&self) -> bool {
        self.likeliest().is_some_and(|at| self.open[at].has_small_segments)
    }

    /// Returns the position of the stream that the peer most likely reads.
    fn likeliest(&self) -> Option<usize> {
        self.open.iter().rposition(|stream| stream.is_from_peer_host).or(self.open.len().checked_sub(1))
    }

    /// Adds a stream, and returns its number. It starts with the messages that wait for the oldest one of its group, which
    /// gives up its proposals. Ends the other streams of that group.
    pub fn attach(&mut self, is_from_peer_host: bool) -> u64 {
        let mut has_older = false;
        self.retain(|stream| {
            if stream.is_from_peer_host != is_from_peer_host {
                return true;
            }
            let is_oldest = !has_older;
            has_older = true;
            is_oldest
        });

        self.newest += 1;
        let mut new = Stream { number: self.newest, is_from_peer_host, ..Stream::default() };
        if let Some(oldest) =
            self.open.iter_mut().find(|stream| stream.is_from_peer_host == is_from_peer_host)
        {
            new.waiting = oldest.waiting.clone();
            new.waiting_bytes = oldest.waiting_bytes;
            new.others = oldest.others;
            if self.copies_proposals {
                self.proposals += new.proposals();
            } else {
                oldest.waiting.retain(|message| !is_proposal(message));
                oldest.waiting_bytes = oldest.waiting.iter().map(size).sum();
            }
        }

        self.open.push(new);
        self.assert_invariants();
        self.newest
    }

    pub fn close(&mut self) {
        self.retain(|_| false);
    }

    /// Removes up to `max` proposals from a stream if it is the only one.
    pub fn take_last_proposals(&mut self, number: u64, max: usize) -> Vec<Message> {
        let [stream] = &mut self.open[..] else { return Vec::new() };
        let mut taken = Vec::new();
        if stream.number == number {
            for message in std::mem::take(&mut stream.waiting) {
                if is_proposal(&message) && taken.len() < max {
                    stream.waiting_bytes -= size(&message);
                    taken.push(message);
                } else {
                    stream.waiting.push_back(message);
                }
            }
        }
        self.proposals -= taken.len();
        taken
    }

    /// See [`crate::Link::detach`].
    pub fn detach(&mut self, number: u64) -> Option<bool> {
        let has_lost = !self.open.iter().find(|stream| stream.number == number)?.waiting.is_empty();
        self.retain(|stream| stream.number != number);
        self.assert_invariants();
        self.open.is_empty().then_some(has_lost)
    }

    /// See [`crate::Link::take`].
    pub fn take(&mut self, number: u64, into: &mut Vec<Message>) -> Option<&mut W> {
        let stream = self.open.iter_mut().find(|stream| stream.number == number)?;
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(message) = stream.waiting.pop_front()
        {
            bytes += size(&message);
            if is_proposal(&message) {
                self.proposals -= 1;
            } else {
                stream.others -= 1;
            }
            into.push(message);
        }
        stream.waiting_bytes -= bytes;
        Some(&mut stream.writer)
    }

    /// Ends streams. Their unwritten proposals move to one that stays, as far as it has space.
    fn retain(&mut self, mut keeps: impl FnMut(&Stream<W>) -> bool) {
        let ended = Vec::from_iter(self.open.extract_if(.., |stream| !keeps(stream)));
        for proposal in ended.into_iter().flat_map(|stream| stream.waiting).filter(is_proposal) {
            let bytes = size(&proposal);
            match self.likeliest().filter(|heir| self.open[*heir].has_space(&proposal, bytes)) {
                Some(heir) => self.open[heir].push(proposal, bytes),
                None => self.proposals -= 1,
            }
        }
    }

    pub fn assert_invariants(&self) {
        let waiting: usize = self.open.iter().map(Stream::proposals).sum();
        assert_eq!(waiting, self.proposals, "a proposal is in exactly one queue");
        assert!(self.open.len() <= 4, "each group has at most two streams");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::MemberId;

    #[test]
    fn waiting_proposals_leave_space_for_other_messages() {
        let mut streams = Streams::<()>::default();
        streams.attach(true);
        while streams.push(Message { kind: MessageKind::Prop, ..message(0) }).is_ok() {}
        assert_eq!((0..u64::MAX).take_while(|n| streams.push(message(*n)).is_ok()).count(), WAITING_MAX);
    }

    fn message(n: u64) -> Message {
        Message { kind: MessageKind::AppResp, to: MemberId(n), ..Message::default() }
    }

    fn take_queued(queue: &mut Streams<()>, stream: u64) -> Option<Vec<u64>> {
        let mut messages = Vec::new();
        queue.take(stream, &mut messages)?;
        Some(messages.iter().map(|message| message.to.0).collect())
    }

    #[test]
    fn oldest_and_newest_stream_get_all_messages_in_order() {
        let mut queue = Streams::<()>::default();
        assert!(matches!(queue.push(message(0)), Err(Refused::Detached(_))));
        let old = queue.attach(true);
        assert!(queue.push(message(1)).is_ok() && queue.push(message(2)).is_ok());
        let between = queue.attach(true);
        let new = queue.attach(true);
        assert_eq!(take_queued(&mut queue, between), None);
        assert_eq!(queue.detach(between), None);
        assert!(queue.push(message(3)).is_ok());
        assert_eq!(take_queued(&mut queue, old), Some(vec![1, 2, 3]));
        assert_eq!(take_queued(&mut queue, new), Some(vec![1, 2, 3]));
        assert!(queue.push(message(4)).is_ok());
        assert_eq!(queue.detach(new), None, "nothing is lost while another stream is open");
        assert_eq!(take_queued(&mut queue, old), Some(vec![4]));
        assert!(queue.push(message(5)).is_ok());
        assert_eq!(queue.detach(old), Some(true));
        assert!(matches!(queue.push(message(6)), Err(Refused::Detached(_))));
    }

    #[test]
    fn proposal_that_one_stream_has_delivered_is_not_sent_on_the_next() {
        let mut queue = Streams::<()>::default();
        let proposal = |n| Message { kind: MessageKind::Prop, ..message(n) };
        let _clogged = queue.attach(true);
        assert!(queue.push(proposal(0)).is_ok());
        let second = queue.attach(true);
        assert!(queue.push(proposal(1)).is_ok() && queue.push(message(2)).is_ok());
        assert_eq!(take_queued(&mut queue, second), Some(vec![0, 1, 2]));
        assert_eq!(queue.detach(second), None);
        let third = queue.attach(true);
        assert_eq!(take_queued(&mut queue, third), Some(vec![2]));
    }

    #[test]
    fn unread_streams_of_a_stranger_do_not_stop_the_stream_of_the_peer() {
        let mut queue = Streams::<()>::default();
        let stream = queue.attach(true);
        for n in 0..3 * WAITING_MAX as u64 {
            if n % 5000 < 3 {
                queue.attach(true);
            }
            // The additional streams are never read.
            assert!(queue.push(message(n)).is_ok());
            assert_eq!(take_queued(&mut queue, stream), Some(vec![n]));
        }
    }

    #[test]
    fn streams_from_other_addresses_do_not_end_the_new_stream_of_the_peer() {
        let mut queue = Streams::<()>::default();
        let (lost, other_host) = (queue.attach(true), queue.attach(false));
        let reconnected = queue.attach(true);
        for n in 0..100 {
            let (between, newest) = (queue.attach(false), queue.attach(false));
            assert!(queue.push(message(n)).is_ok());
            assert_eq!(take_queued(&mut queue, reconnected), Some(vec![n]));
            assert_eq!(take_queued(&mut queue, between), None);
            assert_eq!(take_queued(&mut queue, other_host), Some(vec![n]));
            assert_eq!(take_queued(&mut queue, newest), Some(vec![n]));
        }
        assert_eq!(take_queued(&mut queue, lost).map(|all| all.len()), Some(100));
        assert_eq!(queue.open.len(), 4);
    }

    #[test]
    fn queue_is_full_when_the_peer_does_not_read() {
        let mut queue = Streams::<()>::default();
        let stream = queue.attach(true);
        (0..WAITING_MAX as u64).for_each(|n| assert!(queue.push(message(n)).is_ok()));
        assert!(matches!(queue.push(message(0)), Err(Refused::Full)));
        assert_eq!(take_queued(&mut queue, stream).unwrap().len(), WAITING_MAX);
        let long = raft::Entry { data: vec![0; WAITING_BYTES_MAX].into(), ..Default::default() };
        let long = Message { entries: vec![long], ..message(1) };
        assert!(queue.push(long.clone()).is_ok(), "a single message may exceed the size limit");
        assert!(matches!(queue.push(long), Err(Refused::Full)));
        queue.close();
        assert_eq!(take_queued(&mut queue, stream), None);
    }
}
