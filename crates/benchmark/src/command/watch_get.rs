//! `benchmark watch-get`
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use cli::Kind;
use cli::flag::{default, flag};
use proto::etcdserverpb::{PutRequest, PutResponse};

use super::job::{Job, Responses, with_receiver};
use super::recorder::{Recorder, Section};
use super::{Command, Run, STREAMS, servers};
use crate::Result;
use crate::load::Operations;
use crate::request;
use crate::watch_client::WatchClient;

const WATCHED: Bytes = Bytes::from_static(b"watchkey");

pub static COMMAND: Command = Command {
    usage: "watch-get",
    about: "Measures serializable gets while many watchers read old events",
    flags: &[
        flag("events", Kind::Int, "8", "number of events per watcher"),
        default("1", STREAMS),
        flag("watchers", Kind::Int, "10000", "number of watchers"),
    ],
    run: Some(Run::Load(run)),
    ..Command::DEFAULTS
};

fn run(job: &Job<'_>) -> Result<Vec<Section>> {
    let events = job.count("events");
    let watchers = job.count("watchers");
    let first_revision = put(job, events)?;
    let streams = job.count("streams").max(1) as usize;
    let mut watch_client = WatchClient::open(&job.targets, job.connections(), streams)?;

    let have_caught_up = AtomicBool::new(false);
    let mut gets = Gets { have_caught_up: &have_caught_up, recorder: Recorder::new("watch-get") };
    let catch_up = || {
        let result = watch_client
            .create(watchers, |_| (WATCHED, Bytes::new(), first_revision))
            .and_then(|()| watch_client.take_until(watchers * events, 0));
        have_caught_up.store(true, Ordering::Release);
        result
    };
    with_receiver(catch_up, || job.drive(&mut gets, 1, 0, Responses::Discard))?;
    Ok(vec![Section::new("Get during watch summary:\n", gets.recorder.finish())])
}

/// Creates the events and returns the first revision.
fn put(job: &Job<'_>, events: u64) -> Result<i64> {
    let put = |number: u64| -> Result<i64> {
        let request = PutRequest { key: WATCHED, value: number.to_string().into(), ..PutRequest::default() };
        let response: PutResponse = servers::call(&job.targets[0], request::PUT, &request)?;
        Ok(response.header.map_or(0, |header| header.revision))
    };
    let revisions = (0..events).map(put).collect::<Result<Vec<_>>>()?;
    Ok(revisions.first().copied().unwrap_or(0))
}

/// Sends serializable gets until the watchers have received all events.
struct Gets<'a> {
    have_caught_up: &'a AtomicBool,
    recorder: Recorder,
}

impl Operations for Gets<'_> {
    fn start(&mut self, _: u32, request: &mut Vec<u8>) -> Option<&'static str> {
        request::get("abc".into(), true, request);
        (!self.have_caught_up.load(Ordering::Acquire)).then_some(request::RANGE)
    }

    fn complete(&mut self, _: u32, started: Instant, result: std::result::Result<(), String>) {
        self.recorder.record(started, result);
    }
}
