//! The requests of Kubernetes' API servers, one at a time, so that no two share a system call.
//!
//! Each member has a connection for each resource, and the writes go to the members in turn. Three of five writes cause
//! a watch event on every member, and every eighth is followed by a get.
use std::collections::HashMap;
use std::time::{Duration, Instant};

use benchmark::kubernetes::cache::{self, WatchCache};
use benchmark::kubernetes::{Release, calls};
use benchmark::request;
use benchmark::wire::{Client, Event, FlowControl, Target};
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb::RangeRequest;

use crate::Result;

/// Time between writes. It does not divide the heartbeat interval, so that writes meet heartbeats in all phases.
const INTERVAL: Duration = Duration::from_millis(21);
const TIMEOUT: Duration = Duration::from_secs(60);
/// The baselines count the more expensive requests, whose events have the previous value.
const RELEASE: Release = Release::Earlier;
const KEYS: usize = 60;
const WRITES_PER_GET: usize = 8;
/// The number of each call that is not a watch.
const UNARY_CALL: u32 = u32::MAX;

struct Resource {
    prefix: &'static str,
    value_bytes: usize,
    is_watched: bool,
}

const RESOURCES: [Resource; 3] = [
    Resource { prefix: "/registry/leases/", value_bytes: 500, is_watched: true },
    Resource { prefix: "/registry/pods/", value_bytes: 6000, is_watched: true },
    Resource { prefix: "/registry/events/", value_bytes: 700, is_watched: false },
];
/// The resources of consecutive keys, as indexes into [`RESOURCES`].
const MIX: [usize; 5] = [0, 1, 2, 1, 2];

pub struct Load {
    client: Client,
    members: usize,
    mod_revisions: [i64; KEYS],
    /// The watches by their calls, which have the number of their connection.
    watches: HashMap<u32, WatchCache>,
    expected_events: usize,
    received_events: usize,
    is_call_pending: bool,
    response: Bytes,
}

impl Load {
    /// Connects to the members of a new cluster, starts the watches and creates the keys.
    pub fn start(ports: &[u16]) -> Result<Load> {
        let target = |port: &u16| Target { flow_control: FlowControl::GrpcGo, ..Target::from(*port) };
        let targets: Vec<Target> = ports.iter().map(target).collect();
        let connections = RESOURCES.len() * ports.len();
        let mut client = Client::connect_all(&targets, connections, true)?;
        let mut watches = HashMap::new();
        for connection in 0..connections {
            let resource = &RESOURCES[connection / ports.len()];
            if resource.is_watched {
                let watch = cache::watch_request(resource.prefix, 0, RELEASE);
                let stream = client.call(connection, request::WATCH, connection as u32, &watch, false);
                watches.insert(connection as u32, WatchCache::new(stream, 0));
            }
        }

        let mut load = Load {
            client,
            members: ports.len(),
            mod_revisions: [0; KEYS],
            watches,
            expected_events: 0,
            received_events: 0,
            is_call_pending: false,
            response: Bytes::new(),
        };
        load.run(KEYS)?;
        Ok(load)
    }

    /// Sends writes and their gets. A slow write delays all later ones.
    pub fn run(&mut self, writes: usize) -> Result<()> {
        for nth in 0..writes {
            let start = Instant::now();
            let (connection, key) = self.write(nth % KEYS, nth % self.members)?;
            if nth.is_multiple_of(WRITES_PER_GET) {
                self.idle_until(start + INTERVAL * 2 / 3)?;
                self.call(connection, request::RANGE, &RangeRequest { key, ..RangeRequest::default() })?;
            }
            self.idle_until(start + INTERVAL)?;
        }
        Ok(())
    }

    /// Renews a node's lease at a member, without pauses.
    pub fn renew_lease(&mut self, member: usize, times: u64) -> Result<()> {
        (0..times).try_for_each(|_| self.write(0, member).map(drop))
    }

    /// Sends a guarded write of the key with this number to a member. Returns its connection and the key.
    fn write(&mut self, number: usize, member: usize) -> Result<(usize, Bytes)> {
        let resource_index = MIX[number % MIX.len()];
        let resource = &RESOURCES[resource_index];
        let connection = resource_index * self.members + member;
        let key = Bytes::from(format!("{}{number}", resource.prefix));

        if resource.is_watched {
            self.expected_events += self.members;
        }
        let put = request::put_op(key.clone(), request::value(resource.value_bytes));
        let txn = calls::guarded(key.clone(), self.mod_revisions[number], put, RELEASE);
        let response = self.call(connection, request::TXN, &txn)?;
        calls::refresh(&mut self.mod_revisions[number], 0, response)?;
        Ok((connection, key))
    }

    /// Makes a call, and returns its response once all expected watch events have arrived too.
    fn call(&mut self, connection: usize, method: &str, message: &impl Message) -> Result<Bytes> {
        self.client.call(connection, method, UNARY_CALL, &message.encode_to_vec(), true);
        self.is_call_pending = true;

        let deadline = Instant::now() + TIMEOUT;
        while self.is_call_pending || self.received_events < self.expected_events {
            if Instant::now() >= deadline {
                return Err(format!("{method}: the response or an event is missing after {TIMEOUT:?}").into());
            }
            self.poll(deadline)?;
        }
        Ok(std::mem::take(&mut self.response))
    }

    /// Keeps the connections running, which exchange pings between the calls.
    fn idle_until(&mut self, deadline: Instant) -> Result<()> {
        while Instant::now() < deadline {
            self.poll(deadline)?;
        }
        Ok(())
    }

    fn poll(&mut self, deadline: Instant) -> Result<()> {
        let mut events = Vec::new();
        self.client.poll_until(deadline, &mut events)?;
        for event in events {
            match event {
                Event::Message { call: UNARY_CALL, body, .. } => self.response = body.into(),
                Event::Ended { call: UNARY_CALL, result } => {
                    result?;
                    self.is_call_pending = false;
                }
                Event::Message { call, body, .. } => {
                    let watch = self.watches.get_mut(&call).ok_or("a response belongs to no call")?;
                    self.received_events += watch.receive(body.into())?.len();
                }
                Event::Ended { result, .. } => return Err(calls::watch_ended(result).into()),
            }
        }
        Ok(())
    }
}
