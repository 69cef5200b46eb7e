//! A client with watch streams, and a separate connection for puts. It counts the events received.
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{WatchCreateRequest, WatchRequest};

use crate::Result;
use crate::request;
use crate::wire::{CallId, Client, Event, Target};

/// The server has failed if it sends nothing for this long.
const TIMEOUT: Duration = Duration::from_secs(60);

pub struct WatchClient {
    client: Client,
    connections: usize,
    streams: usize,
    request: Vec<u8>,
    received: Vec<Event>,
    created: u64,
    /// Events received by all watchers together.
    pub events: u64,
    pub completed_puts: u64,
    /// Whether watchers created from now on receive the previous value of each key.
    pub prev_kv: bool,
}

impl WatchClient {
    pub fn new(port: u16, connections: usize, streams: usize) -> Result<WatchClient> {
        WatchClient::open(&[port.into()], connections, streams)
    }

    /// Distributes the connections among several servers.
    pub fn open(targets: &[Target], connections: usize, streams: usize) -> Result<WatchClient> {
        let client = Client::connect_all(targets, connections + 1, true)?;
        Ok(WatchClient {
            client,
            connections,
            streams,
            request: Vec::new(),
            received: Vec::new(),
            created: 0,
            events: 0,
            completed_puts: 0,
            prev_kv: false,
        })
    }

    /// Opens the streams and distributes `watchers` watchers among them. `watcher_args` returns the first key, the end
    /// of the range and the start revision of each.
    pub fn create(&mut self, watchers: u64, watcher_args: impl Fn(u64) -> (Bytes, Bytes, i64)) -> Result<()> {
        let calls = self.open_streams(watchers, &watcher_args);
        for number in calls.len() as u64..watchers {
            self.request_watcher(calls[number as usize % calls.len()], watcher_args(number));
        }
        while self.created < watchers {
            self.poll_created(watchers, &mut |_, _| {})?;
        }
        Ok(())
    }

    /// Like [`WatchClient::create`], but each stream requests its next watcher after the previous one was created.
    /// Passes the start of each request to `created` when the response has arrived.
    pub fn create_sequentially(
        &mut self,
        watchers: u64,
        watcher_args: impl Fn(u64) -> (Bytes, Bytes, i64),
        created: &mut dyn FnMut(Instant),
    ) -> Result<()> {
        let calls = self.open_streams(watchers, &watcher_args);
        // Number of the last watcher of each stream, and the time of its request.
        let mut last: Vec<(u64, Instant)> = (0..calls.len() as u64).map(|n| (n, Instant::now())).collect();
        let mut ready = Vec::new();
        while self.created < watchers {
            self.poll_created(watchers, &mut |stream, response| {
                if response.created {
                    created(last[stream as usize].1);
                    ready.push(stream as usize);
                }
            })?;
            for stream in ready.drain(..) {
                let next = last[stream].0 + calls.len() as u64;
                if next < watchers {
                    self.request_watcher(calls[stream], watcher_args(next));
                    last[stream] = (next, Instant::now());
                }
            }
        }
        Ok(())
    }

    /// Opens each stream with its first watcher.
    fn open_streams(
        &mut self,
        watchers: u64,
        watcher_args: &impl Fn(u64) -> (Bytes, Bytes, i64),
    ) -> Vec<CallId> {
        let streams = (self.streams as u64).min(watchers);
        let open = |stream| {
            self.encode(watcher_args(stream));
            let connection = stream as usize % self.connections;
            self.client.call(connection, request::WATCH, stream as u32, &self.request, false)
        };
        (0..streams).map(open).collect()
    }

    fn request_watcher(&mut self, stream: CallId, range: (Bytes, Bytes, i64)) {
        self.encode(range);
        self.client.send(stream, &self.request);
    }

    fn poll_created(&mut self, watchers: u64, visit: &mut dyn FnMut(u32, &WatchSummary)) -> Result<()> {
        if self.poll_with(TIMEOUT, visit)? {
            return Ok(());
        }
        Err(format!("{} of {watchers} watchers were created", self.created).into())
    }

    fn encode(&mut self, (key, range_end, start_revision): (Bytes, Bytes, i64)) {
        let prev_kv = self.prev_kv;
        let create = WatchCreateRequest { key, range_end, start_revision, prev_kv, ..Default::default() };
        self.request.clear();
        let message = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        request::push(&message, &mut self.request);
    }

