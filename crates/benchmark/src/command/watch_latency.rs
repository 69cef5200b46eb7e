//! `benchmark watch-latency`
use std::collections::HashMap;
use std::time::Instant;

use bytes::Bytes;
use cli::Kind;
use cli::flag::{default, flag};

use super::job::{Job, Responses, with_receiver};
use super::recorder::{Calls, OperationCounter, Recorder, Section};
use super::{Command, KEY_SIZE, PUT_RATE, PUT_TOTAL, Run, STREAMS, VAL_SIZE};
use crate::Result;
use crate::request;
use crate::watch_client::WatchClient;

pub static COMMAND: Command = Command {
    usage: "watch-latency",
    about: "Measures the time from the end of a put until the watchers have its event",
    flags: &[
        default("32", KEY_SIZE),
        flag("prevkv", Kind::Bool, "false", "let the events include the previous value"),
        default("100", PUT_RATE),
        PUT_TOTAL,
        STREAMS,
        default("32", VAL_SIZE),
        flag("watchers-per-stream", Kind::Int, "10", "number of watchers per stream"),
    ],
    run: Some(Run::Load(run)),
    ..Command::DEFAULTS
};

fn run(job: &Job<'_>) -> Result<Vec<Section>> {
    let streams = job.count("streams");
    let total = job.count("put-total");
    let watchers = streams * job.count("watchers-per-stream");
    let key = request::value(job.count("key-size") as usize);
    let value = request::value(job.count("val-size") as usize);
    let mut watch_client = WatchClient::open(&job.targets, job.connections(), streams as usize)?;
    watch_client.prev_kv = job.flags.is_on("prevkv");
    watch_client.create(watchers, |_| (key.clone(), Bytes::new(), 0))?;

    let mut puts = Calls {
        method: request::PUT,
        next: &mut |_, _, out| request::put(key.clone(), &value, out),
        counter: OperationCounter::new("watch-latency", total),
        recorder: Recorder::new("watch-latency-put"),
    };
    let mut events = Recorder::new("watch-latency-watch");
    let (received, ()) = with_receiver(
        || receive(&mut watch_client, watchers * total),
        || job.drive(&mut puts, 1, job.count("put-rate"), Responses::Discard),
    )?;
    let puts = puts.recorder;
    let ends = puts.end_times();
    let puts = puts.finish();
    puts.check()?;

    for times in received {
        // The event may arrive before the response to the put.
        for (end, received) in ends.iter().zip(times) {
            events.record_latency((*end).min(received), received.saturating_duration_since(*end));
        }
    }
    Ok(vec![
        Section::new("\nPut summary:\n", puts),
        Section::new("\nWatch events summary:\n", events.finish()),
    ])
}

/// Returns when each watcher received its events.
fn receive(watch_client: &mut WatchClient, events: u64) -> Result<Vec<Vec<Instant>>> {
    let mut received: HashMap<(u32, u64), Vec<Instant>> = HashMap::new();
    watch_client.take_with(events, 0, &mut |stream, response| {
        let times = received.entry((stream, response.watch_id)).or_default();
        times.extend((0..response.events).map(|_| Instant::now()));
    })?;
    Ok(received.into_values().collect())
}
