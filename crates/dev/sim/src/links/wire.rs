//! The connections that carry messages from one member to another. Like TCP, a stream keeps its order, and its two ends
//! learn at different times that it has ended.

use std::collections::VecDeque;
use std::time::Duration;

use link::{Kind, Lane, Link, Problem, Request};
use raft::Message;

use crate::rng::Rng;

const READ_TIMEOUT_MS: u64 = 5000;
const KEEP_ALIVE_MS: u64 = 1600;
/// The longest stall, and the longest time until a writer notices that its reader has gone.
const FAULT_MS_MAX: u64 = 12_000;
/// The writes that the buffers of a stream hold.
const BUFFERED_MAX: usize = 16;

struct Stream {
    kind: Kind,
    number: u64,
    /// Each write with its time of arrival. A keep-alive has no messages.
    in_flight: VecDeque<(u64, Vec<Message>)>,
    stalled_until_ms: u64,
    /// `None` once the reader has given the stream up.
    heard_ms: Option<u64>,
    writer_ends_ms: u64,
}

#[derive(Default)]
pub(super) struct Wire {
    pub delay_ms: u64,
    pub loses_large: bool,
    has_faults: bool,
    cut_until_ms: u64,
    streams: Vec<Stream>,
    /// Single requests with their times of arrival.
    posts: Vec<(u64, Message)>,
    /// The time until which each lane is busy.
    busy_ms: [u64; 2],
}

impl Wire {
    pub fn set_faults(&mut self, has_faults: bool, now_ms: u64, rng: &mut Rng) {
        self.has_faults = has_faults;
        // The delay stays after the faults, as on another route.
        self.loses_large &= has_faults;
        if self.strikes(1000, rng) {
            self.delay_ms = *rng.pick(&[0, 0, 20, 100]);
            self.loses_large = rng.once_in(8);
        }
        if self.strikes(4000, rng) {
            self.cut_until_ms = now_ms + rng.below(FAULT_MS_MAX);
        }
    }

    fn strikes(&self, once_in: u64, rng: &mut Rng) -> bool {
        self.has_faults && rng.once_in(once_in)
    }

    fn blocks(&self, message: &Message) -> bool {
        self.loses_large && message.entries.iter().any(|entry| entry.data.len() >= node::LARGE_BYTES)
    }

    /// Returns the messages that arrive, and whether the sender knows of a loss.
    pub fn step(
        &mut self,
        sender: &mut Link,
        receiver: &mut Link,
        now_ms: u64,
        rng: &mut Rng,
    ) -> (Vec<Message>, bool) {
        self.dial(sender, receiver, now_ms, rng);
        let mut has_lost = self.post(sender, now_ms, rng);
        let due = self.posts.extract_if(.., |(due_ms, _)| *due_ms <= now_ms);
        let mut delivered = Vec::from_iter(due.map(|(_, message)| message));

        for mut stream in std::mem::take(&mut self.streams) {
            if self.strikes(1500, rng) {
                stream.stalled_until_ms = now_ms + rng.below(FAULT_MS_MAX);
            }
            if now_ms >= stream.writer_ends_ms {
                has_lost |= sender.detach(stream.kind, stream.number) == Some(true);
                continue;
            }
            if stream.in_flight.len() < BUFFERED_MAX {
                let mut batch = Vec::new();
                let is_open = sender.take(stream.kind, stream.number, &mut batch).is_some();
                if !batch.is_empty() || is_open && now_ms.is_multiple_of(KEEP_ALIVE_MS) {
                    stream.in_flight.push_back((now_ms + self.delay_ms, batch));
                }
            }
            delivered.extend(self.read(&mut stream, receiver, now_ms, rng));
            self.streams.push(stream);
        }
        (delivered, has_lost)
    }

    fn dial(&mut self, sender: &mut Link, receiver: &mut Link, now_ms: u64, rng: &mut Rng) {
        let now = Duration::from_millis(now_ms);
        for kind in Kind::ALL {
            let is_read = self.streams.iter().any(|stream| stream.kind == kind && stream.heard_ms.is_some());
            // A request that its sender has long given up can arrive after the next one.
            if now_ms < self.cut_until_ms || if is_read { !self.strikes(3000, rng) } else { !rng.once_in(5) }
            {
                continue;
            }
            if !is_read {
                receiver.contact.stream_opened("1", now);
            }
            self.streams.push(Stream {
                kind,
                number: sender.attach(kind, !self.strikes(10, rng), now),
                in_flight: VecDeque::new(),
                stalled_until_ms: 0,
                heard_ms: (!is_read).then_some(now_ms),
                writer_ends_ms: if is_read { now_ms + rng.below(FAULT_MS_MAX) } else { u64::MAX },
            });
        }
    }

    fn read(&self, stream: &mut Stream, receiver: &mut Link, now_ms: u64, rng: &mut Rng) -> Vec<Message> {
        let Some(heard_ms) = &mut stream.heard_ms else { return Vec::new() };
        let moves_from_ms = stream.stalled_until_ms.max(self.cut_until_ms);
        let arrives = |(due_ms, batch): &&(u64, Vec<Message>)| {
            now_ms >= moves_from_ms.max(*due_ms) && !batch.iter().any(|message| self.blocks(message))
        };
        let count = stream.in_flight.iter().take_while(arrives).count();
        if count > 0 {
            *heard_ms = now_ms;
            receiver.contact.hear(Duration::from_millis(now_ms));
        }
        if now_ms > *heard_ms + READ_TIMEOUT_MS || self.strikes(700, rng) {
            (stream.heard_ms, stream.writer_ends_ms) = (None, now_ms + rng.below(FAULT_MS_MAX));
            if receiver.contact.stream_closed() && self.strikes(2, rng) {
                receiver.report_down();
            }
            receiver.contact.stream_failed(Problem::Unreachable);
        }
        stream.in_flight.drain(..count).flat_map(|(_, batch)| batch).collect()
    }

    /// Returns whether a request has failed. It may arrive all the same.
    fn post(&mut self, sender: &mut Link, now_ms: u64, rng: &mut Rng) -> bool {
        let (now, mut has_failed) = (Duration::from_millis(now_ms), false);
        for lane in [Lane::Messages, Lane::Proposals] {
            while now_ms >= self.busy_ms[lane as usize]
                && let Some(request) = sender.next_request(lane, now)
            {
                let works = now_ms >= self.cut_until_ms && !self.strikes(10, rng);
                self.busy_ms[lane as usize] = now_ms + if works { self.delay_ms / 2 } else { 500 };
                match request {
                    Request::Reconnect => sender.reconnected(works, now),
                    Request::Post(message) if works && !self.blocks(&message) => {
                        sender.contact.succeeded(now);
                        self.posts.push((now_ms + self.delay_ms, *message));
                    }
                    Request::Post(message) => {
                        sender.contact.failed();
                        has_failed = true;
                        self.posts
                            .extend(rng.once_in(2).then(|| (now_ms + rng.below(FAULT_MS_MAX), *message)));
                    }
                }
            }
        }
        has_failed
    }
}
