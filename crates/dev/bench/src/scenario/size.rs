//! Start, maintenance and replication of a database of many gigabytes.
//!
//! A run is long, so each figure is printed when it is known, and a failed step does not end the run.
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use fastrand::Rng;
use proto::etcdserverpb::PutRequest;

use super::kv::many_clients;
use super::stalls::{self, BackgroundOp, Timing};
use super::{Env, large, mebibytes, storage};
use crate::load::ClosedLoop;
use crate::periodic::run_with_periodic;
use crate::report::{Figure, format_number};
use crate::request::{self, NumberedKeys};
use crate::wire::Client;
use crate::{Result, files};

/// The default quota of the benchmarks is too low.
pub const FLAGS: &[&str] = &["--quota-backend-bytes=68719476736"];

const KEYS: NumberedKeys = NumberedKeys { prefix: "size", bytes: 48 };
const VALUE_BYTES: RangeInclusive<usize> = 300..=4_300;
const LARGE_VALUE_BYTES: RangeInclusive<usize> = 100_000..=300_000;
const RECORDS_PER_LARGE_VALUE: u64 = 1_000;
/// Expected space of a record in the file: 1.1 times the mean length of key and value.
const RECORD_FILE_BYTES: u64 = 2_800;
/// Small puts after the fill, more than two times `--snapshot-count`. Without them, start and memory would mostly show
/// the large transactions of the fill in the log.
const SMALL_PUTS: u64 = 25_000;
pub const STEP_TIMEOUT: Duration = Duration::from_secs(600);

pub type Step<'a> = &'a dyn Fn(&mut Env<'_>) -> Result<Vec<Figure>>;

/// The learner comes last, when the file is smallest, because it needs space for a copy.
const STEPS: [(&str, Step<'static>); 7] = [
    ("size after the fill", &after_fill),
    ("start", &restart),
    ("HashKV", &|env| maintain(env, &stalls::HASH, "failed puts during HashKV")),
    ("compaction", &|env| maintain(env, &stalls::COMPACTION, "failed puts during a compaction")),
    ("defragmentation", &defragment),
    ("size after the defragmentation", &|env| {
        Ok(vec![file_size(env, "file after the defragmentation, GB")?])
    }),
    ("adding a member", &add_member),
];

/// Measures a file of about `gigabytes`, unless the options set another size.
pub fn of_gigabytes(env: &mut Env<'_>, gigabytes: u64) -> Result<Vec<Figure>> {
    let file_bytes = env.options.database_bytes(gigabytes);
    if !has_space(env, 2 * file_bytes)? {
        return Ok(Vec::new());
    }
    let Some(mut figures) = attempt(env, "fill", |env| fill(env, file_bytes)) else { return Ok(Vec::new()) };
    figures.extend(run_steps(env, &STEPS));
    Ok(figures)
}

/// Runs steps in order, and restarts the server after one that has failed.
pub fn run_steps(env: &mut Env<'_>, steps: &[(&str, Step<'_>)]) -> Vec<Figure> {
    let mut figures = Vec::new();
    for (name, step) in steps {
        match attempt(env, name, step) {
            Some(measured) => figures.extend(measured),
            None if attempt(env, "recovery", recover).is_some() => {}
            None => break,
        }
    }
    figures
}

