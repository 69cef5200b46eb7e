//! The link from a member to one peer, as a state machine without sockets or clocks (docs/consensus.md).
//!
//! This crate is internal to Balsa. Its API may change in any release.
//!
//! The peer opens streams on which it gets messages, and this member opens streams on which it hears the peer. Raft repeats
//! all messages that are lost, except proposals, which it would execute twice if they arrived twice. There are three rules:
//!
//! 1. A message goes to the streams, or into a request of its own if there is none.
//! 2. While it is in doubt which stream the peer reads, a proposal goes into a request on a new connection.
//! 3. If that connection cannot be had, or the doubt ends first, the proposal goes to the likeliest stream after all.
//!
//! A proposal moves between queues, but is never copied, and never returns once the caller has taken it.

mod contact;
mod detector;
mod kind;
mod streams;

use std::collections::VecDeque;
use std::time::Duration;

use raft::{Message, MessageKind};

pub use contact::{Contact, LONG_SILENCE, Problem};
pub use detector::{Detector, Evidence, FIRST_PAUSE, Knock, Observation, Review, Suspicion, Watch};
pub use kind::Kind;
use streams::{Refused, Streams, is_proposal};

/// Limit on the messages that wait in each [`Lane`].
const REQUESTS_MAX: usize = 64;

/// A queue for single requests. Proposals have their own, so that other messages cannot crowd them out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs)]
pub enum Lane {
    Messages,
    Proposals,
}

/// Where a message has gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// [`Link::take`] returns it.
    Stream,
    /// [`Link::next_request`] returns it.
    Request(Lane),
    /// Its queue is full.
    Dropped,
}

/// What happens to large packets on the way to a peer, while small ones arrive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LargePackets {
    /// They arrive.
    Pass,
    /// They are lost, but a large request arrives on a connection with small TCP segments.
    Avoidable,
    /// They are lost even then, as behind a proxy that makes connections of its own.
    Lost,
}

/// The next work for a [`Lane`].
#[derive(Debug)]
pub enum Request {
    /// Send the message once.
    Post(Box<Message>),
    /// Replace the idle connections, and call [`Link::reconnected`]. May be given up when [`Link::is_in_doubt`] ends.
    Reconnect,
}

/// All that a member knows about its link to a peer. Times count from any fixed moment.
#[derive(Default)]
pub struct Link<W = ()> {
    /// What this member hears of the peer.
    pub contact: Contact,
    streams: [Streams<W>; 2],
    requests: [VecDeque<Message>; 2],
    /// When the idle connections were replaced, if the peer has opened no stream since.
    reconnected_at: Option<Duration>,
    needs_small_segments: bool,
}

impl<W: Default> Link<W> {
    /// Queues a message.
    pub fn send(&mut self, message: Message, now: Duration) -> Route {
        let lane = if is_proposal(&message) { Lane::Proposals } else { Lane::Messages };
        let has_room = self.requests[lane as usize].len() < REQUESTS_MAX;
        let is_append = message.kind == MessageKind::App && self.is_usable(Kind::MsgApp);
        let kind = if is_append { Kind::MsgApp } else { Kind::Message };
        let avoids_stream = !self.is_usable(kind) || (lane == Lane::Proposals && self.is_in_doubt(now));

        let message = if avoids_stream && has_room {
            message
        } else {
            match self.streams[kind as usize].push(message) {
                Ok(()) => return Route::Stream,
                Err(Refused::Detached(message)) if has_room => *message,
                Err(_) => return Route::Dropped,
            }
        };
        self.requests[lane as usize].push_back(message);
        Route::Request(lane)
    }

    /// Returns whether the peer may have given up the stream that would get a proposal.
    pub fn is_in_doubt(&self, now: Duration) -> bool {
        self.streams[Kind::Message as usize].open.len() > 1 || self.contact.was_silent(now)
    }

    /// Returns the next work for a lane. May move proposals to a stream.
    pub fn next_request(&mut self, lane: Lane, now: Duration) -> Option<Request> {
        if self.requests[lane as usize].is_empty() {
            return None;
        }

        if lane == Lane::Proposals {
            let is_fresh = |at| now < at + LONG_SILENCE || !self.contact.was_silent(now);
            if !self.is_in_doubt(now) {
                self.move_proposals_to_stream();
            } else if !self.reconnected_at.is_some_and(is_fresh) {
                return Some(Request::Reconnect);
            }
        }
        self.requests[lane as usize].pop_front().map(|message| Request::Post(Box::new(message)))
    }

    /// Reports the result of [`Request::Reconnect`]. May move proposals to a stream.
    pub fn reconnected(&mut self, has_succeeded: bool, now: Duration) {
        if has_succeeded || !self.is_usable(Kind::Message) {
            self.reconnected_at = Some(now);
        } else {
            self.move_proposals_to_stream();
        }
    }

