//! The connections that carry messages from one member to another. As with TCP, a stream stalls instead of losing a
//! message, and its two ends learn at different times that it has ended. The [`Network`] then delivers the messages.

use std::collections::VecDeque;
use std::time::Duration;

use link::{Kind, Lane, Link, Problem, Request};
use raft::Message;

use super::network::Network;
use crate::rng::Rng;

const READ_TIMEOUT_MS: u64 = 5000;
const KEEP_ALIVE_MS: u64 = 1600;
/// Time that a request without a response occupies its lane.
const FAILED_REQUEST_MS: u64 = 200;
/// The longest stall, and the longest time until one end of a stream notices that the other has gone.
pub(super) const FAULT_MS_MAX: u64 = 8000;
const NEVER: u64 = u64::MAX;

/// The parts of the simulation that connections use.
pub(super) struct Env<'a> {
    pub network: &'a mut Network,
    pub rng: &'a mut Rng,
    pub now_ms: u64,
    /// Sender and receiver of each message whose loss the sender has noticed.
    pub losses: Vec<(u64, u64)>,
}

impl Env<'_> {
    pub fn now(&self) -> Duration {
        Duration::from_millis(self.now_ms)
    }
}

struct Stream {
    kind: Kind,
    number: u64,
    /// The unread writes. A keep-alive has no messages.
    buffered: VecDeque<Vec<Message>>,
    buffered_max: usize,
    stalled_until_ms: u64,
    written_ms: u64,
    heard_ms: u64,
    /// The times at which the two ends close the stream, or `None` once they have.
    writer_ends_ms: Option<u64>,
    reader_ends_ms: Option<u64>,
}

impl Stream {
    fn new(kind: Kind, number: u64, now_ms: u64, rng: &mut Rng) -> Stream {
        Stream {
            kind,
            number,
            buffered: VecDeque::new(),
            buffered_max: *rng.pick(&[1, 4, 16]),
            stalled_until_ms: 0,
            written_ms: now_ms,
            heard_ms: now_ms,
            writer_ends_ms: Some(NEVER),
            reader_ends_ms: Some(NEVER),
        }
    }

    fn end_writer_by(&mut self, at_ms: u64) {
        self.writer_ends_ms = self.writer_ends_ms.min(Some(at_ms));
    }

    fn end_reader_by(&mut self, at_ms: u64) {
        self.reader_ends_ms = self.reader_ends_ms.min(Some(at_ms));
    }
}

pub(super) struct Wire {
    pub from: u64,
    pub to: u64,
    /// Changes at each start of the sender.
    pub incarnation: u64,
    streams: Vec<Stream>,
    /// The time until which each lane is busy.
    busy_ms: [u64; 2],
}

impl Wire {
    pub fn new(from: u64, to: u64) -> Wire {
        Wire { from, to, incarnation: 0, streams: Vec::new(), busy_ms: [0; 2] }
    }

    fn can_connect(&self, env: &Env<'_>) -> bool {
        let is_proxy_down = [self.from, self.to].into_iter().any(|id| env.network.refuses(id, env.now_ms));
        !is_proxy_down && !env.network.is_cut(self.from, self.to)
    }

    /// Opens the streams that the receiver lacks, each after a random number of calls.
    pub fn dial(&mut self, sender: &mut Link, receiver: &mut Link, env: &mut Env<'_>) {
        for kind in Kind::ALL {
            let is_read =
                self.streams.iter().any(|stream| stream.kind == kind && stream.reader_ends_ms.is_some());
            if is_read || !self.can_connect(env) || !env.rng.once_in(3) {
                continue;
            }
            receiver.contact.stream_opened(&self.incarnation.to_string(), env.now());
            let is_from_peer_host = !env.rng.once_in(10);
            let number = sender.attach(kind, is_from_peer_host, env.now());
            self.streams.push(Stream::new(kind, number, env.now_ms, env.rng));
        }
    }

    /// Moves messages as far as they can go now. The link of a member that is down is `None`.
    pub fn transmit(&mut self, sender: Option<&mut Link>, receiver: Option<&mut Link>, env: &mut Env<'_>) {
        if let Some(sender) = sender {
            self.post(sender, receiver.is_some(), env);
            self.write(sender, env);
        }
        if let Some(receiver) = receiver {
            self.read(receiver, env);
        }
        self.streams.retain(|stream| stream.writer_ends_ms.is_some() || stream.reader_ends_ms.is_some());
    }

    fn write(&mut self, sender: &mut Link, env: &mut Env<'_>) {
        for stream in &mut self.streams {
            let Some(ends_ms) = stream.writer_ends_ms else { continue };
            if ends_ms <= env.now_ms {
                stream.writer_ends_ms = None;
                stream.end_reader_by(env.now_ms);
                if sender.detach(stream.kind, stream.number) == Some(true) {
                    env.losses.push((self.from, self.to));
                }
            } else if stream.buffered.len() < stream.buffered_max {
                let mut batch = Vec::new();
                if sender.take(stream.kind, stream.number, &mut batch).is_none() {
                    stream.end_writer_by(env.now_ms);
                } else if !batch.is_empty() || stream.written_ms + KEEP_ALIVE_MS <= env.now_ms {
                    stream.written_ms = env.now_ms;
                    stream.buffered.push_back(batch);
                }
            }
        }
    }