/// Runs a step and prints its figures. Counts an error as a failure.
pub fn attempt(
    env: &mut Env<'_>,
    name: &str,
    step: impl FnOnce(&mut Env<'_>) -> Result<Vec<Figure>>,
) -> Option<Vec<Figure>> {
    eprintln!("{name} …");
    let result = step(env);
    match &result {
        Ok(figures) => figures.iter().for_each(|f| eprintln!("  {}: {}", f.name, format_number(f.value))),
        Err(error) => {
            eprintln!("  failed: {error}");
            env.failures.add(format!("{name}: {error}"));
        }
    }
    result.ok()
}

/// Restarts a server that may have crashed, or may still work on a step that has timed out.
fn recover(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    env.member.kill()?;
    env.member.restart()?;
    env.member.wait_healthy_within(STEP_TIMEOUT).map(|()| Vec::new())
}

/// Writes all keys, then every third key again. A quarter of the records is thus dead, and lies between live ones.
fn fill(env: &mut Env<'_>, file_bytes: u64) -> Result<Vec<Figure>> {
    let records = file_bytes / RECORD_FILE_BYTES;
    let keys = records - records / 4;
    let (mut random, content) = (Rng::with_seed(1), request::value(*LARGE_VALUE_BYTES.end()));
    let start = Instant::now();
    let data_bytes = storage::put_records(env, records, &mut |number| {
        if number > 0 && number.is_multiple_of(records.div_ceil(10)) {
            eprintln!("  {} % after {} s", 100 * number / records, start.elapsed().as_secs());
        }
        let key = number.checked_sub(keys).map_or(number, |nth| 3 * nth);
        let sizes =
            if number.is_multiple_of(RECORDS_PER_LARGE_VALUE) { LARGE_VALUE_BYTES } else { VALUE_BYTES };
        (KEYS.key(key), content.slice(..random.usize(sizes)))
    })?;
    let elapsed = start.elapsed();
    let mut load = ClosedLoop::open(env.member.port, many_clients(request::PUT, 1))?;
    let small = load.run(env.options.scaled(SMALL_PUTS), &mut |number, _, out| {
        request::put(KEYS.key(keys + number), &Bytes::new(), out);
    })?;
    env.failures.merge(small.failures);
    Ok(vec![
        Figure::neither("data, GB", data_bytes as f64 / 1e9),
        Figure::neither("records", records as f64),
        Figure::less("fill, s", elapsed.as_secs_f64()),
    ])
}

fn after_fill(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    stalls::settle(&env.options.dir, timing(env).settle)?;
    Ok(vec![
        file_size(env, "file, GB")?,
        Figure::less("resident after the fill, MiB", mebibytes(env.member.resident_bytes()?)),
        Figure::less("anonymous after the fill, MiB", mebibytes(env.member.anonymous_bytes()?)),
    ])
}

pub fn file_size(env: &Env<'_>, name: &'static str) -> Result<Figure> {
    Ok(Figure::less(name, env.member.status()?.db_size as f64 / 1e9))
}

/// Restarts twice, because the fill may leave only a part of the file in the page cache.
fn restart(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for name in ["first start, s", "second start, s"] {
        env.member.stop()?;
        let start = Instant::now();
        env.member.restart()?;
        env.member.wait_healthy_within(STEP_TIMEOUT)?;
        figures.push(Figure::less(name, start.elapsed().as_secs_f64()));
    }
    figures.push(Figure::less("resident after the start, MiB", mebibytes(env.member.resident_bytes()?)));
    figures.push(Figure::less("anonymous after the start, MiB", mebibytes(env.member.anonymous_bytes()?)));
    Ok(figures)
}

pub fn timing(env: &Env<'_>) -> Timing {
    if env.options.short { Timing::SHORT } else { Timing::FULL }
}

fn maintain(env: &mut Env<'_>, work: &BackgroundOp, failed_puts: &'static str) -> Result<Vec<Figure>> {
    let latencies = stalls::measure_during(env, work, timing(env))?;
    let mut figures = latencies.figures(work);
    figures.push(Figure::neither(failed_puts, latencies.puts.failures.count as f64));
    env.failures.merge(latencies.puts.failures);
    Ok(figures)
}

pub fn defragment(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    if !has_space(env, env.member.status()?.db_size_in_use as u64 / 10 * 11)? {
        return Ok(Vec::new());
    }
    maintain(env, &stalls::DEFRAGMENTATION, "failed puts during a defragmentation")
}

/// Adds a learner, and waits until it has the current revision.
fn add_member(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    if !has_space(env, env.member.status()?.db_size as u64 / 10 * 11)? {
        return Ok(Vec::new());
    }
    let (revision, start) = (large::revision(env)?, Instant::now());
    let mut learner = env.member.add_learner()?;
    // After a snapshot, a learner of Go etcd does not become ready until it has applied another entry.
    let (port, request) = (env.member.port, PutRequest { key: KEYS.key(0), ..PutRequest::default() });
    let put = || Client::connect(port, 1, true)?.unary(request::PUT, &request).map(drop);
    run_with_periodic(Duration::from_millis(200), put, || {
        learner.wait_until(STEP_TIMEOUT, "the learner to catch up", |port| {
            // Frequent connections would take CPU time from the learner.
            std::thread::sleep(Duration::from_millis(50));
            crate::member::status(port)
                .is_ok_and(|status| status.header.is_some_and(|header| header.revision >= revision))
        })
    })?;
    Ok(vec![Figure::less("adding a member, s", start.elapsed().as_secs_f64())])
}

/// Returns whether the disk has `bytes` of free space. If not, prints that the step is skipped.
pub fn has_space(env: &Env<'_>, bytes: u64) -> Result<bool> {
    let free = files::free_bytes(&env.options.dir)?;
    if free < bytes {
        let (dir, free, needed) = (env.options.dir.display(), golang::size(free), golang::size(bytes));
        eprintln!("  skipped: needs {needed}, but {dir} has {free} free; use --dir or --gigabytes");
    }
    Ok(free >= bytes)
}
