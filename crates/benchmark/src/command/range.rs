//! `benchmark range`
use std::time::Instant;

use bytes::Bytes;
use cli::flag::flag;
use cli::{Flags, Kind, help};
use client::range;
use prost::Message;
use proto::etcdserverpb::{RangeRequest, RangeResponse};

use super::job::{Job, Responses};
use super::recorder::{OperationCounter, Recorder, Section};
use super::{CONSISTENCY, Command, RATE, ROOT, Run, TOTAL};
use crate::Result;
use crate::load::Operations;
use crate::request;

/// Number of keys per page, as Kubernetes requests them.
const PAGE_KEYS: i64 = 10_000;

pub static COMMAND: Command = Command {
    usage: "range key [end-range]",
    about: "Measures ranges",
    flags: &[
        CONSISTENCY,
        flag("count-only", Kind::Bool, "false", "only request the number of keys"),
        flag("keys-only", Kind::Bool, "false", "only request the keys, without their values"),
        flag("limit", Kind::Int, "0", "maximum number of keys in a response (0 is no limit)"),
        flag("paginate", Kind::Bool, "false", "request pages of 10000 keys"),
        flag("prefix", Kind::Bool, "false", "request all keys that start with the given one"),
        RATE,
        flag("stream", Kind::Bool, "false", "use the method RangeStream"),
        TOTAL,
    ],
    run: Some(Run::Load(run)),
    ..Command::DEFAULTS
};

fn run(job: &Job<'_>) -> Result<Vec<Section>> {
    let request = request(job)?;
    let before = consistency(job.flags, &COMMAND)?;
    let measurement = if job.flags.is_on("paginate") && !job.flags.is_on("stream") {
        let mut pages = Pages {
            pages: vec![request.clone(); job.clients()],
            request,
            counter: OperationCounter::new("range", job.count("total")),
            recorder: Recorder::new("range"),
        };
        job.drive(&mut pages, job.clients(), job.count("rate"), Responses::Keep)?;
        pages.recorder.finish()
    } else {
        let is_stream = job.flags.is_on("stream");
        let method = if is_stream { "/etcdserverpb.KV/RangeStream" } else { request::RANGE };
        job.measure("range", method, &mut |_, _, out| request::push(&request, out))?
    };
    Ok(vec![Section::new(before, measurement)])
}

/// Returns the line that announces the consistency of the reads.
pub fn consistency(flags: &Flags, command: &'static Command) -> Result<String> {
    let name = match flags.text("consistency") {
        "l" => "linearizable",
        "s" => "serializable",
        _ => return Err(help::usage(&[&ROOT, command]).into()),
    };
    Ok(format!("bench with {name} range\n"))
}

fn request(job: &Job<'_>) -> Result<RangeRequest> {
    let flags = job.flags;
    let is_prefix = job.flags.is_on("prefix");
    let (key, end) = match job.args {
        [] if is_prefix => (Bytes::new(), Bytes::new()),
        [key] => (key.clone(), Bytes::new()),
        [key, end] => (key.clone(), end.clone()),
        _ => return Err(help::usage(&[&ROOT, &COMMAND]).into()),
    };

    let limit = flags.int("limit").max(0);
    let is_paginated = flags.is_on("paginate");
    if is_paginated && limit > 0 {
        return Err("--paginate and --limit are mutually exclusive".into());
    }
    let count_only = flags.is_on("count-only");
    let keys_only = flags.is_on("keys-only");
    if count_only && keys_only {
        return Err("`--keys-only` and `--count-only` cannot be set at the same time".into());
    }

    let (key, range_end) = if is_prefix { range::prefix(&key) } else { (key, end) };
    Ok(RangeRequest {
        key,
        range_end,
        limit: if is_paginated { PAGE_KEYS } else { limit },
        serializable: flags.text("consistency") == "s",
        count_only,
        keys_only,
        ..RangeRequest::default()
    })
}

/// Reads all pages of a range in each operation.
struct Pages {
    /// First page.
    request: RangeRequest,
    /// Current page of each client.
    pages: Vec<RangeRequest>,
    counter: OperationCounter,
    recorder: Recorder,
}

impl Operations for Pages {
    fn start(&mut self, client: u32, request: &mut Vec<u8>) -> Option<&'static str> {
        self.counter.take()?;
        self.pages[client as usize] = self.request.clone();
        request::push(&self.request, request);
        Some(request::RANGE)
    }

    fn proceed(
        &mut self,
        client: u32,
        response: &[u8],
        request: &mut Vec<u8>,
    ) -> std::result::Result<Option<&'static str>, String> {
        let response = RangeResponse::decode(response).map_err(|error| error.to_string())?;
        let Some(last) = response.kvs.last().filter(|_| response.more) else { return Ok(None) };
        let page = &mut self.pages[client as usize];
        page.key = [&last.key[..], b"\0"].concat().into();
        // All pages show the same revision.
        if page.revision == 0 {
            page.revision = response.header.map_or(0, |header| header.revision);
        }
        request::push(page, request);
        Ok(Some(request::RANGE))
    }

    fn complete(&mut self, _: u32, started: Instant, result: std::result::Result<(), String>) {
        self.recorder.record(started, result);
    }
}