    fn move_proposals_to_stream(&mut self) {
        if !self.is_usable(Kind::Message) {
            return;
        }
        for proposal in self.requests[Lane::Proposals as usize].drain(..) {
            // A full stream drops it, as in `send`.
            let _ = self.streams[Kind::Message as usize].push(proposal);
        }
    }

    /// Adds a stream that the peer has opened, and returns its number.
    pub fn attach(&mut self, kind: Kind, is_from_peer_host: bool, now: Duration) -> u64 {
        if kind == Kind::Message {
            self.contact.end_silence(now);
            self.reconnected_at = None;
        }
        self.streams[kind as usize].attach(is_from_peer_host)
    }

    /// Records that the peer has opened a stream with small TCP segments.
    pub fn note_small_segments(&mut self, kind: Kind, stream: u64) {
        let mut streams = self.streams[kind as usize].open.iter_mut();
        if let Some(stream) = streams.find(|open| open.number == stream) {
            stream.has_small_segments = true;
        }
    }

    /// Returns whether the peer has a stream open that no large packet can block.
    fn is_usable(&self, kind: Kind) -> bool {
        if self.needs_small_segments {
            self.streams[kind as usize].has_small_segments()
        } else {
            self.is_attached(kind)
        }
    }

    /// Removes a stream that was closed. If it was the last of its kind, returns whether messages were lost. Its unwritten
    /// proposals then move to their lane.
    pub fn detach(&mut self, kind: Kind, stream: u64) -> Option<bool> {
        let streams = &mut self.streams[kind as usize];
        let lane = &mut self.requests[Lane::Proposals as usize];
        lane.extend(streams.take_last_proposals(stream, REQUESTS_MAX - lane.len()));
        let has_lost = streams.detach(stream);
        self.assert_invariants();
        has_lost
    }

    /// Records the result of a check with large requests. Returns whether the link has begun to need small segments.
    ///
    /// The streams then end, because one that waits for a lost packet holds up all later messages, even heartbeats. Until
    /// the peer opens new ones with small segments, the messages go into requests, which have small segments.
    pub fn checked(&mut self, packets: LargePackets) -> bool {
        self.contact.checked(packets != LargePackets::Pass);
        let is_new = packets == LargePackets::Avoidable && !self.needs_small_segments;
        if is_new {
            for kind in Kind::ALL {
                let streams = Vec::from_iter(self.writers(kind).map(|(stream, ..)| stream));
                for stream in streams {
                    self.detach(kind, stream);
                }
            }
        }

        // One failed request with small segments is no reason to return to full ones.
        self.needs_small_segments = is_new || (self.needs_small_segments && packets != LargePackets::Pass);
        is_new
    }

    /// Returns whether the result of a check counts against this member. Single requests suffice for a follower's
    /// proposals, but a member that `leads` should make way unless the peer's streams have small segments too.
    pub fn is_impaired(&self, packets: LargePackets, leads: bool) -> bool {
        match packets {
            LargePackets::Pass => false,
            LargePackets::Avoidable => leads && !self.is_usable(Kind::MsgApp),
            LargePackets::Lost => true,
        }
    }

    /// Returns whether new connections to the peer must limit their TCP segments.
    pub fn needs_small_segments(&self) -> bool {
        self.needs_small_segments
    }

    /// Returns what the [`Detector`] judges the peer by.
    pub fn observe(&self, now: Duration) -> Observation {
        self.contact.observe(now, Kind::ALL.into_iter().all(|kind| self.is_attached(kind)))
    }

    /// Returns whether the peer has a stream open.
    pub fn is_attached(&self, kind: Kind) -> bool {
        !self.streams[kind as usize].open.is_empty()
    }

    /// Moves a batch of messages for a stream to `into`. Returns `None` if the link has ended the stream.
    pub fn take(&mut self, kind: Kind, stream: u64, into: &mut Vec<Message>) -> Option<&mut W> {
        self.streams[kind as usize].take(stream, into)
    }

    /// Returns the number, the size of the waiting messages and the writer of each stream.
    pub fn writers(&mut self, kind: Kind) -> impl Iterator<Item = (u64, usize, &mut W)> {
        self.streams[kind as usize]
            .open
            .iter_mut()
            .map(|stream| (stream.number, stream.waiting_bytes, &mut stream.writer))
    }

    /// Ends all streams to the peer.
    pub fn close(&mut self) {
        self.streams.iter_mut().for_each(Streams::close);
    }

    /// Lets a new stream copy the proposals of an old one.
    #[cfg(feature = "mutations")]
    pub fn inject_copied_proposals(&mut self) {
        self.streams[Kind::Message as usize].copies_proposals = true;
    }

