//! A large database of large objects, half of it history: sustained writes, a crash, and a new member.
//!
//! The fill creates the live half. The sustained writes then replace it twice, while compactions keep as much history
//! as there is live data. Their first half thus grows the file, and their second half reuses freed pages.
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use benchmark::load::{ClosedLoop, Failures, LoadSpec};
use benchmark::open_loop::until;
use benchmark::periodic::run_with_periodic;
use benchmark::report::Figure;
use benchmark::request::{self, NumberedKeys};
use benchmark::wire::Client;
use proto::etcdserverpb::CompactionRequest;

use super::kv::many_clients;
use super::size::{self, STEP_TIMEOUT};
use super::stalls::{self, Latencies, Timing};
use super::{Env, mebibytes, quantile_ms, settle};
use crate::pod_values::{MEAN_BYTES, PodValues};
use crate::{Result, files, member, reference};

pub const JOIN_SECONDS: &str = "adding a member, s";
pub const JOIN_GIGABYTES: &str = "adding a member: file, GB";

const KEYS: NumberedKeys = NumberedKeys { prefix: "/registry/pods/default", bytes: 48 };
/// 50 MB per second.
const SUSTAINED_PUTS_PER_SECOND: u32 = 3_334;
/// At higher rates, a slow learner of Go etcd needs one snapshot after another.
const JOIN_PUTS_PER_SECOND: u32 = 200;
/// Entries after which a member compacts its log. This is the default since etcd 3.6.
const SNAPSHOT_COUNT: u64 = 10_000;
const COMPACTIONS: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The sustained writes end early if less space is left.
const FREE_BYTES_MIN: u64 = 500_000_000;