    fn read(&mut self, receiver: &mut Link, env: &mut Env<'_>) {
        let is_cut = env.network.is_cut(self.from, self.to);
        for stream in &mut self.streams {
            let Some(ends_ms) = stream.reader_ends_ms else { continue };
            let is_stalled = is_cut || env.now_ms < stream.stalled_until_ms;
            let arrives = |batch: &&Vec<Message>| {
                !is_stalled && !batch.iter().any(|message| env.network.blocks(message))
            };
            let count = stream.buffered.iter().take_while(arrives).count();
            if count > 0 {
                stream.heard_ms = env.now_ms;
                receiver.contact.hear(env.now());
                for message in stream.buffered.drain(..count).flatten() {
                    if !env.network.send(message, None, env.now_ms, env.rng) && env.rng.once_in(3) {
                        env.losses.push((self.from, self.to));
                    }
                }
            }

            if ends_ms.min(stream.heard_ms + READ_TIMEOUT_MS) <= env.now_ms {
                stream.reader_ends_ms = None;
                let delay_ms = if is_stalled { env.rng.below(FAULT_MS_MAX) } else { 0 };
                stream.end_writer_by(env.now_ms + delay_ms);
                receiver.contact.stream_closed();
                receiver.contact.stream_failed(Problem::Unreachable);
            }
        }
    }

    /// Sends single requests. One that has failed may arrive all the same.
    fn post(&mut self, sender: &mut Link, is_receiver_up: bool, env: &mut Env<'_>) {
        for lane in [Lane::Messages, Lane::Proposals] {
            while self.busy_ms[lane as usize] <= env.now_ms
                && let Some(request) = sender.next_request(lane, env.now())
            {
                let is_blocked = matches!(&request, Request::Post(message) if env.network.blocks(message));
                let arrives = is_receiver_up && !is_blocked && self.can_connect(env);
                let succeeds = arrives && !env.network.loses(env.rng);
                if is_receiver_up && !succeeds {
                    self.busy_ms[lane as usize] = env.now_ms + FAILED_REQUEST_MS;
                }

                match request {
                    Request::Reconnect => sender.reconnected(succeeds, env.now()),
                    Request::Post(message) if succeeds => {
                        sender.contact.succeeded(env.now());
                        env.network.send(*message, None, env.now_ms, env.rng);
                    }
                    Request::Post(message) => {
                        sender.contact.failed();
                        env.losses.push((self.from, self.to));
                        if arrives {
                            let late_ms = env.now_ms + env.rng.below(FAULT_MS_MAX);
                            env.network.send(*message, None, late_ms, env.rng);
                        }
                    }
                }
            }
        }
    }

    /// Closes the ends of member `id`. The other member notices that at `noticed_ms`.
    pub fn end_process(&mut self, id: u64, noticed_ms: u64) {
        for stream in &mut self.streams {
            if id == self.from {
                stream.writer_ends_ms = None;
                stream.end_reader_by(noticed_ms);
            } else {
                stream.reader_ends_ms = None;
                stream.end_writer_by(noticed_ms);
            }
        }
    }

    /// Ends all streams, and loses what they have buffered.
    pub fn break_streams(&mut self) {
        for stream in &mut self.streams {
            stream.buffered.clear();
            stream.end_writer_by(0);
        }
    }

    /// Disturbs a random stream, if there is one. Returns a description.
    pub fn inject_fault(&mut self, sender: &mut Link, now_ms: u64, rng: &mut Rng) -> Option<String> {
        let kind = *rng.pick(&Kind::ALL);
        let stream =
            self.streams.iter_mut().find(|stream| stream.kind == kind && stream.reader_ends_ms.is_some())?;

        let for_ms_max = *rng.pick(&[100, 1000, 1000, FAULT_MS_MAX]);
        let for_ms = rng.below(for_ms_max);
        let fault = match rng.below(4) {
            0 => {
                stream.stalled_until_ms = now_ms + for_ms;
                "stalls for"
            }
            1 => {
                // A request that its sender has long given up can arrive after the next one.
                let number = sender.attach(kind, !rng.once_in(10), Duration::from_millis(now_ms));
                let unread = Stream::new(kind, number, now_ms, rng);
                self.streams.push(Stream {
                    reader_ends_ms: None,
                    writer_ends_ms: Some(now_ms + for_ms),
                    ..unread
                });
                "has an unread twin for"
            }
            _ => {
                stream.stalled_until_ms = NEVER;
                stream.end_reader_by(now_ms + for_ms);
                "stalls, and breaks after"
            }
        };

        Some(format!("{} from m{} to m{} {fault} {for_ms} ms", kind.name(), self.from, self.to))
    }

    /// Ends the stalls, and lets both ends notice the streams that are broken.
    pub fn stop_faults(&mut self, now_ms: u64) {
        self.busy_ms = [0; 2];
        for stream in &mut self.streams {
            stream.stalled_until_ms = 0;
            if stream.writer_ends_ms != Some(NEVER) || stream.reader_ends_ms != Some(NEVER) {
                stream.end_writer_by(now_ms);
                stream.end_reader_by(now_ms);
            }
        }
    }
}
