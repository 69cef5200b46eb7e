//! `benchmark watch`
use std::collections::HashMap;
use std::time::Instant;

use bytes::Bytes;
use cli::Kind;
use cli::flag::{default, flag};
use fastrand::Rng;
use terminal::progress;

use super::job::{Job, Responses, with_receiver};
use super::keys::Keys;
use super::recorder::{Calls, Measurement, OperationCounter, Recorder, Section};
use super::{Command, KEY_SIZE, KEY_SPACE_SIZE, PUT_RATE, PUT_TOTAL, Run, SEQUENTIAL_KEYS, STREAMS};
use crate::Result;
use crate::request;
use crate::watch_client::WatchClient;

/// Number of streams that gRPC servers usually accept per connection.
const STREAMS_PER_CONNECTION: u64 = 100;

pub static COMMAND: Command = Command {
    usage: "watch",
    about: "Measures the creation of watchers, and the rate at which they receive events",
    flags: &[
        default("32", KEY_SIZE),
        KEY_SPACE_SIZE,
        PUT_RATE,
        PUT_TOTAL,
        SEQUENTIAL_KEYS,
        STREAMS,
        flag("watch-per-stream", Kind::Int, "100", "number of watchers per stream"),
        flag("watched-key-total", Kind::Int, "1", "number of watched keys"),
    ],
    run: Some(Run::Load(run)),
    ..Command::DEFAULTS
};

fn run(job: &Job<'_>) -> Result<Vec<Section>> {
    let watched = watched_keys(job)?;
    let key = |number: u64| watched[(number % watched.len() as u64) as usize].clone();
    let streams = job.count("streams");
    let connections = job.connections();
    let needed = 1 + streams / STREAMS_PER_CONNECTION;
    if (connections as u64) < needed {
        eprintln!(
            "warning: grpc limits 100 streams per client connection, have {connections} but need {needed}"
        );
    }

    let watchers = streams * job.count("watch-per-stream");
    let mut watch_client = WatchClient::open(&job.targets, job.connections(), streams as usize)?;
    let created = create(&mut watch_client, watchers, &key)?;

    let mut watchers_by_key: HashMap<Bytes, u64> = HashMap::new();
    for number in 0..watchers {
        *watchers_by_key.entry(key(number)).or_default() += 1;
    }
    let puts = job.count("put-total");
    let events = (0..puts).filter_map(|number| watchers_by_key.get(&key(number))).sum();
    let (received, ()) = with_receiver(|| receive(&mut watch_client, events), || put(job, puts, &key))?;
    Ok(vec![
        Section::new("Watch creation summary:\n", created),
        Section::new("Watch events received summary:\n", received),
    ])
}

fn watched_keys(job: &Job<'_>) -> Result<Vec<Bytes>> {
    let keys = Keys::new(job.flags)?;
    let total = job.count("watched-key-total").max(1);
    let mut random = Rng::with_seed(total);
    let is_sequential = job.flags.is_on("sequential-keys");
    let number = |nth| if is_sequential { nth } else { random.u64(..keys.space) };
    Ok((0..total).map(number).map(|number| keys.key(number)).collect())
}

fn create(watch_client: &mut WatchClient, watchers: u64, key: &dyn Fn(u64) -> Bytes) -> Result<Measurement> {
    let bar = progress::steps("watch-make", watchers);
    let mut recorder = Recorder::new("watch-make");
    watch_client.create_sequentially(
        watchers,
        |number| (key(number), Bytes::new(), 0),
        &mut |requested| {
            recorder.record(requested, Ok(()));
            bar.add(1);
        },
    )?;
    Ok(recorder.finish())
}

/// Receives events. As in etcd's tool, the latency of an event is the time that this program takes to process it.
fn receive(watch_client: &mut WatchClient, events: u64) -> Result<Measurement> {
    let bar = progress::steps("watch-put", events);
    let mut recorder = Recorder::new("watch-put");
    watch_client.take_with(events, 0, &mut |_, response| {
        let start = Instant::now();
        for _ in 0..response.events {
            recorder.record(start, Ok(()));
        }
        bar.add(response.events);
    })?;
    Ok(recorder.finish())
}

fn put(job: &Job<'_>, total: u64, key: &dyn Fn(u64) -> Bytes) -> Result<()> {
    let value = Bytes::from_static(b"data");
    let mut puts = Calls {
        method: request::PUT,
        next: &mut |number, _, out| request::put(key(number), &value, out),
        counter: OperationCounter::hidden(total),
        recorder: Recorder::new("put"),
    };
    job.drive(&mut puts, job.clients(), job.count("put-rate"), Responses::Discard)?;
    puts.recorder.finish().check()
}