    /// Panics if the state is impossible.
    pub fn assert_invariants(&self) {
        self.streams.iter().for_each(Streams::assert_invariants);
        self.contact.assert_invariants();
        assert!(self.requests.iter().all(|lane| lane.len() <= REQUESTS_MAX));
        assert!(!self.requests[Lane::Messages as usize].iter().any(is_proposal));
    }

    /// Returns whether there is any suspicion about the link. Each must end once the link has worked for a while.
    pub fn is_suspect(&self, now: Duration) -> bool {
        self.is_in_doubt(now) || self.contact.is_suspect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    #[test]
    fn peer_behind_a_stopped_proxy_is_not_down() {
        let detector = Detector::new(Duration::from_millis(100), Duration::from_secs(1), FIRST_PAUSE);
        let mut link = Link::<()>::default();
        let streams = Kind::ALL.map(|kind| link.attach(kind, true, NOW));
        link.contact.stream_opened("1", NOW);
        link.contact.stream_closed();
        link.contact.stream_failed(Problem::Refused);
        assert!(detector.judge_refusal(NOW, &link.observe(NOW)).is_none());

        link.detach(Kind::ALL[0], streams[0]);
        assert!(detector.judge_refusal(NOW, &link.observe(NOW)).is_some());
    }

    #[test]
    fn probe_that_has_met_a_blip_does_not_make_the_link_long() {
        let mut link = Link::<()>::default();
        for round_trip_ms in [1, 600] {
            link.contact.probed(Duration::from_millis(round_trip_ms));
        }
        assert_eq!(link.observe(NOW).round_trip, Duration::from_millis(1));
    }

    #[test]
    fn proposal_after_a_silence_takes_a_new_connection_or_else_the_stream() {
        for can_connect in [true, false] {
            let mut link = Link::<()>::default();
            let stream = link.attach(Kind::Message, true, NOW);
            link.contact.stream_opened("1", NOW);
            let later = 2 * LONG_SILENCE;
            let proposal = Message { kind: MessageKind::Prop, ..Message::default() };
            assert_eq!(link.send(proposal, later), Route::Request(Lane::Proposals));
            assert!(matches!(link.next_request(Lane::Proposals, later), Some(Request::Reconnect)));

            link.reconnected(can_connect, later);
            assert_eq!(
                matches!(link.next_request(Lane::Proposals, later), Some(Request::Post(_))),
                can_connect
            );
            let mut streamed = Vec::new();
            link.take(Kind::Message, stream, &mut streamed);
            assert_eq!(streamed.len(), usize::from(!can_connect));
        }
    }

    #[test]
    fn unwritten_proposal_of_the_last_stream_is_posted_once() {
        let mut link = Link::<()>::default();
        let stream = link.attach(Kind::Message, true, NOW);
        assert_eq!(link.send(Message { kind: MessageKind::Prop, ..Message::default() }, NOW), Route::Stream);
        assert_eq!(link.detach(Kind::Message, stream), Some(false));
        assert!(matches!(link.next_request(Lane::Proposals, NOW), Some(Request::Post(_))));
        assert!(link.next_request(Lane::Proposals, NOW).is_none());
    }

    #[test]
    fn avoidable_loss_moves_messages_into_requests_until_a_stream_has_small_segments() {
        let mut link: Link = Link::default();
        let route = |link: &mut Link, kind| link.send(Message { kind, ..Message::default() }, NOW);
        link.attach(Kind::Message, true, NOW);
        link.checked(LargePackets::Lost);
        assert_eq!(route(&mut link, MessageKind::Prop), Route::Stream);

        assert!(link.checked(LargePackets::Avoidable));
        assert!(matches!(link.next_request(Lane::Proposals, NOW), Some(Request::Post(_))));

        // The peer has not found the fault, and dials with full segments again.
        let stream = link.attach(Kind::Message, true, NOW);
        assert_eq!(route(&mut link, MessageKind::App), Route::Request(Lane::Messages));
        assert_eq!(route(&mut link, MessageKind::Prop), Route::Request(Lane::Proposals));
        assert!(matches!(link.next_request(Lane::Proposals, NOW), Some(Request::Post(_))));

        let impairs =
            |link: &Link| [false, true].map(|leads| link.is_impaired(LargePackets::Avoidable, leads));
        assert_eq!(impairs(&link), [false, true]);

        link.note_small_segments(Kind::Message, stream);
        let appends = link.attach(Kind::MsgApp, true, NOW);
        link.note_small_segments(Kind::MsgApp, appends);
        assert_eq!(impairs(&link), [false, false]);
        for packets in [LargePackets::Lost, LargePackets::Avoidable, LargePackets::Pass] {
            assert!(!link.checked(packets));
            assert_eq!(route(&mut link, MessageKind::App), Route::Stream);
            assert_eq!(link.needs_small_segments(), packets != LargePackets::Pass);
        }
    }
}