    /// Queues a put, which is sent by the next call of [`WatchClient::poll`].
    pub fn put(&mut self, key: Bytes, value: &Bytes) {
        self.request.clear();
        request::put(key, value, &mut self.request);
        self.client.call(self.connections, request::PUT, self.streams as u32, &self.request, true);
    }

    /// Waits for messages and counts them. Returns false if none came within `pause`.
    pub fn poll(&mut self, pause: Duration) -> Result<bool> {
        self.poll_with(pause, &mut |_, _| {})
    }

    /// Like [`WatchClient::poll`], and passes each response to `visit` with the number of its stream.
    fn poll_with(&mut self, pause: Duration, visit: &mut dyn FnMut(u32, &WatchSummary)) -> Result<bool> {
        let mut received = std::mem::take(&mut self.received);
        self.client.poll(pause, &mut received)?;
        let any = !received.is_empty();
        for event in received.drain(..) {
            match event {
                Event::Ended { call, result } if call as usize == self.streams => {
                    result?;
                    self.completed_puts += 1;
                }
                Event::Ended { result, .. } => return Err(format!("a stream ended: {result:?}").into()),
                Event::Message { call, body, .. } if (call as usize) < self.streams => {
                    let response = WatchSummary::read(&body)?;
                    self.created += u64::from(response.created);
                    self.events += response.events;
                    visit(call, &response);
                }
                Event::Message { .. } => {}
            }
        }
        self.received = received;
        Ok(any)
    }

    /// Waits until `events` events and `completed_puts` responses to puts have been received.
    pub fn take_until(&mut self, events: u64, completed_puts: u64) -> Result<()> {
        self.take_with(events, completed_puts, &mut |_, _| {})
    }

    /// Like [`WatchClient::take_until`], and passes each response to `visit` with the number of its stream.
    pub fn take_with(
        &mut self,
        events: u64,
        completed_puts: u64,
        visit: &mut dyn FnMut(u32, &WatchSummary),
    ) -> Result<()> {
        while self.events < events || self.completed_puts < completed_puts {
            if !self.poll_with(TIMEOUT, visit)? {
                return Err(format!("{} of {events} events received", self.events).into());
            }
        }
        Ok(())
    }
}

/// The fields of a WatchResponse that are counted. Decoding the whole message would make the client the bottleneck.
#[derive(Debug, Default, PartialEq)]
pub struct WatchSummary {
    /// Number of the watcher within its stream.
    pub watch_id: u64,
    pub created: bool,
    pub events: u64,
}

/// Numbers of the fields of a WatchResponse.
const FIELD_WATCH_ID: u32 = 2;
const FIELD_CREATED: u32 = 3;
const FIELD_CANCELED: u32 = 4;
const FIELD_EVENTS: u32 = 11;

impl WatchSummary {
    fn read(mut body: &[u8]) -> Result<WatchSummary> {
        use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
        let mut response = WatchSummary::default();
        while !body.is_empty() {
            let (field, wire_type) = decode_key(&mut body)?;
            match field {
                FIELD_WATCH_ID => response.watch_id = decode_varint(&mut body)?,
                FIELD_CREATED => response.created = decode_varint(&mut body)? != 0,
                FIELD_CANCELED => {
                    if decode_varint(&mut body)? != 0 {
                        return Err("a watcher was cancelled".into());
                    }
                }
                FIELD_EVENTS => {
                    response.events += 1;
                    skip_field(wire_type, field, &mut body, DecodeContext::default())?;
                }
                _ => skip_field(wire_type, field, &mut body, DecodeContext::default())?,
            }
        }
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use proto::etcdserverpb::{ResponseHeader, WatchResponse};
    use proto::mvccpb;

    #[test]
    fn watch_response_is_summarized() {
        let kv = mvccpb::KeyValue { key: "k".into(), value: "v".into(), ..Default::default() };
        let event = mvccpb::Event { kv: Some(kv), ..Default::default() };
        let header = Some(ResponseHeader { revision: 7, ..Default::default() });
        let events = WatchResponse { header, watch_id: 3, events: vec![event; 5], ..Default::default() };
        let expected = WatchSummary { watch_id: 3, created: false, events: 5 };
        assert_eq!(WatchSummary::read(&events.encode_to_vec()).unwrap(), expected);
        let created = WatchResponse { created: true, ..Default::default() };
        assert!(WatchSummary::read(&created.encode_to_vec()).unwrap().created);
        let cancelled = WatchResponse { canceled: true, ..Default::default() };
        assert!(WatchSummary::read(&cancelled.encode_to_vec()).is_err());
    }
}