/// Like [`of_gigabytes`], followed by adding a member at rest, and a defragmentation.
pub fn with_defragmentation(env: &mut Env<'_>, gigabytes: u64) -> Result<Vec<Figure>> {
    let mut figures = of_gigabytes(env, gigabytes)?;
    if !figures.is_empty() {
        let steps: [(&str, size::Step<'_>); 2] =
            [("adding a member at rest", &add_member_at_rest), ("defragmentation", &size::defragment)];
        figures.extend(size::run_steps(env, &steps));
    }
    Ok(figures)
}

pub fn of_gigabytes(env: &mut Env<'_>, gigabytes: u64) -> Result<Vec<Figure>> {
    let bytes = env.options.database_bytes(gigabytes);
    let keys = bytes.div_ceil(2 * MEAN_BYTES);
    // The file takes up to 1.2 times the size of the data, and the backup 0.5 times.
    if !size::has_space(env, bytes / 10 * 17)? {
        return Ok(Vec::new());
    }
    let has_space_for_copy = files::free_bytes(&env.options.dir)? > bytes / 10 * 26;

    let Some(mut figures) = size::attempt(env, "fill", |env| fill(env, keys)) else { return Ok(Vec::new()) };
    let mut steps: [(&str, size::Step<'_>); 3] = [
        ("50 MB/s", &|env| sustain(env, keys)),
        ("start after a crash", &cold_start),
        ("adding a member", &|env| add_member(env, keys, JOIN_PUTS_PER_SECOND)),
    ];
    if !has_space_for_copy {
        eprintln!("the disk is too small for two full files, so the member is added now, at half the size");
        steps.rotate_right(1);
    }

    figures.extend(size::run_steps(env, &steps));
    Ok(figures)
}

/// Only fills the database, without history, and adds a member under writes.
pub fn join(env: &mut Env<'_>, gigabytes: u64) -> Result<Vec<Figure>> {
    let bytes = env.options.database_bytes(gigabytes);
    let keys = bytes.div_ceil(MEAN_BYTES);
    if !size::has_space(env, bytes / 10 * 26)? {
        return Ok(Vec::new());
    }
    if keys <= SNAPSHOT_COUNT {
        eprintln!("with so little data, the member may get the log instead of a snapshot");
    }
    if reference::version(&env.member.program.binary)?.starts_with("3.5.") {
        env.member.stop()?;
        env.member.program.user_flags.push(format!("--snapshot-count={SNAPSHOT_COUNT}"));
        env.member.restart()?;
        env.member.wait_healthy()?;
    }

    let filled = fill(env, keys)?;
    Ok([add_member(env, keys, JOIN_PUTS_PER_SECOND)?, filled].concat())
}

fn fill(env: &mut Env<'_>, keys: u64) -> Result<Vec<Figure>> {
    let spec = LoadSpec { connections: 10, clients: 200, ..many_clients(request::PUT, 1) };
    let mut values = PodValues::new(1);
    let result = ClosedLoop::open(env.member.port, spec)?
        .run(keys, &mut |number, _, out| request::put(KEYS.key(number), &values.value(), out))?;
    env.failures.merge(result.failures);
    Ok(vec![Figure::more("fill, MB/s", (keys * MEAN_BYTES) as f64 / 1e6 / result.elapsed.as_secs_f64())])
}

fn revision(port: u16) -> Result<i64> {
    request::revision(member::status(port)?.header)
}

/// Replaces random objects during `work`. Also returns the peak of the member's anonymous memory, in MiB.
fn update_during(
    env: &Env<'_>,
    keys: u64,
    per_second: u32,
    work: impl FnOnce() -> Result<()> + Send,
) -> Result<(Latencies, f64)> {
    let mut values = PodValues::new(per_second.into());
    let peak = AtomicU64::new(env.member.anonymous_bytes()?);
    let sample = || {
        // If the member ends, the puts report that.
        peak.fetch_max(env.member.anonymous_bytes().unwrap_or(0), Ordering::Relaxed);
        Ok(())
    };

    let next =
        &mut |_, out: &mut Vec<u8>| request::put(KEYS.key(values.random.u64(..keys)), &values.value(), out);
    let timing = Timing { duration_min: Duration::ZERO, ..size::timing(env) };
    let latencies =
        run_with_periodic(POLL_INTERVAL, sample, || stalls::put_during(env, timing, per_second, next, work))?;
    Ok((latencies, mebibytes(peak.into_inner())))
}

/// Restarts a member of Balsa with a backup. Go etcd has none.
fn start_backup(env: &mut Env<'_>) -> Result<()> {
    if !reference::is_balsa(&env.member.program.binary)? {
        return Ok(());
    }
    env.member.stop()?;
    env.member.restart_with_backup()?;
    env.member.wait_healthy_within(STEP_TIMEOUT)
}

fn sustain(env: &mut Env<'_>, keys: u64) -> Result<Vec<Figure>> {
    start_backup(env)?;

    let port = env.member.port;
    let dir = &env.options.dir;
    let duration = Duration::from_secs(2 * keys) / SUSTAINED_PUTS_PER_SECOND;
    let mut failures = Failures::default();
    let (latencies, peak_mib) = update_during(env, keys, SUSTAINED_PUTS_PER_SECOND, || {
        let end = Instant::now() + duration;
        let mut compacted = 0;
        while Instant::now() < end {
            if files::free_bytes(dir)? < FREE_BYTES_MIN + keys * MEAN_BYTES / 10 {
                failures.add("the writes ended early on a nearly full disk; lower --gigabytes".into());
                break;
            }

            // The last tenth of the history is written until the next compaction.
            let revision = revision(port)? - (keys * 9 / 10) as i64;
            let has_advanced = revision > compacted;
            compacted = revision;
            if has_advanced {
                let compaction = CompactionRequest { revision, physical: false };
                if let Err(error) = Client::connect(port, 1, false)?.unary(request::COMPACT, &compaction) {
                    failures.add(error.to_string());
                }
            }
            std::thread::sleep((duration / COMPACTIONS).min(until(end)));
        }
        Ok(())
    })?;

    let Latencies { puts, writer, .. } = latencies;
    let mut figures = vec![
        Figure::neither("50 MB/s: duration, s", puts.elapsed.as_secs_f64()),
        Figure::more(
            "50 MB/s: achieved, MB/s",
            ((puts.operations - puts.failures.count) * MEAN_BYTES) as f64 / 1e6 / puts.elapsed.as_secs_f64(),
        ),
        Figure::less("50 MB/s: put, p99, ms", quantile_ms(&puts.latency, 0.99)),
        Figure::less("50 MB/s: longest put, ms", quantile_ms(&puts.latency, 1.0)),
        Figure::neither("50 MB/s: longest sync of a plain writer, ms", quantile_ms(&writer, 1.0)),
        Figure::neither("50 MB/s: failed puts", puts.failures.count as f64),
        Figure::less("50 MB/s: peak of anonymous memory, MiB", peak_mib),
        size::file_size(env, "file, GB")?,
    ];

    if let Ok(objects) = files::below(&env.member.backup_dir()) {
        let bytes: u64 = objects.iter().filter_map(|path| Some(path.metadata().ok()?.len())).sum();
        figures.push(Figure::neither("backup, GB", bytes as f64 / 1e9));
    }

    env.failures.merge(failures);
    env.failures.merge(puts.failures);
    Ok(figures)
}

/// Kills the member, and starts it without its files in the page cache. Also ends the backup, to free its space.
fn cold_start(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    env.member.kill_and_evict()?;
    settle(&env.options.dir, Duration::ZERO)?;

    let start = Instant::now();
    env.member.restart()?;
    env.member.wait_healthy_within(STEP_TIMEOUT)?;
    let figures = vec![
        Figure::less("cold start after SIGKILL, s", start.elapsed().as_secs_f64()),
        Figure::less("cold start: read from the disk, MB", env.member.read_bytes()? as f64 / 1e6),
    ];

    if env.member.backup_dir().exists() {
        std::fs::remove_dir_all(env.member.backup_dir())?;
    }
    Ok(figures)
}

/// Sends only a few puts, without which a learner of Go etcd does not become ready.
fn add_member_at_rest(env: &mut Env<'_>) -> Result<Vec<Figure>> {
    let duration = add_member(env, 1, 5)?.into_iter().take(1);
    Ok(duration.map(|figure| Figure::less("adding a member at rest, s", figure.value)).collect())
}

/// Adds a learner under load, waits until it follows the leader closely, and removes it.
fn add_member(env: &mut Env<'_>, keys: u64, puts_per_second: u32) -> Result<Vec<Figure>> {
    let file_bytes = env.member.status()?.db_size as u64;
    if !size::has_space(env, file_bytes / 10 * 11)? {
        return Ok(Vec::new());
    }

    let leader = &env.member;
    let mut learner = None;
    let timeout = Duration::from_secs(60 + file_bytes / 100_000_000);
    let measured = update_during(env, keys, puts_per_second, || {
        learner.insert(leader.add_learner()?).wait_until(timeout, "the learner to catch up", |port| {
            // A starting member accepts connections without responding. Only this request has a short timeout.
            let is_serving = member::health(port).is_some();
            let target = revision(leader.port).unwrap_or(i64::MAX);
            std::thread::sleep(POLL_INTERVAL);
            is_serving && revision(port).is_ok_and(|revision| revision >= target)
        })
    });

    if let Some(Err(error)) = learner.map(|learner| leader.remove_learner(learner)) {
        env.failures.add(format!("removing the learner: {error}"));
    }

    let (Latencies { puts, writer, took }, peak_mib) = measured?;
    env.failures.merge(puts.failures);
    Ok(vec![
        Figure::less(JOIN_SECONDS, took.as_secs_f64()),
        Figure::neither(JOIN_GIGABYTES, file_bytes as f64 / 1e9),
        Figure::less("adding a member: put, p99, ms", quantile_ms(&puts.latency, 0.99)),
        Figure::less("adding a member: longest put, ms", quantile_ms(&puts.latency, 1.0)),
        Figure::neither("adding a member: longest sync of a plain writer, ms", quantile_ms(&writer, 1.0)),
        Figure::less("adding a member: peak of the leader's anonymous memory, MiB", peak_mib),
    ])
}
