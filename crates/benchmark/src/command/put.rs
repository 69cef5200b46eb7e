//! `benchmark put`
use std::time::Instant;

use cli::Kind;
use cli::flag::flag;
use fastrand::Rng;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, HashKvRequest, HashKvResponse, RangeRequest, RangeResponse,
};

use super::job::Job;
use super::keys::Keys;
use super::recorder::Section;
use super::{Command, KEY_SIZE, KEY_SPACE_SIZE, RATE, Run, SEQUENTIAL_KEYS, TOTAL, VAL_SIZE, servers};
use crate::Result;
use crate::periodic::run_with_periodic;
use crate::request;
use crate::wire::Target;

pub static COMMAND: Command = Command {
    usage: "put",
    about: "Measures puts",
    flags: &[
        flag(
            "check-hashkv",
            Kind::Bool,
            "false",
            "print the hash of all keys afterwards, and how long it took",
        ),
        flag("compact-index-delta", Kind::Int, "1000", "number of revisions that a compaction keeps"),
        flag("compact-interval", Kind::Duration, "", "interval of compactions (0 is never)"),
        KEY_SIZE,
        KEY_SPACE_SIZE,
        RATE,
        SEQUENTIAL_KEYS,
        TOTAL,
        VAL_SIZE,
    ],
    run: Some(Run::Load(run)),
    ..Command::DEFAULTS
};

fn run(job: &Job<'_>) -> Result<Vec<Section>> {
    let keys = Keys::new(job.flags)?;
    let value = request::value(job.count("val-size") as usize);
    let is_sequential = job.flags.is_on("sequential-keys");
    let mut random = Rng::with_seed(keys.space);
    let server = &job.targets[0];
    let kept = job.flags.int("compact-index-delta");

    let measurement = run_with_periodic(
        job.flags.duration("compact-interval"),
        || compact(server, kept),
        || {
            job.measure("put", request::PUT, &mut |number, _, out| {
                let number = if is_sequential { number } else { random.u64(..keys.space) };
                request::put(keys.key(number), &value, out);
            })
        },
    )?;

    let hash = if job.flags.is_on("check-hashkv") { hash(job)? } else { String::new() };
    Ok(vec![Section { after: format!("\n{hash}"), ..Section::new("", measurement) }])
}

fn compact(target: &Target, kept: i64) -> Result<()> {
    let any = RangeRequest { key: "foo".into(), ..RangeRequest::default() };
    let response: RangeResponse = servers::call(target, request::RANGE, &any)?;
    let revision = (response.header.map_or(0, |header| header.revision) - kept).max(0);
    let request = CompactionRequest { revision, ..CompactionRequest::default() };
    servers::call::<CompactionResponse>(target, request::COMPACT, &request).map(drop)
}

fn hash(job: &Job<'_>) -> Result<String> {
    let target = &job.targets[0];
    let start = Instant::now();
    let response: HashKvResponse =
        servers::call(target, "/etcdserverpb.Maintenance/HashKV", &HashKvRequest::default())?;
    let status = servers::status(target)?;
    Ok(format!(
        "HashKV Summary:\n\tHashKV: {}\n\tEndpoint: {}\n\tTime taken to get hashkv: {}\n\tDB size: {}\n",
        response.hash,
        target.address,
        golang::duration(start.elapsed()),
        golang::size(status.db_size as u64),
    ))
}
