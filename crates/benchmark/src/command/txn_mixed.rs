//! `benchmark txn-mixed`
use std::time::Instant;

use bytes::Bytes;
use cli::Kind;
use cli::flag::flag;
use fastrand::Rng;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};

use super::job::{Job, Responses};
use super::keys::Keys;
use super::range::consistency;
use super::recorder::{OperationCounter, Recorder, Section};
use super::{CONSISTENCY, Command, KEY_SIZE, KEY_SPACE_SIZE, RATE, Run, TOTAL, VAL_SIZE};
use crate::Result;
use crate::load::Operations;
use crate::request;

pub static COMMAND: Command = Command {
    usage: "txn-mixed key [end-range]",
    about: "Measures transactions that read or write",
    flags: &[
        CONSISTENCY,
        flag("end-key", Kind::Text, "", "end of the range to read (default: all keys)"),
        KEY_SIZE,
        KEY_SPACE_SIZE,
        flag("limit", Kind::Int, "1000", "maximum number of keys to read"),
        RATE,
        flag("rw-ratio", Kind::Text, "1", "number of reads per write"),
        TOTAL,
        VAL_SIZE,
    ],
    run: Some(Run::Load(run)),
    ..Command::DEFAULTS
};

fn run(job: &Job<'_>) -> Result<Vec<Section>> {
    let keys = Keys::new(job.flags)?;
    let announcement = consistency(job.flags, &COMMAND)?;
    let ratio = job.flags.text("rw-ratio");
    let ratio: f64 = ratio.parse().map_err(|_| format!("expected a number for --rw-ratio, got ({ratio})"))?;
    let end_key = Bytes::copy_from_slice(job.flags.text("end-key").as_bytes());
    let first = Bytes::from_static(&[0]);
    let read = RangeRequest {
        range_end: if end_key.is_empty() { first.clone() } else { end_key },
        key: first,
        limit: job.flags.int("limit").max(0),
        serializable: job.flags.text("consistency") == "s",
        ..RangeRequest::default()
    };

    let total = job.count("total");
    let mut mixed = MixedLoad {
        keys,
        value: request::value(job.count("val-size") as usize),
        read,
        read_share: ratio / (1.0 + ratio),
        random: Rng::with_seed(total),
        is_read: vec![false; job.clients()],
        counter: OperationCounter::new("txn-mixed", total),
        reads: Recorder::new("txn-mixed-read"),
        writes: Recorder::new("txn-mixed-write"),
    };
    job.drive(&mut mixed, job.clients(), job.count("rate"), Responses::Discard)?;

    let section = |before: String, recorder: Recorder| {
        let measurement = recorder.finish();
        let ended = measurement.timings.len() as u64 + measurement.errors.values().sum::<u64>();
        let before = format!("{before} Ops: {ended}\nDetails:");
        Section { after: "\n".to_owned(), ..Section::new(before, measurement) }
    };
    Ok(vec![
        section(format!("{announcement}Total Read"), mixed.reads),
        section("Total Write".to_owned(), mixed.writes),
    ])
}

struct MixedLoad {
    keys: Keys,
    value: Bytes,
    read: RangeRequest,
    /// Share of the transactions that read.
    read_share: f64,
    random: Rng,
    /// Whether the current transaction of each client reads.
    is_read: Vec<bool>,
    counter: OperationCounter,
    reads: Recorder,
    writes: Recorder,
}

impl Operations for MixedLoad {
    fn start(&mut self, client: u32, request: &mut Vec<u8>) -> Option<&'static str> {
        let number = self.counter.take()?;
        let is_read = self.random.f64() < self.read_share;
        self.is_read[client as usize] = is_read;
        let operation = if is_read {
            Request::RequestRange(self.read.clone())
        } else {
            let key = self.keys.key(number);
            let value = self.value.clone();
            Request::RequestPut(PutRequest { key, value, ..PutRequest::default() })
        };
        let success = vec![RequestOp { request: Some(operation) }];
        request::push(&TxnRequest { success, ..TxnRequest::default() }, request);
        Some(request::TXN)
    }

    fn complete(&mut self, client: u32, started: Instant, result: std::result::Result<(), String>) {
        let is_read = self.is_read[client as usize];
        let recorder = if is_read { &mut self.reads } else { &mut self.writes };
        recorder.record(started, result);
    }
}
